//! `replica.proto` from and to the words of `meridian-coordinator`, `meridian-repair` and the
//! catalog.
//!
//! Rows, deltas, contexts and clocks travel as their canonical bytes; values and keys of a decoded
//! message are views into the received buffer. Whoever keeps one for long keeps that buffer.

pub mod annex;
mod batch;
mod call;
mod catalog;
mod client;
mod entry;
mod evidence;
mod fields;
mod gossip;
mod guard;
mod kept;
mod leadership;
mod lives;
mod moves;
mod offer;
mod operation;
mod parts;
mod receipts;
mod register;
mod repair;
mod reply;
mod reports;
mod request;
mod ring;
mod snapshot;
mod stage;
#[cfg(test)]
mod tests;
mod verify;
mod votes;

pub use batch::{BatchItem, BatchWriter, Received};
pub use call::PeerCall;
pub use catalog::{catalog_digest, decode_catalog, encode_catalog};
pub use entry::{EntryHeader, mark_of, with_mark};
pub use guard::MAX_PARTS;
pub(crate) use guard::check_list;
pub use operation::{OperationBody, OperationMessage};
pub use reports::{decode_reached, encode_reached};
pub use ring::{RingFrame, SplitNotice};
pub use votes::{decode_reply, decode_vote_record, encode_reply, encode_vote_record};

use bytes::Bytes;
use meridian_coordinator::message::{ReplicaReply, ReplicaRequest};
use meridian_gossip::Message as GossipMessage;
use meridian_node::layouts::{MovesReply, MovesRequest};
use meridian_register::{RegisterReply, RegisterRequest};
use meridian_repair::message::{RepairReply, RepairRequest};
use meridian_service::Publication;
use meridian_types::varint::DecodeError;
use meridian_types::{Catalog, KeyspaceId, ModuleId, RequestId};
use prost::Message;
use prost::encoding::{DecodeContext, decode_key, skip_field};

use crate::client::Malformed;
use crate::v1;
use crate::v1::peer_message::Body;

/// Version of everything that nodes say to each other, which a link's handshake agrees on. Raised when an older node
/// would misread a message; fields that it may ignore need no new version.
pub const PROTOCOL: u32 = 7;

/// From this version on, replicas keep the [fences](meridian_coordinator::key_fence) of LWW keys.
pub const KEY_FENCES: u32 = 7;

/// From this version on, a leader or proposer evaluates a condition on versions.
pub const PRECONDITIONS: u32 = 7;

/// The first version whose nodes bind a client's write ID to the content of its write.
pub const BINDS_WRITE_IDS: u32 = 7;

/// The oldest version that this build speaks, so that a cluster is upgraded node by node.
///
/// A node of 0.1.3 agrees on version 6, but sends the forms of version 5 until it has been linked to
/// all members at once. Their decoders must stay for as long as this is 6.
pub const OLDEST_PROTOCOL: u32 = 6;

/// One message between two nodes.
#[derive(Clone, Debug, PartialEq)]
pub struct PeerMessage {
    /// Chosen by the node that asks; the answer carries the same number.
    pub call: u64,
    /// The client's request that this serves, where there is one.
    pub trace: Option<RequestId>,
    /// For how long somebody waits for the answer, in milliseconds from when it was sent. `None`
    /// in answers, and in what is to be done however late: a copy of a write.
    pub deadline_ms: Option<u32>,
    /// What is said.
    pub body: PeerBody,
}

/// What a message says.
#[derive(Clone, Debug, PartialEq)]
pub enum PeerBody {
    /// A coordinator asks a replica.
    Request(ReplicaRequest),
    /// A replica answers.
    Reply(ReplicaReply),
    /// A node that pulls asks its peer.
    Repair(RepairRequest),
    /// The peer answers.
    RepairReply(RepairReply),
    /// Keeps catalogs the same.
    Catalog(CatalogMessage),
    /// The answer.
    CatalogReply(CatalogReply),
    /// Asks an acceptor of a register.
    Register(RegisterRequest),
    /// The acceptor answers.
    RegisterReply(RegisterReply),
    /// Who is there, and who runs. Nobody waits for an answer.
    Gossip(GossipMessage),
    /// About vnodes that change their owners.
    Moves(MovesRequest),
    /// The answer.
    MovesReply(MovesReply),
    /// What a client published. It is answered unless its call is 0.
    Published(Publication),
    /// What a client of another datacenter published. The receiver forwards it within its own.
    Relayed(Publication),
    /// The answer, which only the Redis server interprets.
    PublishedReply(Bytes),
}

