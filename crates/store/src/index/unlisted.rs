//! Adds the rows whose entries the tree lacks to a page: those that are not merged yet, and those
//! with too many elements.

use std::collections::BTreeSet;

use bytes::Bytes;
use meridian_lsm::Snapshot;

use super::page::View;
use super::{IndexMerge, IndexPage, IndexScan, Indexer};
use crate::error::StoreError;
use crate::format::index::{self, EARLY_RENEWALS, OVERFLOWS};
use crate::format::index_range::IndexRange;
use crate::format::key::successor;
use crate::format::term::IndexTerm;

impl Indexer<'_> {
    pub(super) fn complete_page(
        &self,
        wanted: &IndexScan,
        view: &View,
        unmerged: impl IntoIterator<Item = Bytes>,
        merge: Option<&dyn IndexMerge>,
    ) -> Result<IndexPage, StoreError> {
        let IndexPage { entries, mut last } = self.page_at(wanted, view)?;
        let mut entries = BTreeSet::from_iter(entries);
        let mut add = |key: Bytes, is_overflow: bool| -> Result<(), StoreError> {
            for entry in self.first_entries((&key, is_overflow), wanted, &view.0, merge)? {
                entries.extend(last.as_ref().is_none_or(|last| entry <= *last).then_some(entry));
                if entries.len() > wanted.limit.max(1) {
                    entries.pop_last();
                    last = entries.last().cloned();
                }
            }
            Ok(())
        };
        unmerged.into_iter().try_for_each(|key| add(key, false))?;
        let has_arrays = self.index.has_arrays();
        let mut from = (has_arrays && wanted.range != EARLY_RENEWALS).then_some(OVERFLOWS.start);
        while let Some(start) = from {
            let rest = IndexScan::new(start..OVERFLOWS.end, usize::MAX, wanted.now);
            let page = self.page_at(&rest, view)?;
            page.entries
                .iter()
                .filter_map(IndexRange::key_of)
                .try_for_each(|key| add(key, true))?;
            from = page.last.as_deref().map(successor);
        }
        Ok(IndexPage { entries: Vec::from_iter(entries), last })
    }

    /// The first wanted entry of each value that readers get of a row, and of its own values if they overflow.
    fn first_entries(
        &self,
        (key, is_overflow): (&Bytes, bool),
        wanted: &IndexScan,
        snapshot: &Snapshot,
        merge: Option<&dyn IndexMerge>,
    ) -> Result<Vec<Bytes>, StoreError> {
        let first_of = |value: Bytes| {
            let mut end = wanted.range.end.clone();
            IndexTerm::each(&self.index.definition, &value, &mut |term| {
                let entry = index::entry(&term, key);
                if (&wanted.range.start[..]..&end[..]).contains(&&entry[..]) {
                    end = Bytes::copy_from_slice(&entry);
                }
            })
            .ok()?;
            (end < wanted.range.end).then_some(end)
        };
        let (_, stored_key) = self.locate(key);
        let row = match merge.filter(|_| !is_overflow) {
            Some(merge) => self.row_to_merge(&stored_key, snapshot, merge)?,
            None => self.table.row_at(&stored_key, snapshot)?,
        };
        let own = row.entries().iter().filter(|_| is_overflow).filter_map(|it| it.value.clone());
        let mut entries = Vec::from_iter(own.filter_map(first_of));
        if let Some(merge) = merge {
            let whole = || self.table.row_at(&stored_key, snapshot);
            let shown = self.shown_values(&row, whole, merge, &mut 0)?;
            entries.extend(shown.into_iter().filter_map(first_of));
        }
        Ok(entries)
    }
}
