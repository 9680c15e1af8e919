//! Optional fields at the end of an encoded peer message. Concatenated protobuf messages decode as
//! one, and a node that does not know these fields skips them.

use bytes::Bytes;
use meridian_service::account::Work;
use meridian_service::pool::Holder;
use meridian_service::{MergeFailure, PartialContext};
use meridian_types::RequestId;
use prost::Message;

use super::entry::{self, protobuf_of};
use super::{BatchItem, EntryHeader, PeerMessage};
use crate::client::{
    decode_merge_failure, decode_partial_context, encode_merge_failure, encode_partial_context,
};
use crate::v1;

/// The field of a `PeerMessage` that names the client's request.
#[derive(Message)]
struct Head {
    #[prost(message, optional, tag = "2")]
    trace: Option<v1::U128>,
}

/// The client request that an encoded message serves. The message's body is not decoded.
#[must_use]
pub fn request_of(message: &Bytes) -> Option<RequestId> {
    let Some(protobuf) = protobuf_of(message) else { return entry::request_of(message) };
    Head::decode(protobuf).ok()?.trace.map(Into::into)
}

/// Adds the ids of a trace and of the parent span to a request.
#[must_use]
pub fn with_span(message: &[u8], (trace, span): (u128, u64)) -> Bytes {
    let span = [&trace.to_be_bytes()[..], &span.to_be_bytes()[..]].concat().into();
    append(message, &v1::PeerAnnex { span, ..Default::default() })
}

/// Reverses [`with_span`].
#[must_use]
pub fn span_of(message: &[u8]) -> Option<(u128, u64)> {
    let ids = v1::PeerAnnex::decode(protobuf_of(message)?).ok()?.span;
    let (trace, span) = ids.split_first_chunk()?;
    Some((u128::from_be_bytes(*trace), u64::from_be_bytes(span.try_into().ok()?)))
}

/// Adds the report of a failed merge to the reply to a forwarded request.
#[must_use]
pub fn with_merge_failure(message: &[u8], failure: &MergeFailure) -> Bytes {
    let merge_fault = encode_merge_failure(failure);
    append(message, &v1::PeerAnnex { merge_fault, ..Default::default() })
}

/// Reverses [`with_merge_failure`].
#[must_use]
pub fn merge_failure_of(message: &[u8]) -> Option<MergeFailure> {
    decode_merge_failure(&v1::PeerAnnex::decode(protobuf_of(message)?).ok()?.merge_fault)
}

/// Adds the report of a partial context to the reply to a forwarded write.
#[must_use]
pub fn with_partial_context(message: &[u8], report: &PartialContext) -> Bytes {
    let partial_context = encode_partial_context(report);
    append(message, &v1::PeerAnnex { partial_context, ..Default::default() })
}

/// Reverses [`with_partial_context`].
#[must_use]
pub fn partial_context_of(message: &[u8]) -> Option<PartialContext> {
    decode_partial_context(&v1::PeerAnnex::decode(protobuf_of(message)?).ok()?.partial_context)
}

/// Encodes a request with the user whose share of the receiver's pools it takes.
#[must_use]
pub fn with_holder(request: &PeerMessage, holder: Holder) -> Bytes {
    request.encode_annexed(&v1::PeerAnnex { holder: Some(holder.0), ..Default::default() })
}

/// Reverses [`with_holder`].
#[must_use]
pub fn holder_of(message: &[u8]) -> Option<Holder> {
    v1::PeerAnnex::decode(protobuf_of(message)?).ok()?.holder.map(Holder)
}

/// Encodes a reply with the work that was done for its request.
#[must_use]
pub fn with_work(reply: &PeerMessage, work: Work) -> Bytes {
    let [keys, bytes, examined] =
        [work.keys, work.bytes, work.examined].map(|n| u32::try_from(n).unwrap_or(u32::MAX));
    let work = Some(v1::peer_annex::Work { keys, bytes, examined });
    reply.encode_annexed(&v1::PeerAnnex { work, ..Default::default() })
}

/// Reverses [`with_work`].
#[must_use]
pub fn work_of(message: &[u8]) -> Option<Work> {
    let work = v1::PeerAnnex::decode(protobuf_of(message)?).ok()?.work?;
    let [keys, bytes, examined] = [work.keys, work.bytes, work.examined].map(|n| n as usize);
    Some(Work { keys, bytes, examined })
}

fn append(message: &[u8], annex: &v1::PeerAnnex) -> Bytes {
    let header = EntryHeader::of(message).map(EntryHeader::for_protobuf);
    let protobuf = BatchItem::Message(Bytes::copy_from_slice(message)).into_protobuf();
    [header.as_slice().as_flattened(), &protobuf, &annex.encode_to_vec()].concat().into()
}
