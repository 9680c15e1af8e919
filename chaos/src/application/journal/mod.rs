//! The application's writes of each key, for the questions that the nodes' conflict records leave
//! open: what was lost without a record, whose write it was, and what could not be interpreted.

#[cfg(test)]
mod client_tests;
mod clients;
#[cfg(test)]
mod command_tests;
mod effect;
mod failover;
mod records;
mod repeats;
mod slot;
#[cfg(test)]
mod tests;
mod timeline;
mod truncations;
mod types;
mod unread;

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

use meridian_types::ConsistencyLevel::{self, Any, LocalOne, One, Three, Two};
use meridian_types::{DcId, NodeId};
use tokio::time::Instant;

use self::clients::Clients;
pub(super) use self::clients::{Contacts, Sight};
pub(super) use self::effect::{Adds, Again, Effect, Note, Removal, Type};
pub(crate) use self::records::Discarded;
use self::slot::Slot;
pub(crate) use self::slot::Unrecorded;
pub(crate) use self::timeline::Timeline;
pub(super) use self::truncations::Emptied;
use self::truncations::Truncations;
use super::grants::{Attempt, Fate, Row};
use super::key_hash;
use crate::history::{Cause, Finding, FindingKind, FoundWrite, Gap};

/// The memory for writes and reads. Later ones are not recorded.
const MAX_BYTES: usize = 256 << 20;

/// A key and its sort key.
pub(crate) type Key = (Vec<u8>, Option<Vec<u8>>);

/// What is known about the damage to a write, from the least to the most serious.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Loss {
    /// It was an ordinary overwrite, or its own client replaced it.
    Harmless,
    /// The next write may or may not have seen it.
    UnknownOrder,
    /// A truncation may have removed it before the next write.
    UnknownTruncation,
    /// It is one of two equal new values, which may fill a cache or start a count.
    UnknownCount,
    /// It may or may not be one of two updates that had the same result.
    UnknownRead,
    /// Its own process replaced it, which may or may not have failed over.
    UnknownFailover,
    /// Its own process replaced it, perhaps with the result of an older read.
    UnknownBasis,
    /// The client that replaced it may or may not be its own.
    UnknownClient,
    /// Likewise, because its request was not seen.
    UnseenClient,
    /// An earlier write, which its client had given up, may have landed after it.
    LateWrite,
    /// A delete may or may not have removed it.
    UnknownDelete,
    /// A request whose effect is not known exactly, such as a pop, may have changed the key.
    UnknownChange,
    /// A concurrent write of another type may or may not hide it.
    UnknownType,
    /// An equal request may be its retry, or another client's.
    UnknownRetry,
    /// Its retry may or may not have changed the key again.
    UnknownRepeat,
    /// A write that the journal lacks may have prevented the damage.
    UnknownWrites,
    Certain,
}

/// A loss, the write that suffered it and the one that caused it.
type Suspect<'a> = (Loss, &'a Entry, &'a Entry);

/// What may have happened to a key.
#[derive(Debug)]
pub(crate) struct Damage {
    pub(crate) table: String,
    pub(crate) key: Key,
    pub(crate) kind: FindingKind,
    pub(crate) loss: Loss,
    /// The caller adds the key as the user knows it.
    pub(crate) finding: Finding,
}

impl Damage {
    fn new(
        row: &Row,
        kind: FindingKind,
        loss: Loss,
        reason: &str,
        writes: [FoundWrite; 2],
    ) -> Self {
        let finding = Finding {
            key: String::new(),
            key_hash: key_hash(&row.key, row.sort_key.as_deref()),
            cause: None,
            reason: reason.into(),
            writes: writes.into(),
        };
        let key = (row.key.clone(), row.sort_key.clone());
        Self { table: row.table.clone(), key, kind, loss, finding }
    }

    fn caused_by(mut self, cause: Option<Cause>) -> Self {
        self.finding.cause = cause;
        self
    }
}

