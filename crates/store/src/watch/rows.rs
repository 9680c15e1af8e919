//! Pages through all or the changed rows of one typed key in a snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included};
use std::ops::Range;

use bytes::Bytes;
use meridian_crdt::summary::Summary;
use meridian_crdt::typed::items::Position;
use meridian_crdt::{Entry, Row};
use meridian_lsm::{Looked, Seqno};
use meridian_types::RingPosition;

use super::changes::{PAGE_ROWS, ViewedRow, ViewedRows, VnodeView};
use super::history::CollectedKeys;
use super::trims::{NewlyHidden, WatchedTrims};
use crate::error::StoreError;
use crate::format::key::{self, successor};
use crate::tables::outlines::{Outlines, Suffices};
use crate::tables::table::proven;

/// The approximate size of a row besides its name and values.
const ROW_BYTES: usize = 64;

impl VnodeView {
    /// The subkeys of all rows of a key.
    pub const SUBKEYS: Range<Bytes> = Bytes::new()..Bytes::from_static(&[u8::MAX]);

    /// The position from which a page of keys starts with this key.
    #[must_use]
    pub fn position(key: &RingPosition) -> Bytes {
        Bytes::copy_from_slice(&key::encode(key.token, &key.key))
    }

    /// Reads one row.
    ///
    /// # Errors
    /// It cannot be read.
    pub fn row(&self, key: &RingPosition, subkey: &[u8]) -> Result<Row, StoreError> {
        let stored = key::concat([&key::encode(key.token, &key.key), subkey]);
        Ok(proven(self.table.row_at(&stored, &self.snapshot)?, &self.clock))
    }

    /// The outline of a plain row if it lists all that was written since the clock and its summary
    /// `suffices`, and otherwise the row.
    ///
    /// # Errors
    /// It cannot be read.
    pub fn outline(
        &self,
        key: &RingPosition,
        suffices: impl Fn(&Summary) -> bool,
    ) -> Result<Row, StoreError> {
        let serves = |_: &[u8], it: &Row| {
            it.lists_all_unseen(self.seen.dots()) && it.summary().is_some_and(&suffices)
        };
        let row = self.outlines(Some(&serves)).row(&key::encode(key.token, &key.key))?;
        Ok(proven(row, &self.clock))
    }

    /// Whether a row has an entry that was written since the clock.
    #[must_use]
    pub fn is_written(&self, row: &Row) -> bool {
        row.has_unseen(self.seen.dots()) != Some(false)
    }

    fn trims(&self, key: &RingPosition) -> Result<WatchedTrims, StoreError> {
        if self.table.settings.item_policy().is_none() {
            return Ok(WatchedTrims::default());
        }
        // A trim omits an expired value that its replica had collected, but this one may still have it.
        let seen = self.collected_since.is_none().then(|| self.seen.dots());
        let first = self.row(key, &Position::Deleted.encoded())?;
        WatchedTrims::new(&first, seen).map_err(self.table.undecodable(&Self::position(key)))
    }

    /// Reads the first changed rows in a range, and with `all` the others too. Each of the searches
    /// for written, hidden and collected rows ends with the row that brings it to `max_bytes`.
    ///
    /// # Errors
    /// A row cannot be read.
    pub fn rows(
        &self,
        key: &RingPosition,
        subkeys: &Range<Bytes>,
        all: bool,
        max_bytes: usize,
    ) -> Result<ViewedRows, StoreError> {
        self.rows_or_outlines(key, subkeys, (all, max_bytes), None)
    }

    /// As [`Self::rows`], with each outline that `suffices` for the row of its subkey.
    ///
    /// # Errors
    /// A row cannot be read.
    #[doc(hidden)]
    pub fn rows_or_outlines(
        &self,
        key: &RingPosition,
        subkeys: &Range<Bytes>,
        (all, max_bytes): (bool, usize),
        suffices: Suffices<'_>,
    ) -> Result<ViewedRows, StoreError> {
        let head = Self::position(key);
        let (range, skipped) = (stored_range(&head, subkeys), head.len());
        let serves = suffices.map(|suffices| {
            move |stored: &[u8], it: &Row| {
                it.has_unseen(self.seen.dots()).is_some() && suffices(&stored[skipped..], it)
            }
        });
        let mut page = Page {
            view: self,
            source: self.outlines(serves.as_ref().map(|it| it as _)),
            trims: self.trims(key)?,
            head,
            range: range.clone(),
            all,
            max_bytes,
            spent: (0, 0),
            rows: BTreeMap::new(),
        };
        if !range.is_empty() {
            page.add_written()?;
            page.add_expiring()?;
            page.add_hidden()?;
            page.add_collected()?;
        }
        let end = page.range.end;
        let rows =
            page.rows.into_iter().take_while(|(stored, _)| *stored < end).map(|it| it.1).collect();
        Ok(ViewedRows { rows, next: (end < range.end).then(|| end.slice(page.head.len()..)) })
    }
}

fn stored_range(head: &[u8], subkeys: &Range<Bytes>) -> Range<Bytes> {
    [head, &subkeys.start].concat().into()..[head, &subkeys.end].concat().into()
}

struct Page<'a> {
    view: &'a VnodeView,
    source: Outlines<'a>,
    trims: WatchedTrims,
    head: Bytes,
    /// The stored keys that the page covers. A search that reaches its limits lowers the end.
    range: Range<Bytes>,
    all: bool,
    max_bytes: usize,
    /// The rows that the current search has examined, and the bytes that it has added.
    spent: (usize, usize),
    rows: BTreeMap<Bytes, ViewedRow>,
}

