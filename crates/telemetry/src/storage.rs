//! Repairs and their causes.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;

use crate::names as n;

/// Repairs that reads make.
#[derive(Clone, Debug)]
pub struct RepairMetrics {
    /// Replicas that were repaired before the answer.
    pub blocking: Counter,
    /// Replicas that were repaired after the answer.
    pub background: Counter,
    /// Replicas that were not repaired after the answer, because too many were.
    pub given_up: Counter,
    /// Reads whose replicas' digests differed.
    pub digest_mismatches: Counter,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RepairLabels {
    when: &'static str,
}

impl RepairMetrics {
    pub(crate) fn registered(registry: &mut Registry) -> Self {
        let repairs = Family::<RepairLabels, Counter>::default();
        let mismatches = Counter::default();
        registry.register(n::READ_REPAIRS.0, n::READ_REPAIRS.1, repairs.clone());
        registry.register(n::DIGEST_MISMATCHES.0, n::DIGEST_MISMATCHES.1, mismatches.clone());
        let of = |when| repairs.get_or_create_owned(&RepairLabels { when });
        Self {
            blocking: of("blocking"),
            background: of("background"),
            given_up: of("given_up"),
            digest_mismatches: mismatches,
        }
    }
}
