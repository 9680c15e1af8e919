//! Concurrent writes, by table.

use std::sync::atomic::Ordering;
use std::sync::{Mutex, PoisonError};

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;

type ByTable = Family<[(&'static str, String); 1], Counter>;

/// Only tables that have had a conflict get a series.
#[derive(Debug, Default)]
pub(crate) struct ConflictMetrics {
    families: [ByTable; 2],
    shown: Mutex<Vec<String>>,
    partial_contexts: ByTable,
}

impl ConflictMetrics {
    pub(crate) fn register(&self, registry: &mut Registry) {
        let [concurrent, discarded] = self.families.clone();
        let help =
            "Writes that met a concurrent write of their key; an estimate, to be summed over nodes";
        registry.register("concurrent_writes", help, concurrent);
        registry.register(
            "discarded_writes",
            "Concurrent writes that last-write-wins discarded",
            discarded,
        );
        let help = "Writes whose context covered only part of a final fold, including refused ones";
        registry.register("partial_contexts", help, self.partial_contexts.clone());
    }

    pub(crate) fn count_partial_context(&self, table: &str) {
        self.partial_contexts.get_or_create(&[("table", table.to_owned())]).inc();
    }

    pub(crate) fn set(&self, tables: &[(String, [u64; 2])]) {
        let mut shown = self.shown.lock().unwrap_or_else(PoisonError::into_inner);
        let has_ended = |name: &String| tables.iter().all(|(table, _)| table != name);
        for (at, family) in self.families.iter().enumerate() {
            if shown.iter().any(has_ended) {
                family.clear();
            }
            for (table, counts) in tables {
                let counter = family.get_or_create(&[("table", table.clone())]);
                counter.inner().store(counts[at], Ordering::Relaxed);
            }
        }
        *shown = tables.iter().map(|(table, _)| table.clone()).collect();
    }
}
