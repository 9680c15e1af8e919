//! Pull sessions and comparisons: how a replica finds out what it lacks, and gets it.
//!
//! A replica follows the clocks of its peers ([`Reports`]), and pulls the vnodes in which it stays behind
//! ([`PullSession`]). Rebuilds must know whether two clocks are equal, so they compare one digest over
//! all shared vnodes ([`combined_digest`]) and then one for each ([`differing`]).
//!
//! ```text
//! Asking ──PageArrived──▶ Joining ──Joined──▶ Asking … ──after the last page──▶ JoiningClock
//!    │                        │                                                     │
//!    └─ Refused, PeerDown,    └─ JoinFailed ─▶ Over, no clock joined                └─ Joined ─▶ Over
//!       timeout, no progress ─▶ Over, no clock joined
//! ```
//!
//! Equal clocks mean equal rows. Whether they do is looked at by [`verify`], which compares what is
//! stored and says who gets what back.
//!
//! Knows: clocks, what a peer has that a puller lacks, when a clock may be joined.
//! Must not know: where rows live, sockets, whom to compare with and how often.
#![deny(missing_docs)]

mod claims;
mod compare;
pub mod message;
mod reports;
mod session;
pub mod verify;

pub use claims::Claims;
pub use compare::{combined_digest, differing};
pub use reports::{
    Asked, ClockChanges, Coverage, Missing, OwnVnode, Premise, Reached, ReplicasOf, Reports,
    majority_time,
};
pub use session::{
    PullAction, PullError, PullEvent, PullKind, PullOptions, PullSession, Pulled, Rest, Sweep,
};
