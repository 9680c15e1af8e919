//! Durable facts about the node, as opposed to its rows.
//!
//! - `metadata`: the metadata directory and its storage tiers.
//! - `identity`: the owner of the data directory and its current incarnation.
//! - `ack_mark`: the proof that a process crash lost no acknowledged write.
//! - `merge_modules`: the merge modules that users uploaded.
//! - `users`: the user directory.

pub(crate) mod ack_mark;
mod cluster_protocol;
mod handoff;
pub(crate) mod identity;
mod merge_modules;
pub(crate) mod metadata;
mod users;
