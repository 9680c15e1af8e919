//! The cluster's hot spots.

mod window;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use futures::future::join_all;
use meridian_service::{
    CallContext, Heat, Hot, HotKey, HotVnode, Outcome, Rates, Request, RequestError,
};
use meridian_store::{Store, VnodeLoad};
use meridian_types::{KeyspaceId, NodeId, TableId, VnodeId};

use super::describe_failure;
use crate::cluster::{ClusterView, KeyspaceView};
use crate::env::Env;
use crate::net::Rpc;
use window::Window;

/// Reports the busiest nodes, vnodes and keys.
pub(crate) struct HotSpots {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) window: Window,
}

impl HotSpots {
    /// Asks every node, and reports each hot spot where its load is highest.
    pub(crate) async fn hot(
        &self,
        context: &CallContext,
        hot: Hot,
    ) -> Result<Outcome, RequestError> {
        let limit = usize::try_from(hot.limit).unwrap_or(usize::MAX);
        let mut heat = Heat::default();
        heat.add(self.heat_here(), limit);
        if hot.here {
            return Ok(Outcome::Heat(heat));
        }
        let others = self.cluster.node_ids().filter(|id| *id != self.env.id());
        let answers = others.map(|node| async move {
            let request = Request::Hot(Hot { here: true, ..hot });
            (node, self.rpc.forward(context, node, request).await)
        });
        for (node, answer) in join_all(answers).await {
            heat.add(self.heat_of(node, answer), limit);
        }
        Ok(Outcome::Heat(heat))
    }

    /// The operations per second on one replica of each vnode in this datacenter, from the nodes
    /// that answer.
    pub(super) async fn loads(
        &self,
        context: &CallContext,
    ) -> BTreeMap<KeyspaceId, BTreeMap<VnodeId, u64>> {
        let there = self.cluster.topology().nodes_in(self.env.dc()).map(|node| node.id);
        let answers = there.map(|node| async move {
            if node == self.env.id() {
                return self.heat_here();
            }
            let request = Request::Hot(Hot { limit: u32::MAX, here: true });
            self.heat_of(node, self.rpc.forward(context, node, request).await)
        });
        let view = self.cluster.catalog();
        let mut loads: BTreeMap<KeyspaceId, BTreeMap<VnodeId, u64>> = BTreeMap::new();
        for hot in join_all(answers).await.into_iter().flat_map(|heat| heat.vnodes) {
            let named = |keyspace: &&Arc<KeyspaceView>| keyspace.def.name == hot.keyspace;
            let Some(keyspace) = view.keyspaces().find(named) else { continue };
            let replicas = keyspace.placement.replicas(hot.vnode).in_dc(self.env.dc()).len().max(1);
            let load = (hot.rates.reads + hot.rates.writes).div_ceil(replicas as u64);
            *loads.entry(keyspace.def.id).or_default().entry(hot.vnode).or_default() += load;
        }
        loads
    }

    /// This node's last full window, with the operations of the whole window, and its length in
    /// milliseconds.
    pub(super) fn last_window(&self) -> (meridian_store::Heat, u64) {
        let seen = self.window.seen();
        (seen.heat.clone(), seen.ms)
    }

    fn heat_of(&self, node: NodeId, answer: Result<Outcome, RequestError>) -> Heat {
        let why = match answer {
            Ok(Outcome::Heat(mut heat)) => {
                let catalog = self.cluster.catalog();
                let table = |key: &HotKey| catalog.table(&key.table.parse().ok()?);
                heat.keys.retain(|key| table(key).is_some_and(|it| it.restriction.is_none()));
                return heat;
            }
            Ok(_) => "unexpected reply".to_owned(),
            Err(why) => describe_failure(why),
        };
        Heat {
            absent: BTreeMap::from([(self.cluster.name_of(node).to_owned(), why)]),
            ..Heat::default()
        }
    }

    fn heat_here(&self) -> Heat {
        let (seen, catalog) = (self.window.seen(), self.store.catalog());
        let me = self.cluster.own_name();
        let keyspaces: HashMap<_, _> =
            catalog.keyspaces().map(|keyspace| (keyspace.id, &keyspace.name)).collect();
        let tables: HashMap<TableId, String> =
            catalog.tables().map(|table| (table.id, table.name.to_string())).collect();
        let rates = |load: &VnodeLoad| Rates {
            reads: seen.per_second(load.reads),
            writes: seen.per_second(load.writes),
            bytes: seen.per_second(load.bytes),
            micros: seen.per_second(load.nanos / 1_000),
        };
        let mut all = VnodeLoad::default();
        let vnode = |(keyspace, vnode, load): &(_, _, VnodeLoad)| {
            all.reads += load.reads;
            all.writes += load.writes;
            all.bytes += load.bytes;
            all.nanos += load.nanos;
            let keyspace = (*keyspaces.get(keyspace)?).clone();
            Some(HotVnode { keyspace, vnode: *vnode, node: me.to_owned(), rates: rates(load) })
        };
        let vnodes = seen.heat.vnodes.iter().filter_map(vnode).collect();
        let key = |(table, key, operations): &(TableId, Vec<u8>, u64)| {
            let (table, node) = (tables.get(table)?.clone(), me.to_owned());
            let operations = seen.per_second(*operations);
            Some(HotKey { table, key: key.clone().into(), node, operations })
        };
        let keys = seen.heat.keys.iter().filter_map(key).collect();
        let nodes = BTreeMap::from([(me.to_owned(), rates(&all))]);
        Heat { nodes, vnodes, keys, absent: BTreeMap::new() }
    }
}
