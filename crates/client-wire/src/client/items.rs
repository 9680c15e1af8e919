//! The responses of `items.proto`.

use bytes::Bytes;
use meridian_crdt::Context;
use meridian_service::items::{ItemOutcome, StoredItem};

use crate::v1;

/// The response to a read, with the cursor of the `next` page.
/// `seal` authenticates the context of a sort key.
#[must_use]
pub fn page(
    outcome: ItemOutcome,
    next: Option<Bytes>,
    seal: &dyn Fn(&[u8], &Context) -> Bytes,
) -> v1::ReadItemsResponse {
    let item = |StoredItem { sort_key, values, version, context }| v1::Item {
        context: context.map(|context| seal(&sort_key, &context)),
        values: values.into_iter().map(Into::into).collect(),
        version: format!("{version:016x}"),
        sort_key,
    };
    v1::ReadItemsResponse {
        items: outcome.items.into_iter().map(item).collect(),
        next,
        count: outcome.count,
    }
}

/// The response to a batch.
#[must_use]
pub fn written(ItemOutcome { failed, .. }: ItemOutcome) -> v1::WriteItemsResponse {
    v1::WriteItemsResponse { applied: failed.is_empty(), failed }
}
