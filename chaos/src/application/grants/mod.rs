//! Finds conditional writes that two datacenters both granted.
//!
//! Two successful writes with the same condition on one key are a double grant, unless something
//! between them may have made the condition true again: a delete, an expiry, or a write whose
//! effect is not known. The search therefore misses some cases rather than invent one.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_types::NodeId;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::journal::{Effect, Note};
use super::{ShowSortKey, shown, shown_key};
use crate::history::{Finding, FindingKind, Findings, FoundWrite};
use crate::live::Start;

/// The memory for writes. Later ones are not compared.
const MAX_BYTES: usize = 128 << 20;

/// Longer than any run.
const FOREVER: Duration = Duration::from_secs(365 * 86_400);

/// A key or an item.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Row {
    pub(super) table: String,
    pub(super) key: Vec<u8>,
    pub(super) sort_key: Option<Vec<u8>>,
}

impl Row {
    pub(super) fn new(table: &str, key: &[u8]) -> Self {
        Self { table: table.to_owned(), key: key.to_vec(), sort_key: None }
    }

    pub(super) fn item(&self, sort_key: &[u8]) -> Self {
        Self { sort_key: Some(sort_key.to_vec()), ..self.clone() }
    }

    /// The memory that it takes.
    pub(super) fn bytes(&self) -> usize {
        let sort_key = self.sort_key.as_ref().map_or(0, Vec::len);
        size_of::<Self>() + self.table.len() + self.key.len() + sort_key
    }
}

/// What a key holds. Values and versions are hashed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum State {
    Absent,
    Value(u64),
    /// The name of one field of a hash, and its value.
    Field(u64, Option<u64>),
    /// No write brings a version back.
    Version(u64),
}

impl State {
    pub(super) fn of(value: Option<&[u8]>) -> Self {
        value.map_or(Self::Absent, |value| Self::Value(xxh3_64(value)))
    }

    pub(super) fn of_field(name: &[u8], value: Option<&[u8]>) -> Self {
        Self::Field(xxh3_64(name), value.map(xxh3_64))
    }

    pub(super) fn is_of_field(self, name: &[u8]) -> bool {
        matches!(self, Self::Field(hash, _) if hash == xxh3_64(name))
    }

    pub(super) fn version<'a>(names: impl IntoIterator<Item = &'a str>) -> Self {
        Self::Version(names.into_iter().fold(0, |sum, name| sum ^ xxh3_64(name.as_bytes())))
    }
}

/// What a request does to one key.
#[derive(Clone, Debug, Default)]
pub(super) struct Write {
    /// `None` if it may change any key.
    pub(super) row: Option<Row>,
    /// `None` if the result is not known.
    pub(super) leaves: Option<State>,
    pub(super) ttl: Option<Duration>,
    pub(super) condition: Option<Condition>,
    /// What the journal records, if more is known than that the key changes.
    pub(super) effect: Option<Effect>,
}

#[derive(Clone, Debug)]
pub(super) struct Condition {
    expects: State,
    /// The written value as a finding shows it.
    value: Option<String>,
    /// A retry with the same write id succeeds again without being a second grant.
    write_id: Option<u64>,
}

impl Write {
    /// A change of a key with an unknown result.
    pub(super) fn change(row: Row) -> Self {
        Self { row: Some(row), ..Self::default() }
    }

    /// A put, or a delete if there is no value.
    pub(super) fn put(row: Row, value: Option<&[u8]>, ttl: Option<Duration>) -> Self {
        let (leaves, effect) = (Some(State::of(value)), Some(Effect::put(value, ttl)));
        Self { row: Some(row), leaves, ttl, condition: None, effect }
    }

    /// A change of a key's TTL.
    pub(super) fn touch(row: Row, ttl: Option<Duration>) -> Self {
        Self { effect: Some(Effect::Expire(ttl)), ..Self::change(row) }
    }

    /// A request that could not be decoded.
    pub(super) fn unread() -> Self {
        Self { effect: Some(Effect::Unknown), ..Self::default() }
    }

    /// Moves out what the journal records.
    pub(super) fn take_notes(&mut self) -> impl Iterator<Item = Note> {
        let grant = self.condition.as_ref().map(|_| Effect::Grant);
        self.effect.take().into_iter().chain(grant).map(|effect| (self.row.clone(), effect))
    }

