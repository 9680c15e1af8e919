//! Ingests keys that a tree has no value for, while it is written to and compacted.
//!
//! New keys hide nothing, so their SSTable needs no flush and fits into any level that has room
//! for its range. Deleted keys need a level above their tombstones. All get the seqno at which the
//! SSTable was begun.
//!
//! INVARIANT: a key that is written in the meantime has a put above the SSTable when that is
//! installed. Running jobs do not know of it, and could drop a tombstone or resolve an operand.
//! The backfill holds its snapshot until then, which keeps the tombstones of those keys.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use bytes::Bytes;

use super::ingest::{check_next, place};
use crate::batch::WriteBatch;
use crate::compaction::outputs::Outputs;
use crate::compaction::view::Claim;
use crate::db::{Core, Db};
use crate::error::Error;
use crate::key::{Seqno, ValueKind, is_apart, pack};
use crate::options::{LEVELS, SMALL_TABLE_BYTES};
use crate::read::changed::Looked;
use crate::read::merge_iter::Position;
use crate::read::snapshot::Snapshot;
use crate::table::cursor::TableCursor;
use crate::table::filter::hash;
use crate::table::metadata::Origin;
use crate::table::reader::Table;
use crate::tree::Tree;
use crate::version::edit::{TableRecord, TableTimes};
use crate::version::levels::Version;

/// The most keys of one SSTable that may be overwritten, and their size. Writers wait for them.
const MAX_OVERWRITTEN: usize = 4_096;
const MAX_OVERWRITTEN_BYTES: usize = 8 << 20;

/// A database with so many SSTables takes no more small ones: each is an open file.
const MANY_TABLES: usize = 4_096;

/// An SSTable that is being written. Dropping it removes the file.
pub struct Backfill {
    core: Arc<Core>,
    tree: Tree,
    outputs: Outputs<'static, Arc<Core>>,
    since: Snapshot,
    /// The newest tombstone that it hides, or 0.
    hidden: Seqno,
    last: Option<Vec<u8>>,
}

/// A durable SSTable that readers do not see yet. Dropping it uninstalled removes the file.
pub struct Backfilled {
    core: Arc<Core>,
    tree: Tree,
    table: Arc<Table>,
    since: Snapshot,
    /// As in [`Backfill`].
    hidden: Seqno,
    /// Its entries whose keys were written up to `checked`; `None` if they are too many.
    overwritten: Option<BTreeMap<Bytes, Bytes>>,
    checked: Seqno,
    /// The writes up to this one must be durable before it is installed.
    needs: Seqno,
    may_be_installed: bool,
}

impl std::fmt::Debug for Backfill {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Backfill").field("tree", &self.tree).finish_non_exhaustive()
    }
}

impl std::fmt::Debug for Backfilled {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Backfilled").field("table", &self.table).finish_non_exhaustive()
    }
}

impl Db {
    /// Begins an SSTable for a tree of this database that has no compaction filter.
    #[doc(hidden)]
    #[must_use]
    pub fn backfill(&self, tree: &Tree, since: &Snapshot) -> Backfill {
        let (core, config, now) = (self.core.clone(), tree.config(), self.core.now_ms());
        let origin = Origin {
            ingested: true,
            level: u8::try_from(LEVELS - 1).unwrap_or(u8::MAX),
            times: TableTimes { written: now, made: now, ..TableTimes::default() },
            ..core.origin(tree)
        };
        let compression = config.bottom_compression.unwrap_or(config.compression);
        let parts = (Cow::Owned(Arc::unwrap_or_clone(config)), Cow::Owned(Version::empty()));
        let outputs = Outputs::with(core.clone(), parts, compression, origin);
        Backfill { core, tree: tree.clone(), outputs, since: since.clone(), hidden: 0, last: None }
    }
}

impl Backfill {
    /// Prepares for keys that were deleted at `deleted_at` or earlier, and returns whether they may
    /// be added. It can wait some seconds for a flush and a compaction.
    ///
    /// # Errors
    /// The disk failed.
    pub fn hide_tombstones(&mut self, deleted_at: Seqno) -> Result<bool, Error> {
        let is_due = self.hidden < deleted_at && deleted_at < self.since.seqno();
        if is_due && self.core.sink(&self.tree, deleted_at)? {
            self.hidden = deleted_at;
        }
        Ok(deleted_at <= self.hidden)
    }

