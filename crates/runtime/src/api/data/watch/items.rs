//! Turns the rows of a partition into the items of events.

use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::Entry;
use meridian_crdt::typed::items::{self, Position};
use meridian_crdt::typed::{Element, Hiding, TOMBSTONE_EXPIRY};
use meridian_evaluator::distinct_values;
use meridian_service::items::{ItemOutcome, StoredItem};
use meridian_service::{KeyChange, KeyElement, KeyOutcome, WatchedState};
use meridian_store::ViewedRow;
use meridian_types::{Hlc, Millis};
use prost::Message;

use super::expiry::{earlier, first_event};
use super::source::CHANGE_BYTES;
use crate::api::data::backup::RowError;
use crate::api::data::rows::RowReader;
use crate::cluster::TableRef;
use crate::env::with_merge_report;

/// Some items of one partition. One without values was deleted or has expired.
pub(super) struct ChangedItems {
    pub(super) key: Bytes,
    pub(super) items: Vec<StoredItem>,
    pub(super) flags: u64,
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
}

impl Items {
    /// The items of a page, and when one of them expires next.
    pub(super) fn read(
        &mut self,
        rows: &[ViewedRow],
    ) -> Result<(Vec<StoredItem>, Option<Millis>), RowError> {
        let (mut items, mut next_expiry) = (Vec::new(), None);
        for ViewedRow { subkey, row, is_changed, .. } in rows {
            let Some(Position::Item(_, name)) = Position::of_encoded(subkey) else { continue };
            let visible = self.hiding.item(subkey, row, self.now)?;
            next_expiry = earlier(next_expiry, self.next_event(&visible));
            let is_wanted = match self.expired_since {
                _ if *is_changed => true,
                Some(since) => {
                    let before =
                        self.hiding.item(subkey, row, Millis(since.0.saturating_sub(1)))?;
                    self.next_event(&before).is_some_and(|next| next <= self.now)
                }
                None => !self.hiding.item(subkey, row, TOMBSTONE_EXPIRY)?.is_empty(),
            };
            items.extend(is_wanted.then(|| StoredItem {
                sort_key: subkey.slice_ref(name),
                values: distinct_values(visible.iter().copied()),
                version: items::version(visible.iter().copied()),
                context: None,
            }));
        }
        Ok((items, next_expiry))
    }

    /// When expiry next needs an event. Siblings that are not merged each show their own deadline.
    fn next_event(&self, visible: &[&Entry]) -> Option<Millis> {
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
        let Self { key, mut items, flags } = self;
        let merging = async {
            for item in &mut items {
                // A faulty merge function must not block the other items, so siblings stay.
                if let Ok(merged) = rows.merge_values(table, &key, item.values.clone()).await {
                    item.values = merged;
                }
            }
        };
        let ((), merge_fault) = with_merge_report(merging).await;
        let outcome = ItemOutcome { items, ..ItemOutcome::default() };
        let page = meridian_wire::client::items::page(outcome, false, &|_, _| Bytes::new());
        let element = Element::Value(page.encode_to_vec().into());
        let elements = vec![KeyElement { field: None, element, stamp: Hlc::ZERO }];
        let state =
            WatchedState::Typed(KeyOutcome { elements, count: flags, ..KeyOutcome::default() });
        KeyChange { key, state, merge_fault }
    }
}
