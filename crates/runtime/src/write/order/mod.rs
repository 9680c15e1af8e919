//! The ways in which a write gets its place among the other writes of its key.
//!
//! Each ordering produces deltas, and tells `replicate` with a `LocalState` how far they have come on
//! this node.
//!
//! - **Direct** (`direct`), for writes that read nothing. Any replica mints a dot and stores the delta
//!   without asking another. The table's policy resolves concurrent writes. It hands over `Stored`.
//! - **Offered** (`offer`), for a direct write that may be repeated elsewhere, and for every put on an LWW
//!   table at a quorum level, which its witnesses [order](meridian_coordinator::key_fence). The minter
//!   only holds the dot, and stores the delta once a witness in its datacenter has. A witness that knows
//!   the write ID answers with the earlier delta, and a failed attempt is withdrawn. It hands over `Offered`.
//! - **Voted** (`vote`), for commands that read before they write. The vnode's leader catches up,
//!   evaluates, and has a local majority vote for the deltas. The proposal has carried them to the
//!   voters, so it hands over `Voted`. Below the quorum levels, or as the only local replica, the leader
//!   takes no vote and hands over `Stored`.
//! - **Serial** (`paxos`), for `SERIAL` and `LOCAL_SERIAL`. The key's register decides the deltas, and
//!   any node that learns the decision may hand them over as `Decided`.
//! - **Batchlog** (`batchlog`), for atomic batches. Replicas reserve the dots, and other nodes log all
//!   deltas before the first is stored, so they can finish the batch. It hands each over as `Decided`.
//! - **Staged** (`staging`), for the typed parts of a batch. Each slot's leader evaluates its part and
//!   holds the keys until the batchlog has the deltas. It then commits the part as its own write.
//! - **Logged** (`logged`, `intents`), for writes at ANY without a replica and for write-behind tables.
//!   The client is answered from this node's log, before the write has a dot. Once a replica has reserved
//!   one, it hands the delta over as `Decided`.
//!
//! `pending` redelivers the logged writes and batches that no client waits for any more. That is repair
//! rather than replication: it has no level, stores no hints, and asks each replica what it holds durably.

mod batchlog;
mod direct;
mod home;
mod intents;
mod logged;
mod offer;
mod paxos;
mod pending;
mod receipts;
mod rivals;
mod staging;
mod vote;

pub(crate) use batchlog::{BatchCoordinator, BatchRequest, Batchlog};
pub(crate) use direct::DirectWrites;
pub(super) use home::Home;
pub(crate) use home::Homes;
pub(crate) use intents::{IntentCalls, Intents};
pub(crate) use logged::LoggedWrites;
pub(crate) use offer::{Offer, Offers};
pub(crate) use paxos::{
    Claims, DisplacedValues, SerialOps, SerialUpkeep, TableCreator, Target, companion_of,
    quorum_of, scope_of,
};
pub(crate) use pending::PendingWrites;
pub(crate) use receipts::Receipts;
pub(crate) use staging::{
    Committed, Gate, HoldResolver, PartPlan, Precondition, ReplicatedParts, Revision,
    StagedBatches, Stager,
};
pub(crate) use vote::{
    Follower, LeaderRouter, Leadership, Led, LedWrites, Prober, Sequencer, Turn, Work, refused,
    undecided, unreplicated,
};
