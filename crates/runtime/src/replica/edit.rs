//! Turns the update of a plain key into a write of the store.

use meridian_crdt::Row;
use meridian_evaluator::edit::{NewEntry, Update};
use meridian_service::RequestError;
use meridian_store::{LocalWrite, WriteContext};
use meridian_types::Millis;

/// The error of a command whose fence has passed, or whose siblings have changed since their merge.
/// Its leader begins again.
pub(crate) const PREPARE_AGAIN: RequestError =
    RequestError::Overloaded { queue: "commands on one key", limit: 1 };

/// `None` means that no value is left to renew.
pub(crate) fn row_write(
    update: Update,
    row: &Row,
    seen: WriteContext,
    now: Millis,
) -> Option<LocalWrite> {
    let NewEntry { value, expires, context } = update.into_entry(row, now)?;
    let context = context.map_or(seen, WriteContext::Seen);
    Some(LocalWrite { value, expires, context, ..LocalWrite::default() })
}
