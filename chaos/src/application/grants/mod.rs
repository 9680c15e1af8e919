//! Finds conditional writes that two datacenters both granted.
//!
//! Two successful writes with the same condition on one key are a double grant, unless something
//! between them made the condition true again. Where that is not known, the key is a gap.
//! On a table that keeps both writes, a condition may only guard an update, which is a kind of
//! finding of its own.

mod release;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::time::Duration;

use meridian_types::{DcId, NodeId};
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use self::release::{Events, Proof};
use super::journal::{Effect, Journal, Note, Sender, Timeline};
use super::{ADVICE, ShowSortKey, key_hash, shown, shown_key};
use crate::history::{Finding, FindingKind, Findings, FoundWrite, Gap};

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
    /// The same as before a write that changes only its deadline.
    Same,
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
        Self::Version(hashed(names).iter().fold(0, |sum, name| sum ^ name))
    }
}

fn hashed<'a>(names: impl IntoIterator<Item = &'a str>) -> Box<[u64]> {
    let hashes = names.into_iter().map(|name| xxh3_64(name.as_bytes()));
    BTreeSet::from_iter(hashes).into_iter().collect()
}

/// What a write does to the deadline of its key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Ttl {
    #[default]
    Keep,
    OfTable,
    After(Duration),
}

impl Ttl {
    pub(super) const NEVER: Self = Self::After(FOREVER);

    /// That of a put, which need not give one.
    pub(super) fn of_put(ttl: Option<Duration>) -> Self {
        ttl.map_or(Self::OfTable, Self::After)
    }

    pub(super) fn given(self) -> Option<Duration> {
        if let Self::After(ttl) = self { Some(ttl) } else { None }
    }
}

/// What a request does to one key.
#[derive(Clone, Debug, Default)]
pub(super) struct Write {
    /// `None` if it may change any key.
    pub(super) row: Option<Row>,
    /// `None` if the result is not known.
    pub(super) leaves: Option<State>,
    pub(super) ttl: Ttl,
    pub(super) condition: Option<Condition>,
    /// What the journal records, if more is known than that the key changes.
    pub(super) effect: Option<Effect>,
    /// See [`Sender::write_id`].
    pub(super) id: Option<u64>,
}

#[derive(Clone, Debug)]
pub(super) struct Condition {
    expects: State,
    /// The versions of an `If-Match` list. The key need have only some of them.
    listed: Box<[u64]>,
    /// The written value as a finding shows it.
    value: Option<String>,
    /// Whether it has the form in which the SDKs' `update` sends it.
    is_update: bool,
}

impl Write {
    /// A change of a key with an unknown result.
    pub(super) fn change(row: Row) -> Self {
        Self { row: Some(row), ..Self::default() }
    }

    /// A put, or a delete if there is no value.
    pub(super) fn put(row: Row, value: Option<&[u8]>, ttl: Ttl) -> Self {
        let (leaves, effect) = (Some(State::of(value)), Some(Effect::put(value, ttl.given())));
        let ttl = if value.is_some() { ttl } else { Ttl::Keep };
        Self { row: Some(row), leaves, ttl, condition: None, effect, id: None }
    }

    /// A change of a key's TTL.
    pub(super) fn touch(row: Row, ttl: Option<Duration>) -> Self {
        let (leaves, effect) = (Some(State::Same), Some(Effect::expire(ttl)));
        Self { leaves, ttl: ttl.map_or(Ttl::NEVER, Ttl::After), effect, ..Self::change(row) }
    }

    /// An addition to a bounded counter.
    pub(super) fn bounded(row: Row, amount: impl Display, write_id: Option<&[u8]>) -> Self {
        let effect = Effect::bounded(format!("add {amount}").as_bytes());
        Self { effect: Some(effect), ..Self::change(row) }.only_if(None, None, write_id)
    }