/// Keeps catalogs the same on all nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CatalogMessage {
    /// Join this one.
    Publish(Catalog),
    /// Join this one, and know that a keyspace of it was created just now, by the sender: who did
    /// not know it before has lost nothing of it.
    Created {
        /// The catalog.
        catalog: Catalog,
        /// The keyspace.
        keyspace: KeyspaceId,
    },
    /// The sender's catalog has this digest: [`catalog_digest`].
    Digest(u128),
    /// Send yours.
    Ask,
    /// Keep this merge module's package, and say whether readers can be answered by it.
    Prove(Bytes),
    /// Send the package of this module.
    Module(ModuleId),
    /// Say which of these modules readers cannot be answered by.
    Check(Vec<ModuleId>),
}

/// Answers a [`CatalogMessage`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "sent every few seconds, and never stored")]
pub enum CatalogReply {
    /// Joined, durably.
    Joined,
    /// The digests are equal.
    Same,
    /// The answering node's catalog.
    Catalog(Catalog),
    /// Not joined or not kept, and why.
    Refused(String),
    /// The module is kept, and answers as it must.
    Proven,
    /// The package that was asked for; `None` where it is not here.
    Module(Option<Bytes>),
    /// Modules that cannot be used here, and why.
    Unusable(Vec<(ModuleId, String)>),
}

/// Field numbers of bodies in `PeerMessage`.
const REQUEST: u32 = 3;
const REPLY: u32 = 4;
const REPAIR: u32 = 5;
const CATALOG_REPLY: u32 = 8;
const GOSSIP: u32 = 10;
const REGISTER: u32 = 20;
const REGISTER_REPLY: u32 = 21;
const MOVES: u32 = 30;
const MOVES_REPLY: u32 = 31;
const PUBLISHED: u32 = 40;

/// A message that cannot be read. Nothing was done with it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot decode an internode message: {fault}")]
pub struct WireError {
    /// The call of the peer that waits for an answer, where that much could be read: it can be
    /// told with [`meridian_coordinator::message::Refusal::Malformed`] or its like. `None` for
    /// messages that are answers themselves.
    pub asked: Option<u64>,
    /// What is wrong with it.
    pub fault: WireFault,
}

