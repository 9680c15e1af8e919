//! Decides whether a backup can save only the changed elements of a collection.

use bytes::Bytes;
use meridian_crdt::typed::{Head, Kind, Part, Subkey};
use meridian_types::RingPosition;

use super::changes::{ViewedRow, VnodeView};
use crate::error::StoreError;

/// The most recently written rows that a view remembers of its key.
const MAX_RECENT: usize = 8_192;

/// The limits of the search for cleared map fields.
const MAX_PAGES: usize = 64;
const PAGE_BYTES: usize = 1 << 20;

impl VnodeView {
    /// Restricts the view to a collection, which also bounds its memory. Returns `None` if rows
    /// that are not listed as changed may show something else than at the clock.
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
        let first = self.rows(key, &(Bytes::new()..Bytes::from_static(&[0])), false, PAGE_BYTES)?;
        if !first.rows.is_empty() || first.next.is_some() {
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
}

/// The head row of a new field masks nothing, but a collected one may have.
fn may_clear_field(ViewedRow { subkey, row, .. }: &ViewedRow) -> bool {
    Subkey::from_bytes(subkey).is_ok_and(|it| it.part == Part::Head)
        && (row.entries().iter().all(|entry| entry.value.is_none())
            || !Head::of(row.entries()).is_ok_and(|head| head.cleared.is_empty()))
}
