//! Reads the changed items of a table with sort keys.

use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::Entry;
use meridian_crdt::typed::Element;
use meridian_crdt::typed::items::{self, Deleted, Position};
use meridian_evaluator::distinct_values;
use meridian_service::items::{ItemOutcome, StoredItem};
use meridian_service::{KeyChange, KeyElement, KeyOutcome, WatchedState};
use meridian_store::{SlotTransaction, Store};
use meridian_types::{Hlc, Millis, RowName, VnodeId};
use prost::Message;

use super::expiry::{earlier, first_event};
use super::source::{CHANGE_BYTES, RESPONSE_BYTES};
use crate::api::data::backup::RowError;
use crate::api::data::rows::RowReader;
use crate::cluster::TableRef;
use crate::env::with_merge_report;

/// Some items of one partition. One without values was deleted or has expired.
pub(super) struct ChangedItems {
    partition: Bytes,
    items: Vec<StoredItem>,
}

/// What a page of listed items holds.
#[derive(Default)]
pub(super) struct ItemPage {
    pub(super) changes: Vec<ChangedItems>,
    /// Set if the response was full before the page's end.
    pub(super) next: Option<Bytes>,
    pub(super) next_expiry: Option<Millis>,
}

/// Reads listed items from this replica.
pub(super) struct ItemReader<'a> {
    pub(super) store: &'a Store,
    pub(super) table: &'a TableRef,
    pub(super) now: Millis,
    pub(super) expiries: bool,
    /// Selects only the items of which a value has expired since then.
    pub(super) expired_since: Option<Millis>,
}

impl ItemReader<'_> {
    /// `listed` has row names, each with the position after it. `bytes` is the response's size.
    pub(super) fn read(
        &self,
        vnode: VnodeId,
        listed: Vec<(Bytes, Bytes)>,
        bytes: &mut usize,
    ) -> Result<ItemPage, RowError> {
        let split =
            |(name, after): (Bytes, Bytes)| RowName::split(&name).map(|it| (it.0, it.1, after));
        let (rows, mut page) =
            (Vec::from_iter(listed.into_iter().filter_map(split)), ItemPage::default());
        for rows in rows.chunk_by(|one, other| one.0 == other.0) {
            self.store.with_slot((self.table.def.id, vnode), None, self.now, |slot| {
                self.read_partition(slot, rows, &mut page, bytes)
            })??;
            if page.next.is_some() {
                break;
            }
        }
        Ok(page)
    }

    fn read_partition(
        &self,
        slot: &SlotTransaction<'_>,
        rows: &[(Bytes, Bytes, Bytes)],
        page: &mut ItemPage,
        bytes: &mut usize,
    ) -> Result<(), RowError> {
        let (partition, mut items) = (rows[0].0.clone(), Vec::new());
        let key = slot.locate(&partition)?;
        let deleted = Deleted::of(&slot.row(&key, &Position::Deleted.encoded())?)?;
        for (_, subkey, after) in rows {
            let Some(Position::Item(policy, name)) = Position::of_encoded(subkey) else { continue };
            let (row, hidden) = (slot.row(&key, subkey)?, deleted.at(name));
            let visible = |at| items::visible(policy, &row, &hidden, at);
            page.next_expiry = earlier(page.next_expiry, self.next_event(visible(self.now)));
            if let Some(since) = self.expired_since {
                let next = self.next_event(visible(Millis(since.0.saturating_sub(1))));
                if next.is_none_or(|next| next > self.now) {
                    continue;
                }
            }
            let (values, version) =
                (distinct_values(visible(self.now)), items::version(visible(self.now)));
            *bytes += CHANGE_BYTES + partition.len() + name.len();
            *bytes += values.iter().map(|it| it.value.len()).sum::<usize>();
            items.push(StoredItem {
                sort_key: subkey.slice_ref(name),
                values,
                version,
                context: None,
            });
            if *bytes >= RESPONSE_BYTES {
                page.next = Some(after.clone());
                break;
            }
        }
        page.changes.extend((!items.is_empty()).then_some(ChangedItems { partition, items }));
        Ok(())
    }

    /// When expiry next needs an event. Siblings that are not merged each show their own deadline.
    fn next_event<'r>(&self, visible: impl Iterator<Item = &'r Entry>) -> Option<Millis> {
        (self.expiries || self.table.def.options.merge.is_some()).then_some(())?;
        first_event(&Vec::from_iter(visible.map(|entry| entry.expires)), self.expiries)
    }
}

impl ChangedItems {
    /// The event, in the form that `watch.proto` describes.
    pub(super) async fn merged(self, table: &TableRef, rows: &Arc<RowReader>) -> KeyChange {
        let Self { partition: key, mut items } = self;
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
        let state = WatchedState::Typed(KeyOutcome { elements, ..KeyOutcome::default() });
        KeyChange { key, state, merge_fault }
    }
}
