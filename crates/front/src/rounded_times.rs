//! Keeps a put from replacing the item of another time in the same millisecond.

use std::collections::BTreeSet;

use meridian_service::RequestError;
use meridian_wire::v1::{self, item_write::Action};

use crate::validate::invalid;

/// The write of an item, at its position in a request.
pub(crate) struct Placed<'a> {
    pub(crate) position: u32,
    /// The table and the partition, which are empty if the request has only one.
    pub(crate) partition: (&'a str, &'a [u8]),
    pub(crate) write: &'a mut v1::ItemWrite,
}

/// Requires an absent item for each blind put with a rounded time. Returns their positions.
pub(crate) fn guard<'a>(
    writes: impl Iterator<Item = Placed<'a>>,
) -> Result<Vec<u32>, RequestError> {
    let (mut guarded, mut items) = (Vec::new(), BTreeSet::new());
    for Placed { position, partition, write } in writes.filter(|it| is_guarded(it.write)) {
        // Conditions see the items as they were before the request.
        if !items.insert((partition, write.sort_key.clone())) {
            return Err(collision(position));
        }
        write.set_condition(v1::Condition::Absent);
        guarded.push(position);
    }
    Ok(guarded)
}

/// Turns the failure of a condition that the client did not ask for into an error.
pub(crate) fn check(guarded: &[u32], failed: &[u32]) -> Result<(), RequestError> {
    failed.iter().find(|it| guarded.contains(it)).map_or(Ok(()), |it| Err(collision(*it)))
}

fn is_guarded(write: &v1::ItemWrite) -> bool {
    write.rounded_time
        && matches!(write.action, Some(Action::Put(_)))
        && write.context.is_none()
        && write.if_version.is_none()
        && write.condition == i32::from(v1::Condition::None)
}

fn collision(position: u32) -> RequestError {
    let why = format!(
        "sort keys hold whole milliseconds, and the time in write {position} rounds to the key of \
         another item; add a unique part to the key, or round the time yourself to replace that item"
    );
    invalid("sort_key", why)
}
