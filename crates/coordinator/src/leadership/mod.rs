//! Orders the transactions of one datacenter on a vnode (`docs/internals/transactions.md`).
//!
//! A leading replica first catches up with a read quorum ([`ProbeRound`]), then evaluates, then
//! sends its deltas as one group. [`History`] makes that safe if two replicas lead at once, and
//! [`Lease`] makes it rare.

mod history;
mod lease;
mod message;
mod probe;
#[cfg(test)]
mod tests;

pub use history::{History, dots_of_nodes};
pub use lease::{LEASE_MS, Lease};
pub use message::{Basis, ForwardedTransaction, GroupWrite, Probe, ProbeReply};
pub use probe::ProbeRound;
