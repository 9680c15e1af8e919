//! The keys of one table and vnode that changed since a vnode clock.
//!
//! A write that still matters has left an entry with its dot, or was collected. The rows are found
//! as for a pull: by the index of recent dots, by sequence number, or by a scan.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::VnodeClock;
use meridian_lsm::{Looked, Seqno, Snapshot, WriteBatch};
use meridian_types::{KeyspaceId, Millis, TableId, VnodeId};

use super::history::{
    CollectedKeys, Listed, Missed, UNDATED, end_of, head_of, overlap, up_to_highest,
};
use super::partitions::{Partitions, position_of};
use super::retention::{has_passed, retention_of};
use crate::engine::Engine;
use crate::error::StoreError;
use crate::format::key::{self, end_behind};
use crate::tables::Tables;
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
    /// Each key, and the position after it. In a table with sort keys it is the
    /// [`meridian_types::RowName`] of an item or, for a backup, of a whole partition.
    pub keys: Vec<(Bytes, Bytes)>,
    /// Where the next page starts; `None` after the last.
    pub next: Option<Bytes>,
}

/// Where the rows with unseen entries are.
enum Search {
    /// All are among the keys found already.
    Done,
    WrittenAfter(Seqno),
    Scan,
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
        let table = self.tables.get(wanted.table)?;
        table.vnodes.check(wanted.vnode)?;
        let vnode = table.vnodes.lock(wanted.vnode);
        let (place, clock) = (vnode.id(), Arc::clone(vnode.clock()));
        if listing != Listing::Backup && !wanted.seen.is_covered_by(&clock) {
            return Ok(Changes::Behind(clock));
        }
        let unseen = missing_dots(
            &clock,
            wanted.seen,
            &self.retired.closings_for(place, &clock, wanted.seen)?,
        );
        let list = CollectedKeys(self.engine.records());
        let missed = list.missed(&vnode, wanted.table, &unseen)?;
        if missed == Missed::Forgotten {
            return Ok(Changes::Expired);
        }
        let mut collected_since = None;
        if let Listing::Expiries { since, now } = listing {
            let retention =
                retention_of(&self.tables.view().catalog.table_settings(&table.def.name));
            if has_passed(retention, since, now) || list.has_gap_since(&vnode, since)? {
                return Ok(Changes::Expired);
            }
            collected_since = Some(since);
        }
        let mut heads = Vec::new();
        let Some(from) = wanted.from else {
            return Ok(Changes::Page(ChangePage { clock, keys: Vec::new(), next: None }));
        };
        let search = if wanted.initial {
            Search::Scan
        } else if let Some(rows) = self.recent.rows_of(place, &unseen) {
            let rows = rows.iter().filter(|(of, _)| *of == wanted.table);
            heads.extend(rows.map(|(_, stored)| head_of(stored)));
            Search::Done
        } else {
            vnode.seen_by(wanted.seen).map_or(Search::Scan, Search::WrittenAfter)
        };
        let snapshot = self.engine.snapshot();
        drop(vnode);
        let (partitions, snapshot) = (Partitions::new(&table, &snapshot), &snapshot);
        let mut finder =
            Finder { table: &table, wanted, snapshot, partitions, heads: BTreeSet::new() };
        let (mut range, mut listed_until) = (self.watched_range(wanted, from), None);
        if let Some(range) =
            range.as_mut().filter(|_| missed == Missed::Listed || collected_since.is_some())
        {
            let is_news = |listed: &Listed| {
                overlap(&unseen, &listed.dots)
                    || collected_since
                        .is_some_and(|since| listed.at == UNDATED || listed.at >= since)
            };
            listed_until = self.collected(&finder, range.clone(), &is_news, &mut heads)?;
            range.1 = listed_until.clone().map_or_else(|| range.1.clone(), Bound::Excluded);
        }
        let next = match (search, range) {
            (Search::Done, _) | (_, None) => None,
            (Search::WrittenAfter(since), Some(range)) => finder.written_after(range, since)?,
            (Search::Scan, Some(range)) => finder.scan(range)?,
        };
        let mut next = next.or(listed_until);
        finder.add(heads, from, next.as_ref())?;
        let is_backup = listing == Listing::Backup;
        if !is_backup {
            next = self.add_hidden(&mut finder, from, next)?;
        }
        finder.into_page(clock, next, is_backup).map(Changes::Page)
    }

    /// Adds the items of deleted ranges, and returns where the page must end.
    fn add_hidden(
        &self,
        Finder { table, wanted, partitions, heads, .. }: &mut Finder<'_>,
        from: &Bytes,
        next: Option<Bytes>,
    ) -> Result<Option<Bytes>, StoreError> {
        let may_have_items =
            !from.is_empty() || heads.first().is_some_and(|it| position_of(it).is_some());
        let policy = || self.tables.view().catalog.table_settings(&table.def.name).item_policy();
        let Some(policy) = may_have_items.then(policy).flatten() else { return Ok(next) };
        partitions.add_hidden(heads, (policy, wanted.seen), (from, next))
    }

    /// Adds the collected keys that are news, and returns where the page must end.
    fn collected(
        &self,
        finder: &Finder<'_>,
        range: Range,
        is_news: &dyn Fn(&Listed) -> bool,
        heads: &mut Vec<Bytes>,
    ) -> Result<Option<Bytes>, StoreError> {
        let (list, most) = (CollectedKeys(self.engine.records()), heads.len() + PAGE_KEYS);
        for (examined, listed) in list.scan(finder.wanted.table, range, finder.snapshot).enumerate()
        {
            let (head, listed) = listed?;
            if examined >= PAGE_ROWS || heads.len() >= most {
                return Ok(Some(head));
            }
            heads.extend(is_news(&listed).then_some(head));
        }
        Ok(None)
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

/// Collects the keys of one page. Its searches return where the next page starts.
struct Finder<'a> {
    table: &'a Table,
    wanted: &'a ChangesSince<'a>,
    snapshot: &'a Snapshot,
    partitions: Partitions<'a>,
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
            let is_in_page = end_of(&head) > from && next.is_none_or(|it| head < it);
            if is_in_page && self.is_watched(&head)? {
                self.heads.insert(head);
            }
        }
        Ok(())
    }

    fn scan(&mut self, range: Range) -> Result<Option<Bytes>, StoreError> {
        for (examined, found) in self.table.tree.scan(range, self.snapshot).enumerate() {
            let (stored, value) = found.map_err(|cause| self.table.failed(b"", cause))?;
            self.examine(&stored, Some(value))?;
            if examined >= PAGE_ROWS || self.heads.len() >= PAGE_KEYS {
                return Ok(Some(self.after(&stored)));
            }
        }
        Ok(None)
    }

    fn written_after(&mut self, range: Range, since: Seqno) -> Result<Option<Bytes>, StoreError> {
        let tree = &self.table.tree;
        let (mut changed, mut entries) = (tree.changed(range, since, self.snapshot), PAGE_ROWS);
        let failed = |cause| self.table.failed(b"", cause);
        loop {
            let stored = match changed.look(&mut entries).map_err(failed)? {
                Looked::Changed(stored) => stored,
                Looked::Passed(stored) => return Ok(Some(self.after(&stored))),
                Looked::End => return Ok(None),
            };
            let value = tree.get(&stored, self.snapshot).map_err(failed)?;
            self.examine(&stored, value)?;
            if self.heads.len() >= PAGE_KEYS {
                return Ok(Some(self.after(&stored)));
            }
        }
    }

    /// The found key that a row belongs to. Rows are examined in order, so it can only be the last.
    fn found(&self, stored: &Bytes) -> Option<&Bytes> {
        self.heads.last().filter(|head| stored.starts_with(head) && position_of(head).is_none())
    }

    /// The position after a row, and after the other rows of its key if that was found.
    fn after(&self, stored: &Bytes) -> Bytes {
        self.found(stored).map_or_else(|| key::successor(stored), |head| end_behind(head))
    }

    fn examine(&mut self, stored: &Bytes, value: Option<Bytes>) -> Result<(), StoreError> {
        if self.found(stored).is_some() || !self.is_watched(stored)? {
            return Ok(());
        }
        let ChangesSince { seen, initial, .. } = self.wanted;
        let row = self.table.decode(stored, value)?;
        if row.entries().iter().any(|entry| !seen.contains(entry.dot))
            || *initial && self.partitions.has_value(stored, &row)?
        {
            self.heads.insert(head_of(stored));
        }
        Ok(())
    }

    fn key_of(&self, stored: &Bytes) -> Result<Bytes, StoreError> {
        key::key_of(stored).map_err(self.table.undecodable(stored))
    }

    fn is_watched(&self, stored: &Bytes) -> Result<bool, StoreError> {
        let (key, ChangesSince { prefix, is_key, .. }) = (self.key_of(stored)?, self.wanted);
        Ok(if *is_key { key == prefix } else { key.starts_with(prefix) })
    }

    fn into_page(
        mut self,
        clock: Arc<VnodeClock>,
        mut next: Option<Bytes>,
        is_backup: bool,
    ) -> Result<ChangePage, StoreError> {
        let mut heads = self.heads.iter();
        let mut keys: Vec<(Bytes, Bytes)> = Vec::new();
        for head in heads.by_ref().take(PAGE_KEYS) {
            let name = match position_of(head) {
                None => Some(self.key_of(head)?),
                // The previous page may have ended in a partition that is not watched.
                Some(_) if !self.is_watched(head)? => None,
                Some(_) => self.partitions.name_of(head, is_backup)?,
            };
            keys.pop_if(|(last, _)| Some(&*last) == name.as_ref());
            keys.extend(name.map(|name| (name, end_of(head))));
        }
        next = heads.next().cloned().or(next);
        Ok(ChangePage { clock, keys, next })
    }
}
