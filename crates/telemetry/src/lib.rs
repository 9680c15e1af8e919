//! What a node says about itself: the names of metrics and span fields, in one place.
//!
//! [`Metrics`] belongs to one node. There is no global recorder, because a test runs many nodes in
//! one process. Handles are made once and cached by whoever counts; counting is one or two relaxed
//! atomic additions and takes no lock. Doors observe requests, the runtime everything else.
//!
//! Knows: names, units, labels, how histograms are kept.
//! Must not know: who counts, and what for.
//!
//! Invariants: a metric's name and unit never change their meaning; no label holds a key, a value
//! or anything else that a client chose.
#![deny(missing_docs)]

mod admission;
mod caches;
mod conflicts;
mod doors;
mod health;
mod hints;
mod histogram;
mod merges;
mod metrics;
mod names;
mod panics;
mod peers;
mod requests;
mod sampled;
mod scripts;
pub mod span;
mod storage;
mod system;
mod traces;
mod verification;

pub use admission::AdmissionMetrics;
pub use caches::{CacheMetrics, Caches};
pub use doors::{Door, DoorMetrics};
pub use health::HealthMetrics;
pub use hints::{HintFate, HintMetrics};
pub use histogram::{Histogram, Snapshot};
pub use merges::{MergeCosts, MergeMetrics, Merges};
pub use metrics::Metrics;
#[doc(hidden)]
pub use panics::{Panics, Task, Watched};
pub use peers::{PeerMetrics, Peers};
pub use prometheus_client::metrics::counter::Counter;
pub use prometheus_client::metrics::gauge::Gauge;
pub use requests::{Level, Operation, RequestResult, RequestTotals, Requests};
pub use sampled::{
    Amount, EngineMetrics, Fraction, ProcessMetrics, ResourceMetrics, Seconds, Total,
};
pub use scripts::ScriptMetrics;
pub use storage::RepairMetrics;
pub use system::{SystemSample, memory_limit, resident_bytes};
pub use traces::{SpanContext, TraceSpan, Tracer};
pub use verification::VerificationMetrics;
