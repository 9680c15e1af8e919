//! Who is in the cluster, what each node tells of itself, and who runs: gossip.
//!
//! Every node owns some facts, versioned in one sequence. Once a second it speaks to a few others; two
//! nodes that speak compare how far each of them knows whom, and tell each other the rest
//! (Scuttlebutt; van Renesse et al., 2008). The same messages carry heartbeats, from which each node
//! judges for itself who is silent for too long ([`detector`]).
//!
//! ```text
//! TimePassed ─▶ a heartbeat; who is silent? ─▶ Suspected, DeclaredDown
//!            └▶ Send Syn to 2 near, 1 far ──▶ Ack ──▶ Ack2
//! Received ──▶ what is later holds ─▶ Returned, Removed, FactChanged
//! ```
//!
//! [`Gossip`] is `step(event, now, &mut actions)` and `next_wakeup()`: whoever runs it calls `step` with
//! its `TimePassed` once that time has come, and does what it asks for, in order. Gossip decides nothing:
//! who belongs to the cluster is for the layout to say.
//!
//! Knows: nodes, their lives and datacenters, facts as bytes, heartbeats.
//! Must not know: what a fact means, how messages are encoded and sent, what time it is.
#![deny(missing_docs)]

pub mod detector;
mod event;
mod exchange;
mod facts;
mod gossip;
mod judgement;
pub mod limits;
pub mod message;
mod options;
mod partners;
mod record;

pub use event::{GossipAction, GossipEvent, MemberChange};
pub use facts::FactRefused;
pub use gossip::{Gossip, Identity};
pub use judgement::Member;
pub use message::{Change, Delta, Digest, Entry, Life, Message, Summary};
pub use options::{GossipOptions, Thresholds};
