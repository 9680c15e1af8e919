//! The node to which Redis Cluster clients are sent for each key: its leading replica. Every node
//! serves every key, so this only saves a hop.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use meridian_service::Shard;
use meridian_topology::Placement;
use meridian_types::crc16::SLOTS;
use meridian_types::{NodeId, Partitioner, TableName, Token};

use super::ClusterView;
use crate::env::ControlEvent;

/// The gossip fact that holds the address of a node's Redis Cluster listener.
const FACT: &str = "resp-cluster";

/// The listener addresses that nodes have announced.
#[derive(Default)]
pub(crate) struct RespListeners(ArcSwap<BTreeMap<NodeId, Arc<str>>>);

impl RespListeners {
    pub(crate) fn of(&self, node: NodeId) -> Option<Arc<str>> {
        self.0.load().get(&node).cloned()
    }

    pub(crate) fn show(
        &self,
        gossip: &meridian_gossip::Gossip,
        nodes: impl Iterator<Item = NodeId>,
    ) {
        let address =
            |node| Some((node, std::str::from_utf8(gossip.fact(node, FACT)?).ok()?.into()));
        let told: BTreeMap<NodeId, Arc<str>> = nodes.filter_map(address).collect();
        if **self.0.load() != told {
            self.0.store(Arc::new(told));
        }
    }
}

impl ClusterView {
    pub(crate) fn announce(&self, address: String) {
        self.env.control().tell(ControlEvent::Tell { fact: FACT, value: address });
    }

    /// See [`meridian_service::Service::shards`].
    pub(crate) fn shards(&self, table: &TableName) -> Vec<Shard> {
        let listeners = self.resp_listeners.0.load();
        let is_open = |node: &NodeId| self.is_near(*node) && self.is_alive(*node);
        let open: Vec<NodeId> = listeners.keys().copied().filter(is_open).collect();
        let catalog = self.catalog();
        let by_slots = self.topology().partitioner() == Partitioner::SlotMurmur3;
        let table = catalog.table(table).filter(|_| by_slots);
        let placement = table.map(|table| &*table.keyspace.placement);
        let mut shards: Vec<Shard> = open
            .iter()
            .filter_map(|node| {
                let address = listeners.get(node)?.to_string();
                Some(Shard {
                    node: *node,
                    is_own: *node == self.env.id(),
                    address,
                    slots: Vec::new(),
                })
            })
            .collect();
        for slot in 0..SLOTS {
            let leader = placement.and_then(|placement| self.leader_of(placement, slot, &open));
            // The leading replica has no such listener, or the partitioner has no slots.
            let share = usize::from(slot) * shards.len() / usize::from(SLOTS);
            if let Some(shard) = shards.get_mut(leader.unwrap_or(share)) {
                match shard.slots.last_mut() {
                    Some(last) if *last.end() + 1 == slot => *last = *last.start()..=slot,
                    _ => shard.slots.push(slot..=slot),
                }
            }
        }
        shards
    }

    /// The index in `among` of the first local replica of a slot. If the slot spans several vnodes,
    /// the first one counts.
    fn leader_of(&self, placement: &Placement, slot: u16, among: &[NodeId]) -> Option<usize> {
        let (_, replicas) = placement.replicas_of(Token::of_slot(slot));
        replicas.in_dc(self.env.dc()).iter().find_map(|node| among.binary_search(node).ok())
    }
}
