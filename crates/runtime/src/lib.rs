//! A Meridian node: everything between the client listeners and the disk and network.
//!
//! [`Node`] serves requests. `api` converts each into commands once, `write` plans them, and they
//! continue through the write pipeline or in `read`. The introduction of `write` explains that
//! pipeline and why it is safe.
//!
//! The protocols themselves are pure state machines in other crates. This crate feeds them events and
//! performs their actions. It gets time, randomness and tasks only from a [`Host`] and links only from
//! a [`Network`], so the simulator runs the same code as the server.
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
//! | `coordinate` | Quorum reads, sessions, failover, merge functions |
//! | `cache` | The L2 cache in Redis or Memcached |
//! | `command` | The internal form of requests and replies |
//! | `read` | Values, typed keys, scans and index queries |
//! | `write` | The write pipeline: admit, plan, route, order, replicate |
//! | `migration` | Topology and replication factor changes |
//! | `watch` | Watches and their cursors |
//! | `backup` | Exports, imports and lists of changes |
//! | `admin` | The admin API |
//! | `api` | The router, and operations that consist of several commands |
//! | `node` | Wiring, lifecycle and dispatch |
//!
//! A subsystem consists of components. A component is a struct with its own state and a handle
//! to each component that it calls, and `node::wiring` builds them all.
//! Calls go upwards only through four traits, `net::Exchange`, `paxos::ChangeObserver`,
//! `read::SiblingObserver` and `write::TableCreator`, and through the control plane's queue.
//!
//! Locks: a waiting request's own lock is the only one held while its actions run, and nothing
//! called under it takes another request's lock, except that a proposal steps its puts.

#![deny(missing_docs)]
#![allow(
    clippy::disallowed_types,
    reason = "driver crate: nothing here depends on iteration order of standard maps"
)]

mod admin;
mod api;
mod backup;
mod cache;
mod cluster;
mod command;
mod coordinate;
mod env;
mod hints;
mod load;
mod migration;
mod net;
mod node;
mod paxos;
mod read;
mod repair;
mod replica;
mod watch;
mod write;

pub use admin::{BackupWorker, Condition, Lost};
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
