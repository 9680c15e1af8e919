//! Read repair, anti-entropy and verification.

use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::{Context, LiveEntry, Liveness, Row, VnodeClock};
use meridian_lsm::Commit;
use meridian_types::{KeyspaceId, Millis, RowKey, TableId, VnodeId, VnodeKind};
use parking_lot::Mutex;

use super::Store;
use crate::error::StoreError;
use crate::format::key::PagePosition;
use crate::recovery::stream::{Stream, lacks_most};
use crate::rows::join_batch::loss::queue_suspected;
use crate::rows::repair::Joiner;
use crate::sync::full_sync::{Swept, sweep_page};
use crate::sync::ingest::{Files, Ingest, install_whole};
use crate::sync::pull::{PullSource, Search, VnodePage};
use crate::sync::span_digests::HeldSpan;
use crate::sync::verify::{Digested, Inspected, Verifying};
use crate::vnode::full_sync_progress::{Passed, Passing};
use crate::vnode::locks::{Vnode, Vnodes};

impl Store {
    /// Queues a row that some replica may have lost, for [`Self::take_suspected_rows`].
    pub fn suspect_loss(&self, row: &RowKey) {
        if let Some(vnodes) = self.owners.tables.vnodes_of(row.keyspace, row.vnode) {
            queue_suspected(&vnodes, (row.vnode, row.table, row.key.clone()));
        }
    }

    /// Takes the rows that reads and joins found suspicious, ordered by keyspace and vnode.
    #[must_use]
    pub fn take_suspected_rows(&self) -> Vec<RowKey> {
        let mut rows = Vec::new();
        for (&keyspace, vnodes) in &self.owners.tables.view().keyspaces {
            let taken = std::mem::take(&mut *vnodes.suspected.lock());
            let row = |(vnode, table, key)| RowKey { keyspace, table, vnode, key };
            rows.extend(taken.into_iter().map(row));
        }
        rows
    }

    /// Joins a row for read repair. `coverage` is everything that the replicas covered, including
    /// their entries.
    ///
    /// # Errors
    /// Nothing was changed, but for an error of the storage engine that says otherwise.
    pub fn join(
        &self,
        row: &RowKey,
        version: &Row,
        coverage: &Context,
    ) -> Result<Commit, StoreError> {
        self.joiner().join(row, version, coverage)
    }

    /// Joins the rows of a pulled page under the page's clock, and returns how many changed. After
    /// an error some may be stored.
    ///
    /// # Errors
    /// As [`Self::join`], but for the rows that were stored before the error.
    pub fn join_pulled(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        rows: &[(TableId, Bytes, Row)],
        peer: &VnodeClock,
    ) -> Result<usize, StoreError> {
        self.joiner().join_pulled(keyspace, vnode, rows, peer)
    }

    /// Joins the clock that a peer had when a pull began. All rows of the pull must be joined
    /// first.
    ///
    /// # Errors
    /// As [`Self::join`].
    pub fn join_clock(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        peer: &VnodeClock,
    ) -> Result<(), StoreError> {
        self.joiner().join_clock(keyspace, vnode, peer)
    }

    /// Starts a full sync from a peer whose first page has this clock. Keep the result until
    /// [`Self::pull_ended`] has returned or the sync is abandoned.
    ///
    /// # Errors
    /// There is no such keyspace or vnode.
    pub fn begin_full_pull(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        peer: Arc<VnodeClock>,
    ) -> Result<FullPull, StoreError> {
        let vnodes = self.owners.tables.vnodes_with(keyspace, &[vnode])?;
        let number = vnodes.lock(vnode).passing.begin(Arc::clone(&peer));
        let (store, files) = (self.clone(), Box::default());
        Ok(FullPull { store, keyspace, vnode, number, peer, streams_from: None, files })
    }

    /// Whether a stream into the vnode is running.
    #[must_use]
    pub fn is_streaming(&self, keyspace: KeyspaceId, vnode: VnodeId) -> bool {
        self.vnode_is(keyspace, vnode, |it| it.passing.stream.is_some())
    }

    /// Whether a stream has filled the new vnode since the store was opened.
    #[must_use]
    pub fn has_streamed(&self, keyspace: KeyspaceId, vnode: VnodeId) -> bool {
        self.vnode_is(keyspace, vnode, |it| it.passing.has_streamed && !it.may_have_orphans())
    }

    /// Whether no full pull of the vnode has begun since the store was opened, or its stream has failed.
    #[must_use]
    pub fn is_unfilled(&self, keyspace: KeyspaceId, vnode: VnodeId) -> bool {
        self.vnode_is(keyspace, vnode, |it| {
            let Passing { stream, has_streamed, .. } = it.passing;
            !it.passing.has_begun_any()
                || it.may_have_orphans() && stream.is_none() && !has_streamed
        })
    }

