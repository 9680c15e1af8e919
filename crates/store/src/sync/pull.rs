//! What a peer that pulls a vnode lacks (rule 7).

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::{Closing, ConflictPolicy, DotSet, Row, VnodeClock};
use meridian_lsm::{Seqno, Snapshot};
use meridian_types::{Epoch, KeyspaceId, TableId, VnodeId};

use super::span_digests::HeldSpan;
use crate::engine::Engine;
use crate::engine::counters::Counters;
use crate::error::StoreError;
use crate::replica_state::{PeerStanding, VnodeKind};
use crate::tables::Tables;
use crate::tables::table::{Table, proven};
use crate::vnode::locks::Vnode;
use crate::vnode::recent_dots::{RecentDots, Scan, StoredRow};
use crate::vnode::retired::{RetiredActors, missing_dots};

/// Rows that one page of a pull looks at, at most: where the puller has nearly everything, a page
/// ends with few rows or none, so that a pull never holds a thread for long.
pub const PULL_ROWS_EXAMINED: usize = 10_000;

/// Dots whose rows are looked up however few others the vnode has. Where there are more, and the puller lacks most of
/// them, a scan that passes all rows costs less.
const ALWAYS_LOOKED_UP: u64 = 16;

/// A page of a pull.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VnodePage {
    /// The clock, of the same moment as the rows: what covers them. That of the first page is what
    /// the puller joins after the last.
    pub clock: Arc<VnodeClock>,
    /// What this replica can prove of the vnode at that moment.
    pub standing: PeerStanding,
    /// What it has promised by then ([`crate::Store::promise`]).
    pub fence: Epoch,
    /// Tables, keys and rows that the puller needs, without the context that the clock's base
    /// covers. Of siblings tables without what the clock does not prove (rule 10).
    pub rows: Vec<(TableId, Bytes, Row)>,
    /// Closed lives that the puller's clock does not name.
    pub closings: Vec<Closing>,
    /// Where the next page starts; `None` after the last. Opaque: give it back as `after`.
    pub next: Option<(TableId, Bytes)>,
    /// Bytes of the rows, as far as they count against what was asked for.
    pub bytes: usize,
    /// Rows that were looked at. Ten that were only passed count as one.
    pub rows_examined: usize,
    /// How many of the puller's spans are the same here. The rows begin behind them; if it is all of them, the next page
    /// does.
    pub same: usize,
}

impl VnodePage {
    fn empty(clock: Arc<VnodeClock>, standing: PeerStanding, fence: Epoch) -> Self {
        let (rows, closings) = Default::default();
        let (bytes, rows_examined, same) = (0, 0, 0);
        Self { clock, standing, fence, rows, closings, next: None, bytes, rows_examined, same }
    }
}

/// A vnode at one moment, as the source of a page. All pages of a stream have the same one.
#[derive(Debug)]
pub struct PullSource {
    place: (KeyspaceId, VnodeId),
    full: bool,
    /// A page without rows.
    header: VnodePage,
    collected: VnodeClock,
    rows: Rows,
    snapshot: Snapshot,
}

impl PullSource {
    /// What every replica had when tombstones were collected, if the puller lacks some of it. Such
    /// a puller may have deleted values, even if it is new, so only a full pull gets rows.
    #[must_use]
    pub const fn collected(&self) -> &VnodeClock {
        &self.collected
    }
}

/// Serves the pages of pulls.
pub(crate) struct PullServer<'a> {
    pub(crate) engine: &'a Engine,
    pub(crate) tables: &'a Tables,
    pub(crate) recent: &'a RecentDots,
    pub(crate) retired: &'a RetiredActors,
    pub(crate) counters: &'a Counters,
}