/// What is wrong with a message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WireFault {
    /// The bytes are no such protobuf message.
    #[error("{0}")]
    Protobuf(#[from] prost::DecodeError),
    /// A field that every message of its kind has is not set, or says something that this version
    /// does not know.
    #[error("{0} is missing or unknown")]
    Missing(&'static str),
    /// A row, delta, context or clock is damaged.
    #[error("{field}: {cause}")]
    Damaged {
        /// The field.
        field: &'static str,
        /// Where and how.
        cause: DecodeError,
    },
    /// A field has a value that its type does not allow.
    #[error("{field}: {why}")]
    Invalid {
        /// The field.
        field: &'static str,
        /// What is wrong with it.
        why: String,
    },
    /// The message has so many parts that reading it would take far more memory than it has bytes.
    #[error("more than {MAX_PARTS} rows, keys or values in one message")]
    TooManyParts,
}

impl From<Malformed> for WireFault {
    fn from(malformed: Malformed) -> Self {
        Self::Missing(malformed.what)
    }
}

impl PeerMessage {
    /// The message as protobuf.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        self.to_protobuf().encode_to_vec().into()
    }

    fn to_protobuf(&self) -> v1::PeerMessage {
        let body = match &self.body {
            PeerBody::Request(request) => Body::Request(request.into()),
            PeerBody::Reply(reply) => Body::Reply(reply.into()),
            PeerBody::Repair(request) => Body::Repair(request.into()),
            PeerBody::RepairReply(reply) => Body::RepairReply(reply.into()),
            PeerBody::Catalog(message) => Body::Catalog(message.into()),
            PeerBody::CatalogReply(reply) => Body::CatalogReply(reply.into()),
            PeerBody::Register(request) => Body::Register(request.into()),
            PeerBody::RegisterReply(reply) => Body::RegisterReply(reply.into()),
            PeerBody::Gossip(message) => Body::Gossip(message.into()),
            PeerBody::Moves(request) => Body::Moves(request.into()),
            PeerBody::MovesReply(reply) => Body::MovesReply(reply.into()),
            PeerBody::Published(said) => Body::Published(said.clone().into()),
            PeerBody::Relayed(said) => {
                Body::Published(v1::Publication { relayed: true, ..said.clone().into() })
            }
            PeerBody::PublishedReply(reply) => Body::PublishedReply(reply.clone()),
        };
        let trace = self.trace.map(Into::into);
        let Self { call, deadline_ms, .. } = *self;
        v1::PeerMessage { call, trace, deadline_ms, body: Some(body) }
    }

    /// Whether a message is for or from replicas that serve a request, as far as that can be told
    /// without reading all of it.
    #[must_use]
    pub fn may_serve_a_request(mut bytes: &[u8]) -> bool {
        while let Ok((field, wire_type)) = decode_key(&mut bytes) {
            match field {
                REQUEST | REPLY | REGISTER | REGISTER_REPLY => return true,
                REPAIR..=CATALOG_REPLY | GOSSIP | MOVES | MOVES_REPLY | PUBLISHED => return false,
                _ => {}
            }
            if skip_field(wire_type, field, &mut bytes, DecodeContext::default()).is_err() {
                break;
            }
        }
        true
    }

    /// Reads a message back.
    ///
    /// # Errors
    /// Bytes that are no message of this version; see [`WireError`].
    pub fn decode(bytes: Bytes) -> Result<Self, WireError> {
        Self::decode_shared(&bytes)
    }

    fn decode_shared(bytes: &Bytes) -> Result<Self, WireError> {
        match (EntryHeader::of(bytes), entry::protobuf_of(bytes)) {
            (Some(header), None) => entry::unpack(header, bytes),
            (_, protobuf) => Self::from_protobuf(bytes.slice_ref(protobuf.unwrap_or_default())),
        }
    }

    fn from_protobuf(bytes: Bytes) -> Result<Self, WireError> {
        let unread = |fault| WireError { asked: None, fault };
        let mut message = read(bytes).map_err(unread)?;
        let said = message.body.take();
        let body = said.ok_or_else(|| unread(WireFault::Missing("body")))?;
        let asks = matches!(
            body,
            Body::Request(_)
                | Body::Repair(_)
                | Body::Catalog(_)
                | Body::Register(_)
                | Body::Moves(_)
        );
        let asked = asks.then_some(message.call);
        let body = PeerBody::try_from(body).map_err(|fault| WireError { asked, fault })?;
        let v1::PeerMessage { call, trace, deadline_ms, .. } = message;
        Ok(Self { call, trace: trace.map(Into::into), deadline_ms, body })
    }
}

fn read(bytes: Bytes) -> Result<v1::PeerMessage, WireFault> {
    guard::check(&bytes)?;
    Ok(v1::PeerMessage::decode(bytes)?)
}

impl TryFrom<Body> for PeerBody {
    type Error = WireFault;

    fn try_from(body: Body) -> Result<Self, WireFault> {
        Ok(match body {
            Body::Request(request) => Self::Request(request.try_into()?),
            Body::Reply(reply) => Self::Reply(reply.try_into()?),
            Body::Repair(request) => Self::Repair(request.try_into()?),
            Body::RepairReply(reply) => Self::RepairReply(reply.try_into()?),
            Body::Catalog(message) => Self::Catalog(message.try_into()?),
            Body::CatalogReply(reply) => Self::CatalogReply(reply.try_into()?),
            Body::Register(request) => Self::Register(request.try_into()?),
            Body::RegisterReply(reply) => Self::RegisterReply(reply.try_into()?),
            Body::Gossip(message) => Self::Gossip(message.try_into()?),
            Body::Moves(request) => Self::Moves(request.try_into()?),
            Body::MovesReply(reply) => Self::MovesReply(reply.try_into()?),
            Body::Published(said) if said.relayed => Self::Relayed(said.into()),
            Body::Published(said) => Self::Published(said.into()),
            Body::PublishedReply(reply) => Self::PublishedReply(reply),
        })
    }
}

impl From<Publication> for v1::Publication {
    fn from(said: Publication) -> Self {
        let Publication { channel, message, sharded } = said;
        Self { channel, message, sharded, relayed: false }
    }
}

impl From<v1::Publication> for Publication {
    fn from(said: v1::Publication) -> Self {
        let v1::Publication { channel, message, sharded, .. } = said;
        Self { channel, message, sharded }
    }
}
