//! Garbage collection of tombstones, expired values and the clock entries of ended incarnations.

pub(crate) mod histories;
mod judgement;
pub(crate) mod pass;
pub(crate) mod peer_reports;
mod position;
pub(crate) mod refile;
mod removal;
pub(crate) mod retirement;
pub(crate) mod stability;
pub(crate) mod tending;
pub(crate) mod typed;
