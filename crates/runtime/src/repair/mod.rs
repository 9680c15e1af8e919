//! Background repair: anti-entropy, rebuild, verification, tombstone garbage collection and
//! actor retirement.
//!
//! Owns the rebuild status, the replication lag, the resume points of interrupted pulls, their
//! unchecked gaps and the verification results.
//!
//! Calls `env`, `cluster`, `net`, `load` and `replica`.

mod anti_entropy;
mod catch_up;
mod completeness;
mod gaps;
mod in_order;
mod moments;
mod pending_floor;
mod progress;
mod rebuild;
mod rebuild_state;
mod receipt_expiry;
mod reporter;
mod retirement;
mod server;
mod tombstone_gc;
mod verification;

pub(crate) use anti_entropy::{AntiEntropy, Neighbours};
pub(crate) use catch_up::CatchUp;
pub(crate) use completeness::Completeness;
pub(crate) use gaps::Gaps;
pub(crate) use pending_floor::{PendingFloor, PendingLog};
pub(crate) use rebuild::Rebuilder;
pub(crate) use rebuild_state::{Lacks, RebuildState};
pub(crate) use receipt_expiry::ReceiptExpiry;
pub(crate) use reporter::Reporter;
pub(crate) use retirement::ActorRetirement;
pub(crate) use server::RepairServer;
pub(crate) use tombstone_gc::{DueIndexUpkeep, GcBacklog, Replicate, TombstoneGc, ask_stability};
pub use verification::Verified;
pub(crate) use verification::{Compared, Differing, Part, Verifier};

/// Bytes of rows in one page of a pull: small enough to share a link with requests.
const PAGE_BYTES: usize = 256 << 10;

/// A stream's pages are this many times as large, and as many times fewer are under way.
const STREAM_PAGE_FACTOR: usize = 2;
