//! Keeps a put from replacing the item of another time in the same millisecond.

use std::collections::BTreeMap;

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
    let puts = Vec::from_iter(writes.filter(|it| matches!(it.write.action, Some(Action::Put(_)))));
    let (mut guarded, mut items) = (Vec::new(), BTreeMap::new());
    if puts.iter().all(|it| !it.write.rounded_time) {
        return Ok(guarded);
    }
    for Placed { position, partition, write } in puts {
        // Conditions see the items as they were before the request.
        let earlier = items.insert((partition, write.sort_key.clone()), write.rounded_time);
        if earlier.is_some_and(|was_rounded| was_rounded || write.rounded_time) {
            return Err(collision(position, "an earlier write"));
        }
        if is_guarded(write) {
            write.set_condition(v1::Condition::Absent);
            guarded.push(position);
        }
    }
    Ok(guarded)
}

/// Turns the failure of a condition that the client did not ask for into an error.
pub(crate) fn check(guarded: &[u32], failed: &[u32]) -> Result<(), RequestError> {
    failed
        .iter()
        .find(|it| guarded.contains(it))
        .map_or(Ok(()), |it| Err(collision(*it, "an existing item")))
}

fn is_guarded(write: &v1::ItemWrite) -> bool {
    write.rounded_time
        && write.context.is_none()
        && write.if_version.is_none()
        && write.condition == i32::from(v1::Condition::None)
}

fn collision(position: u32, other: &str) -> RequestError {
    let why = format!(
        "sort keys hold whole milliseconds, so write {} has the key of {other}; add a unique part to \
         the key, or round the time yourself to replace that item",
        position + 1
    );
    invalid("sort_key", why)
}
