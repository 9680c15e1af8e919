//! The keys of one table and vnode that changed since a vnode clock.
//!
//! A write that still matters has left an entry with its dot, or was collected. The rows are found
//! as for a pull: by the index of recent dots, by sequence number, or by a scan.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use meridian_crdt::{DotSet, Row, VnodeClock};
use meridian_lsm::{Looked, Seqno, Snapshot, Tree, WriteBatch};
use meridian_types::{KeyspaceId, Millis, RingPosition, TableId, TableSettings, VnodeId};

use super::history::{CollectedKeys, Listed, Missed, UNDATED, listed_key, overlap, up_to_highest};
use super::retention::{has_passed, retention_of};
use super::traces::is_label;
use crate::engine::Engine;
use crate::error::StoreError;
use crate::format::key::{self, end_behind};
use crate::tables::Tables;
use crate::tables::outlines::{Found, Outlines, Suffices};
use crate::tables::table::Table;
use crate::vnode::recent_dots::RecentDots;
use crate::vnode::retired::{RetiredActors, missing_dots};
use crate::write::Writer;

/// The number of keys after which a page ends.
pub(super) const PAGE_KEYS: usize = 1_000;
/// The number of examined rows after which a page ends.
pub(super) const PAGE_ROWS: usize = 10_000;

/// A request for a page of changed keys.
#[derive(Clone, Copy, Debug)]
pub struct ChangesSince<'a> {
    /// The table.
    pub table: TableId,
    /// The vnode.
    pub vnode: VnodeId,
    /// The writes that the watcher has seen.
    pub seen: &'a VnodeClock,
    /// Only keys with this prefix are listed.
    pub prefix: &'a [u8],
    /// Whether `prefix` is a whole key.
    pub is_key: bool,
    /// Whether unchanged keys that hold a value are listed too.
    pub initial: bool,
    /// Where the page starts; empty for the first one. `None` only checks `seen` and lists no keys.
    pub from: Option<&'a Bytes>,
}

impl ChangesSince<'_> {
    pub(super) fn includes(&self, key: &[u8]) -> bool {
        if self.is_key { key == self.prefix } else { key.starts_with(self.prefix) }
    }
}

/// What the keys are listed for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Listing {
    /// Their states are read from this replica, which must not be behind.
    Watch,
    /// As `Watch`, and with the keys that have been collected between these times.
    Expiries {
        /// The earliest deadline that the watcher may have missed.
        since: Millis,
        /// The wall clock.
        now: Millis,
    },
    /// Their states are read from all replicas.
    Backup,
}

/// The answer to [`ChangesSince`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Changes {
    /// The changed keys.
    Page(ChangePage),
    /// This replica, whose clock is given, lacks writes that the watcher has seen.
    Behind(Arc<VnodeClock>),
    /// The watcher lacks a write whose key is no longer known here.
    Expired,
}

/// A page of changed keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangePage {
    /// The vnode's clock. After the last page the watcher has seen the clock of the *first* one.
    pub clock: Arc<VnodeClock>,
    /// Each key, and the position after it.
    pub keys: Vec<(Bytes, Bytes)>,
    /// Where the next page starts; `None` after the last.
    pub next: Option<Bytes>,
}

/// A snapshot of one table and vnode, which knows what changed since a clock. It holds every write
/// group whole or not at all, and compaction keeps its rows until it is dropped.
pub struct VnodeView {
    pub(super) table: Arc<Table>,
    pub(super) snapshot: Snapshot,
    pub(super) clock: Arc<VnodeClock>,
    pub(super) may_have_orphans: bool,
    pub(super) seen: VnodeClock,
    unseen: DotSet,
    /// The stored keys of the rows with unseen entries, if the index of recent dots has them all.
    pub(super) recent: Option<BTreeSet<Bytes>>,
    /// Otherwise those rows were written after this sequence number, or must be found by a scan.
    pub(super) written_after: Option<Seqno>,
    /// The stored keys of the items that may have expired. They stand for all unchanged rows.
    pub(super) expiring: Option<BTreeSet<Bytes>>,
    /// The tree with the list of collected keys, if some of them may be news.
    pub(super) collected: Option<Tree>,
    /// That tree in any case.
    records: Tree,
    pub(super) collected_since: Option<Millis>,
}

impl VnodeView {
    /// The vnode's clock at the time of the snapshot.
    #[must_use]
    pub const fn clock(&self) -> &Arc<VnodeClock> {
        &self.clock
    }

