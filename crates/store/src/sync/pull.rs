//! What a peer that pulls a vnode lacks (rule 7).

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::{Closing, ConflictPolicy, DotSet, Row, VnodeClock};
use meridian_lsm::{Seqno, Snapshot};
use meridian_types::{Epoch, KeyspaceId, TableId, VnodeId};

use super::span_digests::HeldSpan;
use crate::error::StoreError;
use crate::recovery::orphans;
use crate::store::{Inner, Store};
use crate::tables::view::Table;
use crate::vnode::recent_dots::{Scan, StoredRow};
use crate::vnode::replica_state::{PeerStanding, VnodeKind};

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
    /// What it has promised by then ([`Store::promise`]).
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
        let (rows, closings) = (Vec::new(), Vec::new());
        let (bytes, rows_examined, same) = (0, 0, 0);
        Self { clock, standing, fence, rows, closings, next: None, bytes, rows_examined, same }
    }
}

impl Store {
    /// A page of the rows of a vnode that have a dot which the puller lacks, or a context that no
    /// clock covers yet; of all its rows, if `full`. No more than `max_bytes` of them, but at least
    /// one where there is one among those looked at; a page may be empty and not be the last.
    ///
    /// Nothing is looked at where the puller's clock has all that this one has: replicas with equal
    /// clocks show equal rows, and joining these would leave the puller's clock as it is. Where few
    /// dots are missing and it is known which rows they are in, these are looked up; otherwise the
    /// vnode is scanned.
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
        let wanted = Wanted { keyspace, vnode, puller, full, max_bytes, held: &[] };
        self.inner.pull_page(wanted, after, Search::Known)
    }

    /// As [`Self::pull_page`] of all rows, without those that the puller has alike: `held` is what it says of its own
    /// ([`Self::held`]).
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
        let wanted = Wanted { keyspace, vnode, puller, full: true, max_bytes, held };
        self.inner.pull_page(wanted, after, Search::Known)
    }

    /// As [`Self::pull_page`], by a scan whatever is known: what it says is what is stored.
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
        let wanted = Wanted { keyspace, vnode, puller, full: false, max_bytes, held: &[] };
        self.inner.pull_page(wanted, after, Search::Scan)
    }
}

/// What a page is asked for with.
struct Wanted<'a> {
    keyspace: KeyspaceId,
    vnode: VnodeId,
    puller: &'a VnodeClock,
    full: bool,
    max_bytes: usize,
    held: &'a [HeldSpan],
}

/// How a page's rows are found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Search {
    /// By what is known of the dots that the puller lacks.
    Known,
    /// By looking at all rows.
    Scan,
}

/// What is to be looked at.
pub(crate) enum Rows {
    None,
    Some(BTreeSet<StoredRow>),
    /// Those that were written behind this write, and these.
    Since(Seqno, BTreeSet<StoredRow>),
    /// All of them; and whoever needs to know of rows with a context.
    All(Option<Scan>),
}

impl Inner {
    fn pull_page(
        &self,
        wanted: Wanted<'_>,
        after: Option<StoredRow>,
        search: Search,
    ) -> Result<VnodePage, StoreError> {
        let Wanted { keyspace, vnode, puller, full, max_bytes, held } = wanted;
        let vnodes = self.vnodes(keyspace)?;
        vnodes.check(vnode)?;
        let place = (keyspace, vnode);
        let (clock, standing, fence, snapshot, rows, closings) = {
            let locked = vnodes.lock(vnode);
            let closings = self.closings_for(place, locked.clock(), puller)?;
            let standing = vnodes.peer_standing(&locked, self.actor.incarnation);
            let is_proven = standing.kind != VnodeKind::Rebuilding;
            let rows = if full || !is_proven || search == Search::Scan {
                Rows::All(None)
            } else {
                let missing = missing(locked.clock(), puller, &closings);
                let most = (locked.clock().dots().len() / 2).max(ALWAYS_LOOKED_UP);
                let few = missing.len() <= most;
                let known = || few.then(|| self.rows_for(&locked, puller, &missing)).flatten();
                match missing.is_empty() {
                    true => Rows::None,
                    false => known().unwrap_or_else(|| {
                        Rows::All(self.recent.scan_begins(place, after.as_ref()))
                    }),
                }
            };
            let fence = vnodes.gate(vnode).map_or(Epoch(0), |gate| gate.fence);
            (locked.clock().clone(), standing, fence, self.db.snapshot(), rows, closings)
        };
        let mut page = Pulling {
            page: VnodePage { closings, ..VnodePage::empty(clock, standing, fence) },
            puller,
            full,
            bytes_left: max_bytes,
            rows_left: PULL_ROWS_EXAMINED,
            last: after,
            contexts: Vec::new(),
        };
        if page.begin_behind(self, place, &snapshot, held)? {
            return Ok(page.page);
        }
        match rows {
            Rows::None => {}
            Rows::Some(rows) => page.look_up(self, rows, &snapshot)?,
            Rows::Since(since, contexts) => {
                page.look_at_changed(self, place, (since, contexts), &snapshot)?;
            }
            Rows::All(scan) => {
                page.scan(self, keyspace, vnode, &snapshot)?;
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
}

/// The dots that were applied here and that the puller lacks.
pub(crate) fn missing(clock: &VnodeClock, puller: &VnodeClock, closings: &[Closing]) -> DotSet {
    let mut missing = clock.beyond(puller).counted();
    closings.iter().for_each(|closing| {
        missing.union_with(&closing.applied.difference(puller.dots()));
    });
    missing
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
        inner: &Inner,
        rows: BTreeSet<StoredRow>,
        snapshot: &Snapshot,
    ) -> Result<(), StoreError> {
        let view = inner.view.load_full();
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
        inner: &Inner,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        snapshot: &Snapshot,
    ) -> Result<(), StoreError> {
        let view = inner.view.load_full();
        let from = self.last.as_ref().map_or(TableId(0), |(table, _)| *table);
        for table in view.tables.range(from..).map(|(_, table)| table) {
            if table.def.keyspace == keyspace && self.scan_table(table, inner, vnode, snapshot)? {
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
        inner: &Inner,
        vnode: VnodeId,
        snapshot: &Snapshot,
    ) -> Result<bool, StoreError> {
        let range = self.range(table.def.id, inner, vnode);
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
            let position = table
                .position(&key)
                .map_err(|cause| table.corrupt(&key, None, cause.to_string()))?;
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
            row = orphans::proven(row, &self.page.clock);
        }
        row.strip(&self.page.clock);
        Ok(row)
    }

    /// The stored keys of the vnode, behind where the page before ended.
    pub(crate) fn range(
        &self,
        table: TableId,
        inner: &Inner,
        vnode: VnodeId,
    ) -> (Bound<Bytes>, Bound<Bytes>) {
        let (first, end) = inner.stored_range(vnode);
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
