//! Turns the rows of a partition into the items of events.

use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::Entry;
use meridian_crdt::typed::items::{self, Position};
use meridian_crdt::typed::{Element, Hiding, TOMBSTONE_EXPIRY};
use meridian_evaluator::distinct_values;
use meridian_service::items::{ItemOutcome, StoredItem};
use meridian_service::{KeyChange, KeyElement, KeyOutcome, WatchedState};
use meridian_store::{ViewedRow, VnodeView};
use meridian_types::{Hlc, Millis, RingPosition};
use prost::Message;

use super::deltas::ItemDeltas;
use super::expiry::{earlier, first_event};
use super::merging::merge;
use super::source::CHANGE_BYTES;
use crate::cluster::TableRef;
use crate::read::{RowError, RowReader};

/// Some items of one partition. One without values was deleted or has expired.
pub(super) struct ChangedItems {
    pub(super) key: Bytes,
    pub(super) items: Vec<StoredItem>,
    pub(super) flags: u64,
    pub(super) is_delta: bool,
}

/// A partition at one time.
pub(super) struct Items {
    /// It has the partition's range tombstones.
    pub(super) hiding: Hiding,
    pub(super) now: Millis,
    pub(super) expiries: bool,
    pub(super) is_merged: bool,
    /// Whether unchanged items are delivered too.
    pub(super) initial: bool,
    /// Restricts those to the items of which a value has expired since then.
    pub(super) expired_since: Option<Millis>,
    pub(super) deltas: Option<Box<ItemDeltas>>,
}

impl Items {
    /// The whole items and the deltas of a page, and when one of them expires next.
    pub(super) fn read(
        &mut self,
        (view, key): (&VnodeView, &RingPosition),
        rows: &[ViewedRow],
    ) -> Result<([Vec<StoredItem>; 2], Option<Millis>), RowError> {
        let (mut items, mut deltas, mut next_expiry) = (Vec::new(), Vec::new(), None);
        for ViewedRow { subkey, row, is_changed, .. } in rows {
            let Some(Position::Item(_, name)) = Position::of_encoded(subkey) else { continue };
            let renewed = self.hiding.item_values(subkey, row, self.now)?;
            let visible = Vec::from_iter(&renewed);
            next_expiry = earlier(next_expiry, self.next_event(&renewed));
            let needs_whole = match self.expired_since {
                None if *is_changed => false,
                Some(since) => {
                    let before =
                        self.hiding.item_values(subkey, row, Millis(since.0.saturating_sub(1)))?;
                    self.next_event(&before).is_some_and(|next| next <= self.now)
                }
                None => !self.hiding.item(subkey, row, TOMBSTONE_EXPIRY)?.is_empty(),
            };
            if !needs_whole && !is_changed {
                continue;
            }
            let added = match self.deltas.as_ref().filter(|_| !needs_whole) {
                Some(deltas) => deltas.of_item(view, (key, subkey), name, (row, &visible))?,
                None => None,
            };
            let (list, values) = match added {
                Some(added) if added.is_empty() => continue,
                Some(added) => (&mut deltas, added),
                None => (&mut items, distinct_values(visible.iter().copied())),
            };
            let version = items::version(visible.iter().copied());
            list.push(StoredItem {
                sort_key: subkey.slice_ref(name),
                values,
                version,
                context: None,
            });
        }
        Ok(([items, deltas], next_expiry))
    }

    /// When expiry next needs an event. Siblings that are not merged each show their own deadline.
    fn next_event(&self, visible: &[Entry]) -> Option<Millis> {
        (self.expiries || self.is_merged).then_some(())?;
        first_event(&Vec::from_iter(visible.iter().map(|entry| entry.expires)), self.expiries)
    }
}

impl ChangedItems {
    pub(super) fn bytes(&self) -> usize {
        let names = self.items.iter().map(|it| CHANGE_BYTES + it.sort_key.len());
        let values = self.items.iter().flat_map(|it| &it.values).map(|it| it.value.len());
        self.key.len() + names.chain(values).sum::<usize>()
    }

    /// The event, in the form that `watch.proto` describes.
    pub(super) async fn merged(self, table: &TableRef, rows: &Arc<RowReader>) -> KeyChange {
        let Self { key, mut items, flags, is_delta } = self;
        let mut merge_fault = None;
        for item in &mut items {
            let fault = merge(rows, (table, &key), &mut item.values, is_delta).await;
            merge_fault = merge_fault.or(fault);
        }
        let outcome = ItemOutcome { items, ..ItemOutcome::default() };
        let page = meridian_wire::client::items::page(outcome, None, &|_, _| Bytes::new());
        let element = Element::Value(page.encode_to_vec().into());
        let elements = vec![KeyElement { field: None, element, stamp: Hlc::ZERO }];
        let state =
            WatchedState::Typed(KeyOutcome { elements, count: flags, ..KeyOutcome::default() });
        KeyChange { key, state, merge_fault }
    }
}
