//! Lua scripts.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::names::{SCRIPT_CACHE_BYTES, SCRIPT_CACHE_MISSES, SCRIPT_RUNS};

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RunLabels {
    result: &'static str,
}

/// The scripts that a node has run, and its script cache.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ScriptMetrics {
    /// Scripts that returned a value.
    pub succeeded: Counter,
    /// Scripts that returned or raised an error.
    pub failed: Counter,
    /// Scripts that were stopped at a limit.
    pub over_limit: Counter,
    /// Calls by a digest that this node did not know.
    pub cache_misses: Counter,
    /// The size of the script cache.
    pub cache_bytes: Gauge,
}

impl ScriptMetrics {
    pub(crate) fn registered(registry: &mut Registry) -> Self {
        let runs = Family::<RunLabels, Counter>::default();
        let of = |result| runs.get_or_create_owned(&RunLabels { result });
        let (succeeded, failed, over_limit) = (of("ok"), of("error"), of("limit"));
        let metrics = Self { succeeded, failed, over_limit, ..Self::default() };
        registry.register(SCRIPT_RUNS.0, SCRIPT_RUNS.1, runs);
        registry.register(
            SCRIPT_CACHE_MISSES.0,
            SCRIPT_CACHE_MISSES.1,
            metrics.cache_misses.clone(),
        );
        registry.register(SCRIPT_CACHE_BYTES.0, SCRIPT_CACHE_BYTES.1, metrics.cache_bytes.clone());
        metrics
    }
}