    /// The change that a note describes, which the journal has already. A field is part of its key.
    pub(super) fn noted((row, effect): &Note) -> Option<Self> {
        let row = row.as_ref()?;
        let (key, field) = (Row::new(&row.table, &row.key), row.sort_key.as_deref().map(xxh3_64));
        let (leaves, ttl) = match (effect, field) {
            _ if effect.removes_some() => (None, Ttl::Keep),
            (Effect::Assign { hash, ttl, .. }, None) => {
                (Some(State::Value((*hash)?)), Ttl::of_put(*ttl))
            }
            (Effect::Assign { hash, .. }, Some(name)) => {
                (Some(State::Field(name, *hash)), Ttl::Keep)
            }
            (Effect::Remove(_), None) => (Some(State::Absent), Ttl::Keep),
            (Effect::Remove(_), Some(name)) => (Some(State::Field(name, None)), Ttl::Keep),
            (Effect::Expire(ttl), _) => {
                return Some(Self { effect: None, ..Self::touch(key, *ttl) });
            }
            _ => return None,
        };
        Some(Self { leaves, ttl, ..Self::change(key) })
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

    /// Adds the condition and the write id, if there are any.
    pub(super) fn only_if(
        mut self,
        expects: Option<State>,
        value: Option<&[u8]>,
        write_id: Option<&[u8]>,
    ) -> Self {
        if matches!(expects, Some(State::Value(_) | State::Version(_))) {
            self.require_value();
        }
        let id = write_id.filter(|id| !id.is_empty()).map(xxh3_64);
        let condition = |expects| Condition {
            expects,
            listed: Box::new([]),
            value: value.map(shown),
            is_update: false,
        };
        Self { condition: expects.map(condition), id, ..self }
    }

    /// Notes that it applies only if its key has a value.
    pub(super) fn require_value(&mut self) {
        self.effect.iter_mut().for_each(Effect::require_value);
    }

    /// The request's attempt as that of this write.
    pub(super) fn attempt(&self, request: Attempt) -> Attempt {
        Attempt { sender: Sender { write_id: self.id, ..request.sender }, ..request }
    }

    /// Repeats it for each of several conditions. The repeats change nothing.
    pub(super) fn only_if_all(self, all: &[State], value: &[u8]) -> Vec<Self> {
        let repeat = Self { row: self.row.clone(), leaves: Some(State::Same), ..Self::default() };
        let writes = std::iter::once(self).chain(std::iter::repeat(repeat)).take(all.len().max(1));
        writes
            .enumerate()
            .map(|(n, it)| it.only_if(all.get(n).copied(), Some(value), None))
            .collect()
    }

    pub(super) fn expects(&self) -> Option<State> {
        self.condition.as_ref().map(|it| it.expects)
    }

    /// Notes that its condition may be that of an SDK's `update`.
    pub(super) fn mark_update(&mut self) {
        self.condition.iter_mut().for_each(|it| it.is_update = true);
    }

    /// Gives its condition the versions of its `If-Match` list.
    pub(super) fn list_versions<'a>(&mut self, names: impl IntoIterator<Item = &'a str>) {
        if let Some(condition) = &mut self.condition {
            condition.listed = hashed(names);
        }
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
    pub(super) sender: Sender,
}

impl AsRef<Self> for Attempt {
    fn as_ref(&self) -> &Self {
        self
    }
}

#[derive(Debug)]
struct Event {
    attempt: Attempt,
    leaves: Option<State>,
    ttl: Ttl,
    /// Only if it was granted.
    condition: Option<Condition>,
}

/// The writes of the keys that have had a conditional write.
#[derive(Debug, Default)]
pub(super) struct Grants {
    rows: BTreeMap<Row, Vec<Event>>,
    /// Writes whose keys are not known.
    anywhere: Vec<Event>,
    bytes: usize,
    /// When the first write began for which there was no room.
    full_at: Option<Instant>,
}

/// What the search needs to know about the cluster.
pub(super) struct Context<'a> {
    pub(super) journal: &'a Journal,
    pub(super) timeline: &'a Timeline<'a>,
    pub(super) default_ttl: &'a dyn Fn(&str) -> Option<Duration>,
    /// Whether a table keeps concurrent values, as siblings or for its merge function.
    pub(super) has_siblings: &'a dyn Fn(&str) -> bool,
    pub(super) show_sort_key: ShowSortKey,
}

