//! Updates the gauges.

use std::sync::Arc;

use meridian_lsm::TreeStats;
use meridian_node::{AntiEntropyEvent, NodeEvent};
use meridian_store::{Store, StoreStats};
use meridian_telemetry::HintFate;
use meridian_transport::ClassStats;
use prometheus_client::metrics::counter::Counter;

use super::Streams;
use crate::cluster::{ClusterView, PeerStatus};
use crate::env::{ControlEvent, Env};
use crate::hints::Hints;
use crate::load::{Load, StorageLoad};
use crate::net::Rpc;
use crate::repair::{Completeness, RebuildState, Reporter, Verifier};

/// How often gauges are brought up to date.
const SAMPLE_EVERY_MS: u64 = 1_000;

/// The number of samples between two detailed ones.
const SAMPLES_PER_DETAIL: u64 = 5;

/// Samples the subsystems for the metrics and for load control.
pub(crate) struct Gauges {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) load: Arc<Load>,
    pub(crate) hints: Arc<Hints>,
    pub(crate) rebuild_state: Arc<RebuildState>,
    pub(crate) reporter: Arc<Reporter>,
    pub(crate) completeness: Arc<Completeness>,
    pub(crate) verifier: Arc<Verifier>,
    pub(crate) streams: Arc<Streams>,
}

impl Gauges {
    /// Updates the gauges that need a pass over all vnodes and links.
    fn sample_details(&self) {
        self.streams.sample();
        let with_markers = self.store.collectable(None, usize::MAX).len();
        self.env.metrics().storage().tombstone_vnodes.set(with_markers as u64);
        for stats in self.rpc.links().iter().flat_map(|links| links.stats()) {
            let Some(peer) = self.cluster.peers().get(stats.id) else { continue };
            let sum = |of: fn(&ClassStats) -> u64| stats.classes.iter().map(|(_, c)| of(c)).sum();
            let metrics = &peer.metrics;
            follow(&metrics.link_connects, stats.ups);
            follow(&metrics.link_sent_bytes, sum(|class| class.sent_bytes));
            follow(&metrics.link_received_bytes, sum(|class| class.received_bytes));
            metrics.link_queued.set(gauge(sum(|class| class.queued_messages as u64)));
        }
    }

    /// A peer in another datacenter stands for that datacenter.
    fn sample_lags(&self) {
        let lags = self.completeness.lags();
        for peer in self.cluster.peers().iter() {
            let Some(dc) = self.cluster.topology().dc_of(peer.id) else {
                self.env.metrics().health().remove_replication_lag(&peer.labels.0, &peer.labels.1);
                continue;
            };
            let lag_ms = lags
                .get(&dc)
                .copied()
                .unwrap_or_else(|| Some(self.reporter.lag(peer.id).behind_ms));
            let seconds = lag_ms.map_or(f64::INFINITY, |it| it as f64 / 1e3);
            self.env.metrics().health().set_replication_lag(
                &peer.labels.0,
                &peer.labels.1,
                seconds,
            );
        }
    }

    fn sample_conflicts(&self, storage: &StoreStats) {
        self.store.date_discards(self.env.wall());
        let tables = storage.tables.iter().filter_map(|it| {
            let (concurrent, discarded) = self.store.conflict_counts(it.table);
            (concurrent > 0).then(|| (it.name.to_string(), [concurrent, discarded]))
        });
        self.env.metrics().set_conflicts(&Vec::from_iter(tables));
    }

    fn sample(&self) {
        let hints = self.hints.counts();
        for peer in self.cluster.peers().iter() {
            let pending = hints.get(&peer.id).copied().unwrap_or(0);
            peer.metrics.hints_pending.set(gauge(pending));
            peer.metrics.differing_vnodes.set(gauge(peer.differing()));
            let lag = self.reporter.lag(peer.id);
            peer.metrics.clock_behind.set(gauge(lag.behind));
            peer.metrics.clock_lag.set(gauge(lag.ahead));
            let PeerStatus { linked, state, since, phi } = peer.status();
            peer.metrics.link_up.set(i64::from(linked));
            peer.metrics.state.set(state as i64);
            peer.metrics.state_time.set(gauge(self.env.now().since(since) / 1_000));
            peer.metrics.phi.set(phi);
        }
        self.sample_lags();
        self.sample_round_trips();
        self.sample_hints();
        let storage = self.store.stats();
        self.sample_storage(&storage);
        self.sample_caches(&storage);
        self.sample_conflicts(&storage);
        self.env.metrics().compaction_limit().set(gauge(storage.engine.rate_limit));
        let verified = self.verifier.results.get();
        self.env.metrics().verification().differing.set(gauge(verified.left));
        let last = verified.last_round.map_or(0, |at| at.0 / 1_000);
        self.env.metrics().verification().last_round.set(gauge(last));
        let now = self.env.now();
        let admission = self.env.metrics().admission();
        admission.waiting_bytes.set(gauge(self.load.admission.waiting()));
        let (resources, disk) = (self.env.metrics().resources(), self.store.room());
        let lag_ms = self.load.admission.measured_lag_ms(now);
        resources.scheduling_delay_seconds.set(lag_ms as f64 / 1e3);
        if let Some(disk) = disk {
            resources.disk_free_bytes.set(disk.free);
            resources.disk_size_bytes.set(disk.all);
        }
        let stall_permille = storage.engine.stall_permille;
        let storage = StorageLoad { stall_permille, disk, tables: storage.tables };
        self.load.observe(self.rpc.in_flight().fill_permille(), storage, now);
    }

