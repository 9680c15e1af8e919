//! Bidirectional positions in a table, and in a level of tables that do not overlap.

use std::sync::Arc;

use bytes::Bytes;

use super::ages::Age;
use super::block::BlockCursor;
use super::parts::Leaf;
use super::readahead::Readahead;
use super::reader::Table;
use crate::coding::Malformed;
use crate::error::Error;
use crate::key::Seqno;
use crate::read::merge_iter::Position;
use crate::version::levels::Version;

/// What a cursor adds to the block cache.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Caching {
    All,
    /// For background scans, which read each block once, in many short pages.
    Index,
    /// For reading whole tables.
    None,
}

/// A position in one table.
pub(crate) struct TableCursor {
    table: Arc<Table>,
    leaf: Leaf,
    keeps_blocks: bool,
    ahead: Readahead,
    /// Forward moves skip the blocks whose entries are all older.
    max_age: Age,
    at: usize,
    block: Option<BlockCursor>,
    /// Room for the keys of the next one.
    spare: Vec<u8>,
}

impl TableCursor {
    pub(crate) const fn new(table: Arc<Table>, keep: bool) -> Self {
        Self::with(table, if keep { Caching::All } else { Caching::None })
    }

    pub(crate) const fn with(table: Arc<Table>, caching: Caching) -> Self {
        let is_whole = matches!(caching, Caching::None);
        let leaf = Leaf::new(!is_whole);
        let ahead = Readahead::new(caching);
        let keeps_blocks = matches!(caching, Caching::All);
        let max_age = Age::MAX;
        Self { table, leaf, keeps_blocks, ahead, max_age, at: 0, block: None, spare: Vec::new() }
    }

    /// Lets forward moves skip blocks that have no entry from `first` on. Older entries may still come.
    pub(crate) fn written_from(self, first: Seqno) -> Self {
        let max_age = Age::of(self.table.record.max_seqno.saturating_sub(first));
        Self { max_age, ..self }
    }

    /// The first block from `at` on that is not skipped. It can lie past the table's end.
    fn next_block(&self, at: usize) -> usize {
        self.table.properties.ages.as_ref().map_or(at, |ages| ages.next_within(at, self.max_age))
    }

    /// Bytes held of what was read ahead.
    #[cfg(test)]
    pub(crate) const fn ahead_bytes(&self) -> usize {
        self.ahead.bytes()
    }

    pub(crate) const fn valid(&self) -> bool {
        self.block.is_some()
    }

    pub(crate) fn key(&self) -> &[u8] {
        self.block.as_ref().map_or(&[], BlockCursor::key)
    }

    pub(crate) fn tag(&self) -> u64 {
        self.block.as_ref().map_or(0, BlockCursor::tag)
    }

    pub(crate) fn value(&self) -> Bytes {
        self.block.as_ref().map_or_else(Bytes::new, BlockCursor::value)
    }

    pub(crate) fn value_ref(&self) -> &[u8] {
        self.block.as_ref().map_or(&[], BlockCursor::value_ref)
    }

    /// Opens the block at `at` and goes to `to` in it; off the table's end without one.
    fn enter(&mut self, at: usize, to: Position<'_>) -> Result<(), Error> {
        if self.at == at && self.block.is_some() {
            return self.within(to);
        }
        self.at = at;
        self.leave();
        if at < self.table.blocks() {
            let block =
                self.table.block_ahead(&mut self.leaf, at, &mut self.ahead, self.keeps_blocks)?;
            self.block = Some(BlockCursor::new(block, std::mem::take(&mut self.spare)));
            self.within(to)?;
        }
        Ok(())
    }

    fn within(&mut self, to: Position<'_>) -> Result<(), Error> {
        let Some(block) = &mut self.block else { return Ok(()) };
        let moved = match to {
            Position::First => block.first(),
            Position::Last => block.last(),
            Position::AtOrBehind(key, tag) => block.seek(key, tag),
            Position::Before(key, tag) => block.seek_before(key, tag),
            Position::Next => block.next(),
            Position::Prev => block.prev(),
        };
        if let Err(malformed) = moved {
            return Err(self.table.malformed(self.at, malformed));
        }
        if !block.valid() {
            self.leave();
        }
        Ok(())
    }

    fn leave(&mut self) {
        if let Some(block) = self.block.take() {
            self.spare = block.into_key();
        }
    }

    pub(crate) fn go(&mut self, to: Position<'_>) -> Result<(), Error> {
        let blocks = self.table.blocks();
        match to {
            Position::First => self.enter(self.next_block(0), to),
            Position::Last => self.enter(blocks - 1, to),
            // The versions of a key may go on over several blocks, so the target has to be looked
            // for in each: neither the first nor the last entry of the next one will do.
            Position::AtOrBehind(key, _) => {
                let first = self.table.find(&mut self.leaf, key)?;
                self.enter(self.next_block(first), to)?;
                while self.block.is_none() && self.at < blocks - 1 {
                    self.enter(self.next_block(self.at + 1), to)?;
                }
                Ok(())
            }
            Position::Before(key, _) => {
                let mut at = self.table.find(&mut self.leaf, key)?;
                while at + 1 < blocks && self.table.goes_on_with(&mut self.leaf, at, key)? {
                    at += 1;
                }
                at = at.min(blocks - 1);
                self.enter(at, to)?;
                while self.block.is_none() && at > 0 {
                    at -= 1;
                    self.enter(at, to)?;
                }
                Ok(())
            }
            Position::Next if self.block.is_some() => {
                self.within(to)?;
                self.spill_forward()
            }
            Position::Prev if self.block.is_some() => {
                self.within(to)?;
                self.spill_back()
            }
            Position::Next | Position::Prev => Ok(()),
        }
    }

