//! The messages of `items.proto`, as a replica evaluates them.

use bytes::Bytes;
use meridian_crdt::Context;
use meridian_crdt::typed::items::{MAX_SORT_KEY_BYTES, SortRange};
use meridian_service::items::{ItemAction, ItemOutcome, ItemRead, ItemWrite, StoredItem};
use meridian_service::{Expiry, RequestError};
use meridian_types::{Limits, Millis};

use super::request::{condition, expiry_at, invalid};
use crate::v1::{self, item_write::Action};

const DEFAULT_LIMIT: usize = 100;

/// The first byte of a cursor, for each direction. The last sort key follows.
const fn cursor_tag(reverse: bool) -> u8 {
    if reverse { b'<' } else { b'>' }
}

fn check_size(what: &'static str, bytes: usize) -> Result<(), RequestError> {
    if bytes > MAX_SORT_KEY_BYTES {
        return Err(invalid(what, format!("a sort key has at most {MAX_SORT_KEY_BYTES} bytes")));
    }
    Ok(())
}

pub(super) fn range(message: v1::SortKeyRange) -> Result<SortRange, RequestError> {
    let v1::SortKeyRange { start, end, prefix, equals, typed_start, typed_end } = message;
    for bound in [&start, &prefix, &typed_start, &typed_end].into_iter().chain(&end).chain(&equals)
    {
        // One more byte makes a bound that lies just after a sort key.
        check_size("range", bound.len().saturating_sub(1))?;
    }
    let only = equals.map(SortRange::only).unwrap_or_default();
    Ok(SortRange { start, end }.within(&SortRange::prefix(prefix)).within(&only))
}

/// Decodes a read.
///
/// # Errors
/// The range, the limit or the cursor is invalid.
pub fn read(request: v1::ReadItemsRequest, limits: &Limits) -> Result<ItemRead, RequestError> {
    let v1::ReadItemsRequest { reverse, with_context, .. } = request;
    let rest = match request.cursor {
        None => SortRange::default(),
        Some(cursor) if cursor.first() == Some(&cursor_tag(reverse)) => {
            check_size("cursor", cursor.len() - 1)?;
            SortRange::beyond(cursor.slice(1..), reverse)
        }
        Some(_) => return Err(invalid("cursor", "not from a page of items in this direction")),
    };
    let (mut sort_keys, count_only) = (request.sort_keys, request.count_only);
    if sort_keys.len() > limits.batch_keys {
        return Err(invalid("sort_keys", format!("use at most {}", limits.batch_keys)));
    }
    sort_keys.iter().try_for_each(|it| check_size("sort_keys", it.len()))?;
    sort_keys.sort_unstable();
    sort_keys.dedup();
    let limit = match (request.limit as usize, limits.page_rows) {
        (0, most) => most.min(DEFAULT_LIMIT.max(sort_keys.len())),
        (limit, most) if limit <= most => limit,
        (_, most) => return Err(invalid("limit", format!("use 1 to {most} items"))),
    };
    let range = range(request.range.unwrap_or_default())?.within(&rest);
    Ok(ItemRead { range, sort_keys, count_only, reverse, limit, with_context })
}

/// Decodes a write. `open` authenticates the context of a sort key.
///
/// # Errors
/// A field is invalid, or does not apply to the action.
pub fn write(
    message: v1::ItemWrite,
    now: Millis,
    open: &impl Fn(&[u8], &[u8]) -> Result<Context, RequestError>,
) -> Result<ItemWrite, RequestError> {
    let v1::ItemWrite { sort_key, action, expiry, context, if_version, .. } = message;
    check_size("sort_key", sort_key.len())?;
    let condition = condition(message.condition)?;
    let is_conditional = condition.is_some() || if_version.is_some();
    let action = match action {
        Some(Action::Put(value)) => ItemAction::Put(value, expiry_at(expiry, now)?),
        Some(Action::Touch(true)) => match expiry_at(expiry, now)? {
            Expiry::Keep => return Err(invalid("expiry", "a touch cannot keep the expiry")),
            expiry => ItemAction::Touch(expiry),
        },
        Some(Action::Delete(true)) => ItemAction::Delete,
        Some(Action::DeleteRange(deleted)) => {
            if is_conditional || context.is_some() || !sort_key.is_empty() {
                let why = "the delete of a range takes no sort key, context or condition";
                return Err(invalid("writes", why));
            }
            ItemAction::DeleteRange(range(deleted)?)
        }
        None if is_conditional => ItemAction::Check,
        _ => return Err(invalid("writes", "each needs a put, a delete, a touch or a condition")),
    };
    let if_version = if_version.map(|text| u64::from_str_radix(&text, 16)).transpose();
    let if_version =
        if_version.map_err(|_invalid| invalid("if_version", "not the version of an item"))?;
    let context = context.map(|token| open(&sort_key, &token)).transpose()?;
    Ok(ItemWrite { sort_key, action, context, condition, if_version })
}

/// The response to a read. `seal` authenticates the context of a sort key.
#[must_use]
pub fn page(
    outcome: ItemOutcome,
    reverse: bool,
    seal: &dyn Fn(&[u8], &Context) -> Bytes,
) -> v1::ReadItemsResponse {
    let item = |StoredItem { sort_key, values, version, context }| v1::Item {
        context: context.map(|context| seal(&sort_key, &context)),
        values: values.into_iter().map(Into::into).collect(),
        version: format!("{version:016x}"),
        sort_key,
    };
    let next = outcome.last.map(|last| [&[cursor_tag(reverse)], &last[..]].concat().into());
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
