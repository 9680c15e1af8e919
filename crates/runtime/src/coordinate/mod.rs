//! Coordination: runs reads and writes on the replicas that their consistency level requires.
//!
//! Owns the batchlog, the pending ANY writes, the queues of led vnodes and the loaded merge functions.
//! The quorum rules are in `meridian-coordinator`; this subsystem performs the actions of its
//! state machines.
//!
//! Calls `env`, `cluster`, `net`, `load`, `replica`, `hints`, `repair` and `paxos`.

mod batchlog;
mod failover;
mod functions;
mod group;
mod intents;
mod leadership;
mod offers;
mod pending;
mod positions;
mod put;
mod read;
mod rivals;
mod running;
mod session;
mod staging;

pub(crate) use batchlog::{BatchCoordinator, BatchRequest, Batchlog, batch_deadline};
pub(crate) use failover::{
    Candidates, ReplicaAttempt, RetryRule, Route, another_may_accept, fail_over,
};
pub(crate) use functions::Merger;
pub(crate) use group::Group;
pub(crate) use intents::{IntentCalls, Intents};
pub(crate) use leadership::{
    Follower, KEYS_HELD, LeaderPermit, LeaderRouter, Leadership, Led, Ordering, Prober, Sequencer,
    Turn, Work, refused, undecided, unreplicated,
};
pub(crate) use offers::Offers;
pub(crate) use pending::PendingWrites;
pub(crate) use put::WriteCoordinator;
pub(crate) use read::{DivergedKeys, KeyState, ReadCoordinator, SnapshotAnswer, SnapshotReads};
pub(crate) use session::{MaybeSession, Need, OpenSession, raised_read_error, read_level};
pub(crate) use staging::{
    Committed, Gate, HoldResolver, PartPlan, Precondition, ReplicatedParts, Revision,
    StagedBatches, Stager,
};
