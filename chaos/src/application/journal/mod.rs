//! The application's writes of each key, for the questions that the nodes' conflict records leave
//! open: what was lost without a record, whose write it was, and what could not be interpreted.

#[cfg(test)]
mod client_tests;
mod clients;
mod failover;
mod late;
mod losses;
#[cfg(test)]
mod tests;
mod timeline;
mod truncations;
mod unread;
mod updates;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use meridian_types::{ConsistencyLevel, DcId, NodeId};
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use self::clients::{Process, Reads};
pub(crate) use self::losses::{Loss, Unrecorded};
pub(crate) use self::timeline::Timeline;
pub(super) use self::truncations::Emptied;
use super::grants::{Attempt, Fate, Row};
use super::shown;

/// The memory for writes and reads. Later ones are not recorded.
const MAX_BYTES: usize = 256 << 20;

/// What a request does to a key, an item or a field.
#[derive(Clone, Debug)]
pub(super) enum Effect {
    /// Of two concurrent ones, only one stays.
    Assign {
        text: String,
        /// `None` if the value is not known.
        hash: Option<u64>,
        ttl: Option<Duration>,
    },
    Remove,
    /// Sets the TTL, or removes it.
    Expire(Option<Duration>),
    /// A condition that the search for double grants compares.
    Grant,
    /// A condition that it cannot compare, such as that of a pop.
    Decide,
    /// It may assign and decide, as a script does.
    Unknown,
}

impl Effect {
    /// A put, or a delete if there is no value.
    pub(super) fn put(value: Option<&[u8]>, ttl: Option<Duration>) -> Self {
        let assign = |value| Self::Assign { text: shown(value), hash: Some(xxh3_64(value)), ttl };
        value.map_or(Self::Remove, assign)
    }

    /// The assignment of a score, which is the same however its number is spelled.
    pub(super) fn score(text: &[u8]) -> Self {
        let score = std::str::from_utf8(text).ok().and_then(|it| it.parse::<f64>().ok());
        // The sum turns -0 into 0.
        let score = score.map(|it| (it + 0.0).to_string());
        Self::put(Some(score.as_ref().map_or(text, String::as_bytes)), None)
    }

    /// An assignment of which only a description is known.
    pub(super) fn rewrite(description: &[u8], ttl: Option<Duration>) -> Self {
        Self::Assign { text: shown(description), hash: None, ttl }
    }
}

/// An effect and its place, which is `None` if that may be any key. A field counts as an item.
pub(super) type Note = (Option<Row>, Effect);

/// Who sent a request, and how.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sender {
    pub(super) process: Option<u32>,
    /// `None` for the node's default.
    pub(super) level: Option<ConsistencyLevel>,
    /// The hash of the id that all attempts at one write share.
    pub(super) write_id: Option<u64>,
    /// Whether it closed its side of the connection before the reply.
    pub(super) has_closed: bool,
}

#[derive(Debug)]
struct Entry {
    attempt: Attempt,
    effect: Effect,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Journal {
    rows: BTreeMap<Row, Vec<Entry>>,
    anywhere: Vec<Entry>,
    truncations: Vec<(Emptied, Attempt)>,
    /// By partition. An empty key stands for a whole table.
    reads: BTreeMap<Row, Reads>,
    processes: BTreeMap<u32, Process>,
    last_writes: BTreeMap<NodeId, Instant>,
    /// By source and target: the writes before each first time had arrived at the second.
    arrivals: BTreeMap<(DcId, DcId), Vec<(Instant, Instant)>>,
    bytes: usize,
}

impl Journal {
    pub(super) fn is_full(&self) -> bool {
        self.bytes > MAX_BYTES
    }

    pub(super) fn record(&mut self, (row, effect): Note, attempt: Attempt) {
        if attempt.fate == Fate::Failed || self.is_full() {
            return;
        }
        self.last_writes.insert(attempt.node, attempt.ended);
        self.note_write(row.as_ref(), attempt);
        let text = if let Effect::Assign { text, .. } = &effect { text.capacity() } else { 0 };
        self.bytes += 2 * size_of::<Entry>() + text;
        let entries = match row {
            Some(row) => self.rows.entry(row).or_insert_with_key(|row| {
                self.bytes += row.bytes();
                Vec::with_capacity(1)
            }),
            None => &mut self.anywhere,
        };
        let at = entries.partition_point(|it| it.attempt.began <= attempt.began);
        entries.insert(at, Entry { attempt, effect });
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

    /// The tables with a key that two datacenters have written.
    pub(crate) fn shared_tables(&self, timeline: &Timeline<'_>) -> BTreeSet<String> {
        let is_shared = |entries: &[Entry]| {
            entries.windows(2).any(|it| timeline.dc(&it[0]) != timeline.dc(&it[1]))
        };
        self.rows.iter().filter(|(_, it)| is_shared(it)).map(|(row, _)| row.table.clone()).collect()
    }

    fn rows_of(&self, table: &str) -> impl Iterator<Item = (&Row, &Vec<Entry>)> {
        self.rows.range(Row::new(table, &[])..).take_while(move |(row, _)| row.table == table)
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
        );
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
}

impl Entry {
    fn process(&self) -> Option<u32> {
        self.attempt.sender.process
    }

    fn has_process_of(&self, other: &Self) -> bool {
        self.process().is_some() && self.process() == other.process()
    }

    fn has_id_of(&self, other: &Self) -> bool {
        self.attempt.sender.has_id_of(other.attempt.sender)
    }

    fn is_acknowledged(&self) -> bool {
        self.attempt.fate == Fate::Acknowledged
    }

    /// Whether it may take the place of an earlier value.
    fn replaces(&self) -> bool {
        matches!(self.effect, Effect::Assign { .. } | Effect::Remove | Effect::Unknown)
    }
}
