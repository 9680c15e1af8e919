//! Leads and follows transactions (`docs/internals/transactions.md`).

mod draft;
mod execute;
mod follower;
mod job;
mod leader;
mod prober;
mod probing;
mod router;
mod sequencer;
mod voting;

pub(crate) use execute::LedWrites;
pub(crate) use follower::Follower;
pub(crate) use job::{LeaderPermit, Ordering, Turn, Work, refused, undecided, unreplicated};
pub(crate) use leader::{KEYS_HELD, Leadership, Led};
pub(crate) use prober::Prober;
pub(crate) use router::LeaderRouter;
pub(crate) use sequencer::Sequencer;
