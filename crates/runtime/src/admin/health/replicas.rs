//! Looks up the state of every replica of every vnode.

use std::sync::Arc;

use meridian_health::{Replica, Replication, is_catching_up, replication};
use meridian_store::Store;
use meridian_types::{DcId, Goods, KeyspaceId, Millis, NodeId, ReadClass, VnodeId};
use parking_lot::Mutex;

use crate::cluster::{ClusterView, KeyspaceView};
use crate::env::Env;
use crate::repair::RebuildState;

/// The least time for which a summary is reused during a rebuild, whose progress is not among
/// the [`Inputs`].
const REBUILD_REFRESH_MS: u64 = 1_000;

/// When a summary expires. On a slow machine, surveys get only a small share of the time.
fn expiry(began: Millis, ended: Millis) -> Millis {
    Millis(ended.0 + REBUILD_REFRESH_MS.max(20 * ended.since(began)))
}

/// What a summary depends on.
#[derive(PartialEq)]
pub(crate) struct Inputs {
    /// The layout number and the vnode count of each keyspace.
    keyspaces: Vec<(KeyspaceId, u64, u32)>,
    datacenters: Vec<DcId>,
    unreachable: Vec<NodeId>,
    is_rebuilding: bool,
}

/// Summarises replica availability. The pass over all vnodes is repeated only when its inputs
/// change.
pub(crate) struct ReplicaSurvey {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rebuild_state: Arc<RebuildState>,
    pub(crate) last: Mutex<Option<(Inputs, Millis, Vec<Replication>)>>,
}

impl ReplicaSurvey {
    pub(super) fn summary(&self) -> Vec<Replication> {
        let mut last = self.last.lock();
        let (catalog, now) = (self.cluster.catalog_snapshot(), self.env.now());
        let is_rebuilding_here = self.rebuild_state.status().vnodes > 0;
        let version =
            |it: &Arc<KeyspaceView>| (it.def.id, it.layout(), it.placement.vnode_count().get());
        let inputs = Inputs {
            keyspaces: catalog.keyspaces().map(version).collect(),
            datacenters: self.cluster.topology().dcs().iter().map(|dc| dc.id).collect(),
            unreachable: self.cluster.down().into_iter().collect(),
            is_rebuilding: is_rebuilding_here || self.cluster.others().any(|it| it.unsound() > 0),
        };
        if let Some((known, expires, summary)) = &*last
            && *known == inputs
            && (!inputs.is_rebuilding || now < *expires)
        {
            return summary.clone();
        }
        let of_keyspace = |it: &Arc<KeyspaceView>| self.survey(it, &inputs, is_rebuilding_here);
        let summary: Vec<_> = catalog.keyspaces().flat_map(of_keyspace).collect();
        *last = Some((inputs, expiry(now, self.env.now()), summary.clone()));
        summary
    }

    /// Whether this node is catching up in any keyspace: for local quorums, and for global ones
    /// if requests default to those.
    pub(super) fn is_catching_up(&self) -> bool {
        let is_global = ReadClass::of(self.env.options().default_consistency) >= ReadClass::Global;
        self.cluster.catalog_snapshot().keyspaces().any(|keyspace| {
            self.is_catching_up_in(keyspace, ReadClass::Local)
                || is_global && self.is_catching_up_in(keyspace, ReadClass::Global)
        })
    }

    fn is_catching_up_in(&self, keyspace: &KeyspaceView, class: ReadClass) -> bool {
        let (me, id, placement) = (self.env.id(), keyspace.def.id, &keyspace.placement);
        let replicas = |vnode| match class {
            ReadClass::Local => (vnode, placement.replicas(vnode).in_dc(self.env.dc())),
            _ => (vnode, placement.replicas(vnode).all()),
        };
        let serves = |node, vnode| match node == me {
            true => self.store.standing(id, vnode).answers(class),
            false => {
                self.cluster.is_alive(node)
                    && !self.cluster.peers().is_doubtful(node, id, vnode, class)
            }
        };
        is_catching_up(me, &Vec::from_iter(placement.vnode_count().vnodes().map(replicas)), &serves)
    }

    fn survey(
        &self,
        keyspace: &KeyspaceView,
        inputs: &Inputs,
        is_rebuilding_here: bool,
    ) -> Vec<Replication> {
        let (id, topology) = (keyspace.def.id, self.cluster.topology());
        let reads = |node: NodeId, vnode: VnodeId| {
            if node == self.env.id() && is_rebuilding_here {
                return self.store.peer_standing(id, vnode).goods;
            }
            if !inputs.is_rebuilding {
                return Goods::EVERY;
            }
            self.cluster.peers().served_reads(node, id, vnode)
        };
        let replicas = |vnode: VnodeId| {
            let mut all = Vec::new();
            for (dc, datacenter) in inputs.datacenters.iter().enumerate() {
                for node in keyspace.placement.replicas(vnode).in_dc(*datacenter) {
                    let live = !inputs.unreachable.contains(node);
                    all.push(Replica { dc, live, reads: reads(*node, vnode) });
                }
            }
            all
        };
        let names = inputs.datacenters.iter().map(|dc| topology.dc_name(*dc).unwrap_or_default());
        let vnodes = keyspace.placement.vnode_count().vnodes().map(replicas);
        replication(&keyspace.def.name, &names.collect::<Vec<_>>(), vnodes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_survey_is_not_repeated_at_once() {
        assert_eq!(expiry(Millis(100), Millis(105)), Millis(1_105));
        assert_eq!(expiry(Millis(100), Millis(2_100)), Millis(42_100));
    }
}
