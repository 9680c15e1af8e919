//! Hinted handoff: stores the writes that a replica missed and delivers them later.
//!
//! Owns the hint queue and the hint log.
//!
//! Calls `env`, `cluster` and `net`.

mod handoff;
mod queue;

pub(crate) use handoff::Handoff;
pub(crate) use queue::Hints;
