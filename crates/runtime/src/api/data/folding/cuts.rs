//! Finds the times up to which a delete that has yet to arrive from another datacenter may reach.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_types::{DcId, Millis};
use parking_lot::Mutex;

use crate::cluster::{ClusterView, TableRef};
use crate::env::Env;
use crate::repair::Completeness;

/// Allows for the writes that were on their way at a cut.
const MARGIN_MS: u64 = 250;

/// A longer silence is remembered after it ends, until the missed writes have arrived.
const OUTAGE_MS: u64 = 1_000;

pub(super) struct Cuts {
    env: Arc<Env>,
    cluster: Arc<ClusterView>,
    completeness: Arc<Completeness>,
    /// When the last outage of each datacenter began.
    outages: Mutex<BTreeMap<DcId, Millis>>,
}

impl Cuts {
    pub(super) fn new(
        env: Arc<Env>,
        cluster: Arc<ClusterView>,
        completeness: Arc<Completeness>,
    ) -> Self {
        Self { env, cluster, completeness, outages: Mutex::default() }
    }

    /// For each other datacenter of a table: since when its writes may be missing here, when it fell
    /// silent, and since when it lacks this node's writes. Each direction can be congested alone.
    pub(super) fn of(&self, table: &TableRef) -> Vec<Millis> {
        let (lags, now, mut cuts) = (self.completeness.lags(), self.env.wall(), Vec::new());
        let before = |ms: u64| Millis(now.0.saturating_sub(ms + MARGIN_MS));
        for dc in table.keyspace.placement.dcs() {
            let Some(complete) = lags.get(&dc).map(|lag| lag.map(before).unwrap_or_default())
            else {
                continue;
            };
            let peers = self
                .cluster
                .topology()
                .nodes_in(dc)
                .filter_map(|it| self.cluster.peers().get(it.id));
            let peers = Vec::from_iter(peers);
            let silence_ms =
                peers.iter().map(|it| it.silence.lasted_ms(self.env.now())).min().unwrap_or(0);
            // A delete that follows the last message has seen what left here a round trip before that.
            let round_trip_ms =
                peers.iter().map(|it| 2 * it.half_round_trip_ms()).max().unwrap_or(0);
            let silent = before(silence_ms + round_trip_ms);
            let mut outages = self.outages.lock();
            if silence_ms > OUTAGE_MS {
                outages.insert(dc, silent);
            }
            let outage = outages.get(&dc).copied().filter(|began| *began > complete);
            cuts.extend([complete, outage.unwrap_or(silent).max(complete)]);
            cuts.extend(self.completeness.lead_ms(dc).map(before));
        }
        cuts
    }
}