    fn vnode_is(&self, keyspace: KeyspaceId, vnode: VnodeId, test: fn(&Vnode) -> bool) -> bool {
        self.owners.tables.vnodes_with(keyspace, &[vnode]).is_ok_and(|it| test(&it.lock(vnode)))
    }

    /// As [`FullPull::sweep`], but without guarding the page's range.
    ///
    /// # Errors
    /// As [`Store::join`].
    pub fn sweep(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        after: Option<&PagePosition>,
        rows: &[(TableId, Bytes, Row)],
        until: Option<&PagePosition>,
        peer: &VnodeClock,
    ) -> Result<Swept, StoreError> {
        sweep_page(&self.joiner(), (keyspace, vnode), (after, until), rows, peer, None)
    }

    /// A page of the rows that have a dot which the puller lacks, or a context that no clock
    /// covers; of all rows, if `full`. It exceeds `max_bytes` only for a single row or typed key, and may be
    /// empty without being the last. The vnode is scanned only if the puller lacks most of it,
    /// or writes from before its oldest past clock.
    ///
    /// # Errors
    /// A row that cannot be read fails the page: the puller must not join the clock that covers it.
    pub fn pull_page(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        puller: &VnodeClock,
        after: Option<(TableId, Bytes)>,
        full: bool,
        max_bytes: usize,
    ) -> Result<VnodePage, StoreError> {
        let mut source = self.pull_source((keyspace, vnode), puller, full)?;
        self.page_of(&mut source, puller, (after, &[]), max_bytes)
    }

    /// Takes the snapshot for [`Self::page_of`].
    ///
    /// # Errors
    /// There is no such keyspace or vnode.
    pub fn pull_source(
        &self,
        place: (KeyspaceId, VnodeId),
        puller: &VnodeClock,
        full: bool,
    ) -> Result<PullSource, StoreError> {
        let search = if full { Search::Full } else { Search::Known };
        self.pull_server().source(place, puller, search)
    }

    /// As [`Self::pull_page`] or [`Self::pull_differing`], from a snapshot.
    ///
    /// # Errors
    /// As [`Self::pull_page`].
    pub fn page_of(
        &self,
        source: &mut PullSource,
        puller: &VnodeClock,
        (after, held): (Option<PagePosition>, &[HeldSpan]),
        max_bytes: usize,
    ) -> Result<VnodePage, StoreError> {
        self.pull_server().page(source, puller, (after, held), max_bytes)
    }

    /// A page of a full sync, without the leading spans that match the puller's digests from
    /// [`Self::held`].
    ///
    /// # Errors
    /// As [`Self::pull_page`].
    pub fn pull_differing(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        puller: &VnodeClock,
        after: Option<(TableId, Bytes)>,
        held: &[HeldSpan],
        max_bytes: usize,
    ) -> Result<VnodePage, StoreError> {
        let mut source = self.pull_source((keyspace, vnode), puller, true)?;
        self.page_of(&mut source, puller, (after, held), max_bytes)
    }

    /// As [`Self::pull_page`], but always by a scan.
    ///
    /// # Errors
    /// As [`Self::pull_page`].
    pub fn scan_page(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        puller: &VnodeClock,
        after: Option<(TableId, Bytes)>,
        max_bytes: usize,
    ) -> Result<VnodePage, StoreError> {
        let mut source = self.pull_server().source((keyspace, vnode), puller, Search::Scan)?;
        self.page_of(&mut source, puller, (after, &[]), max_bytes)
    }

    /// The vnode's clock, and digests of up to `most` spans of about `span_bytes` after a position.
    /// They end before the first orphaned entry.
    ///
    /// # Errors
    /// There is no such keyspace or vnode; a row that cannot be read.
    pub fn held(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        after: Option<&PagePosition>,
        (most, span_bytes): (usize, usize),
    ) -> Result<(Arc<VnodeClock>, Vec<HeldSpan>), StoreError> {
        self.span_digests().held(keyspace, vnode, after, (most, span_bytes), false)
    }

    /// Digests the stored rows of a part of a vnode; `None` if the vnode is fresh or rebuilding.
    ///
    /// # Errors
    /// There is no such keyspace or vnode; a row that cannot be read.
    pub fn digest_part(&self, part: &Verifying) -> Result<Option<Digested>, StoreError> {
        self.verifier().digest_part(part)
    }