/// Who sent a request, and how.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sender {
    pub(super) process: Option<u32>,
    /// `None` for the node's default.
    pub(super) level: Option<ConsistencyLevel>,
    /// The hash of the id that all attempts at one write share.
    pub(super) write_id: Option<u64>,
    /// When it closed its side of the connection, if that was before the reply.
    pub(super) closed: Option<Instant>,
}

#[derive(Debug)]
struct Entry {
    attempt: Attempt,
    effect: Effect,
    /// Orders the writes of one request.
    number: u64,
}

/// The time in which connections could not be decoded.
#[derive(Clone, Copy, Debug, Default)]
struct Blindness {
    since: Option<Instant>,
    until: Option<Instant>,
    /// Such connections that are still open.
    connections: u64,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Journal {
    rows: BTreeMap<Row, Vec<Entry>>,
    anywhere: Vec<Entry>,
    truncations: Truncations,
    clients: Clients,
    last_writes: BTreeMap<NodeId, Instant>,
    /// By source and target: the writes before each first time had arrived at the second.
    arrivals: BTreeMap<(DcId, DcId), Vec<(Instant, Instant)>>,
    blindness: Blindness,
    /// When the first write began for which there was no room.
    full_at: Option<Instant>,
    recorded: u64,
    bytes: usize,
}

impl Journal {
    pub(super) fn is_full(&self) -> bool {
        self.bytes + self.clients.bytes() + self.truncations.bytes() > MAX_BYTES
    }

    /// Forgets the requests so far, but not the connections that are still open.
    pub(super) fn restart(&mut self) {
        let Self { mut clients, blindness, .. } = take(self);
        clients.restart();
        (self.clients, self.blindness) = (clients, blindness);
    }

    /// Returns where a new connection notes its contacts, if there is room for them.
    pub(super) fn connect(&mut self, process: u32, node: NodeId) -> Option<Contacts> {
        (!self.is_full()).then(|| self.clients.connect(process, node))
    }

    /// Notes that the requests of a connection are unknown from a time on.
    pub(super) fn lose_sight(&mut self, since: Instant) {
        self.blindness.since = Some(self.blindness.since.map_or(since, |at| at.min(since)));
        self.blindness.connections += 1;
    }

    /// Notes that such a connection has ended.
    pub(super) fn regain_sight(&mut self) {
        self.blindness.connections = self.blindness.connections.saturating_sub(1);
        self.blindness.until = Some(Instant::now());
    }

    /// Whether writes that the journal lacks may have run between two times.
    pub(super) fn is_blind_between(&self, after: Instant, before: Option<Instant>) -> bool {
        let Blindness { since, until, connections } = self.blindness;
        let has_begun = |at| before.is_none_or(|before| at <= before);
        since.is_some_and(has_begun) && (connections > 0 || until >= Some(after))
            || self.full_at.is_some_and(has_begun)
    }

    pub(super) fn read(&mut self, row: Row, sight: Sight, attempt: Attempt) {
        if !self.is_full() {
            self.clients.note_read(row, sight, attempt);
        }
    }

    pub(super) fn truncated(&mut self, emptied: Emptied, attempt: Attempt) {
        if !self.is_full() {
            self.truncations.record(emptied, attempt);
        }
    }

    pub(super) fn record(&mut self, (row, effect): Note, attempt: Attempt) {
        if attempt.fate == Fate::Failed {
            return;
        } else if self.is_full() {
            self.full_at.get_or_insert(attempt.began);
            return;
        }
        self.last_writes.insert(attempt.node, attempt.ended);
        self.clients.note_write(row.as_ref(), attempt);
        self.bytes += 2 * size_of::<Entry>() + effect.text().map_or(0, String::capacity);
        let entries = match row {
            Some(row) => self.rows.entry(row).or_insert_with_key(|row| {
                self.bytes += row.bytes();
                Vec::with_capacity(1)
            }),
            None => &mut self.anywhere,
        };
        let at = entries.partition_point(|it| it.attempt.began <= attempt.began);
        self.recorded += 1;
        entries.insert(at, Entry { attempt, effect, number: self.recorded });
    }

