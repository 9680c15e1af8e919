//! Reads and writes of rows. A write stores the row and its dot in one batch under the vnode lock.
//!
//! - `read`: point reads.
//! - `scan`: pages of a table in ring order.
//! - `write`: minting and applying deltas.
//! - `group`: storing the deltas of a transaction in one batch.
//! - `mint_group`: minting many values in one batch.
//! - `future_timestamps`: recovery from timestamps that a wrong clock issued.
//! - `repair`: the entry points that join rows from read repair and pulls.
//! - `join_batch`: the batch that joins many rows under one vnode lock.
//! - `observer`: reports of changed rows, for the L2 cache.
//! - `reserve_dots`: reserving dots for pending writes.
//! - `held_dots`: reserving dots for writes that Paxos decides.
//! - `reservation_table`: the reservations that are outstanding.
//! - `write_ids`: deduplication of retried writes.

mod future_timestamps;
pub(crate) mod group;
mod held_dots;
pub(crate) mod join_batch;
pub(crate) mod mint_group;
pub(crate) mod observer;
pub(crate) mod read;
mod repair;
pub(crate) mod reservation_table;
pub(crate) mod reserve_dots;
pub(crate) mod scan;
pub(crate) mod write;
pub(crate) mod write_ids;