impl PullServer<'_> {
    pub(crate) fn source(
        &self,
        place @ (keyspace, vnode): (KeyspaceId, VnodeId),
        puller: &VnodeClock,
        after: Option<&StoredRow>,
        search: Search,
    ) -> Result<PullSource, StoreError> {
        let (vnodes, full) = (self.tables.vnodes_with(keyspace, &[vnode])?, search == Search::Full);
        let (clock, standing, fence, snapshot, rows, closings, collected) = {
            let locked = vnodes.lock(vnode);
            let closings = self.retired.closings_for(place, locked.clock(), puller)?;
            let standing = vnodes.peer_standing(&locked);
            let is_proven = standing.kind != VnodeKind::Rebuilding;
            let collected = Some(locked.gc.agreed()).filter(|it| !it.is_covered_by(puller));
            let rows = if collected.is_some() && !full {
                Rows::None
            } else if !is_proven || search != Search::Known {
                Rows::All(None)
            } else {
                let missing = missing_dots(locked.clock(), puller, &closings);
                let most = (locked.clock().dots().len() / 2).max(ALWAYS_LOOKED_UP);
                let few = missing.len() <= most;
                let known = || few.then(|| self.rows_for(&locked, &missing)).flatten();
                match missing.is_empty() {
                    true => Rows::None,
                    false => {
                        known().unwrap_or_else(|| Rows::All(self.recent.scan_begins(place, after)))
                    }
                }
            };
            let fence = vnodes.gate(vnode).map_or(Epoch(0), |gate| gate.fence);
            let (clock, collected) =
                (locked.clock().clone(), collected.cloned().unwrap_or_default());
            (clock, standing, fence, self.engine.snapshot().uncached(), rows, closings, collected)
        };
        let header = VnodePage { closings, ..VnodePage::empty(clock, standing, fence) };
        Ok(PullSource { place, full, header, collected, rows, snapshot })
    }

    pub(crate) fn page(
        &self,
        source: &mut PullSource,
        puller: &VnodeClock,
        (after, held): (Option<StoredRow>, &[HeldSpan]),
        max_bytes: usize,
    ) -> Result<VnodePage, StoreError> {
        let rows = std::mem::replace(&mut source.rows, Rows::All(None));
        let PullSource { place: place @ (keyspace, vnode), full, ref snapshot, .. } = *source;
        let mut page = Pulling {
            page: source.header.clone(),
            puller,
            full,
            bytes_left: max_bytes,
            rows_left: PULL_ROWS_EXAMINED,
            last: after,
            contexts: Vec::new(),
        };
        if page.begin_behind(self.tables, place, snapshot, held)? {
            return Ok(page.page);
        }
        match rows {
            Rows::None => {}
            Rows::Some(rows) => page.look_up(self.tables, rows, snapshot)?,
            Rows::Since(since, contexts) => {
                page.look_at_changed(self.tables, place, (since, contexts), snapshot)?;
            }
            Rows::All(scan) => {
                page.scan(self.tables, keyspace, vnode, snapshot)?;
                if let Some(scan) = scan {
                    let contexts = std::mem::take(&mut page.contexts);
                    self.recent.scan_saw(place, scan, contexts, page.page.next.as_ref());
                }
            }
        }
        page.page.rows_examined += PULL_ROWS_EXAMINED - page.rows_left;
        self.counters.pull_rows_examined.add_many(page.page.rows_examined as u64);
        Ok(page.page)
    }

    /// The rows that a puller may lack, if they are known without a scan. The caller holds the
    /// vnode lock.
    fn rows_for(&self, vnode: &Vnode, missing: &DotSet) -> Option<Rows> {
        if let Some(rows) = self.recent.find(vnode.id(), missing) {
            return Some(Rows::Some(rows));
        }
        let since =
            vnode.past.written_after(missing, self.engine.records(), &self.engine.snapshot());
        Some(Rows::Since(since.ok()??, self.recent.with_context(vnode.id())?))
    }
}

/// How a page's rows are found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Search {
    /// By what is known of the dots that the puller lacks.
    Known,
    /// By looking at all rows.
    Scan,
    /// All rows are sent.
    Full,
}

/// What is to be looked at.
#[derive(Debug)]
pub(crate) enum Rows {
    None,
    Some(BTreeSet<StoredRow>),
    /// Those that were written behind this write, and these.
    Since(Seqno, BTreeSet<StoredRow>),
    /// All of them; and whoever needs to know of rows with a context.
    All(Option<Scan>),
}

pub(crate) struct Pulling<'a> {
    pub(super) page: VnodePage,
    puller: &'a VnodeClock,
    full: bool,
    bytes_left: usize,
    pub(super) rows_left: usize,
    /// The last row looked at.
    pub(crate) last: Option<StoredRow>,
    /// Rows with a context that were seen.
    contexts: Vec<StoredRow>,
}

