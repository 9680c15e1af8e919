//! Leads and follows transactions (`docs/internals/transactions.md`).

mod follower;
mod leader;
mod prober;
mod vnodes;

pub(crate) use follower::Follower;
pub(crate) use leader::{LeaderPermit, Leadership, Turn};
pub(crate) use prober::Prober;
pub(crate) use vnodes::LedVnodes;
