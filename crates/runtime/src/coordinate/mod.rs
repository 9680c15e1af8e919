//! Coordination: what reads and writes share, namely quorum reads, sessions, failover and merges.
//!
//! Owns the loaded merge functions.
//! The quorum rules are in `meridian-coordinator`; this subsystem performs the actions of its
//! state machines.
//!
//! Calls `env`, `cluster`, `net`, `load`, `replica`, `hints`, `repair` and `paxos`.

mod failover;
mod functions;
mod positions;
mod read;
mod running;
mod session;

pub(crate) use failover::{
    Candidates, Doubt, ReplicaAttempt, RetryRule, Settled, another_may_accept, fail_over,
};
pub(crate) use functions::{IsAbandoned, Merger};
pub(crate) use read::{DivergedKeys, KeyState, ReadCoordinator, SnapshotAnswer, SnapshotReads};
pub(crate) use running::{Running, Waiting};
pub(crate) use session::{MaybeSession, Need, OpenSession, raised_read_error, read_level};