    /// The block, and the place in it.
    fn place(&self) -> Option<(usize, Option<usize>)> {
        self.block.as_ref().map(|block| (self.at, block.place()))
    }

    /// As [`TableCursor::go`] to something further on. In a table whose entries are not in order
    /// a search may lead back, and a scan would go round for ever: that is an error.
    pub(crate) fn go_on(&mut self, to: Position<'_>) -> Result<(), Error> {
        let before = self.place();
        self.go(to)?;
        let leads_back = leads_back(to, before, self.place());
        if leads_back { Err(self.table.malformed(self.at, Malformed)) } else { Ok(()) }
    }

    fn spill_forward(&mut self) -> Result<(), Error> {
        if self.block.is_none() && self.at + 1 < self.table.blocks() {
            self.enter(self.next_block(self.at + 1), Position::First)?;
        }
        Ok(())
    }

    fn spill_back(&mut self) -> Result<(), Error> {
        if self.block.is_none() && self.at > 0 {
            self.enter(self.at - 1, Position::Last)?;
        }
        Ok(())
    }
}

fn leads_back<P: PartialOrd>(to: Position<'_>, before: Option<P>, after: Option<P>) -> bool {
    let (Some(before), Some(after)) = (before, after) else { return false };
    match to {
        Position::AtOrBehind(..) => after < before,
        Position::Before(..) => after > before,
        Position::First | Position::Last | Position::Next | Position::Prev => false,
    }
}

/// Sorted tables that do not overlap.
pub(crate) enum Disjoint {
    /// All of a level that is not 0.
    Level(Arc<Version>, usize),
    Chosen(Vec<Arc<Table>>),
}

impl std::ops::Deref for Disjoint {
    type Target = [Arc<Table>];

    fn deref(&self) -> &[Arc<Table>] {
        match self {
            Self::Level(version, level) => version.level(*level),
            Self::Chosen(tables) => tables,
        }
    }
}

/// A position in the sorted, disjoint tables of a level; one of them is open at a time.
pub(crate) struct LevelCursor {
    tables: Disjoint,
    caching: Caching,
    first: Option<Seqno>,
    at: usize,
    table: Option<TableCursor>,
}

impl LevelCursor {
    pub(crate) const fn new(tables: Disjoint, caching: Caching) -> Self {
        Self { tables, caching, first: None, at: 0, table: None }
    }

    /// As [`TableCursor::written_from`].
    pub(crate) fn written_from(self, first: Seqno) -> Self {
        Self { first: Some(first), ..self }
    }

    pub(crate) const fn valid(&self) -> bool {
        self.table.is_some()
    }

    pub(crate) fn key(&self) -> &[u8] {
        self.table.as_ref().map_or(&[], TableCursor::key)
    }

    pub(crate) fn tag(&self) -> u64 {
        self.table.as_ref().map_or(0, TableCursor::tag)
    }

    pub(crate) fn value(&self) -> Bytes {
        self.table.as_ref().map_or_else(Bytes::new, TableCursor::value)
    }

    pub(crate) fn value_ref(&self) -> &[u8] {
        self.table.as_ref().map_or(&[], TableCursor::value_ref)
    }

    fn enter(&mut self, at: usize, to: Position<'_>) -> Result<(), Error> {
        if self.at == at
            && let Some(table) = &mut self.table
        {
            table.go(to)?;
            if !table.valid() {
                self.table = None;
            }
            return Ok(());
        }
        self.at = at;
        self.table = None;
        if let Some(table) = self.tables.get(at) {
            let mut cursor = TableCursor::with(table.clone(), self.caching);
            if let Some(first) = self.first {
                cursor = cursor.written_from(first);
            }
            cursor.go(to)?;
            self.table = Some(cursor).filter(TableCursor::valid);
        }
        Ok(())
    }

    pub(crate) fn go(&mut self, to: Position<'_>) -> Result<(), Error> {
        match to {
            Position::First => self.enter(0, to),
            Position::Last if self.tables.is_empty() => Ok(()),
            Position::Last => self.enter(self.tables.len() - 1, to),
            Position::AtOrBehind(key, _) => {
                let at = self.tables.partition_point(|table| *table.record.largest < *key);
                self.enter(at, to)?;
                self.spill_forward()
            }
            Position::Before(key, _) => {
                let after = self.tables.partition_point(|table| *table.record.smallest <= *key);
                let Some(at) = after.checked_sub(1) else {
                    self.table = None;
                    return Ok(());
                };
                self.enter(at, to)?;
                self.spill_back()
            }
            Position::Next | Position::Prev => {
                let Some(table) = &mut self.table else { return Ok(()) };
                table.go(to)?;
                if table.valid() {
                    return Ok(());
                }
                self.table = None;
                if matches!(to, Position::Next) { self.spill_forward() } else { self.spill_back() }
            }
        }
    }

    /// As [`TableCursor::go_on`].
    pub(crate) fn go_on(&mut self, to: Position<'_>) -> Result<(), Error> {
        let place = |cursor: &Self| Some((cursor.at, cursor.table.as_ref()?.place()));
        let before = place(self);
        self.go(to)?;
        match &self.table {
            Some(found) if leads_back(to, before, place(self)) => {
                Err(found.table.malformed(found.at, Malformed))
            }
            _ => Ok(()),
        }
    }

    fn spill_forward(&mut self) -> Result<(), Error> {
        if self.table.is_none() && self.at + 1 < self.tables.len() {
            self.enter(self.at + 1, Position::First)?;
        }
        Ok(())
    }

    fn spill_back(&mut self) -> Result<(), Error> {
        if self.table.is_none() && self.at > 0 {
            self.enter(self.at - 1, Position::Last)?;
        }
        Ok(())
    }
}
