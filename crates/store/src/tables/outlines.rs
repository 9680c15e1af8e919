//! Reads a row's [outline](meridian_crdt::summary) in its place, wherever the reader can use that.

use std::ops::Bound::{Excluded, Included};

use bytes::Bytes;
use meridian_crdt::Row;
use meridian_lsm::{KeyRange, Looked, Scan, Snapshot};

use super::table::Table;
use crate::error::StoreError;

/// A scan looks for an outline among so many keys before it reads the rows up to there.
const LOOK_AHEAD: usize = 64;

/// Says whether a reader can use the outline of the row with this stored key. `None` wants rows.
pub(crate) type Suffices<'a> = Option<&'a dyn Fn(&[u8], &Row) -> bool>;

/// What was found under a stored key.
pub(crate) enum Found {
    Encoded(Option<Bytes>),
    Outline(Row),
}

impl Found {
    /// The approximate bytes that were read.
    pub(crate) fn size(&self) -> usize {
        match self {
            Self::Encoded(row) => row.as_ref().map_or(0, Bytes::len),
            Self::Outline(row) => {
                row.entries().iter().flat_map(|it| &it.value).map(Bytes::len).sum()
            }
        }
    }

    #[inline]
    pub(crate) fn decode(self, table: &Table, key: &[u8]) -> Result<Row, StoreError> {
        match self {
            Self::Encoded(row) => table.decode(key, row),
            Self::Outline(row) => Ok(row),
        }
    }
}

/// A table at one moment, as one reader wants it.
#[derive(Clone, Copy)]
pub(crate) struct Outlines<'a> {
    pub(crate) table: &'a Table,
    pub(crate) at: &'a Snapshot,
    pub(crate) suffices: Suffices<'a>,
}

impl<'a> Outlines<'a> {
    #[inline]
    pub(crate) fn get(self, key: &[u8]) -> Result<Found, StoreError> {
        if let Some(outline) = self.outline(key)? {
            return Ok(Found::Outline(outline));
        }
        let stored = self.table.tree.get(key, self.at);
        stored.map(Found::Encoded).map_err(|cause| self.table.failed(key, cause))
    }

    #[inline]
    pub(crate) fn row(self, key: &[u8]) -> Result<Row, StoreError> {
        self.get(key)?.decode(self.table, key)
    }

    /// The rows of a range in order. It steps over those that it has outlines for.
    pub(crate) fn scan(self, range: KeyRange) -> OutlineScan<'a> {
        OutlineScan { of: self, rows: None, outline: None, left: Some(range), last: Bytes::new() }
    }

    #[inline]
    fn outline(self, key: &[u8]) -> Result<Option<Row>, StoreError> {
        let Some(suffices) = self.suffices else { return Ok(None) };
        Ok(self.table.summaries.outline_at(key, self.at)?.filter(|it| suffices(key, it)))
    }
}

/// Yields the `rows`, then the `outline`, and then what is `left`.
pub(crate) struct OutlineScan<'a> {
    of: Outlines<'a>,
    rows: Option<Scan>,
    outline: Option<(Bytes, Row)>,
    left: Option<KeyRange>,
    /// Locates a row that cannot be read.
    last: Bytes,
}

impl OutlineScan<'_> {
    /// Starts the rows before the next outline.
    fn advance(&mut self, (start, end): KeyRange) -> Result<(), StoreError> {
        let (Outlines { table, at, suffices }, mut until) = (self.of, end.clone());
        if let Some(tree) = suffices.and_then(|_| table.summaries.tree()) {
            let mut keys = tree.changed((start.clone(), end.clone()), 0, at);
            let mut looked = 0;
            // After an error the rows themselves answer.
            while let Ok(Looked::Changed(key)) = keys.look(&mut { usize::MAX }) {
                looked += 1;
                if keys.deleted_at().is_none() {
                    self.outline = self.of.outline(&key)?.map(|it| (key.clone(), it));
                }
                if self.outline.is_some() || looked == LOOK_AHEAD {
                    self.left = Some((Excluded(key.clone()), end));
                    until = if self.outline.is_some() { Excluded(key) } else { Included(key) };
                    break;
                }
            }
        }
        self.rows = Some(table.tree.scan((start, until), at));
        Ok(())
    }
}

impl Iterator for OutlineScan<'_> {
    type Item = Result<(Bytes, Found), StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            match self.rows.as_mut().and_then(Scan::next) {
                Some(Ok((key, row))) => {
                    self.last = key.clone();
                    return Some(Ok((key, Found::Encoded(Some(row)))));
                }
                Some(Err(cause)) => return Some(Err(self.of.table.failed(&self.last, cause))),
                None => self.rows = None,
            }
            if let Some((key, outline)) = self.outline.take() {
                return Some(Ok((key, Found::Outline(outline))));
            }
            let left = self.left.take()?;
            if let Err(error) = self.advance(left) {
                return Some(Err(error));
            }
        }
    }
}