impl Context<'_> {
    /// Whether two grants belong to the other kind. A doubt about that is a gap in double grants.
    fn is_other_than(&self, kind: FindingKind, row: &Row, pair: [&Event; 2]) -> Proof {
        match (kind, self.are_updates(row, pair)) {
            (FindingKind::DoubleGrants, proof) => proof,
            (_, Proof::Yes) => Proof::No,
            _ => Proof::Yes,
        }
    }

    /// Whether two grants only guarded updates, both of which their table keeps.
    fn are_updates(&self, row: &Row, pair: [&Event; 2]) -> Proof {
        let is_update = |grant: &Event| match &grant.condition {
            Some(Condition { expects: State::Absent, is_update, .. }) => {
                match self.journal.follows_read(row, &grant.attempt) {
                    true if *is_update => Proof::Yes,
                    // A client may also look at a lock before it takes it.
                    true => Proof::Maybe,
                    false => Proof::No,
                }
            }
            // A delete leaves no value to merge, and may have claimed the old one.
            _ if grant.leaves == Some(State::Absent) => Proof::Maybe,
            _ => Proof::Yes,
        };
        if (self.has_siblings)(&row.table) {
            is_update(pair[0]).min(is_update(pair[1]))
        } else {
            Proof::No
        }
    }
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
        let attempt = write.attempt(attempt);
        let Write { row, leaves, ttl, condition, .. } = write;
        let is_put = matches!(leaves, Some(State::Value(_)));
        match &row {
            // Both can change the key at any later time.
            Some(row) if attempt.fate == Fate::Open || ttl.given().is_some() && !is_put => {
                self.follow(row, attempt.began)
            }
            // It ended before any conditional write of its key began.
            Some(row) if !self.rows.contains_key(row) => return,
            _ => {}
        }
        // A write that leaves its condition true has taken nothing.
        let condition =
            condition.filter(|it| attempt.fate == Fate::Acknowledged && leaves != Some(it.expects));
        let bytes =
            |it: &Condition| it.value.as_ref().map_or(0, String::len) + size_of_val(&*it.listed);
        if !self.reserve(size_of::<Event>() + condition.as_ref().map_or(0, bytes), attempt.began) {
            return;
        }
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

    /// The first double grant of each key by kind and table, and a gap for each table that may have
    /// more.
    pub(super) fn doubles(&self, context: &Context<'_>) -> (Vec<Findings>, Vec<Gap>) {
        let (mut found, mut gaps) = self.search(FindingKind::DoubleGrants, context);
        let (updates, doubts) = self.search(FindingKind::DoubleGrantedUpdates, context);
        found.extend(updates);
        gaps.extend(doubts);
        (found, gaps)
    }

    fn search(&self, kind: FindingKind, context: &Context<'_>) -> (Vec<Findings>, Vec<Gap>) {
        let mut tables: BTreeMap<&str, Findings> = BTreeMap::new();
        let mut doubts: BTreeMap<&str, (u64, String)> = BTreeMap::new();
        for (row, events) in &self.rows {
            let doubt = || Some((Proof::Maybe, uncompared_pair(kind, row, events, context)?));
            let worst = self.worst_pair(kind, row, events, context);
            match worst.filter(|it| it.0 < Proof::Yes).or_else(doubt) {
                Some((Proof::No, pair)) => {
                    let new = || Findings::new(kind, &row.table);
                    tables.entry(&row.table).or_insert_with(new).add(describe(row, pair, context));
                }
                Some((Proof::Maybe, pair)) => {
                    let key = describe(row, pair, context).key;
                    let example = format!("`{key}` {}", context.timeline.both(pair));
                    doubts.entry(&row.table).or_insert((0, example)).0 += 1;
                }
                _ => {}
            }
        }
        let gap = |(table, (keys, example)): (&str, (u64, String))| {
            let (table, plural) = (shown(table.as_bytes()), if keys == 1 { "" } else { "s" });
            let text = match kind {
                FindingKind::DoubleGrants => format!(
                    "{keys} key{plural} of table {table} may have been granted twice, such as \
                     {example}: the run cannot tell whether the first grant had ended for the \
                     second, or only guarded an update that the table merges; use each such key in \
                     one datacenter, write it at `SERIAL` and without scripts, or {ADVICE}"
                ),
                _ => format!(
                    "{keys} key{plural} of table {table} may have double-granted updates, such as \
                     {example}: the run cannot tell whether both writes built on the same value"
                ),
            };
            Gap { hides: vec![kind], text }
        };
        (tables.into_values().collect(), doubts.into_iter().map(gap).collect())
    }

    /// Compares each grant with the next one of the same condition, and returns the first of the
    /// pairs with the least proof of a release.
    fn worst_pair<'a>(
        &self,
        kind: FindingKind,
        row: &Row,
        events: &'a [Event],
        context: &Context<'_>,
    ) -> Option<(Proof, [&'a Event; 2])> {
        let mut grants = Vec::from_iter(events.iter().filter(|it| it.condition.is_some()));
        grants.sort_by_key(|it| (it.expects(), it.attempt.ended));
        let pairs = grants.windows(2).map(|pair| [pair[0], pair[1]]).filter(|&[a, b]| {
            a.expects() == b.expects()
                && !b.is_retry_of(a)
                && context.timeline.dc(a) != context.timeline.dc(b)
                && self.full_at.is_none_or(|at| b.attempt.ended < at)
                && context.is_other_than(kind, row, [a, b]) < Proof::Yes
        });
        let mut pairs = Vec::from_iter(pairs);
        pairs.sort_by_key(|[_, b]| b.attempt.ended);
        let mut worst = (Proof::Yes, *pairs.first()?);
        let events =
            Events::new(events, &self.anywhere, (context.default_ttl)(&row.table), context);
        for pair in pairs {
            match events.are_apart(pair).max(context.is_other_than(kind, row, pair)) {
                Proof::No => return Some((Proof::No, pair)),
                proof if proof < worst.0 => worst = (proof, pair),
                _ => {}
            }
        }
        Some(worst)
    }
}