impl Pulling<'_> {
    /// Looks at rows by name, in the order that a scan meets them in.
    fn look_up(
        &mut self,
        tables: &Tables,
        rows: BTreeSet<StoredRow>,
        snapshot: &Snapshot,
    ) -> Result<(), StoreError> {
        let view = tables.pinned_view();
        let start = self.last.clone().map_or(Bound::Unbounded, Bound::Excluded);
        for (id, key) in rows.range((start, Bound::Unbounded)) {
            let Some(table) = view.tables.get(id) else { continue };
            if self.look_for(table, key, snapshot)? {
                return Ok(());
            }
        }
        Ok(())
    }

    /// Looks at a row, if it is there; whether the page ended before it.
    pub(crate) fn look_for(
        &mut self,
        table: &Table,
        key: &Bytes,
        snapshot: &Snapshot,
    ) -> Result<bool, StoreError> {
        let stored = table.tree.get(key, snapshot).map_err(|cause| table.failed(key, cause))?;
        let Some(value) = stored else { return Ok(false) };
        let ended = self.look_at(table, key.clone(), value)?;
        if ended {
            self.page.next = self.last.take();
        }
        Ok(ended)
    }

    /// Looks at the vnode's rows, table by table.
    fn scan(
        &mut self,
        tables: &Tables,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        snapshot: &Snapshot,
    ) -> Result<(), StoreError> {
        for table in &tables.of_keyspace(keyspace, self.last.as_ref()) {
            if self.scan_table(table, tables, vnode, snapshot)? {
                self.page.next = self.last.take();
                return Ok(());
            }
        }
        Ok(())
    }

    /// Looks at the rows of one table; whether the page ended in it.
    fn scan_table(
        &mut self,
        table: &Table,
        tables: &Tables,
        vnode: VnodeId,
        snapshot: &Snapshot,
    ) -> Result<bool, StoreError> {
        let range = self.range(table.def.id, tables, vnode);
        for stored in table.tree.scan(range, snapshot) {
            let (key, value) = stored.map_err(|cause| {
                let seen = self.last.as_ref().map_or(&b""[..], |(_, key)| key);
                table.failed(seen, cause)
            })?;
            if self.look_at(table, key, value)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Looks at a row; whether the page ended before it.
    fn look_at(&mut self, table: &Table, key: Bytes, value: Bytes) -> Result<bool, StoreError> {
        if self.rows_left == 0 {
            return Ok(true);
        }
        self.rows_left -= 1;
        let id = table.def.id;
        let size = key.len() + value.len();
        let row = self.told(table, &key, value)?;
        if !row.context().is_empty() {
            self.contexts.push((id, key.clone()));
        }
        if !row.is_empty() && (self.full || row.is_news_to(self.puller)) {
            if size > self.bytes_left && !self.page.rows.is_empty() {
                return Ok(true);
            }
            self.bytes_left = self.bytes_left.saturating_sub(size);
            self.page.bytes += size;
            let position = table.position(&key).map_err(table.undecodable(&key))?;
            self.page.rows.push((id, position.key, row));
        }
        self.last = Some((id, key));
        Ok(false)
    }

    /// A row as a puller is told of it.
    pub(crate) fn told(&self, table: &Table, key: &Bytes, value: Bytes) -> Result<Row, StoreError> {
        let mut row = table.decode(key, Some(value))?;
        // An LWW row has no context that could be missing.
        let is_siblings = table.policy() == ConflictPolicy::Siblings;
        if is_siblings && self.page.standing.kind == VnodeKind::Rebuilding {
            row = proven(row, &self.page.clock);
        }
        row.strip(&self.page.clock);
        Ok(row)
    }

    /// The stored keys of the vnode, behind where the page before ended.
    pub(crate) fn range(
        &self,
        table: TableId,
        tables: &Tables,
        vnode: VnodeId,
    ) -> (Bound<Bytes>, Bound<Bytes>) {
        let (first, end) = tables.stored_range(vnode);
        // What a peer gives back as a position may be anything; it never leads out of the vnode.
        let start = match (&self.last, &first) {
            (Some((last, key)), Bound::Included(first)) if *last == table && *key >= first => {
                Bound::Excluded(key.clone())
            }
            _ => first,
        };
        (start, end)
    }
}
