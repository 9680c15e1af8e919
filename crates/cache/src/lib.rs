//! The L2 cache: rows in Redis or Memcached servers that the nodes of a datacenter share.
//!
//! This crate stores and fetches entries. The runtime decides when an entry may answer a read.
//!
//! Invariants:
//! - An entry is authenticated together with its name, so damaged or foreign bytes are a miss.
//! - An entry is only written by compare-and-set against what a [`Slot::lookup`] saw before the row
//!   was read. An invalidation in between therefore makes the write fail.
//! - Requests never connect. Only [`Cache::monitor`] does, so a dead server costs them nothing.
#![deny(missing_docs)]

mod backlog;
mod cache;
mod entry;
mod options;
mod policy;
mod server;
mod slot;

pub use backlog::{Backlog, Change, Changes};
pub use cache::{Cache, Counts};
pub use entry::Entry;
pub use options::CacheOptions;
pub use policy::{Backend, Policy, Strategy};
pub use server::{ServerStatus, Unavailable};
pub use slot::{Lookup, Offered, Slot};