    /// Adds the condition, if there is one.
    pub(super) fn only_if(
        self,
        expects: Option<State>,
        value: Option<&[u8]>,
        write_id: Option<&[u8]>,
    ) -> Self {
        let write_id = write_id.filter(|id| !id.is_empty()).map(xxh3_64);
        let condition = |expects| Condition { expects, value: value.map(shown), write_id };
        Self { condition: expects.map(condition), ..self }
    }
}

/// The time from now until a Unix time.
pub(super) fn until(unix_ms: u64) -> Duration {
    let now = std::time::SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    Duration::from_millis(unix_ms).saturating_sub(now)
}

/// How a request ended, as far as its writes are concerned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Acknowledged,
    /// It got an error, perhaps after it had written.
    Failed,
    /// It may take effect at any later time.
    Open,
}

/// When and where a request ran.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attempt {
    pub(super) node: NodeId,
    pub(super) began: Instant,
    pub(super) ended: Instant,
    pub(super) fate: Fate,
}

#[derive(Debug)]
struct Event {
    attempt: Attempt,
    leaves: Option<State>,
    ttl: Option<Duration>,
    /// Only if it was granted.
    condition: Option<Condition>,
}

/// The writes of the keys that have had a conditional write.
#[derive(Debug, Default)]
pub(crate) struct Grants {
    rows: BTreeMap<Row, Vec<Event>>,
    /// Writes whose keys are not known.
    anywhere: Vec<Event>,
    bytes: usize,
    /// When the first write began for which there was no room.
    full_at: Option<Instant>,
}

/// What the search needs to know about the cluster.
pub(crate) struct Context<'a> {
    pub(crate) start: &'a Start,
    pub(crate) datacenter: &'a dyn Fn(NodeId) -> &'a str,
    pub(crate) default_ttl: &'a dyn Fn(&str) -> Option<Duration>,
    pub(crate) show_sort_key: ShowSortKey,
}

impl Grants {
    pub(super) fn is_full(&self) -> bool {
        self.full_at.is_some()
    }

    /// Starts to follow the key of a conditional write that has just been sent.
    pub(super) fn announce(&mut self, write: &Write, began: Instant) {
        if let Some(row) = write.row.as_ref().filter(|_| write.condition.is_some()) {
            self.follow(row, began);
        }
    }

    pub(super) fn record(&mut self, write: Write, attempt: Attempt) {
        let Write { row, leaves, ttl, condition, .. } = write;
        match &row {
            // Both can change the key at any later time.
            Some(row) if attempt.fate == Fate::Open || ttl.is_some() && leaves.is_none() => {
                self.follow(row, attempt.began)
            }
            // It ended before any conditional write of its key began.
            Some(row) if !self.rows.contains_key(row) => return,
            _ => {}
        }
        let condition = condition.filter(|_| attempt.fate == Fate::Acknowledged);
        let value = condition.as_ref().and_then(|it| it.value.as_ref()).map_or(0, String::len);
        if !self.reserve(size_of::<Event>() + value, attempt.began) {
            return;
        }
        // A TTL ends a value at some later time. Only that of a compared grant is accounted for.
        let creates = condition.as_ref().is_some_and(|it| it.expects == State::Absent);
        let leaves = leaves.filter(|_| ttl.is_none() || creates);
        let events = row.and_then(|row| self.rows.get_mut(&row)).unwrap_or(&mut self.anywhere);
        events.push(Event { attempt, leaves, ttl, condition });
    }

    fn follow(&mut self, row: &Row, began: Instant) {
        let bytes = row.bytes() + 4 * size_of::<Event>();
        if !self.rows.contains_key(row) && self.reserve(bytes, began) {
            self.rows.insert(row.clone(), Vec::new());
        }
    }

    fn reserve(&mut self, bytes: usize, began: Instant) -> bool {
        self.bytes = self.bytes.saturating_add(bytes);
        if self.bytes > MAX_BYTES {
            self.full_at = Some(self.full_at.map_or(began, |at| at.min(began)));
        }
        self.bytes <= MAX_BYTES
    }

