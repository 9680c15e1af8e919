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

    /// For each other datacenter of a table: since when its writes may be missing here, and when it
    /// fell silent. A congested link has delivered up to the first, and a healthy one up to the second.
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
            let silence_ms =
                peers.map(|it| it.silence.lasted_ms(self.env.now())).min().unwrap_or(0);
            let mut outages = self.outages.lock();
            if silence_ms > OUTAGE_MS {
                outages.insert(dc, before(silence_ms));
            }
            let outage = outages.get(&dc).copied().filter(|began| *began > complete);
            cuts.extend([complete, outage.unwrap_or(before(silence_ms)).max(complete)]);
        }
        cuts
    }
}