    /// The first of these rows, until they exceed `max_bytes`, with the clock of the same instant;
    /// `None` if the vnode is fresh or rebuilding.
    ///
    /// # Errors
    /// As [`Self::digest_part`]; a key that is not of the vnode.
    pub fn inspect(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        rows: &[(TableId, Bytes)],
        max_bytes: usize,
    ) -> Result<Option<Inspected>, StoreError> {
        self.verifier().inspect(keyspace, vnode, rows, max_bytes)
    }

    /// Restores a row that lost entries although the clock has their dots, and returns whether it
    /// is restored. `whole` and `clock` come from an intact replica. The row is left alone if a
    /// write beyond `clock` may have replaced one of the entries.
    ///
    /// # Errors
    /// Nothing was changed, but for an error of the storage engine that says otherwise.
    pub fn put_back(
        &self,
        row: &RowKey,
        whole: &Row,
        clock: &VnodeClock,
    ) -> Result<bool, StoreError> {
        let place = self.owners.tables.locate(row)?;
        place.table.set_aside.contain(&place.key, || self.verifier().put_back(row, whole, clock))
    }

    /// Overwrites a stored row without touching the clock, to simulate corruption. It loses data.
    ///
    /// # Errors
    /// As [`Self::put_back`].
    pub fn forge(&self, row: &RowKey, forged: &Row) -> Result<(), StoreError> {
        self.verifier().forge(row, forged)
    }

    /// The rules by which the entries in some replicas' versions of a row end.
    ///
    /// # Errors
    /// The table is unknown, or a head row cannot be read.
    pub fn liveness(
        &self,
        name: &RowKey,
        versions: &[&Row],
        cut: Millis,
    ) -> Result<Liveness, StoreError> {
        self.verifier().liveness(name, versions, cut)
    }

    /// The rows in which this replica lacks one of another replica's `entries` although it has
    /// received it, and although no write explains that. `holder` is the other replica's clock at
    /// the time of its entries.
    ///
    /// # Errors
    /// The table is unknown, or a row cannot be read.
    pub fn lost_rows(
        &self,
        (keyspace, table, vnode): (KeyspaceId, TableId, VnodeId),
        entries: &[LiveEntry],
        holder: &VnodeClock,
    ) -> Result<Vec<RowKey>, StoreError> {
        self.verifier().lost_rows((keyspace, table, vnode), entries, holder)
    }
}

/// A running full sync. Until it is dropped, the rows that it has passed refuse writes that the
/// peer had seen, because the peer may have collected their tombstones.
#[derive(Debug)]
pub struct FullPull {
    store: Store,
    keyspace: KeyspaceId,
    vnode: VnodeId,
    number: u64,
    peer: Arc<VnodeClock>,
    /// The vnode's state before this pull became a stream.
    streams_from: Option<VnodeKind>,
    files: Box<Mutex<Files>>,
}

impl FullPull {
    /// Makes this pull a stream if the vnode still awaits its data. The peer must be intact, and
    /// [`Self::finish_stream`] must follow the last page.
    ///
    /// # Errors
    /// As [`Store::join`].
    pub fn try_stream(&mut self) -> Result<(), StoreError> {
        self.streams_from = self.with_stream(|stream| stream.begin(&self.peer))?;
        Ok(())
    }

    /// Whether [`Self::try_stream`] has made it one.
    #[must_use]
    pub const fn is_stream(&self) -> bool {
        self.streams_from.is_some()
    }

    /// Whether it streams into a new replica that lacks most writes, so that no span would match.
    #[must_use]
    pub fn is_first_copy(&self) -> bool {
        self.streams_from == Some(VnodeKind::Fresh)
            && lacks_most(&self.store.clock(self.keyspace, self.vnode), &self.peer)
    }

    /// As [`Store::held`]. A stream also offers its orphans: those that match the peer's snapshot are
    /// what the stream would store, so a damaged replica fetches only the spans that differ.
    ///
    /// # Errors
    /// As [`Store::held`].
    pub fn held(
        &self,
        after: Option<&PagePosition>,
        limits: (usize, usize),
    ) -> Result<(Arc<VnodeClock>, Vec<HeldSpan>), StoreError> {
        self.store.span_digests().held(self.keyspace, self.vnode, after, limits, self.is_stream())
    }

    /// Ends the last SSTable, and returns whether there are any for [`Self::install_together`].
    ///
    /// # Errors
    /// The disk failed, and the stream is cancelled.
    pub fn finish_files(&self) -> Result<bool, StoreError> {
        self.with_ingest(|mut ingest| ingest.finish_file())
    }