    /// The clock since which it knows the changes.
    #[must_use]
    pub const fn seen(&self) -> &VnodeClock {
        &self.seen
    }

    /// The latest time at which entries of a plain key or an item may have been collected. `None`
    /// if one of them may have been written since the clock.
    ///
    /// # Errors
    /// The list of collected keys cannot be read.
    pub fn last_collection(
        &self,
        (key, subkey): (&RingPosition, &[u8]),
        settings: &TableSettings,
        now: Millis,
    ) -> Result<Option<Millis>, StoreError> {
        let stored = key::concat([&key::encode(key.token, &key.key), subkey]);
        Ok(match CollectedKeys(&self.records).get(&listed_key(self.table.def.id, &stored))? {
            Some(listed) if self.is_news(&listed) => None,
            Some(listed) if listed.at == UNDATED => Some(now),
            Some(listed) => Some(listed.at),
            None => {
                let forgotten = Duration::from_millis(now.0).saturating_sub(retention_of(settings));
                Some(forgotten.as_millis().try_into().map_or(now, Millis))
            }
        })
    }

    /// Bounds the memory of a view that is kept between requests.
    pub fn shrink(&mut self) {
        self.recent.take_if(|rows| rows.len() > PAGE_KEYS);
    }

    /// The rows, or the outlines that suffice. No outline tells which entries are orphans.
    pub(super) fn outlines<'a>(&'a self, suffices: Suffices<'a>) -> Outlines<'a> {
        let suffices = suffices.filter(|_| !self.may_have_orphans);
        Outlines { table: &self.table, at: &self.snapshot, suffices }
    }

    pub(super) fn is_news(&self, listed: &Listed) -> bool {
        overlap(&self.unseen, &listed.dots)
            || self.collected_since.is_some_and(|since| listed.at == UNDATED || listed.at >= since)
    }
}

/// A row of a [`VnodeView`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ViewedRow {
    /// The encoded subkey.
    pub subkey: Bytes,
    /// Empty if it has been collected.
    pub row: Row,
    /// Whether it was written, collected, or hidden by a range tombstone since the clock. Except in
    /// a partition, the head row stands for all collected rows.
    pub is_changed: bool,
}

/// A page of one key.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ViewedRows {
    /// In the order of their subkeys.
    pub rows: Vec<ViewedRow>,
    /// Where the next page starts; `None` after the last.
    pub next: Option<Bytes>,
}

/// Finds changed keys, and records which changes this replica cannot find.
pub(crate) struct ChangeFinder<'a> {
    pub(crate) engine: &'a Engine,
    pub(crate) tables: &'a Tables,
    pub(crate) writer: &'a Writer,
    pub(crate) recent: &'a RecentDots,
    pub(crate) retired: &'a RetiredActors,
}

