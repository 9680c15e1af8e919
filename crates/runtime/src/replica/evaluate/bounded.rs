//! Runs the requests of `bounded.proto`, and those between datacenters, inside a transaction.

use bytes::{Buf, Bytes};
use meridian_service::bounded::{BoundedOperation, BoundedOutcome, Refusal};
use meridian_service::{Program, RequestError, Slot};
use meridian_types::DcId;
use meridian_wire::client::DataOperation;
use meridian_wire::v1::{AddBoundedRequest, BoundedRefusal, BoundedResponse, GetBoundedRequest};
use prost::Message;

use super::data_program;

/// Its request is a datacenter's id (u16), the amount that it needs (u64) and the key.
pub(super) const GIVE: &str = "BoundedCounters/Give";
/// Its request is the key, and its reply the amount (u64).
pub(super) const RECLAIM: &str = "BoundedCounters/Reclaim";

/// The program of [`BoundedOperation::Give`].
pub(crate) fn give_program(key: &[u8], to: DcId, needed: u64) -> Program {
    data_program(GIVE, &[&to.0.to_be_bytes()[..], &needed.to_be_bytes(), key].concat())
}

/// The program of [`BoundedOperation::Reclaim`].
pub(crate) fn reclaim_program(key: &[u8]) -> Program {
    data_program(RECLAIM, key)
}

pub(super) fn get(request: Bytes, slot: &mut dyn Slot) -> Result<Bytes, RequestError> {
    let key = GetBoundedRequest::decode_request(request)?.key;
    slot.bounded(&key, BoundedOperation::Get).map(response)
}

pub(super) fn add(request: Bytes, slot: &mut dyn Slot) -> Result<Bytes, RequestError> {
    let AddBoundedRequest { key, amount, bound, .. } = AddBoundedRequest::decode_request(request)?;
    slot.bounded(&key, BoundedOperation::Add { amount, bound }).map(response)
}

pub(super) fn give(mut request: Bytes, slot: &mut dyn Slot) -> Result<Bytes, RequestError> {
    let (Ok(to), Ok(needed)) = (request.try_get_u16().map(DcId), request.try_get_u64()) else {
        let why = format!("the request of {GIVE} is truncated");
        return Err(RequestError::InvalidArgument { what: "request", why });
    };
    slot.bounded(&request, BoundedOperation::Give { to, needed }).map(|_| Bytes::new())
}

pub(super) fn reclaim(key: &Bytes, slot: &mut dyn Slot) -> Result<Bytes, RequestError> {
    let moved = slot.bounded(key, BoundedOperation::Reclaim)?.moved;
    Ok(Bytes::copy_from_slice(&moved.to_be_bytes()))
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
