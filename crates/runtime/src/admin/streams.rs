//! The progress of the vnodes that this node is taking over or rebuilding.

use std::sync::Arc;

use meridian_store::Store;
use meridian_types::{KeyspaceId, VnodeId};
use meridian_wire::operations::StreamStatus;

use crate::cluster::ClusterView;
use crate::env::Env;
use crate::migration::VnodeMigration;
use crate::repair::{AntiEntropy, RebuildState};

/// Describes this node's incoming streams.
pub(crate) struct Streams {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rebuild_state: Arc<RebuildState>,
    pub(crate) anti_entropy: Arc<AntiEntropy>,
    pub(crate) migration: Arc<VnodeMigration>,
}

impl Streams {
    pub(super) async fn list(&self) -> Vec<StreamStatus> {
        let mut streams = Vec::new();
        for (keyspace, mut stream) in self.measure() {
            let report = self.migration.own_report(keyspace).await.unwrap_or_default();
            let rebuild = self.rebuild_state.status();
            let mut awaited = rebuild.missing.clone();
            awaited.extend(report.missing.keys());
            stream
                .waiting_for
                .extend(awaited.iter().map(|it| self.cluster.name_of(*it).to_owned()));
            if report.lost + rebuild.stuck > 0 {
                stream.waiting_for.push("`meridian repair accept-loss`".to_owned());
            }
            stream.remaining_ms.take_if(|_| !stream.waiting_for.is_empty());
            streams.push(stream);
        }
        streams
    }

    /// Updates the metrics, and releases what finished and abandoned streams hold.
    pub(super) fn sample(&self) {
        let (streams, metrics) = (self.measure(), self.env.metrics().storage());
        let sum = |of: fn(&StreamStatus) -> u64| streams.iter().map(|it| of(&it.1)).sum();
        metrics.stream_received_bytes.set(sum(|it| it.received_bytes));
        metrics.stream_remaining_bytes.set(sum(StreamStatus::remaining_bytes));
        metrics.stream_bytes_per_second.set(sum(|it| it.bytes_per_second));
        self.anti_entropy.progress.retain(|keyspace| streams.iter().any(|it| it.0 == keyspace));
        self.anti_entropy.expire_sources();
    }

    fn measure(&self) -> Vec<(KeyspaceId, StreamStatus)> {
        let mut streams = Vec::new();
        for keyspace in self.cluster.catalog().keyspaces() {
            let (id, vnodes) = (keyspace.def.id, keyspace.placement.vnode_count().vnodes());
            // Finding this node's vnodes takes a pass over the whole ring.
            if self.rebuild_state.status().vnodes == 0
                && keyspace.decided.values().all(|it| it.is_settled())
            {
                continue;
            }
            let own = Vec::from_iter(vnodes.filter(|it| keyspace.is_owner(*it, self.env.id())));
            let mut left = self.store.unsound(id, &own);
            let unsound = left.len() as u64;
            if unsound == 0 {
                continue;
            }
            left.retain(|it| self.store.state(id, *it).awaits_stream());
            let is_arriving = |it: &VnodeId| self.rebuild_state.is_arriving(id, *it);
            let estimate = self.anti_entropy.progress.estimate(id, &left, self.env.now());
            let remaining = estimate.remaining_bytes.filter(|_| estimate.vnodes_to_receive > 0);
            let mut stream = StreamStatus::default();
            stream.keyspace.clone_from(&keyspace.def.name);
            stream.reason = if left.iter().any(is_arriving) { "move" } else { "rebuild" }.into();
            stream.received_bytes = estimate.received_bytes;
            stream.remaining_bytes = estimate.remaining_bytes;
            stream.bytes_per_second = estimate.bytes_per_second;
            stream.remaining_ms =
                remaining.and_then(|it| (it * 1_000).checked_div(estimate.bytes_per_second));
            stream.vnodes_to_receive = estimate.vnodes_to_receive;
            stream.vnodes_to_check = unsound - estimate.vnodes_to_receive;
            streams.push((id, stream));
        }
        streams
    }
}
