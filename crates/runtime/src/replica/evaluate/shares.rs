//! The datacenters that share a table's bounded counters, and this replica's requests to them.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_evaluator::Datacenters;
use meridian_types::{DcId, TableName};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::snapshot::SlotSnapshot;
use crate::cluster::{ClusterView, TableRef};

/// Further requests are dropped. The next decrement of their counters repeats them.
const MAX_WAITING: usize = 1_024;

/// A counter's table and key, and the datacenter to ask.
pub(crate) type ShareRequest = (TableName, Bytes, DcId);

/// The requests that have not been sent yet, each with the sum of the refused amounts. One gift
/// then serves all waiting buyers.
#[derive(Default)]
pub(crate) struct ShareRequests {
    waiting: Mutex<BTreeMap<ShareRequest, u64>>,
    added: Notify,
}

impl ShareRequests {
    fn add(&self, request: ShareRequest, needed: u64, remaining: u64) {
        let mut waiting = self.waiting.lock();
        if let Some(sum) = waiting.get_mut(&request) {
            *sum = sum.saturating_add(needed).min(remaining);
        } else if waiting.len() < MAX_WAITING {
            waiting.insert(request, needed);
            self.added.notify_one();
        }
    }

    /// Waits until a request has been added since the last call.
    pub(crate) async fn added(&self) {
        self.added.notified().await;
    }

    pub(crate) fn take(&self) -> BTreeMap<ShareRequest, u64> {
        std::mem::take(&mut self.waiting.lock())
    }
}

fn holders(cluster: &ClusterView, table: &TableRef) -> Vec<DcId> {
    let (wanted, topology) = (table.keyspace.def.replicas(), cluster.topology());
    let stays = |dc: &DcId| topology.dc_name(*dc).is_some_and(|name| wanted.contains_key(name));
    table.keyspace.placement.dcs().filter(stays).collect()
}

/// Whether exactly the datacenters that are to have replicas of a table have them.
pub(crate) fn has_settled_datacenters(cluster: &ClusterView, table: &TableRef) -> bool {
    let (holders, placement) = (holders(cluster, table), &table.keyspace.placement);
    let has_holders =
        |vnode| placement.replicas(vnode).per_dc().map(|(dc, _)| dc).eq(holders.iter().copied());
    holders.len() == table.keyspace.def.replicas().values().filter(|count| **count > 0).count()
        && placement.vnode_count().vnodes().all(has_holders)
}

impl SlotSnapshot<'_, '_> {
    fn cluster(&self) -> &ClusterView {
        &self.evaluator.replica.cluster
    }
}

impl Datacenters for SlotSnapshot<'_, '_> {
    fn own(&self) -> DcId {
        self.evaluator.env.dc()
    }

    fn holders(&self) -> Vec<DcId> {
        holders(self.cluster(), self.table)
    }

    fn is_reachable(&self, dc: DcId) -> bool {
        self.cluster().topology().nodes_in(dc).any(|node| self.cluster().is_alive(node.id))
    }

    fn has_departed(&self, dc: DcId) -> bool {
        // A datacenter that this node has not heard of is new.
        self.cluster().initial_topology().dc_name(dc).is_some()
            && !self.holders().contains(&dc)
            && has_settled_datacenters(self.cluster(), self.table)
    }

    fn name(&self, dc: DcId) -> String {
        self.cluster()
            .initial_topology()
            .dc_name(dc)
            .map_or_else(|| dc.0.to_string(), str::to_owned)
    }

    fn ask(&self, donor: DcId, key: &Bytes, needed: u64, remaining: u64) {
        if self.is_reachable(donor) {
            // The key may be a slice of a large request.
            let request = (self.table.def.name.clone(), Bytes::copy_from_slice(key), donor);
            self.evaluator.share_requests.add(request, needed, remaining);
        }
    }
}
