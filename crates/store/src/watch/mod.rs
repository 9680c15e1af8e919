//! Tells watchers which keys changed since a vnode clock (ADR 0056).
//!
//! - `feed`: which vnodes changed, and the wait for the next change.
//! - `changes`: the keys behind the dots that a watcher lacks.
//! - `history`: what this replica knows of writes that left no row.

pub(crate) mod changes;
pub(crate) mod feed;
pub(crate) mod history;