    /// Adds a key that [`Tree::changed`] since 0 does not list at the SSTable's snapshot, or at a
    /// later one; or a deleted key that [`Self::hide_tombstones`] has allowed.
    ///
    /// # Errors
    /// The keys do not ascend, or the disk failed. The SSTable must then be dropped.
    pub fn add(&mut self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        check_next(&mut self.last, key, value)?;
        self.outputs.add(key, pack(self.since.seqno(), ValueKind::Put), value)
    }

    /// Whether it has the size of the database's other SSTables.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.outputs.bytes() >= self.core.options.table_bytes
    }

    /// Makes the SSTable durable. Returns `None` if it has no keys.
    ///
    /// # Errors
    /// The disk failed. The tree is unchanged.
    pub fn finish(mut self) -> Result<Option<Backfilled>, Error> {
        self.outputs.finish()?;
        Ok(self.outputs.take()?.pop().map(|table| Backfilled {
            core: self.core.clone(),
            tree: self.tree.clone(),
            table,
            since: self.since.clone(),
            hidden: self.hidden,
            overwritten: Some(BTreeMap::new()),
            checked: self.since.seqno(),
            needs: self.core.shared.visible(),
            may_be_installed: false,
        }))
    }
}

impl Drop for Backfill {
    fn drop(&mut self) {
        self.outputs.discard();
    }
}

impl Backfilled {
    /// Its entries whose keys have been written since it was begun; `None` if they are too many
    /// to install it. A further call looks up only the keys of newer writes.
    ///
    /// # Errors
    /// As [`Tree::get`].
    pub fn overwritten(&mut self) -> Result<Option<&BTreeMap<Bytes, Bytes>>, Error> {
        let Some(mut found) = self.overwritten.take() else { return Ok(None) };
        let (record, now) = (&self.table.record, Snapshot::take(&self.core.shared).uncached());
        let range = [&record.smallest, &record.largest].map(|key| Bound::Included(key.clone()));
        let mut written = self.tree.changed(range.into(), self.checked, &now);
        let mut bytes: usize = found.iter().map(|(key, value)| key.len() + value.len()).sum();
        while let Looked::Changed(key) = written.look(&mut { usize::MAX })? {
            if found.contains_key(&key) {
                continue;
            }
            let _found = self.table.visit(&key, hash(&key), now.seqno(), &mut |_, _, value| {
                bytes += key.len() + value.len();
                // A copy, because the value may be a slice of a whole block.
                found.insert(key.clone(), Bytes::copy_from_slice(&value));
                ControlFlow::Break(())
            })?;
            if found.len() > MAX_OVERWRITTEN || bytes > MAX_OVERWRITTEN_BYTES {
                return Ok(None);
            }
        }
        self.checked = now.seqno();
        Ok(Some(self.overwritten.insert(found)))
    }

    /// Adds the SSTable to the tree, also for snapshots taken since it was begun. Overwritten keys
    /// keep their values. Returns false if it has no place there, or one of its keys is deleted.
    /// The caller must keep writers out of its key range during the call. All writes from before
    /// [`Backfill::finish`] become durable first.
    ///
    /// # Errors
    /// Nothing was added, unless the error is [`Error::Poisoned`].
    pub fn install(&mut self) -> Result<bool, Error> {
        Ok(Self::install_all(&mut [self])? == [true])
    }

    /// As [`Self::install`], with one manifest edit for ascending, disjoint SSTables of one tree.
    ///
    /// # Errors
    /// As [`Self::install`].
    pub fn install_all(files: &mut [&mut Self]) -> Result<Vec<bool>, Error> {
        let Some(first) = files.first() else { return Ok(Vec::new()) };
        let (core, tree) = (first.core.clone(), first.tree.clone());
        if !files.is_sorted_by(|a, b| {
            a.tree.id() == b.tree.id() && a.table.record.largest < b.table.record.smallest
        }) {
            return Err(Error::invalid("the SSTables overlap or are not of one tree".to_owned()));
        }
        let covered: Vec<bool> =
            files.iter_mut().map(|file| file.cover_overwritten()).collect::<Result<_, _>>()?;
        files.iter().try_for_each(|file| core.log.sync_to(file.needs))?;
        core.between_compactions(&tree, |running| {
            let (mut tables, mut levels) = (Vec::new(), BTreeMap::new());
            for (file, _) in files.iter().zip(covered).filter(|(_, is_covered)| *is_covered) {
                if let Some(level) = file.level(running) {
                    tables.push(file.table.clone());
                    levels.insert(file.table.record.id, level);
                }
            }
            let placed = match tables.is_empty() {
                true => Ok(()),
                false => place(&core, &tree, &tables, |_, table| levels[&table.id]),
            };
            // After a failed edit the manifest may have them; the next opening knows.
            if matches!(placed, Ok(()) | Err(Error::Poisoned { .. })) {
                for file in files.iter_mut() {
                    file.may_be_installed |= levels.contains_key(&file.table.record.id);
                }
            }
            placed.map(|()| files.iter().map(|file| file.may_be_installed).collect())
        })
    }

