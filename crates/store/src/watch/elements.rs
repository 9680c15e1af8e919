//! Decides whether a backup can save only the changed elements of a collection.

use std::ops::Bound::{Excluded, Included};

use bytes::Bytes;
use meridian_crdt::typed::{Head, Kind, Part, Subkey, is_tombstone, label};
use meridian_types::RingPosition;

use super::changes::{ViewedRow, VnodeView};
use super::history::CollectedKeys;
use crate::error::StoreError;
use crate::format::key::successor;

/// The most recently written rows that a view remembers of its key.
const MAX_RECENT: usize = 8_192;

/// The limits of the search for cleared map fields.
const MAX_PAGES: usize = 64;
const PAGE_BYTES: usize = 1 << 20;

/// The pages of the search for an old row. It usually ends with the first.
const OLD_ROW_PAGE_BYTES: [usize; 4] = [4 << 10, 64 << 10, PAGE_BYTES, PAGE_BYTES];

/// The first subkey after that of the head row.
const AFTER_HEAD: Bytes = Bytes::from_static(&[0]);

impl VnodeView {
    /// Restricts the view to a collection, which also bounds its memory. Returns `None` if rows
    /// that are not listed as changed may show something else than at the clock, for a reason that
    /// the key's head row does not tell.
    ///
    /// # Errors
    /// A row cannot be read.
    pub fn of_elements(mut self, key: &RingPosition) -> Result<Option<Self>, StoreError> {
        let head = Self::position(key);
        if let Some(rows) = &mut self.recent {
            rows.retain(|stored| stored.starts_with(&head));
        }
        self.recent.take_if(|rows| rows.len() > MAX_RECENT);
        if self.recent.is_some() {
            // That index names the rows of collected tombstones, and the list only their key.
            self.collected = None;
        }
        let first = self.rows(key, &(Bytes::new()..AFTER_HEAD), false, PAGE_BYTES)?;
        if first.next.is_some() || !first.rows.is_empty() && !self.head_tells_all(key)? {
            return Ok(None);
        }
        let mut fields =
            Bytes::from_static(&[Kind::Map as u8])..Bytes::from_static(&[Kind::Map as u8 + 1]);
        for _ in 0..MAX_PAGES {
            let page = self.rows(key, &fields, false, PAGE_BYTES)?;
            if page.rows.iter().any(may_clear_field) {
                break;
            }
            let Some(next) = page.next else { return Ok(Some(self)) };
            fields.start = next;
        }
        Ok(None)
    }

    /// Whether a changed head row tells what has happened to the unchanged rows.
    fn head_tells_all(&self, key: &RingPosition) -> Result<bool, StoreError> {
        // A string has a TTL of its own.
        let string = Subkey { field: None, part: Part::Row(Kind::Value, Bytes::new()) };
        Ok(self.is_written(&self.row(key, b"")?)
            && self.row(key, &string.to_bytes())?.entries().is_empty()
            && !self.has_collected_rows(key)?
            && self.has_old_row(key)?)
    }

    fn has_collected_rows(&self, key: &RingPosition) -> Result<bool, StoreError> {
        let Some(list) = self.collected.as_ref().map(CollectedKeys) else { return Ok(false) };
        let head = Self::position(key);
        let range = (Included(head.clone()), Excluded(successor(&head)));
        let listed = list.scan(self.table.def.id, range, &self.snapshot).next().transpose()?;
        Ok(listed.is_some_and(|(_, listed)| self.is_news(&listed)))
    }

    /// Whether a value from before the clock is still stored. The head row is dropped only after all
    /// rows behind it, so it then cannot have forgotten a clear or an expiry.
    fn has_old_row(&self, key: &RingPosition) -> Result<bool, StoreError> {
        let is_old = |ViewedRow { subkey, row, .. }: &ViewedRow| {
            !subkey.starts_with(label::PREFIX)
                && row.entries().iter().any(|it| !is_tombstone(it) && self.seen.contains(it.dot))
        };
        let mut subkeys = AFTER_HEAD..Self::SUBKEYS.end;
        for max_bytes in OLD_ROW_PAGE_BYTES {
            let page = self.rows(key, &subkeys, true, max_bytes)?;
            if page.rows.iter().any(is_old) {
                return Ok(true);
            }
            let Some(next) = page.next else { break };
            subkeys.start = next;
        }
        Ok(false)
    }
}

/// The head row of a new field masks nothing, but a collected one may have.
fn may_clear_field(ViewedRow { subkey, row, .. }: &ViewedRow) -> bool {
    Subkey::from_bytes(subkey).is_ok_and(|it| it.part == Part::Head)
        && (row.entries().iter().all(|entry| entry.value.is_none())
            || !Head::of(row.entries()).is_ok_and(|head| head.cleared.is_empty()))
}
