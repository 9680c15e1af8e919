//! The ways in which a write gets its place among the other writes of its key.

mod batchlog;
mod direct;
mod intents;
mod logged;
mod offer;
mod paxos;
mod pending;
mod rivals;
mod staging;
mod vote;

pub(crate) use batchlog::{BatchCoordinator, BatchRequest, Batchlog, batch_deadline};
pub(crate) use direct::DirectWrites;
pub(crate) use intents::{IntentCalls, Intents};
pub(crate) use logged::LoggedWrites;
pub(crate) use offer::{Offer, Offers};
pub(crate) use paxos::{Claims, SerialOps, SerialUpkeep, Target, quorum_of, scope_of};
pub(crate) use pending::PendingWrites;
pub(crate) use staging::{
    Committed, Gate, HoldResolver, PartPlan, Precondition, ReplicatedParts, Revision,
    StagedBatches, Stager,
};
pub(crate) use vote::{
    Follower, LeaderRouter, Leadership, Led, Prober, Sequencer, Turn, Work, refused, undecided,
    unreplicated,
};
