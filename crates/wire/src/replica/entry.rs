//! A message between a coordinator and a replica, as an entry of a batch (`docs/formats/batches.md`).
//!
//! Its header names the call, so a shard can route it without decoding it. The messages of an ordinary
//! read or write follow field by field, and all others as protobuf.

use bytes::Bytes;
use meridian_coordinator::key_fence::OrderCheck;
use meridian_coordinator::leadership::Probe;
use meridian_coordinator::message::{OutlineRequest, ReplicaReply, ReplicaRequest, Written};
use meridian_coordinator::offer::WriteAttempt;
use meridian_types::RequestId;
use prost::Message;

use super::fields::{Field, MAX_PACKED_BYTES, Source};
use super::{PeerBody, PeerMessage, WireError, WireFault};

const TAG: u8 = 3;
/// The tag, the kind and the call.
const HEADER: usize = 10;

/// Kinds of requests. Do not renumber.
const REQUEST: u8 = 0;
const WRITE: u8 = 1;
const READ: u8 = 2;
const SNAPSHOT: u8 = 3;
const PROBE: u8 = 4;
const PROPOSE: u8 = 5;
const TRANSACT: u8 = 6;
const WRITE_GROUP: u8 = 7;
const OFFER: u8 = 8;
const READ_OUTLINE: u8 = 9;
/// From protocol 7.
const CHECKED_OFFER: u8 = 10;
const FENCING_PROBE: u8 = 11;
/// Kinds of replies.
const REPLY: u8 = 64;
const WRITTEN: u8 = 65;
const DIGEST: u8 = 66;
const KEY_SNAPSHOT: u8 = 67;
const PROBED: u8 = 68;
const TRANSACTED: u8 = 69;
const NAMED: u8 = 70;

/// Set in the kind of an entry that ends with its sender's catalog mark.
const MARKED: u8 = 128;
const MARK_BYTES: usize = 4;

/// The start of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryHeader {
    /// The call.
    pub call: u64,
    kind: u8,
}

impl EntryHeader {
    /// The header of an encoded message, if that is an entry.
    #[must_use]
    pub fn of(message: &[u8]) -> Option<Self> {
        let [TAG, kind, call @ ..] = *message.first_chunk::<HEADER>()? else { return None };
        Some(Self { call: u64::from_le_bytes(call), kind: kind & !MARKED })
    }

    /// Whether the entry answers a call of its receiver.
    #[must_use]
    pub const fn is_reply(self) -> bool {
        self.kind >= REPLY
    }

    /// The header before the protobuf form of the same message.
    pub(super) fn for_protobuf(self) -> [u8; HEADER] {
        let mut bytes = [TAG; HEADER];
        bytes[1] = self.kind & REPLY;
        bytes[2..].copy_from_slice(&self.call.to_le_bytes());
        bytes
    }
}

impl PeerMessage {
    /// The message as it is sent: an entry if it is for or from a replica, and otherwise protobuf.
    #[must_use]
    pub fn encode_entry(&self) -> Bytes {
        let Some(kind) = self.entry_kind() else { return self.encode() };
        let mut out = Vec::with_capacity(if kind == REQUEST { 384 } else { 128 });
        out.extend_from_slice(&EntryHeader { call: self.call, kind }.for_protobuf());
        if let Some(kind) = self.pack(&mut out).filter(|_| out.len() <= MAX_PACKED_BYTES) {
            out[1] = kind;
        } else {
            let message = self.to_protobuf();
            out.truncate(HEADER);
            out.reserve_exact(message.encoded_len() + MARK_BYTES);
            message.encode_raw(&mut out);
        }
        out.into()
    }

    /// As [`Self::encode_entry`], with an annex. Only the protobuf form has room for one.
    pub(super) fn encode_annexed(&self, annex: &crate::v1::PeerAnnex) -> Bytes {
        let message = self.to_protobuf();
        let mut out = Vec::with_capacity(HEADER + message.encoded_len() + annex.encoded_len());
        if let Some(kind) = self.entry_kind() {
            out.extend_from_slice(&EntryHeader { call: self.call, kind }.for_protobuf());
        }
        message.encode_raw(&mut out);
        annex.encode_raw(&mut out);
        out.into()
    }

