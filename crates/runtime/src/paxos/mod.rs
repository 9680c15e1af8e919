//! Paxos: the registers of keys, the catalog register and the layout chains
//! (`docs/internals/paxos.md`).
//!
//! Owns the acceptor and proposer state. Any node may propose, whether or not it is a replica. A
//! key's register holds its last decided write, which `write` applies to the rows. A new catalog or layout
//! reaches the higher subsystems through the [`ChangeObserver`] that the node installs.
//!
//! Calls `env`, `cluster`, `net`, `load`, `replica` and `repair`.

mod acceptor;
mod catalog_sync;
mod cell;
mod claim;
mod decision;
mod founding;
mod key;
mod layouts;
mod learner;
mod modes;
mod observer;
mod proposer;
mod receipts;
mod reconfiguration;
mod split;

pub(crate) use acceptor::Acceptor;
pub(crate) use catalog_sync::CatalogSync;
pub(crate) use cell::separate_value;
pub(crate) use claim::Claim;
pub(crate) use decision::{DecidedWrite, is_separate};
pub(crate) use key::{RegisterGroup, SerialKey};
pub(crate) use layouts::LayoutChain;
pub use layouts::{BeginError, DecideError};
pub(crate) use learner::LayoutLearner;
pub use learner::LearnError;
pub(crate) use modes::{Progress, SCAN_BYTES, TableModes};
pub(crate) use observer::{ChangeObserver, ObserverSlot};
pub(crate) use proposer::{Bid, CatalogProposer, Decision, Needs, Proposer, SerialError};
pub(crate) use receipts::{ROUND_REQUESTS, store_receipts};
pub(crate) use reconfiguration::Reconfiguration;
pub(crate) use split::split_registers;