impl Page<'_> {
    fn add_written(&mut self) -> Result<(), StoreError> {
        let is_searched = !self.all || self.view.expiring.is_some();
        match (&self.view.recent, self.view.written_after) {
            (Some(recent), _) if is_searched => self.look_up_each(recent, true),
            (None, Some(since)) if is_searched => self.add_written_after(since),
            _ => self.scan(self.source, self.range.clone(), &NewlyHidden::default()),
        }
    }

    fn add_expiring(&mut self) -> Result<(), StoreError> {
        let Some(expiring) = self.view.expiring.as_ref().filter(|_| self.all) else {
            return Ok(());
        };
        self.spent = (0, 0);
        self.look_up_each(expiring, false)
    }

    /// Adds those of some rows that are in the page's range, and not in the page yet.
    fn look_up_each(&mut self, rows: &BTreeSet<Bytes>, is_changed: bool) -> Result<(), StoreError> {
        for stored in rows.range(self.range.clone()) {
            if !self.has_room_for(stored) {
                break;
            }
            if !self.rows.contains_key(stored) {
                self.look_up(stored, is_changed)?;
            }
        }
        Ok(())
    }

    fn add_written_after(&mut self, since: Seqno) -> Result<(), StoreError> {
        let (VnodeView { table, snapshot, .. }, Range { start, end }) =
            (self.view, self.range.clone());
        let mut changed = table.tree.changed((Included(start), Excluded(end)), since, snapshot);
        let mut entries = PAGE_ROWS;
        loop {
            match changed.look(&mut entries).map_err(|it| table.failed(&self.head, it))? {
                Looked::Changed(stored) if self.has_room_for(&stored) => {
                    self.look_up(&stored, false)?
                }
                Looked::Passed(stored) if stored.is_empty() => entries = PAGE_ROWS,
                Looked::Passed(stored) => {
                    self.range.end = successor(&stored);
                    return Ok(());
                }
                Looked::Changed(_) | Looked::End => return Ok(()),
            }
        }
    }

    /// Adds the items that the range deletes since the clock have hidden.
    fn add_hidden(&mut self) -> Result<(), StoreError> {
        let Some(policy) = self.view.table.settings.item_policy() else { return Ok(()) };
        self.spent = (0, 0);
        for (subkeys, hidden) in self.trims.newly_hidden(policy) {
            let range = stored_range(&self.head, &subkeys);
            let range =
                range.start.max(self.range.start.clone())..range.end.min(self.range.end.clone());
            if !range.is_empty() {
                self.scan(self.view.outlines(None), range, &hidden)?;
            }
        }
        Ok(())
    }

    fn add_collected(&mut self) -> Result<(), StoreError> {
        let (view, Range { start, end }) = (self.view, self.range.clone());
        let Some(list) = view.collected.as_ref().map(CollectedKeys) else { return Ok(()) };
        self.spent = (0, 0);
        for listed in list.scan(view.table.def.id, (Included(start), Excluded(end)), &view.snapshot)
        {
            let (stored, listed) = listed?;
            if stored < self.range.start {
                continue;
            }
            if !self.has_room_for(&stored) {
                break;
            }
            if view.is_news(&listed) {
                let row = proven(view.table.row_at(&stored, &view.snapshot)?, &view.clock);
                self.insert(stored, row, true);
            }
        }
        Ok(())
    }

    fn scan(
        &mut self,
        source: Outlines<'_>,
        range: Range<Bytes>,
        hidden: &NewlyHidden,
    ) -> Result<(), StoreError> {
        for found in source.scan((Included(range.start), Excluded(range.end))) {
            let (stored, found) = found?;
            if !self.has_room_for(&stored) {
                break;
            }
            let row = found.decode(source.table, &stored)?;
            let is_hidden = hidden.changes(&row);
            self.add(stored, row, is_hidden);
        }
        Ok(())
    }

    /// Counts a row as examined, or ends the page before it.
    fn has_room_for(&mut self, stored: &Bytes) -> bool {
        self.spent.0 += 1;
        let has_room = self.spent.0 <= PAGE_ROWS && self.spent.1 < self.max_bytes;
        if !has_room {
            self.range.end = stored.clone();
        }
        has_room
    }

    fn look_up(&mut self, stored: &Bytes, is_changed: bool) -> Result<(), StoreError> {
        let row = self.source.row(stored)?;
        self.add(stored.clone(), row, is_changed);
        Ok(())
    }

    fn add(&mut self, stored: Bytes, row: Row, is_changed: bool) {
        let row = proven(row, &self.view.clock);
        let is_changed = is_changed || self.view.is_written(&row);
        let is_swept =
            self.trims.is_only_swept(&stored[self.head.len()..], &row, self.view.seen.dots());
        self.insert(stored, row, is_changed && !is_swept);
    }

    fn insert(&mut self, stored: Bytes, row: Row, is_changed: bool) {
        if is_changed || self.all {
            let size = |it: &Entry| it.value.as_ref().map_or(0, Bytes::len);
            let merged = row.summary().map_or(0, Summary::merged_bytes);
            self.spent.1 +=
                ROW_BYTES + stored.len() + merged + row.entries().iter().map(size).sum::<usize>();
            let subkey = stored.slice(self.head.len()..);
            self.rows.insert(stored, ViewedRow { subkey, row, is_changed });
        }
    }
}