    /// When a table last may have been emptied, which loses the records of its conflicts too.
    pub(crate) fn last_truncation(&self, table: &str) -> Option<Instant> {
        self.truncations.last(table)
    }

    /// Whether the process of a write had read its key.
    pub(super) fn follows_read(&self, row: &Row, write: &Attempt) -> bool {
        self.clients.reads_before(row, write).any(|(it, _)| it.process == write.sender.process)
    }

    /// When a node last answered a write.
    pub(crate) fn last_write(&self, node: NodeId) -> Option<Instant> {
        self.last_writes.get(&node).copied()
    }

    /// Notes that a target now has the writes that a source had acknowledged at `asked`.
    pub(crate) fn arrived(&mut self, way: (DcId, DcId), asked: Instant, now: Instant) {
        self.arrivals.entry(way).or_default().push((asked, now));
    }

    pub(crate) fn has_table(&self, table: &str) -> bool {
        self.rows_of(table).next().is_some()
    }

    /// The tables with a key that two datacenters have written, and not only with updates.
    pub(crate) fn shared_tables(&self, timeline: &Timeline<'_>) -> BTreeSet<String> {
        let is_shared = |entries: &[Entry]| {
            entries.windows(2).any(|it| timeline.dc(&it[0]) != timeline.dc(&it[1]))
                && !entries.iter().all(|it| it.effect.is_update())
        };
        self.rows.iter().filter(|(_, it)| is_shared(it)).map(|(row, _)| row.table.clone()).collect()
    }

    /// The most serious lost write and undone delete of each key of a table.
    pub(crate) fn losses<'a>(
        &'a self,
        table: Unrecorded<'a>,
        timeline: &'a Timeline<'a>,
    ) -> impl Iterator<Item = Damage> {
        let rows = self.rows_of(table.table);
        rows.filter_map(move |(row, own)| Slot::new(self, row, own, table, timeline))
            .flat_map(|slot| slot.damage())
            .chain(types::hidden(self, table, timeline))
    }

    /// The most serious repeated update of each key.
    pub(crate) fn repeats(&self, timeline: &Timeline<'_>) -> impl Iterator<Item = Damage> {
        self.rows.iter().filter_map(move |(row, entries)| {
            let (loss, first, second) = repeats::worst(self, entries, timeline)?;
            let reason = match first.is_acknowledged() {
                true => "the node ran the first attempt after its client had given up",
                false => "the outcome of the first attempt is unknown",
            };
            let writes = [(first, "first"), (second, "again")].map(|(write, fate)| {
                let at_us = Some(timeline.start.at(write.attempt.began).0);
                FoundWrite { at_us, ..write.found(fate, timeline) }
            });
            Some(Damage::new(row, FindingKind::RepeatedWrites, loss, reason, writes))
        })
    }

    /// One gap for each table with requests that could not be interpreted and may have met another
    /// datacenter's, and one for those whose keys are not known.
    pub(crate) fn unread(&self, timeline: &Timeline<'_>) -> Vec<Gap> {
        unread::gaps(self, timeline)
    }

    /// The writes of a row, in the order in which they began.
    fn entries(&self, row: &Row) -> &[Entry] {
        self.rows.get(row).map_or(&[], Vec::as_slice)
    }

    fn rows(&self) -> impl Iterator<Item = (&Row, &Vec<Entry>)> {
        self.rows.iter()
    }

    fn rows_of(&self, table: &str) -> impl Iterator<Item = (&Row, &Vec<Entry>)> {
        self.rows.range(Row::new(table, &[])..).take_while(move |(row, _)| row.table == table)
    }

    /// The most that can be said about two writes, given the requests that the journal lacks.
    fn unless_blind(&self, pair @ [a, b]: [&Entry; 2], timeline: &Timeline<'_>) -> Loss {
        let began = a.attempt.began.min(b.attempt.began);
        match self.is_blind_between(began, Some(timeline.meet(pair))) {
            true => Loss::UnknownWrites,
            false => Loss::Certain,
        }
    }