    /// Installs the finished SSTables of several streams into one keyspace, which share the syncs.
    /// [`Self::finish_stream`] stores whatever is left.
    ///
    /// # Errors
    /// The disk failed, and the streams are cancelled.
    pub fn install_together(mut pulls: Vec<&Self>) -> Result<(), StoreError> {
        let Some(&first) = pulls.first() else { return Ok(()) };
        pulls.retain(|pull| pull.keyspace == first.keyspace);
        pulls.sort_unstable_by_key(|pull| pull.vnode);
        pulls.dedup_by_key(|pull| pull.vnode);
        let (joiner, vnodes) =
            (first.store.joiner(), first.store.owners.tables.vnodes(first.keyspace)?);
        let mut locked = Vec::from_iter(pulls.into_iter().map(|pull| (pull, pull.files.lock())));
        let streams = locked.iter_mut().map(|(pull, files)| pull.ingest(&joiner, &vnodes, files));
        let installed = install_whole(&mut Vec::from_iter(streams));
        installed.inspect_err(|_| {
            locked.iter_mut().for_each(|(pull, files)| pull.cancel(&vnodes, files))
        })
    }

    /// Makes the streamed rows count. If it returns false, the pull has failed and must join no clock.
    ///
    /// # Errors
    /// As [`Store::join`].
    pub fn finish_stream(&self) -> Result<bool, StoreError> {
        let Some(before) = self.streams_from else { return Ok(true) };
        self.with_ingest(|mut ingest| ingest.install())?;
        self.store.note_copied(self.keyspace, self.vnode, &self.peer)?;
        self.with_stream(|stream| stream.finish(before))
    }

    fn with_ingest<T>(
        &self,
        run: impl FnOnce(Ingest<'_>) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let vnodes = self.store.owners.tables.vnodes(self.keyspace)?;
        let (joiner, mut files) = (self.store.joiner(), self.files.lock());
        run(self.ingest(&joiner, &vnodes, &mut files))
            .inspect_err(|_| self.cancel(&vnodes, &mut files))
    }

    fn ingest<'a>(
        &'a self,
        joiner: &'a Joiner<'a>,
        vnodes: &'a Vnodes,
        files: &'a mut Files,
    ) -> Ingest<'a> {
        let Self { ref store, vnode, number, ref peer, .. } = *self;
        Ingest { db: &store.owners.db, joiner, vnodes, vnode, number, peer, files }
    }

    /// After an error, rows of earlier pages may be lost with their SSTable.
    fn cancel(&self, vnodes: &Vnodes, files: &mut Files) {
        *files = Files::default();
        vnodes.lock(self.vnode).passing.stream.take_if(|stream| *stream == self.number);
    }

    fn with_stream<T>(
        &self,
        run: impl FnOnce(Stream<'_>) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let owners = &*self.store.owners;
        let (engine, caches, writer) = (&owners.engine, &owners.caches, &owners.writer);
        let vnodes = &owners.tables.vnodes(self.keyspace)?;
        run(Stream { engine, caches, writer, vnodes, vnode: self.vnode, number: self.number })
    }

    /// Joins the page from `after` through `until`, whose clock is `peer`. Local rows in that range
    /// that the page lacks are joined with an empty row. An error undoes nothing.
    ///
    /// # Errors
    /// As [`Store::join`].
    pub fn sweep(
        &self,
        after: Option<&PagePosition>,
        rows: &[(TableId, Bytes, Row)],
        until: Option<&PagePosition>,
        peer: &VnodeClock,
    ) -> Result<Swept, StoreError> {
        let passed = until.map_or(Passed::Everything, |until| Passed::UpTo(until.clone()));
        let vnodes = self.store.owners.tables.vnodes(self.keyspace)?;
        vnodes.lock(self.vnode).passing.come_to(self.number, passed);
        let name = (self.keyspace, self.vnode);
        self.with_ingest(|it| sweep_page(it.joiner, name, (after, until), rows, peer, Some(it)))
    }

    /// Skips rows through `until` whose digests matched when the clock was `then`. Returns false
    /// instead if a write that the peer had seen has arrived since.
    ///
    /// # Errors
    ///
    /// Fails if the keyspace is unknown.
    pub fn pass(
        &self,
        until: Option<&PagePosition>,
        then: &VnodeClock,
    ) -> Result<bool, StoreError> {
        let passed = until.map_or(Passed::Everything, |until| Passed::UpTo(until.clone()));
        let vnodes = self.store.owners.tables.vnodes(self.keyspace)?;
        let mut vnode = vnodes.lock(self.vnode);
        let came = vnode.clock().beyond(then);
        let may = !vnode.passing.has_seen_any(self.number, &came);
        if may {
            vnode.passing.come_to(self.number, passed);
        }
        Ok(may)
    }
}

impl Drop for FullPull {
    fn drop(&mut self) {
        if let Ok(vnodes) = self.store.owners.tables.vnodes(self.keyspace) {
            vnodes.lock(self.vnode).passing.end(self.number);
        }
    }
}
