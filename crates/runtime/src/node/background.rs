//! Starts the node's background tasks.

use std::sync::Arc;

use super::wiring::Subsystems;
use crate::env::{Tasks, watch_pauses};

impl Subsystems {
    /// Starts the periodic tasks of every subsystem.
    pub(super) fn start(&self, tasks: &mut Tasks) {
        let scope = self.env.scope();
        tasks.spawn(scope, "load monitor", Arc::clone(&self.load).watch());
        tasks.spawn(scope, "pause detector", watch_pauses(Arc::clone(&self.env)));
        tasks.spawn(scope, "peer progress", Arc::clone(&self.progress).run());
        tasks.spawn(scope, "discovery", Arc::clone(&self.discovery).run());
        tasks.spawn(scope, "clock comparison", Arc::clone(&self.clock_poller).run());
        tasks.spawn(scope, "catalog sync", Arc::clone(&self.catalog_sync).compare_catalogs());
        tasks.spawn(scope, "catalog changes", Arc::clone(&self.schema).finish_catalog_changes());
        tasks.spawn(scope, "layout distribution", Arc::clone(&self.layout_chain).spread());
        tasks.spawn(scope, "layout maintenance", Arc::clone(&self.layout_chain).maintain());
        tasks.spawn(
            scope,
            "Paxos reconfiguration",
            Arc::clone(&self.reconfiguration).name_groups(),
        );
        tasks.spawn(scope, "replication changes", Arc::clone(&self.replication).run());
        let growth = Arc::clone(&self.layout_admin).raise_default_factors();
        tasks.spawn(scope, "default replication factors", growth);
        tasks.spawn(scope, "user sync", Arc::clone(&self.users).run());
        tasks.spawn(scope, "replication lag", Arc::clone(&self.completeness).run());
        tasks.spawn(scope, "gauges", Arc::clone(&self.gauges).run());
        tasks.spawn(scope, "hot keys", Arc::clone(&self.hot_spots).watch());
        tasks.spawn(scope, "merge modules", Arc::clone(&self.merger).fetch_missing_modules());
        tasks.spawn(scope, "summaries", Arc::clone(&self.summariser).run());
        tasks.spawn(scope, "history", Arc::clone(&self.aging).run());
        tasks.spawn(scope, "import records", Arc::clone(&self.import_admin).run());
        tasks.spawn(scope, "batch completion", Arc::clone(&self.batches).finish());
        tasks.spawn(scope, "abandoned transactions", Arc::clone(&self.stager).resolve_abandoned());
        tasks.spawn(scope, "hold resolution", Arc::clone(&self.hold_resolver).run());
        tasks.spawn(scope, "hint maintenance", Arc::clone(&self.hints).maintain());
        tasks.spawn(scope, "bounded counter sharing", Arc::clone(&self.sharing).run());
        if self.l2.cache.has_servers() {
            tasks.spawn(scope, "L2 monitor", Arc::clone(&self.l2).monitor());
            tasks.spawn(scope, "L2 invalidation", Arc::clone(&self.l2).invalidate());
        }
        self.env.in_background(|| self.start_throttled(tasks));
    }

    /// Starts the tasks that no client waits for.
    fn start_throttled(&self, tasks: &mut Tasks) {
        let scope = self.env.scope();
        tasks.spawn(scope, "hint expiry", Arc::clone(&self.hints).expire_hints());
        tasks.spawn(scope, "watch trimming", Arc::clone(&self.watch_source).trim_collected_keys());
        tasks.spawn(scope, "ANY write delivery", Arc::clone(&self.intents).deliver());
        tasks.spawn(
            scope,
            "reservation release",
            Arc::clone(&self.pending).release_unused_reservations(),
        );
        let collection = Arc::clone(&self.gc).run(self.write_coordinator.clone());
        tasks.spawn(scope, "garbage collection", collection);
        tasks.spawn(scope, "due index upkeep", Arc::clone(&self.due_upkeep).run());
        tasks.spawn(scope, "garbage backlog", Arc::clone(&self.gc_backlog).run());
        tasks.spawn(scope, "receipt expiry", Arc::clone(&self.receipt_expiry).run());
        tasks.spawn(scope, "serial table maintenance", Arc::clone(&self.serial_upkeep).run());
        tasks.spawn(scope, "verification", Arc::clone(&self.verifier).run());
        tasks.spawn(scope, "verification recheck", Arc::clone(&self.verifier).look_again());
        tasks.spawn(scope, "gap check", Arc::clone(&self.verifier).check_gaps());
        tasks.spawn(scope, "pulled vnode check", Arc::clone(&self.verifier).check_pulled_vnodes());
        tasks.spawn(scope, "incarnation retirement", Arc::clone(&self.retirement).run());
        tasks.spawn(scope, "batchlog replay", Arc::clone(&self.batches).replay());
        let merger = Arc::clone(&self.merger);
        tasks.spawn(
            scope,
            "index maintenance",
            Arc::clone(&self.replica).maintain_indexes(move |it| merger.function_of(it)),
        );
    }
}
