//! Keeps the deleted or expired header of a Redis stream until its entries are gone.
//!
//! A delete can see a header but miss an older entry. Only that header then tells consumer groups
//! to look for the entry's origin. Beside a live header, it tells writers which IDs they have used.

use std::ops::Bound;

use bytes::Bytes;
use meridian_crdt::Row;
use meridian_crdt::typed::Subkey;
use meridian_crdt::typed::stream::{Entry, HEADER, StreamId};

use super::TypedPass;
use crate::error::StoreError;

pub(super) fn is_header(subkey: &Subkey) -> bool {
    subkey.list_position() == Some(&HEADER)
}

impl TypedPass<'_> {
    /// Whether an entry is stored after this header row, or may still arrive.
    pub(super) fn may_have_entries(
        &self,
        stored: &Bytes,
        header: &Row,
    ) -> Result<bool, StoreError> {
        if !header.context().dots().is_subset(self.horizon().stable()) {
            return Ok(true);
        }
        let entries = Entry::range(&(StreamId::MIN..=StreamId::MAX));
        let end = [&stored[..stored.len() - HEADER.len()], &entries.end[..]].concat();
        let range = (Bound::Excluded(stored.clone()), Bound::Excluded(end.into()));
        let first = self.table.tree.scan(range, self.snapshot).next().transpose();
        Ok(first.map_err(|cause| self.table.failed(stored, cause))?.is_some())
    }
}
