//! Hits, misses and sizes of the caches, by level.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::names as n;

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct CacheLabels {
    level: &'static str,
}

/// The metrics of one cache.
#[derive(Clone, Debug)]
pub struct CacheMetrics {
    /// Lookups that the cache answered.
    pub hits: Counter,
    /// Lookups that it could not answer.
    pub misses: Counter,
    /// The size of its entries.
    pub size_bytes: Gauge,
}

/// The metrics of all caches of a node.
#[derive(Debug, Default)]
pub struct Caches {
    hits: Family<CacheLabels, Counter>,
    misses: Family<CacheLabels, Counter>,
    size_bytes: Family<CacheLabels, Gauge>,
}

impl Caches {
    /// The metrics of one level, such as `l1`. This takes a lock, so keep the result.
    #[must_use]
    pub fn level(&self, level: &'static str) -> CacheMetrics {
        let labels = CacheLabels { level };
        CacheMetrics {
            hits: self.hits.get_or_create_owned(&labels),
            misses: self.misses.get_or_create_owned(&labels),
            size_bytes: self.size_bytes.get_or_create_owned(&labels),
        }
    }

    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register(n::CACHE_HITS.0, n::CACHE_HITS.1, self.hits.clone());
        registry.register(n::CACHE_MISSES.0, n::CACHE_MISSES.1, self.misses.clone());
        registry.register(n::CACHE_SIZE.0, n::CACHE_SIZE.1, self.size_bytes.clone());
    }
}