    /// Writes a put for each overwritten key. Returns false if one is deleted, or they are too many.
    fn cover_overwritten(&mut self) -> Result<bool, Error> {
        let (tree, mut puts) = (self.tree.clone(), WriteBatch::new());
        let Some(overwritten) = self.overwritten()? else { return Ok(false) };
        for key in overwritten.keys() {
            match tree.get_latest(key)? {
                Some(value) if puts.bytes() <= MAX_OVERWRITTEN_BYTES => puts.put(&tree, key, value),
                _ => return Ok(false),
            };
        }
        if !puts.is_empty() {
            self.needs = self.core.write(&puts)?.seqno();
        }
        Ok(true)
    }

    /// The deepest level with room for the SSTable above the tombstones that it hides, unless a
    /// newer version may lie below that.
    fn level(&self, running: &[Claim]) -> Option<usize> {
        // `Db::drop_files` has run since it was begun, and may have dropped tombstones of its keys.
        if self.tree.kept_views().of(self.since.seqno()).is_some() {
            return None;
        }
        let is_overwritten = !self.overwritten.as_ref()?.is_empty();
        let (own, version) = (&self.table.record, self.tree.view().version.clone());
        let count = |tree: &Tree| tree.view().version.levels().iter().map(Vec::len).sum::<usize>();
        if own.bytes < SMALL_TABLE_BYTES
            && self.core.trees.read().values().map(count).sum::<usize>() >= MANY_TABLES
        {
            return None;
        }
        let overlaps = |first: &Bytes, last: &Bytes| *first <= own.largest && own.smallest <= *last;
        let beside = |level: usize| {
            let tables = version.level(level);
            let first = tables.partition_point(|it| it.record.largest < own.smallest);
            let records = tables[first..].iter().map(|table| &table.record);
            records.take_while(|it| it.smallest <= own.largest)
        };
        // `Backfill::hide_tombstones` has left none of them in level 0 or in memory.
        let is_hidden = |it: &TableRecord| self.hidden > 0 && it.min_seqno <= self.hidden;
        let floor = (1..LEVELS).find(|level| beside(*level).any(is_hidden)).unwrap_or(LEVELS);
        let is_newer = |it: &TableRecord| it.max_seqno > own.max_seqno;
        let brings_newer = |claim: &Claim| {
            version.tables().any(|it| is_newer(&it.record) && claim.inputs.contains(&it.record.id))
        };
        for level in (1..LEVELS).rev() {
            let is_here = |it: &&Claim| it.output == level && overlaps(&it.smallest, &it.largest);
            let claims = || running.iter().filter(is_here);
            if level < floor && beside(level).next().is_none() && claims().next().is_none() {
                return Some(level);
            }
            if is_overwritten && (beside(level).any(is_newer) || claims().any(brings_newer)) {
                break;
            }
        }
        None
    }

    /// Reads its keys and values, ascending.
    pub fn entries(&self) -> impl Iterator<Item = Result<(Bytes, Bytes), Error>> {
        let version = Version::empty().with(&[], &[(0, self.table.clone())]);
        let (mut cursor, mut to) = (TableCursor::new(self.table.clone(), false), Position::First);
        let mut next = move || {
            cursor.go(std::mem::replace(&mut to, Position::Next))?;
            if !cursor.valid() {
                return Ok(None);
            }
            let value = match is_apart(cursor.tag()) {
                true => version.apart_once(cursor.key(), cursor.value_ref())?,
                false => cursor.value(),
            };
            Ok(Some((Bytes::copy_from_slice(cursor.key()), value)))
        };
        std::iter::from_fn(move || next().transpose())
    }
}

impl Drop for Backfilled {
    fn drop(&mut self) {
        if !self.may_be_installed {
            self.table.forsake();
        }
    }
}
