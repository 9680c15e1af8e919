//! A node's runtime: performs the I/O that the pure state machines ask for.
//!
//! The crate is a stack of subsystems. Each may import only those listed before it, and a test
//! enforces this order.
//!
//! | Subsystem | Responsibility |
//! |---|---|
//! | `env` | Identity, options, time, randomness, tasks, the control plane's queue |
//! | `cluster` | Topology, layouts, catalog and peers, as this node knows them |
//! | `net` | Links, RPC, gossip messages, clock comparison |
//! | `load` | Admission and the throttling of background work |
//! | `replica` | Reads and writes of the local store |
//! | `hints` | Hinted handoff |
//! | `repair` | Anti-entropy, rebuild, verification, tombstone garbage collection |
//! | `paxos` | Registers of keys, of the catalog and of layouts |
//! | `coordinate` | Quorum reads and writes, atomic batches, merge functions |
//! | `cache` | The L2 cache in Redis or Memcached |
//! | `migration` | Topology and replication factor changes |
//! | `api` | The data API, the admin API and the router |
//! | `node` | Wiring, lifecycle and dispatch |
//!
//! A subsystem consists of components. A component is a struct with private state and a handle
//! to each component that it calls. Calls go upwards only through two traits, `net::Exchange` and
//! `paxos::ChangeObserver`, and through the control plane's queue.
//!
//! Locks: a waiting request's own lock is the only one held while its actions run, and nothing
//! called under it takes another request's lock.

#![deny(missing_docs)]
#![allow(
    clippy::disallowed_types,
    reason = "driver crate: nothing here depends on iteration order of standard maps"
)]

mod api;
mod cache;
mod cluster;
mod coordinate;
mod env;
mod hints;
mod load;
mod migration;
mod net;
mod node;
mod paxos;
mod repair;
mod replica;

pub use api::admin::{BackupWorker, Condition, Lost};
pub use cluster::KnownLayouts;
pub use env::{
    ClockBehind, ForgettingSettings, Host, Linker, Network, NodeOptions, OwnFunctions,
    PlacementCache, StartError, StopError, TokioHost, VerificationSettings,
};
pub use meridian_crdt::SessionLimits;
pub use meridian_transport::DiscoveryClient;
pub use migration::{ChangeError, OwnersChange};
pub use net::{Bootstrap, DiscoverySettings, Misplaced, SeedError};
pub use node::{Node, Parts, StartSettings, Transport};
pub use paxos::{BeginError, DecideError, LearnError};
pub use repair::Verified;