    const fn entry_kind(&self) -> Option<u8> {
        match self.body {
            PeerBody::Request(_) | PeerBody::Register(_) => Some(REQUEST),
            PeerBody::Reply(_) | PeerBody::RegisterReply(_) => Some(REPLY),
            _ => None,
        }
    }

    /// Writes the fields and returns the kind, if the message has a packed form.
    fn pack(&self, out: &mut Vec<u8>) -> Option<u8> {
        match &self.body {
            PeerBody::Request(request) => {
                (self.trace, self.deadline_ms).put(out)?;
                pack_request(request, out)
            }
            PeerBody::Reply(reply) if self.trace.is_none() && self.deadline_ms.is_none() => {
                pack_reply(reply, out)
            }
            _ => None,
        }
    }
}

fn pack_request(request: &ReplicaRequest, out: &mut Vec<u8>) -> Option<u8> {
    match request {
        ReplicaRequest::Write(write) => write.put(out).map(|()| WRITE),
        ReplicaRequest::WriteGroup(group) => group.put(out).map(|()| WRITE_GROUP),
        ReplicaRequest::Offer(offer) if offer.1.check == OrderCheck::FenceAndValue => {
            offer.0.put(out)?;
            let attempt = WriteAttempt { check: OrderCheck::None, ..offer.1.clone() };
            attempt.put(out).map(|()| CHECKED_OFFER)
        }
        ReplicaRequest::Offer(offer) => offer.put(out).map(|()| OFFER),
        ReplicaRequest::Read { row, kind, class, epoch, seen, is_isolated, outline } => {
            row.put(out)?;
            seen.put(out)?;
            (*kind, *class, *epoch, *is_isolated).put(out)?;
            let Some(outline) = outline else { return Some(READ) };
            outline.function.put(out)?;
            outline.known.put(out).map(|()| READ_OUTLINE)
        }
        ReplicaRequest::Snapshot(read) => read.put(out).map(|()| SNAPSHOT),
        ReplicaRequest::Probe(probe @ Probe { fence: Some(fence), .. }) => {
            (Probe { fence: None, ..probe.clone() }, *fence).put(out).map(|()| FENCING_PROBE)
        }
        ReplicaRequest::Probe(probe) => probe.put(out).map(|()| PROBE),
        ReplicaRequest::Propose(proposal) => proposal.put(out).map(|()| PROPOSE),
        ReplicaRequest::Transact(forwarded) => forwarded.put(out).map(|()| TRANSACT),
        _ => None,
    }
}

fn pack_reply(reply: &ReplicaReply, out: &mut Vec<u8>) -> Option<u8> {
    match reply {
        ReplicaReply::Written(Written { known: false, credit: None }) => Some(WRITTEN),
        ReplicaReply::Named(delta) => delta.put(out).map(|()| NAMED),
        ReplicaReply::Digest(digest) => digest.put(out).map(|()| DIGEST),
        ReplicaReply::Snapshot(snapshot) => snapshot.put(out).map(|()| KEY_SNAPSHOT),
        ReplicaReply::Probed(reply) => reply.put(out).map(|()| PROBED),
        ReplicaReply::Transacted(result) => (**result).as_ref().ok()?.put(out).map(|()| TRANSACTED),
        _ => None,
    }
}

/// Decodes a packed entry.
pub(super) fn unpack(header: EntryHeader, bytes: &Bytes) -> Result<PeerMessage, WireError> {
    let unmarked = mark_of(bytes).map(|_| bytes.slice(..bytes.len() - MARK_BYTES));
    let read = || {
        let from = &mut Source::new(unmarked.as_ref().unwrap_or(bytes), HEADER)?;
        let (trace, deadline_ms) = if header.is_reply() { (None, None) } else { from.get()? };
        let body = unpack_body(header.kind, from).filter(|_| from.is_empty())?;
        Some(PeerMessage { call: header.call, trace, deadline_ms, body })
    };
    read().ok_or_else(|| WireError {
        asked: (!header.is_reply()).then_some(header.call),
        fault: WireFault::Invalid {
            field: "entry",
            why: format!("malformed, of kind {}", header.kind),
        },
    })
}

