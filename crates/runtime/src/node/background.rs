//! Starts the node's background tasks.

use std::sync::Arc;

use super::wiring::Subsystems;
use crate::env::{Tasks, watch_pauses};

impl Subsystems {
    /// Starts the periodic tasks of every subsystem.
    pub(super) fn start(&self, tasks: &mut Tasks) {
        let host = self.env.host().as_ref();
        tasks.spawn(host, Arc::clone(&self.load).watch());
        tasks.spawn(host, watch_pauses(Arc::clone(&self.env)));
        tasks.spawn(host, Arc::clone(&self.progress).run());
        tasks.spawn(host, Arc::clone(&self.discovery).run());
        tasks.spawn(host, Arc::clone(&self.clock_poller).run());
        tasks.spawn(host, Arc::clone(&self.catalog_sync).compare_catalogs());
        tasks.spawn(host, Arc::clone(&self.schema).finish_catalog_changes());
        tasks.spawn(host, Arc::clone(&self.layout_chain).spread());
        tasks.spawn(host, Arc::clone(&self.layout_chain).maintain());
        tasks.spawn(host, Arc::clone(&self.reconfiguration).name_groups());
        tasks.spawn(host, Arc::clone(&self.replication).run());
        tasks.spawn(host, Arc::clone(&self.users).run());
        tasks.spawn(host, Arc::clone(&self.completeness).run());
        tasks.spawn(host, Arc::clone(&self.gauges).run());
        tasks.spawn(host, Arc::clone(&self.hot_spots).watch());
        tasks.spawn(host, Arc::clone(&self.merger).fetch_missing_modules());
        tasks.spawn(host, Arc::clone(&self.batches).finish());
        tasks.spawn(host, Arc::clone(&self.stager).resolve_abandoned());
        tasks.spawn(host, Arc::clone(&self.hold_resolver).run());
        tasks.spawn(host, Arc::clone(&self.hints).maintain());
        tasks.spawn(host, Arc::clone(&self.sharing).run());
        if self.l2.cache().has_servers() {
            tasks.spawn(host, Arc::clone(&self.l2).monitor());
            tasks.spawn(host, Arc::clone(&self.l2).invalidate());
        }
        self.env.in_background(|| self.start_throttled(tasks));
    }

    /// Starts the tasks that no client waits for.
    fn start_throttled(&self, tasks: &mut Tasks) {
        let host = self.env.host().as_ref();
        tasks.spawn(host, Arc::clone(&self.hints).expire_hints());
        tasks.spawn(host, Arc::clone(&self.watch_source).trim_collected_keys());
        tasks.spawn(host, Arc::clone(&self.intents).deliver());
        tasks.spawn(host, Arc::clone(&self.pending).release_unused_reservations());
        tasks.spawn(host, Arc::clone(&self.gc).run());
        tasks.spawn(host, Arc::clone(&self.receipt_expiry).run());
        tasks.spawn(host, Arc::clone(&self.serial_upkeep).run());
        tasks.spawn(host, Arc::clone(&self.verifier).run());
        tasks.spawn(host, Arc::clone(&self.verifier).look_again());
        tasks.spawn(host, Arc::clone(&self.verifier).check_gaps());
        tasks.spawn(host, Arc::clone(&self.verifier).check_pulled_vnodes());
        tasks.spawn(host, Arc::clone(&self.retirement).run());
        tasks.spawn(host, Arc::clone(&self.batches).replay());
        let merger = Arc::clone(&self.merger);
        tasks.spawn(
            host,
            Arc::clone(&self.replica).maintain_indexes(move |it| merger.function_of(it)),
        );
    }
}
