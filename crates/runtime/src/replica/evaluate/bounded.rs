//! Runs an operation on a bounded counter inside a transaction.

use bytes::Bytes;
use meridian_service::bounded::{BoundedOperation, BoundedOutcome, Refusal};
use meridian_service::{RequestError, Slot};
use meridian_wire::v1::{BoundedRefusal, BoundedResponse};
use prost::Message;

/// A gift has no reply, and a reclaim replies with its amount (u64).
pub(super) fn run(
    key: &Bytes,
    operation: BoundedOperation,
    slot: &mut dyn Slot,
) -> Result<Bytes, RequestError> {
    let outcome = slot.bounded(key, operation)?;
    Ok(match operation {
        BoundedOperation::Give { .. } => Bytes::new(),
        BoundedOperation::Reclaim => Bytes::copy_from_slice(&outcome.moved.to_be_bytes()),
        _ => response(outcome),
    })
}

pub(super) fn response(outcome: BoundedOutcome) -> Bytes {
    let mut response = BoundedResponse::default();
    response.set_refusal(match outcome.refusal {
        None => BoundedRefusal::None,
        Some(Refusal::SoldOut) => BoundedRefusal::SoldOut,
        Some(Refusal::NoneLeftHere) => BoundedRefusal::NoneLeftHere,
    });
    (response.exists, response.value, response.bound) =
        (outcome.exists, outcome.value, outcome.bound);
    (response.available, response.shares) = (outcome.available, outcome.shares);
    response.encode_to_vec().into()
}
