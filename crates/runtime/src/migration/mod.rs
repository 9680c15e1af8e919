//! Topology changes: vnode migration, replication factor changes, and applying a new catalog or
//! layout (`docs/internals/topology-changes.md`).
//!
//! Owns only the record of which keyspaces it has reported to the control plane. Migration state
//! is in the store and in the state machines of `meridian-node`.
//!
//! Calls `env`, `cluster`, `net`, `load`, `replica`, `hints`, `repair`, `paxos` and `coordinate`.

mod apply;
mod catalog_server;
mod change;
mod replication;
mod vnodes;

pub(crate) use apply::ChangeApplier;
pub(crate) use catalog_server::CatalogServer;
pub(crate) use change::TopologyChanges;
pub use change::{ChangeError, OwnersChange};
pub(crate) use replication::ReplicationFactors;
pub(crate) use vnodes::VnodeMigration;
