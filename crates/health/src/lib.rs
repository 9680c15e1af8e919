//! The rules of the health checks. The runtime takes [`Measurements`], and [`judge`] compares them
//! with the operator's [`Thresholds`]. `/health`, `doctor` and the metrics show the same result.
#![deny(missing_docs)]

mod catching_up;
mod judge;
mod measurements;
mod replication;
mod thresholds;

use meridian_service::{Aspect, Finding};

pub use catching_up::is_catching_up;
pub use judge::judge;
pub use measurements::{
    Capacity, ListenerUse, Measurements, Members, Performance, Replication, ResourceUse,
};
pub use replication::{Replica, replication};
pub use thresholds::Thresholds;

/// The checks, by their names in `/health` and the metrics.
pub const CHECKS: [(&str, Aspect); 5] = [
    ("node", Aspect::Node),
    ("cluster", Aspect::Cluster),
    ("data", Aspect::Data),
    ("performance", Aspect::Performance),
    ("capacity", Aspect::Capacity),
];

/// A node's health at one moment.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Assessment {
    /// The node's problems; empty if it is healthy.
    pub findings: Vec<Finding>,
    /// What the checks looked at.
    pub measurements: Measurements,
}
