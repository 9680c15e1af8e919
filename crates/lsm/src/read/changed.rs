//! The keys of a range that were written since some moment. SSTables and blocks that hold nothing
//! newer are not read.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use super::merge_iter::{Direction, MergeIter, Source};
use super::range::{KeyRange, Reach, beginning, is_past};
use super::snapshot::Snapshot;
use crate::error::Error;
use crate::key::{Seqno, ValueKind, is_same, kind_of, seqno_of};
use crate::memtable::MemCursor;
use crate::table::cursor::{Caching, Disjoint, LevelCursor, TableCursor};
use crate::table::reader::Table;
use crate::tree::{Tree, View};

/// What a look for the next key that was written came to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Looked {
    /// This key was written. It may have been deleted since.
    Changed(Bytes),
    /// All keys up to this one were passed, and no more are to be. Empty before the first one.
    Passed(Bytes),
    /// There are no more.
    End,
}

/// The keys of a range that were written since some moment, ascending. Of those that were deleted some are among them.
pub struct Changed {
    /// An error: told at the next step, and then there is nothing more.
    merged: Result<MergeIter, Option<Error>>,
    end: Bound<Bytes>,
    /// The lowest seqno that is listed.
    first: Seqno,
    at: Seqno,
    /// The key that was come to last.
    key: Vec<u8>,
    is_told: bool,
    deleted_at: Option<Seqno>,
}

impl std::fmt::Debug for Changed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { first, at, .. } = self;
        f.debug_struct("Changed").field("first", first).field("at", at).finish_non_exhaustive()
    }
}

impl Changed {
    pub(crate) fn new(tree: &Tree, (start, end): KeyRange, since: Seqno, at: &Snapshot) -> Self {
        // A backfill into a new database has the seqno 0.
        let first = if since == 0 { 0 } else { since.saturating_add(1) };
        let (sources, at) = (tree.view_at(at).younger(&start, &end, first, at), at.seqno());
        let direction = Direction::Forward;
        let merged = MergeIter::new(sources, direction, beginning(&start, direction));
        Self {
            merged: merged.map_err(Some),
            end,
            first,
            at,
            key: Vec::new(),
            is_told: false,
            deleted_at: None,
        }
    }

    /// Looks for the next one, and passes no more than so many entries, which are counted down.
    ///
    /// # Errors
    /// As [`Tree::get`]; there is nothing more after one.
    pub fn look(&mut self, entries: &mut usize) -> Result<Looked, Error> {
        let looked = self.go_on(entries);
        if looked.is_err() {
            self.merged = Err(None);
        }
        looked
    }

    /// The seqno of the tombstone, if that is the newest version of the last [`Looked::Changed`].
    #[doc(hidden)]
    #[must_use]
    pub const fn deleted_at(&self) -> Option<Seqno> {
        self.deleted_at
    }

    fn go_on(&mut self, entries: &mut usize) -> Result<Looked, Error> {
        let merged = match &mut self.merged {
            Ok(merged) => merged,
            Err(cause) => return cause.take().map_or(Ok(Looked::End), Err),
        };
        while merged.valid() && !is_past(&self.end, Direction::Forward, merged.key()) {
            if !is_same(merged.key(), &self.key) {
                if *entries == 0 {
                    return Ok(Looked::Passed(Bytes::copy_from_slice(&self.key)));
                }
                self.key.clear();
                self.key.extend_from_slice(merged.key());
                self.is_told = false;
            }
            *entries = entries.saturating_sub(1);
            let tag = merged.tag();
            let written = seqno_of(tag);
            merged.advance()?;
            if !self.is_told && (self.first..=self.at).contains(&written) {
                self.is_told = true;
                self.deleted_at = (kind_of(tag) == ValueKind::Delete).then_some(written);
                return Ok(Looked::Changed(Bytes::copy_from_slice(&self.key)));
            }
        }
        Ok(Looked::End)
    }
}

impl View {
    /// The sources that may hold something in a range that was written from `first` on, up to the snapshot.
    fn younger(
        &self,
        start: &Bound<Bytes>,
        end: &Bound<Bytes>,
        first: Seqno,
        snapshot: &Snapshot,
    ) -> Vec<Source> {
        let at = snapshot.seqno();
        let caching = if snapshot.uses_caches() { Caching::All } else { Caching::Index };
        let range = Reach::new(start, end, Direction::Forward, self.prefix_rule);
        let is_young = |table: &&Arc<Table>| {
            let record = &table.record;
            record.max_seqno >= first && record.min_seqno <= at && range.may_be_in(table)
        };
        let memtables = std::iter::once(&self.active).chain(&self.sealed);
        let memtables = memtables.filter(|memtable| memtable.entries() > 0);
        let mut sources: Vec<Source> =
            memtables.map(|memtable| Source::Memtable(MemCursor::new(memtable.clone()))).collect();
        for (level, tables) in self.version.levels().iter().enumerate() {
            let tables = if level == 0 { tables } else { range.touched(tables) };
            let young = tables.iter().filter(is_young).cloned();
            if level == 0 {
                let cursors = young.map(|it| TableCursor::with(it, caching).written_from(first));
                sources.extend(cursors.map(Source::Table));
                continue;
            }
            let young: Vec<_> = young.collect();
            if !young.is_empty() {
                let cursor = LevelCursor::new(Disjoint::Chosen(young), caching);
                sources.push(Source::Level(cursor.written_from(first)));
            }
        }
        sources
    }
}
