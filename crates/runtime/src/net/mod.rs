//! Communication with peers.
//!
//! Owns the links, the table of requests that wait for replies, and the local subscribers. It
//! also finds peers, sends gossip, compares clocks and interprets refused handshakes. Waiting
//! requests are held as [`Exchange`] objects, so this subsystem does not know their protocols.
//!
//! Calls `env` and `cluster`.

mod clock_poll;
mod discovery;
mod handshake;
mod identity_check;
mod membership;
mod progress;
mod pubsub;
mod ring;
mod rounds;
mod rpc;
mod tls;

pub(crate) use clock_poll::ClockPoller;
pub(crate) use discovery::Discovery;
pub use discovery::{Bootstrap, DiscoverySettings, SeedError};
pub(crate) use handshake::{handshake_findings, handshake_profile};
pub(crate) use identity_check::IdentityCheck;
pub use identity_check::Misplaced;
pub(crate) use membership::Gossiper;
pub(crate) use progress::ProgressChecks;
pub(crate) use pubsub::PubSub;
pub(crate) use ring::{RingLinks, RingNetwork};
pub(crate) use rounds::{Rounds, Shard};
pub(crate) use rpc::{
    Awaited, Call, Caller, Exchange, MAX_FORWARDED, MAX_IN_FLIGHT, Reports, Rpc, RpcError,
    UNHURRIED, encode, encode_by, names_user, operation_failed, reports_work,
};
pub(crate) use tls::{certificate_findings, tls_findings};