impl ChangeFinder<'_> {
    pub(crate) fn changes_since(
        &self,
        wanted: &ChangesSince<'_>,
        listing: Listing,
    ) -> Result<Changes, StoreError> {
        self.view(wanted, listing)?
            .map_or_else(Ok, |view| self.keys(&view, wanted).map(Changes::Page))
    }

    pub(crate) fn view(
        &self,
        wanted: &ChangesSince<'_>,
        listing: Listing,
    ) -> Result<Result<VnodeView, Changes>, StoreError> {
        let table = self.tables.get(wanted.table)?;
        table.vnodes.check(wanted.vnode)?;
        let vnode = table.vnodes.lock(wanted.vnode);
        let (place, clock) = (vnode.id(), Arc::clone(vnode.clock()));
        if listing != Listing::Backup && !wanted.seen.is_covered_by(&clock) {
            return Ok(Err(Changes::Behind(clock)));
        }
        let unseen = missing_dots(
            &clock,
            wanted.seen,
            &self.retired.closings_for(place, &clock, wanted.seen)?,
        );
        let list = CollectedKeys(self.engine.records());
        let missed = list.missed(&vnode, wanted.table, &unseen)?;
        if missed == Missed::Forgotten {
            return Ok(Err(Changes::Expired));
        }
        let mut collected_since = None;
        if let Listing::Expiries { since, now } = listing {
            let retention =
                retention_of(&self.tables.view().catalog.table_settings(&table.def.name));
            if has_passed(retention, since, now) || list.has_gap_since(&vnode, since)? {
                return Ok(Err(Changes::Expired));
            }
            collected_since = Some(since);
        }
        let is_searched = wanted.from.is_some() && !wanted.initial;
        let recent = is_searched.then(|| self.recent.rows_of(place, &unseen)).flatten();
        // A view drops a long list of recent rows if it is kept.
        let needs_past = recent.as_ref().is_none_or(|rows| rows.len() > PAGE_KEYS);
        let (past, snapshot) =
            (needs_past.then(|| vnode.proven_past()).flatten(), self.engine.snapshot());
        let may_have_orphans = vnode.may_have_orphans();
        drop(vnode);
        let written_after = match past {
            Some(past) => past.written_after(&unseen, list.0, &snapshot)?,
            None => None,
        };
        let in_table = |(of, stored)| (of == wanted.table).then_some(stored);
        let has_collected = missed == Missed::Listed || collected_since.is_some();
        Ok(Ok(VnodeView {
            table,
            snapshot,
            clock,
            may_have_orphans,
            seen: wanted.seen.clone(),
            unseen,
            recent: recent.map(|rows| rows.into_iter().filter_map(in_table).collect()),
            written_after,
            expiring: None,
            collected: has_collected.then(|| list.0.clone()),
            records: list.0.clone(),
            collected_since,
        }))
    }

    pub(crate) fn keys(
        &self,
        view: &VnodeView,
        wanted: &ChangesSince<'_>,
    ) -> Result<ChangePage, StoreError> {
        let tells = |_: &[u8], it: &Row| it.has_unseen(wanted.seen.dots()).is_some();
        let (rows, clock) = (view.outlines(Some(&tells)), Arc::clone(&view.clock));
        let mut finder = Finder { rows, wanted, heads: BTreeSet::new() };
        let Some((from, mut range)) =
            wanted.from.and_then(|it| Some((it, self.watched_range(wanted, it)?)))
        else {
            return finder.into_page(clock, None);
        };
        let mut heads = Vec::from_iter(view.recent.iter().flatten().map(head_of));
        let listed_until = collected(view, range.clone(), &mut heads)?;
        range.1 = listed_until.clone().map_or(range.1, Bound::Excluded);
        let next = match view.written_after {
            _ if view.recent.is_some() => None,
            Some(since) if !wanted.initial => finder.written_after(range, since)?,
            _ => finder.scan(range)?,
        };
        let next = next.or(listed_until);
        finder.add(heads, from, next.as_ref())?;
        finder.into_page(clock, next)
    }

    /// The stored keys of the watched rows from a position on, if any are left.
    fn watched_range(&self, wanted: &ChangesSince<'_>, from: &Bytes) -> Option<Range> {
        let (first, end) = if wanted.is_key {
            let head = key::encode(self.tables.token(wanted.prefix).high(), wanted.prefix);
            (Bound::Included(Bytes::copy_from_slice(&head)), Bound::Excluded(end_behind(&head)))
        } else {
            self.tables.stored_range(wanted.vnode)
        };
        let Bound::Included(first) = first else { return None };
        let start = first.max(from.clone());
        let is_empty = matches!(&end, Bound::Excluded(end) if *end <= start);
        (!is_empty).then_some((Bound::Included(start), end))
    }

    pub(crate) fn note_copied(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        peer: &VnodeClock,
    ) -> Result<(), StoreError> {
        let vnodes = self.tables.vnodes_with(keyspace, &[vnode])?;
        let locked = self.writer.lock(&vnodes, vnode)?;
        let skipped = peer.beyond(locked.clock());
        if skipped.is_empty() {
            return Ok(());
        }
        let (unlisted, mut batch) =
            (up_to_highest(&skipped).intersection(peer.dots()), WriteBatch::new());
        CollectedKeys(self.engine.records()).note_unlisted(&mut batch, &locked, &unlisted)?;
        if batch.is_empty() { Ok(()) } else { locked.write_unseen(batch) }
    }
}

type Range = (Bound<Bytes>, Bound<Bytes>);

/// The stored key of the head row of a row's key.
fn head_of(stored: &Bytes) -> Bytes {
    Bytes::copy_from_slice(&stored[..key::head_len(stored).unwrap_or(stored.len())])
}