    /// The first double grant of each key, by table.
    pub(crate) fn doubles(&self, context: &Context<'_>) -> Vec<Findings> {
        let anywhere = Spans::of(self.anywhere.iter());
        let mut tables: BTreeMap<&str, Findings> = BTreeMap::new();
        for (row, events) in &self.rows {
            let default_ttl = (context.default_ttl)(&row.table);
            // The deadline of a hash may have been set long before a write of its field.
            let may_expire = default_ttl.is_some() || events.iter().any(|it| it.ttl.is_some());
            let is_double = |a: &Event, b: &Event| {
                let (from, to) = (a.attempt.began.min(b.attempt.began), b.attempt.ended);
                let ttl = [a.ttl, b.ttl, default_ttl].into_iter().flatten().min();
                (context.datacenter)(a.attempt.node) != (context.datacenter)(b.attempt.node)
                    && !(may_expire && matches!(b.expects(), Some(State::Field(_, None))))
                    && self.full_at.is_none_or(|at| to < at)
                    && (matches!(b.expects(), Some(State::Version(_)))
                        || ttl.is_none_or(|ttl| to - from < ttl) && anywhere.within(from, to) == 0)
            };
            if let Some(pair) = first_double(events, is_double) {
                let new = || Findings::new(FindingKind::DoubleGrants, &row.table);
                tables.entry(&row.table).or_insert_with(new).add(describe(row, pair, context));
            }
        }
        tables.into_values().collect()
    }
}

impl Event {
    fn expects(&self) -> Option<State> {
        self.condition.as_ref().map(|it| it.expects)
    }

    fn write_id(&self) -> Option<u64> {
        self.condition.as_ref()?.write_id
    }
}

/// Compares each grant with the next one of the same condition.
fn first_double(
    events: &[Event],
    is_double: impl Fn(&Event, &Event) -> bool,
) -> Option<[&Event; 2]> {
    let mut by_result: BTreeMap<Option<State>, Vec<&Event>> = BTreeMap::new();
    events.iter().for_each(|event| by_result.entry(event.leaves).or_default().push(event));
    let by_result: BTreeMap<_, _> =
        by_result.into_iter().map(|(state, all)| (state, Spans::of(all.into_iter()))).collect();
    let may_be_restored = |[a, b]: [&Event; 2]| {
        let (from, to) = (a.attempt.began.min(b.attempt.began), b.attempt.ended);
        let count = |state| by_result.get(&state).map_or(0, |spans| spans.within(from, to));
        let own = [a, b].iter().filter(|it| it.leaves.is_none()).count();
        !matches!(a.expects(), Some(State::Version(_))) && count(None) + count(a.expects()) > own
    };
    let mut grants = Vec::from_iter(events.iter().filter(|it| it.condition.is_some()));
    grants.sort_by_key(|it| (it.expects(), it.attempt.ended));
    let pairs = grants.windows(2).map(|pair| [pair[0], pair[1]]).filter(|&[a, b]| {
        let is_retry = a.write_id().is_some() && a.write_id() == b.write_id();
        a.expects() == b.expects() && !is_retry && is_double(a, b) && !may_be_restored([a, b])
    });
    pairs.min_by_key(|[_, b]| b.attempt.ended)
}

/// The sorted times at which writes began, and after which they could no longer take effect.
struct Spans {
    begins: Vec<Instant>,
    ends: Vec<Instant>,
}

impl Spans {
    fn of<'a>(events: impl Iterator<Item = &'a Event>) -> Self {
        let span = |&Event { attempt: Attempt { began, ended, fate, .. }, .. }: &Event| {
            (began, if fate == Fate::Open { ended + FOREVER } else { ended })
        };
        let (mut begins, mut ends): (Vec<_>, Vec<_>) = events.map(span).unzip();
        begins.sort_unstable();
        ends.sort_unstable();
        Self { begins, ends }
    }

    /// How many of them overlap a time.
    fn within(&self, from: Instant, to: Instant) -> usize {
        self.begins.partition_point(|it| *it <= to) - self.ends.partition_point(|it| *it < from)
    }
}

fn describe(row: &Row, pair: [&Event; 2], context: &Context<'_>) -> Finding {
    let write = |Event { attempt, condition, .. }: &Event| FoundWrite {
        fate: "granted".to_owned(),
        datacenter: (context.datacenter)(attempt.node).to_owned(),
        at_us: (attempt.ended >= context.start.instant).then(|| context.start.at(attempt.ended).0),
        value: condition.as_ref().and_then(|it| it.value.clone()),
        difference: String::new(),
    };
    let reason = match pair[0].expects() {
        Some(State::Version(_)) => "both writes required the same version",
        Some(State::Value(_)) => "both transactions watched the key and read the same value",
        Some(State::Field(_, Some(_))) => {
            "both transactions watched the key and read the same field"
        }
        Some(State::Field(_, None)) => "both writes required the field to be absent",
        _ => "both writes required the key to be absent",
    };
    Finding {
        key: shown_key(&row.key, row.sort_key.as_deref(), context.show_sort_key),
        reason: reason.to_owned(),
        writes: pair.map(write).into(),
    }
}
