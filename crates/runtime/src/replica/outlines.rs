//! Reads the outlines of a lattice's rows, and queues the rows whose summary is missing or behind.

use bytes::Bytes;
use meridian_coordinator::message::{OutlineRequest, ReadKind, Refusal};
use meridian_crdt::summary::{Extent, Summary};
use meridian_crdt::{Context, Delta, Entry, Row};
use meridian_store::{Commit, Read, Store, StoreError};
use meridian_types::{Millis, RowKey};

use super::Replica;

/// A summary leaves so many of the newest additions listed, for comparing with replicas that lack them.
pub(crate) const LISTED: usize = 64;

/// An outline with this many gets a new summary.
pub(super) const MOST_LISTED: usize = LISTED + 32;

/// An addition that is older than this has normally reached the other replicas of the datacenter.
pub(crate) const LISTED_MS: u64 = 250;

/// A row with fewer values and bytes is as cheap to read as an outline.
const MIN_VALUES: usize = 16;
const MIN_BYTES: usize = 4 << 10;

/// A merged value that would expire sooner is not worth storing.
const MIN_USE_MS: u64 = 1_000;

/// One in so many replicated writes has its row checked, so that no first reader meets a long one.
const CHECKED_WRITES: u64 = 128;

/// Requests wait for the summary of a row of at least this size, in which each value counts
/// [`VALUE_OVERHEAD`] more. They wait several times as long as it takes to read and merge the row.
const AWAITED_BYTES: usize = 256 << 10;
const VALUE_OVERHEAD: usize = 256;
const AWAITED_BYTES_PER_MS: usize = 16 << 10;
const MAX_AWAITED_MS: usize = 1_000;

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

/// Whether a row is an outline, or so long that a scan or a cache should leave it to one.
pub(crate) fn has_long_history(row: &Row, now: Millis) -> bool {
    row.summary().is_some() || row.entries().len() >= MOST_LISTED && is_summary_due(row, true, now)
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
            let Extent { values, bytes, .. } = row.extent();
            let size = if row.summary().is_some() { 0 } else { bytes + values * VALUE_OVERHEAD };
            let wait_ms = (size / AWAITED_BYTES_PER_MS).min(MAX_AWAITED_MS) as u64;
            let until = (size >= AWAITED_BYTES).then(|| self.env.now().plus(wait_ms));
            self.summaries.add(&name, needs_value, until);
        }
    }

    /// As [`Self::note_outline`] for a write, which only measures the row and so tolerates a longer one.
    pub(crate) fn note_measured(
        &self,
        row: &Row,
        needs_value: bool,
        name: impl FnOnce() -> Option<RowKey>,
    ) {
        if row.entries().len() >= MOST_LISTED {
            // A merged value that would expire at once must not keep the row from being summarised.
            let needs_value = needs_value && is_summary_due(row, true, self.env.wall());
            self.note_outline(row, needs_value, name);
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
            // An index needs the merged value on every replica.
            let (catalog, table) = (self.store.catalog(), self.store.table(row.table));
            let is_indexed =
                table.is_some_and(|it| catalog.table_settings(&it.name).indexes().next().is_some());
            self.summaries.add(row, is_indexed, None);
        }
    }

    /// Whether a delta adds a value to a table with a merge function, and replaces nothing.
    pub(crate) fn adds_to_history(&self, row: &RowKey, delta: &Delta) -> bool {
        delta.context.is_empty()
            && delta.entry.is_plain_value()
            && self.store.table(row.table).is_some_and(|it| it.options.merge.is_some())
    }

    /// Waits while a summary is being made that spares the caller a large row.
    pub(super) async fn wait_for_summary(&self, row: &RowKey) {
        if let Some(pending) = self.summaries.pending(row, &self.env) {
            pending.wait(&self.env).await;
        }
    }

    /// Reads a lattice's row only to [measure](Row::extent) it.
    pub(crate) async fn read_to_measure(&self, row: &RowKey) -> Result<Row, StoreError> {
        self.wait_for_summary(row).await;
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