/// Adds the collected keys that are news, and returns where the page must end.
fn collected(
    view: &VnodeView,
    range: Range,
    heads: &mut Vec<Bytes>,
) -> Result<Option<Bytes>, StoreError> {
    let Some(list) = view.collected.as_ref().map(CollectedKeys) else { return Ok(None) };
    let most = heads.len() + PAGE_KEYS;
    for (examined, listed) in list.scan(view.table.def.id, range, &view.snapshot).enumerate() {
        let (stored, listed) = listed?;
        if examined >= PAGE_ROWS || heads.len() >= most {
            return Ok(Some(stored));
        }
        heads.extend(view.is_news(&listed).then(|| head_of(&stored)));
    }
    Ok(None)
}

/// Collects the keys of one page. Its searches return where the next page starts.
struct Finder<'a> {
    rows: Outlines<'a>,
    wanted: &'a ChangesSince<'a>,
    /// The stored keys of their first rows.
    heads: BTreeSet<Bytes>,
}

impl Finder<'_> {
    /// Adds those of some changed keys that belong to the page.
    fn add(
        &mut self,
        heads: Vec<Bytes>,
        from: &Bytes,
        next: Option<&Bytes>,
    ) -> Result<(), StoreError> {
        for head in heads {
            // A page can start or end within the rows of a key.
            let is_in_page = end_behind(&head) > from && next.is_none_or(|it| head < it);
            if is_in_page && self.is_watched(&head)? {
                self.heads.insert(head);
            }
        }
        Ok(())
    }

    fn scan(&mut self, range: Range) -> Result<Option<Bytes>, StoreError> {
        for (examined, found) in self.rows.scan(range).enumerate() {
            let (stored, found) = found?;
            self.examine(&stored, found)?;
            if examined >= PAGE_ROWS || self.heads.len() >= PAGE_KEYS {
                return Ok(Some(self.after(&stored)));
            }
        }
        Ok(None)
    }

    fn written_after(&mut self, range: Range, since: Seqno) -> Result<Option<Bytes>, StoreError> {
        let Outlines { table, at, .. } = self.rows;
        let (mut changed, mut entries) = (table.tree.changed(range, since, at), PAGE_ROWS);
        let failed = |cause| table.failed(b"", cause);
        loop {
            let stored = match changed.look(&mut entries).map_err(failed)? {
                Looked::Changed(stored) => stored,
                Looked::Passed(stored) => return Ok(Some(self.after(&stored))),
                Looked::End => return Ok(None),
            };
            self.examine(&stored, self.rows.get(&stored)?)?;
            if self.heads.len() >= PAGE_KEYS {
                return Ok(Some(self.after(&stored)));
            }
        }
    }

    /// The found key that a row belongs to. Rows are examined in order, so it can only be the last.
    fn found(&self, stored: &Bytes) -> Option<&Bytes> {
        self.heads.last().filter(|head| stored.starts_with(head))
    }

    /// The position after a row, and after the other rows of its key if that was found.
    fn after(&self, stored: &Bytes) -> Bytes {
        self.found(stored).map_or_else(|| key::successor(stored), |head| end_behind(head))
    }

    fn examine(&mut self, stored: &Bytes, found: Found) -> Result<(), StoreError> {
        if self.found(stored).is_some() || !self.is_watched(stored)? {
            return Ok(());
        }
        let ChangesSince { seen, initial, .. } = self.wanted;
        let row = found.decode(self.rows.table, stored)?;
        let has_value =
            || row.entries().iter().any(|it| it.value.is_some()) || row.extent().values > 0;
        if row.has_unseen(seen.dots()) == Some(true)
            || *initial && (has_value() || is_label(stored))
        {
            self.heads.insert(head_of(stored));
        }
        Ok(())
    }

    fn key_of(&self, stored: &Bytes) -> Result<Bytes, StoreError> {
        key::key_of(stored).map_err(self.rows.table.undecodable(stored))
    }

    fn is_watched(&self, stored: &Bytes) -> Result<bool, StoreError> {
        Ok(self.wanted.includes(&self.key_of(stored)?))
    }

    fn into_page(
        self,
        clock: Arc<VnodeClock>,
        next: Option<Bytes>,
    ) -> Result<ChangePage, StoreError> {
        let (mut heads, mut keys) = (self.heads.iter(), Vec::new());
        for head in heads.by_ref().take(PAGE_KEYS) {
            keys.push((self.key_of(head)?, end_behind(head)));
        }
        // A search can end among the rows of the last key, which must not be listed again.
        let behind = keys.last().map(|(_, after)| after.clone()).unwrap_or_default();
        let next = heads.next().cloned().or(next.map(|next| next.max(behind)));
        Ok(ChangePage { clock, keys, next })
    }
}