impl AsRef<Attempt> for Event {
    fn as_ref(&self) -> &Attempt {
        &self.attempt
    }
}

impl Event {
    fn expects(&self) -> Option<State> {
        self.condition.as_ref().map(|it| it.expects)
    }

    /// A retry with the same write id succeeds again without being a second grant.
    fn is_retry_of(&self, other: &Self) -> bool {
        self.attempt.sender.has_id_of(other.attempt.sender)
    }
}

/// A way in which a condition describes a state.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Form {
    NoKey,
    NoField,
    Value,
    Version,
    Listed(u64),
}

impl Condition {
    /// Each of its forms, with the form of the other conditions that may describe the same state.
    fn forms(&self) -> impl Iterator<Item = (Form, Form)> {
        let whole = match self.expects {
            State::Absent => Some((Form::NoKey, Form::NoField)),
            State::Field(_, None) => Some((Form::NoField, Form::NoKey)),
            State::Value(_) => Some((Form::Value, Form::Version)),
            State::Version(_) => Some((Form::Version, Form::Value)),
            _ => None,
        };
        self.listed.iter().map(|it| (Form::Listed(*it), Form::Listed(*it))).chain(whole)
    }
}

/// Two concurrent grants whose conditions may describe one state in different ways.
fn uncompared_pair<'a>(
    kind: FindingKind,
    row: &Row,
    events: &'a [Event],
    context: &Context<'_>,
) -> Option<[&'a Event; 2]> {
    let grants = events.iter().filter_map(|it| Some((it.condition.as_ref()?, it)));
    let mut grants = Vec::from_iter(grants);
    grants.sort_by_key(|(_, it)| it.attempt.ended);
    let mut latest: BTreeMap<_, &Event> = BTreeMap::new();
    let mut forms = grants.iter().flat_map(|&(it, grant)| it.forms().map(move |it| (it, grant)));
    forms.find_map(|((form, other_form), grant)| {
        latest.insert((form, context.timeline.dc(grant)), grant);
        let others = latest.range((other_form, DcId(0))..).take_while(|(it, _)| it.0 == other_form);
        let other = others.map(|(_, it)| *it).find(|it| {
            !grant.is_retry_of(it)
                && !context.journal.has_seen(grant, it, context.timeline)
                && context.is_other_than(kind, row, [it, grant]) < Proof::Yes
        });
        Some([other?, grant])
    })
}

fn describe(row: &Row, pair: [&Event; 2], context: &Context<'_>) -> Finding {
    let start = context.timeline.start;
    let write = |Event { attempt, condition, .. }: &Event| FoundWrite {
        fate: "granted".to_owned(),
        datacenter: context.timeline.dc_name(attempt).to_owned(),
        at_us: (attempt.ended >= start.instant).then(|| start.at(attempt.ended).0),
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
        key_hash: key_hash(&row.key, row.sort_key.as_deref()),
        cause: None,
        reason: reason.to_owned(),
        writes: pair.map(write).into(),
    }
}