    fn sample_hints(&self) {
        let log = self.hints.log();
        let counted = log.counters();
        for (fate, hints) in [
            (HintFate::Found, counted.found),
            (HintFate::Stored, counted.stored + self.hints.dropped()),
            (HintFate::Delivered, counted.delivered),
            (HintFate::Superseded, counted.superseded),
            (HintFate::Expired, counted.expired),
            (HintFate::Dropped, counted.dropped + self.hints.dropped()),
            (HintFate::Damaged, counted.damaged),
            (HintFate::Pending, log.counts().values().sum()),
        ] {
            self.env.metrics().hints().set(fate, hints);
        }
    }

    fn sample_caches(&self, stats: &StoreStats) {
        for (level, cache) in [("l1", self.store.row_cache_stats()), ("block", stats.engine.cache)]
        {
            let metrics = self.env.metrics().caches().level(level);
            follow(&metrics.hits, cache.hits);
            follow(&metrics.misses, cache.misses);
            metrics.size_bytes.set(gauge(cache.bytes + cache.pinned));
        }
    }

    fn sample_round_trips(&self) {
        for state in self.rpc.links().iter().flat_map(|links| links.states()) {
            if let (Some(peer), Some(time)) = (self.cluster.peers().get(state.id), state.round_trip)
            {
                peer.metrics.link_round_trip.observe(time);
                peer.set_round_trip(time);
            }
        }
    }

    fn sample_storage(&self, stats: &StoreStats) {
        let storage = self.env.metrics().storage();
        let engine = &stats.engine;
        let trees = |of: fn(&TreeStats) -> u64| engine.trees.iter().map(of).sum();
        let tables = |tree: &TreeStats| tree.levels.iter().map(|level| level.tables).sum();
        let level_zero = |tree: &TreeStats| tree.levels.first().map_or(0, |level| level.tables);
        let rows = stats.tables.iter().map(|table| table.estimated_rows).sum();
        let outlook = self.rebuild_state.status();
        storage.estimated_rows.set(rows);
        storage.data_size_bytes.set(stats.disk_bytes);
        storage.sstables.set(trees(tables));
        storage.level0_sstables.set(trees(level_zero));
        storage.memtable_size_bytes.set(engine.memtable_bytes);
        storage.flushes_pending.set(trees(|tree| tree.sealed_memtables));
        storage.compaction_pending_bytes.set(engine.pending_compaction_bytes);
        storage.write_stall_seconds.set(engine.slowdown_nanos as f64 / 1e9);
        storage.write_stops.set(engine.stops);
        storage.wal_size_bytes.set(engine.wal.segment_bytes);
        storage.gc_entries.set(stats.forgotten_entries);
        storage.gc_rows.set(stats.forgotten_rows);
        storage.rebuilding_vnodes.set(outlook.vnodes as u64);
        storage.stuck_vnodes.set(outlook.stuck as u64);
        storage.flushed_bytes.set(trees(|tree| tree.flushed_bytes));
        storage.compactions_running.set(engine.running_compactions);
        storage.compactions.set(trees(|tree| tree.compactions));
        storage.compaction_read_bytes.set(trees(|tree| tree.compaction_read_bytes));
        storage.compaction_written_bytes.set(trees(|tree| tree.compaction_written_bytes));
        storage.storage_job_failures.set(engine.job_failures);
    }

    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            self.sample_details();
            let pacing = self.cluster.pacing();
            for _ in (0..).take_while(|it| *it < SAMPLES_PER_DETAIL * pacing.stretch()) {
                self.sample();
                let due = self.env.now().plus(SAMPLE_EVERY_MS);
                self.env.sleep(due).await;
                if pacing.sample(self.env.now().since(due), self.cluster.topology().nodes().len()) {
                    let paced = AntiEntropyEvent::Paced { stretch: pacing.stretch() };
                    self.env.control().tell(ControlEvent::Node(NodeEvent::AntiEntropy(paced)));
                }
            }
        }
    }
}

fn gauge(n: u64) -> i64 {
    i64::try_from(n).unwrap_or(i64::MAX)
}

/// Raises a counter to a total that is counted elsewhere.
fn follow(counter: &Counter, counted: u64) {
    counter.inc_by(counted.saturating_sub(counter.get()));
}
