//! What merge functions do for readers.

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::{Family, MetricConstructor};
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::{Registry, Unit};

use crate::names as n;

/// Functions are named by operators, and a catalog has few of them.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct FunctionLabels {
    function: String,
}

type Seconds = Counter<f64, AtomicU64>;

/// Everything that is counted about one merge function. Make it once for each and keep it.
#[derive(Clone, Debug)]
pub struct MergeMetrics {
    /// Merges that gave a value.
    pub merged: Counter,
    /// Merges that did not.
    pub failed: Counter,
    /// Siblings that went in.
    pub siblings: Counter,
    /// How long merges took.
    pub time: Seconds,
}

/// The time, fuel and input size of the calls of one merge function.
#[derive(Clone, Debug)]
pub struct MergeCosts {
    duration: Histogram,
    fuel: Counter,
    input: Histogram,
}

impl MergeCosts {
    /// Records a call, successful or not.
    pub fn observe(&self, time: Duration, fuel: u64, input_bytes: usize) {
        self.duration.observe(time.as_secs_f64());
        self.fuel.inc_by(fuel);
        self.input.observe(input_bytes as f64);
    }
}

/// Ten buckets, each four times as wide as the one before. Every built-in has them, so they are few.
#[derive(Clone, Debug)]
struct Buckets {
    first: f64,
}

impl MetricConstructor<Histogram> for Buckets {
    fn new_metric(&self) -> Histogram {
        Histogram::new(exponential_buckets(self.first, 4.0, 10))
    }
}

/// The families behind [`MergeMetrics`] and [`MergeCosts`], by function.
#[derive(Debug)]
pub struct Merges {
    merged: Family<FunctionLabels, Counter>,
    failed: Family<FunctionLabels, Counter>,
    siblings: Family<FunctionLabels, Counter>,
    time: Family<FunctionLabels, Seconds>,
    duration: Family<FunctionLabels, Histogram, Buckets>,
    fuel: Family<FunctionLabels, Counter>,
    input: Family<FunctionLabels, Histogram, Buckets>,
}

impl Default for Merges {
    fn default() -> Self {
        Self {
            merged: Family::default(),
            failed: Family::default(),
            siblings: Family::default(),
            time: Family::default(),
            duration: Family::new_with_constructor(Buckets { first: 0.000_1 }),
            fuel: Family::default(),
            input: Family::new_with_constructor(Buckets { first: 256.0 }),
        }
    }
}

impl Merges {
    /// The counters of one function.
    #[must_use]
    pub fn function(&self, name: &str) -> MergeMetrics {
        let labels = FunctionLabels { function: name.to_owned() };
        MergeMetrics {
            merged: self.merged.get_or_create_owned(&labels),
            failed: self.failed.get_or_create_owned(&labels),
            siblings: self.siblings.get_or_create_owned(&labels),
            time: self.time.get_or_create_owned(&labels),
        }
    }

    /// The cost metrics of one function.
    #[must_use]
    pub fn costs(&self, name: &str) -> MergeCosts {
        let labels = FunctionLabels { function: name.to_owned() };
        MergeCosts {
            duration: self.duration.get_or_create_owned(&labels),
            fuel: self.fuel.get_or_create_owned(&labels),
            input: self.input.get_or_create_owned(&labels),
        }
    }

    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register(n::MERGES.0, n::MERGES.1, self.merged.clone());
        registry.register(n::MERGE_FAULTS.0, n::MERGE_FAULTS.1, self.failed.clone());
        registry.register(n::MERGED_SIBLINGS.0, n::MERGED_SIBLINGS.1, self.siblings.clone());
        let (name, help) = n::MERGE_TIME;
        registry.register_with_unit(name, help, Unit::Seconds, self.time.clone());
        let (name, help) = n::MERGE_DURATION;
        registry.register_with_unit(name, help, Unit::Seconds, self.duration.clone());
        registry.register(n::MERGE_FUEL.0, n::MERGE_FUEL.1, self.fuel.clone());
        let (name, help) = n::MERGE_INPUT;
        registry.register_with_unit(name, help, Unit::Bytes, self.input.clone());
    }
}
