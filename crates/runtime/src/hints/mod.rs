//! Hinted handoff: stores the writes that a replica missed and delivers them later.
//!
//! Owns the hint queue, the hint log and the pause of delivery.
//!
//! Calls `env`, `cluster` and `net`.

mod handoff;
mod pause;
mod pull_wait;
mod queue;

pub(crate) use handoff::Handoff;
pub(crate) use pause::HandoffPause;
pub(crate) use queue::Hints;
