//! Reads the outlines of a lattice's rows, and queues the rows whose summary is missing or behind.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_coordinator::message::{OutlineRequest, ReadKind, Refusal};
use meridian_crdt::summary::Summary;
use meridian_crdt::{Context, Delta, Entry, Row};
use meridian_store::{Commit, Read, Store, StoreError};
use meridian_types::{Millis, RowKey, TableId};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Replica;

/// A summary leaves so many of the newest additions listed, for comparing with replicas that lack them.
pub(crate) const LISTED: usize = 64;

/// An outline with this many gets a new summary.
const MOST_LISTED: usize = LISTED + 32;

/// An addition that is older than this has normally reached the other replicas of the datacenter.
pub(crate) const LISTED_MS: u64 = 250;

/// A row with fewer values and bytes is as cheap to read as an outline.
const MIN_VALUES: usize = 16;
const MIN_BYTES: usize = 4 << 10;

/// A merged value that would expire sooner is not worth storing.
const MIN_USE_MS: u64 = 1_000;

/// One in so many replicated writes has its row checked, so that no first reader meets a long one.
const CHECKED_WRITES: u64 = 128;

/// The most rows that wait. Others are found again by a later read.
const MAX_WAITING: usize = 1_024;

/// The rows that wait for a new summary, each with whether readers need its merged value.
#[derive(Default)]
pub(crate) struct SummaryQueue {
    rows: Mutex<BTreeMap<(TableId, Bytes), (RowKey, bool)>>,
    added: Notify,
}

impl SummaryQueue {
    fn add(&self, row: &RowKey, needs_value: bool) {
        let (mut rows, name) = (self.rows.lock(), (row.table, row.key.clone()));
        if let Some((_, needed)) = rows.get_mut(&name) {
            *needed |= needs_value;
        } else if rows.len() < MAX_WAITING {
            // The key may be a slice of a large message.
            let key = Bytes::copy_from_slice(&row.key);
            rows.insert((row.table, key.clone()), (RowKey { key, ..*row }, needs_value));
            self.added.notify_one();
        }
    }

    /// Waits for rows, and takes them all.
    pub(crate) async fn take(&self) -> Vec<(RowKey, bool)> {
        self.added.notified().await;
        std::mem::take(&mut *self.rows.lock()).into_values().collect()
    }
}

/// Whether a new summary would make reads of this row or outline cheaper.
pub(crate) fn is_summary_due(row: &Row, needs_value: bool, now: Millis) -> bool {
    let listed = row.entries();
    let is_quiet = || listed.iter().all(|it| it.stamp.millis().plus(LISTED_MS) < now);
    if row.summary().is_some() {
        return listed.len() >= MOST_LISTED || !listed.is_empty() && is_quiet();
    }
    let bytes = || listed.iter().flat_map(|it| &it.value).map(Bytes::len).sum::<usize>();
    let is_long =
        listed.len() >= MIN_VALUES || listed.len() > 1 && bytes() >= MIN_BYTES && is_quiet();
    let soon = now.plus(MIN_USE_MS);
    is_long && !(needs_value && row.live(now).count() != row.live(soon).count())
}

impl Replica {
    /// Reads a row's outline, or the row if it has no outline that the request can use.
    pub(super) fn read_outline(
        &self,
        store: &Store,
        row: &RowKey,
        (kind, request): (ReadKind, &OutlineRequest),
    ) -> Result<Read, StoreError> {
        let (now, needs_value) =
            (self.env.wall(), kind == ReadKind::Data && request.known.is_none());
        let suffices = |it: &Summary| !needs_value || it.serves(request.function, now);
        let mut read = store.read_outline(row, &suffices)?;
        self.note_outline(&read.version.row, needs_value, || Some(row.clone()));
        if let Some(known) = &request.known {
            read.version.row = read.version.row.abridged(known);
        }
        Ok(read)
    }

    /// Queues a row or an outline that was read, if a new summary would make that cheaper.
    pub(crate) fn note_outline(
        &self,
        row: &Row,
        needs_value: bool,
        name: impl FnOnce() -> Option<RowKey>,
    ) {
        if is_summary_due(row, needs_value, self.env.wall())
            && let Some(name) = name()
        {
            self.summaries.add(&name, needs_value);
        }
    }

    /// As [`Self::note_outline`] for a write, which only measures the row and so tolerates a longer one.
    pub(crate) fn note_measured(
        &self,
        row: &Row,
        needs_value: bool,
        name: impl FnOnce() -> Option<RowKey>,
    ) {
        if row.entries().len() >= MOST_LISTED
            && let Some(name) = name()
        {
            self.summaries.add(&name, needs_value);
        }
    }

    /// The values that readers merge of a local row at a time, and the first deadline of those that
    /// one of them stands for. With the version of a `function`, they may come from an outline.
    pub(crate) fn read_inputs(
        &self,
        name: &RowKey,
        (function, at): (Option<u64>, Millis),
    ) -> Result<(Vec<Entry>, Option<Millis>), StoreError> {
        let row = match function {
            None => self.store.read(name)?.row,
            Some(id) => {
                let row = self.store.read_outline(name, &|it| it.serves(id, at))?.version.row;
                self.note_outline(&row, true, || Some(name.clone()));
                row
            }
        };
        let inputs = row.merge_inputs(function.unwrap_or_default(), at).unwrap_or_default();
        Ok((inputs, row.summary().and_then(Summary::first_deadline)))
    }

    /// Samples a write of another replica.
    pub(crate) fn note_replicated(&self, row: &RowKey, delta: &Delta) {
        if delta.entry.dot.counter.is_multiple_of(CHECKED_WRITES)
            && self.adds_to_history(row, delta)
        {
            self.summaries.add(row, false);
        }
    }

    /// Whether a delta adds a value to a table with a merge function, and replaces nothing.
    pub(crate) fn adds_to_history(&self, row: &RowKey, delta: &Delta) -> bool {
        delta.context.is_empty()
            && delta.entry.is_plain_value()
            && self.store.table(row.table).is_some_and(|it| it.options.merge.is_some())
    }

    /// Reads a lattice's row only to [measure](Row::extent) it.
    pub(crate) fn read_to_measure(&self, row: &RowKey) -> Result<Row, StoreError> {
        let stored = self.store.read_outline(row, &|_| true)?.version.row;
        // Otherwise the sampled writes would read a row whole, and its first reader would merge it all.
        self.note_measured(&stored, true, || Some(row.clone()));
        Ok(stored)
    }

    /// Applies a read repair. One that only brings additions is stored as the writes themselves are.
    pub(crate) fn repair(
        &self,
        row: &RowKey,
        version: &Row,
        coverage: &Context,
    ) -> Result<Commit, Refusal> {
        let entries = version.entries();
        let only_adds = coverage.is_empty() && entries.iter().all(|it| version.is_addition(it));
        let is_merged = || self.store.table(row.table).is_some_and(|it| it.options.merge.is_some());
        let stored = match only_adds && !entries.is_empty() && is_merged() {
            false => self.store.join(row, version, coverage),
            true => entries.iter().try_fold(Commit::default(), |_, entry| {
                let delta = Delta { entry: entry.clone(), context: Context::default() };
                self.store.apply(row, &delta, None, self.env.wall()).map(|it| it.commit)
            }),
        };
        stored.map_err(|error| self.refusal(&error))
    }
}