    /// Whether `later` certainly ran on a replica that had `earlier`.
    pub(super) fn has_seen(
        &self,
        later: impl AsRef<Attempt>,
        earlier: impl AsRef<Attempt>,
        timeline: &Timeline<'_>,
    ) -> bool {
        use ConsistencyLevel::{All, EachQuorum, Quorum, Serial};
        let (later, earlier) = (later.as_ref(), earlier.as_ref());
        let way = (timeline.dc(earlier), timeline.dc(later));
        let (ended, began) = (earlier.ended, later.began);
        let levels = (earlier.sender.level, later.sender.level);
        let is_shared = matches!(
            levels,
            (Some(All | EachQuorum), _) | (Some(Quorum), Some(Quorum | EachQuorum | All))
        ) || earlier.sender.is_at_quorum()
            && matches!(levels.1, Some(EachQuorum | All));
        let arrivals = self.arrivals.get(&way).map_or(&[][..], Vec::as_slice);
        let arrival = arrivals.get(arrivals.partition_point(|(asked, _)| *asked < ended));
        way.0 == way.1
            || levels == (Some(Serial), Some(Serial))
            || is_shared && earlier.fate == Fate::Acknowledged && ended <= began
            // The run starts when the writes of the setup step have replicated.
            || ended < timeline.start.instant && timeline.start.instant <= began
            || arrival.is_some_and(|(_, at)| *at <= began)
    }
}

impl AsRef<Attempt> for Entry {
    fn as_ref(&self) -> &Attempt {
        &self.attempt
    }
}

impl Sender {
    pub(super) fn has_id_of(self, other: Self) -> bool {
        self.write_id.is_some() && self.write_id == other.write_id
    }

    fn is_at_quorum(self) -> bool {
        !matches!(self.level, Some(Any | One | LocalOne | Two | Three))
    }
}

impl Entry {
    fn order(&self) -> (Instant, u64) {
        (self.attempt.began, self.number)
    }

    fn process(&self) -> Option<u32> {
        self.attempt.sender.process
    }

    fn has_process_of(&self, other: &Self) -> bool {
        self.process().is_some() && self.process() == other.process()
    }

    fn has_id_of(&self, other: &Self) -> bool {
        self.attempt.sender.has_id_of(other.attempt.sender)
    }

    /// Whether the replicas recognise it as another attempt at `first`, and apply only one.
    fn is_known_as(&self, first: &Self, timeline: &Timeline<'_>) -> bool {
        self.has_id_of(first)
            && timeline.dc(self) == timeline.dc(first)
            && self.attempt.sender.is_at_quorum()
    }

    fn is_acknowledged(&self) -> bool {
        self.attempt.fate == Fate::Acknowledged
    }

    /// Whether it may take the place of an earlier value.
    fn replaces(&self) -> bool {
        matches!(self.effect, Effect::Assign { .. } | Effect::Remove(_) | Effect::Unknown)
            && !self.effect.removes_some()
    }

    /// Whether it may take the place of an earlier value, or of a part of it.
    fn may_replace(&self) -> bool {
        self.replaces() || matches!(self.effect, Effect::Remove(Removal::Partial))
    }

    /// Whether it leaves something that a delete should remove.
    fn adds(&self) -> bool {
        match self.effect {
            Effect::Update { adds, .. } => adds != Adds::No,
            _ => matches!(self.effect, Effect::Assign { .. }),
        }
    }

    /// The most that can be said about damage that depends on what it added or removed.
    fn certainty(&self) -> Loss {
        let may_add = matches!(self.effect, Effect::Update { adds: Adds::Maybe, .. });
        if may_add || self.effect.removes_some() { Loss::UnknownChange } else { Loss::Certain }
    }

    fn found(&self, fate: &str, timeline: &Timeline<'_>) -> FoundWrite {
        FoundWrite {
            fate: fate.to_owned(),
            datacenter: timeline.dc_name(self).to_owned(),
            at_us: Some(timeline.start.at(self.attempt.ended).0),
            value: self.effect.text().cloned(),
            difference: String::new(),
        }
    }
}
