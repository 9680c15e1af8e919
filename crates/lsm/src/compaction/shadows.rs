//! Proves that a table can lose a key without any reader noticing.
//!
//! That is so if a newer table has a put or tombstone for the key, or if the table's own newest
//! version is a tombstone and no older table has the key. A merge operand hides nothing. The proof
//! uses no clock. It counts only tables, which are durable and in every checkpoint of the tree, and
//! only writes that every snapshot sees.

use std::sync::Arc;

use crate::error::Error;
use crate::key::{MAX_SEQNO, Seqno, ValueKind, kind_of, seek_tag, seqno_of};
use crate::read::merge_iter::Position;
use crate::table::cursor::{Caching, TableCursor};
use crate::table::filter::hash;
use crate::table::parts::Leaf;
use crate::table::reader::Table;
use crate::version::levels::Version;

/// The runs above and beneath one table. Ascending keys share the blocks that they read.
pub(crate) struct Shadows<'a> {
    /// Newest first, because the tombstones of an expired window are among the latest writes.
    newer: Vec<Probe<'a>>,
    older: Vec<Probe<'a>>,
    /// Every snapshot sees the writes up to here.
    horizon: Seqno,
}

impl<'a> Shadows<'a> {
    /// `table` is the ID of one of the version's tables.
    pub(crate) fn new(version: &'a Version, table: u64, horizon: Seqno) -> Self {
        let deep = version.levels().iter().skip(1).map(Vec::as_slice);
        let runs = version.level(0).chunks(1).chain(deep).filter(|run| !run.is_empty());
        let mut runs = runs.map(|tables| Probe { tables, open: None });
        let is_other = |run: &Probe<'_>| run.tables.iter().all(|it| it.record.id != table);
        let newer = runs.by_ref().take_while(is_other).collect();
        Self { newer, older: runs.collect(), horizon }
    }

    /// Whether all the table's versions of a key can go. `newest` is the tag of the first of them.
    /// Another table that cannot be read proves nothing; its readers report it.
    pub(crate) fn is_purgeable(&mut self, key: &[u8], newest: u64) -> bool {
        let (hash, seqno, horizon) = (hash(key), seqno_of(newest), self.horizon);
        if seqno > horizon {
            return false;
        }
        let hides = |tag| seqno_of(tag) > seqno && kind_of(tag) != ValueKind::Merge;
        self.newer.iter_mut().any(|run| matches!(run.has(key, hash, horizon, hides), Ok(true)))
            || kind_of(newest) == ValueKind::Delete
                && (self.older.iter_mut())
                    .all(|run| matches!(run.has(key, hash, MAX_SEQNO, |_| true), Ok(false)))
    }
}

/// Looks up keys in one run. It reads no blobs, and keeps its blocks out of the cache.
struct Probe<'a> {
    tables: &'a [Arc<Table>],
    /// The table that was read last, and the position in it.
    open: Option<(u64, TableCursor)>,
}

impl Probe<'_> {
    /// Whether a version of `key` that is visible at `at` has a wanted tag.
    fn has(
        &mut self,
        key: &[u8],
        hash: u64,
        at: Seqno,
        is_wanted: impl Fn(u64) -> bool,
    ) -> Result<bool, Error> {
        let first = self.tables.partition_point(|table| *table.record.largest < *key);
        let Some(table) = self.tables.get(first) else { return Ok(false) };
        if table.locate(&mut Leaf::new(true), key, hash, at)?.is_none() {
            return Ok(false);
        }
        self.open.take_if(|(id, _)| *id != table.record.id);
        let open = || (table.record.id, TableCursor::with(table.clone(), Caching::Index));
        let (_, cursor) = self.open.get_or_insert_with(open);
        cursor.go(Position::AtOrBehind(key, seek_tag(at)))?;
        while cursor.valid() && cursor.key() == key {
            if is_wanted(cursor.tag()) {
                return Ok(true);
            }
            cursor.go(Position::Next)?;
        }
        Ok(false)
    }
}