fn unpack_body(kind: u8, from: &mut Source<'_>) -> Option<PeerBody> {
    use PeerBody::{Reply, Request};
    Some(match kind {
        WRITE => Request(ReplicaRequest::Write(from.get()?)),
        WRITE_GROUP => Request(ReplicaRequest::WriteGroup(from.get()?)),
        OFFER => Request(ReplicaRequest::Offer(from.get()?)),
        CHECKED_OFFER => {
            let (write, attempt) = from.get()?;
            let attempt = WriteAttempt { check: OrderCheck::FenceAndValue, ..attempt };
            Request(ReplicaRequest::Offer(Box::new((write, attempt))))
        }
        READ | READ_OUTLINE => {
            let is_outline = kind == READ_OUTLINE;
            let (row, seen, (kind, class, epoch, is_isolated)) = from.get()?;
            let outline = if is_outline { Some(from.get()?) } else { None };
            let outline =
                outline.map(|(function, known)| Box::new(OutlineRequest { function, known }));
            Request(ReplicaRequest::Read { row, kind, class, epoch, seen, is_isolated, outline })
        }
        SNAPSHOT => Request(ReplicaRequest::Snapshot(from.get()?)),
        PROBE => Request(ReplicaRequest::Probe(from.get()?)),
        FENCING_PROBE => {
            let (probe, fence) = from.get()?;
            Request(ReplicaRequest::Probe(Probe { fence: Some(fence), ..probe }))
        }
        PROPOSE => Request(ReplicaRequest::Propose(from.get()?)),
        TRANSACT => Request(ReplicaRequest::Transact(from.get()?)),
        WRITTEN => Reply(ReplicaReply::Written(Written::default())),
        NAMED => Reply(ReplicaReply::Named(from.get()?)),
        DIGEST => Reply(ReplicaReply::Digest(from.get()?)),
        KEY_SNAPSHOT => Reply(ReplicaReply::Snapshot(from.get()?)),
        PROBED => Reply(ReplicaReply::Probed(from.get()?)),
        TRANSACTED => Reply(ReplicaReply::Transacted(Box::new(Ok(from.get()?)))),
        _ => return None,
    })
}

/// The protobuf in an encoded message, unless that is packed.
pub(super) fn protobuf_of(message: &[u8]) -> Option<&[u8]> {
    match EntryHeader::of(message) {
        None => Some(message),
        Some(EntryHeader { kind: REQUEST | REPLY, .. }) => {
            message.get(HEADER..message.len() - mark_of(message).map_or(0, |_| MARK_BYTES))
        }
        Some(_) => None,
    }
}

/// Ends an entry with the sender's catalog mark, after any annex. Other messages stay as they are.
#[must_use]
pub fn with_mark(entry: Bytes, mark: u32) -> Bytes {
    if EntryHeader::of(&entry).is_none() {
        return entry;
    }
    let mut out = Vec::from(entry);
    out[1] |= MARKED;
    out.extend_from_slice(&mark.to_le_bytes());
    out.into()
}

/// Reverses [`with_mark`].
#[must_use]
pub fn mark_of(message: &[u8]) -> Option<u32> {
    let ([tag, kind, ..], body) = message.split_first_chunk::<HEADER>()?;
    let mark = body.last_chunk::<MARK_BYTES>().filter(|_| *tag == TAG && kind & MARKED != 0)?;
    Some(u32::from_le_bytes(*mark))
}

/// The client request of a packed entry.
pub(super) fn request_of(message: &Bytes) -> Option<RequestId> {
    EntryHeader::of(message).filter(|header| !header.is_reply())?;
    Source::new(message, HEADER)?.get()?
}

pub(super) fn acknowledged_call(entry: &[u8]) -> Option<u64> {
    EntryHeader::of(entry).filter(|header| header.kind == WRITTEN).map(|header| header.call)
}

pub(super) fn acknowledgement(call: u64) -> PeerMessage {
    let body = PeerBody::Reply(ReplicaReply::Written(Written::default()));
    PeerMessage { call, trace: None, deadline_ms: None, body }
}
