//! Computes and caches the replicas of each vnode for a replication map.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use meridian_coordinator::Segments;
use meridian_topology::{KeyspaceMap, Placement, PlacementError, Topology, Transition};
use meridian_types::{DcId, NodeId, VnodeId};
use parking_lot::Mutex;

/// The maximum number of cached placements, and of initial layouts. Each takes up to 50 bytes per
/// vnode, and few clusters have more than three replication maps or datacenters.
const MAX_PLACEMENTS: usize = 8;

/// Placements that the nodes of one process share. A simulated cluster of a hundred nodes would
/// otherwise compute and store each a hundred times.
#[derive(Debug, Default)]
pub struct PlacementCache {
    placed: Computed<KeyspaceMap, Placed>,
    /// Computing an initial layout is the most expensive part of applying a new decree.
    first: Computed<(DcId, u8), Arc<Transition>>,
}

/// Values derived from an initial topology and a key, oldest first.
#[derive(Debug)]
struct Computed<K, V>(Mutex<Vec<(Topology, K, V)>>);

impl<K, V> Default for Computed<K, V> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: PartialEq, V: Clone> Computed<K, V> {
    fn get(
        &self,
        topology: &Topology,
        key: K,
        compute: impl FnOnce(&K) -> Result<V, PlacementError>,
    ) -> Result<V, PlacementError> {
        // The lock is held during the computation, because concurrent callers want the same value.
        let mut known = self.0.lock();
        let is_same = |of: &&(Topology, K, V)| of.1 == key && of.0 == *topology;
        if let Some((_, _, same)) = known.iter().find(is_same) {
            return Ok(same.clone());
        }
        let computed = compute(&key)?;
        if known.len() == MAX_PLACEMENTS {
            known.remove(0);
        }
        known.push((topology.clone(), key, computed.clone()));
        Ok(computed)
    }
}

/// A replication map on the ring.
#[derive(Clone, Debug)]
pub(crate) struct Placed {
    pub(crate) placement: Arc<Placement>,
    /// See `KeyspaceView::segments`.
    pub(crate) segments: Arc<OnceLock<Segments>>,
}

impl From<Placement> for Placed {
    fn from(placement: Placement) -> Self {
        Self { placement: Arc::new(placement), segments: Arc::default() }
    }
}

impl PlacementCache {
    /// The initial placement of a keyspace.
    pub(crate) fn placed(
        &self,
        topology: &Topology,
        map: KeyspaceMap,
    ) -> Result<Placed, PlacementError> {
        self.placed.get(topology, map, |map| Ok(Placement::initial(topology, map)?.into()))
    }

    /// The placement under the decided layouts. A datacenter that has decided none keeps its
    /// initial layout, if it had one.
    pub(crate) fn decided(
        &self,
        topology: &Topology,
        map: &KeyspaceMap,
        decided: &BTreeMap<DcId, Arc<Transition>>,
    ) -> Result<Placed, PlacementError> {
        let undecided = map.iter().filter(|(dc, _)| !decided.contains_key(dc));
        let first = undecided.map(|(dc, replicas)| self.first_layout(topology, dc, replicas));
        let mut layouts: Vec<_> = first.collect::<Result<_, PlacementError>>()?;
        // The keyspace may have left a datacenter.
        layouts.extend(decided.values().filter(|it| !it.is_nowhere()).cloned());
        Ok(Placement::from_transitions(layouts.iter().map(|layout| &**layout))?.into())
    }

    /// The initial layout of a keyspace in a datacenter.
    pub(crate) fn first_layout(
        &self,
        topology: &Topology,
        dc: DcId,
        replicas: u8,
    ) -> Result<Arc<Transition>, PlacementError> {
        self.first.get(topology, (dc, replicas), |_| {
            let layout = topology.layout(Placement::INITIAL_EPOCH, dc, replicas, None)?;
            Ok(Arc::new(Transition::first(&layout)))
        })
    }
}

/// The vnodes that one node shares with each peer, in ascending order.
#[derive(Debug, Default)]
pub(crate) struct SharedVnodes(BTreeMap<NodeId, Arc<[VnodeId]>>);

impl SharedVnodes {
    pub(crate) fn of(placement: &Placement, me: NodeId) -> Self {
        let mut shared: BTreeMap<NodeId, Vec<VnodeId>> = BTreeMap::new();
        for vnode in placement.vnodes_of(me) {
            for &peer in placement.replicas(vnode).all().iter().filter(|&&peer| peer != me) {
                shared.entry(peer).or_default().push(vnode);
            }
        }
        Self(shared.into_iter().map(|(peer, vnodes)| (peer, vnodes.into())).collect())
    }

    /// The other nodes with at least one vnode in common.
    pub(crate) fn peers(&self) -> impl Iterator<Item = NodeId> {
        self.0.keys().copied()
    }

    pub(crate) fn with(&self, peer: NodeId) -> Option<&Arc<[VnodeId]>> {
        self.0.get(&peer)
    }
}

#[cfg(test)]
mod tests {
    use meridian_topology::Shape;
    use meridian_types::DcId;

    use super::*;

    #[test]
    fn equal_maps_of_equal_clusters_share_a_placement_and_the_oldest_goes() {
        let (three, small) =
            (Shape::named("three-dc").unwrap(), Shape::named("three-node").unwrap());
        let cache = PlacementCache::default();
        let placed = |shape: &Shape, map: &KeyspaceMap| {
            cache.placed(&shape.topology().clone(), map.clone()).unwrap().placement
        };
        let first = placed(&three, three.replication());
        assert!(Arc::ptr_eq(&first, &placed(&three, three.replication())));
        assert!(!Arc::ptr_eq(&first, &placed(&small, small.replication())));
        let dcs: Vec<DcId> = three.topology().dcs().iter().map(|dc| dc.id).collect();
        for copies in 0..MAX_PLACEMENTS - 1 {
            let (a, b) = (copies / 3 + 1, copies % 3 + 1);
            let count = |n: usize| u8::try_from(n).unwrap();
            placed(&three, &KeyspaceMap::new([(dcs[0], count(a)), (dcs[1], count(b))]));
        }
        assert_eq!(cache.placed.0.lock().len(), MAX_PLACEMENTS);
        let again = placed(&three, three.replication());
        assert!(!Arc::ptr_eq(&first, &again) && first == again);
    }

    #[test]
    fn shared_vnodes_are_those_that_both_hold() {
        let shape = Shape::named("three-dc").unwrap();
        let placement = Placement::initial(shape.topology(), shape.replication()).unwrap();
        let nodes: Vec<NodeId> = shape.topology().nodes().iter().map(|node| node.id).collect();
        let (me, others) = nodes.split_first().unwrap();
        let shared = SharedVnodes::of(&placement, *me);
        for peer in others {
            let both = |vnode: &VnodeId| placement.replicas(*vnode).contains(*peer);
            let expected: Vec<VnodeId> = placement.vnodes_of(*me).filter(both).collect();
            assert_eq!(shared.with(*peer).map_or(&[][..], |vnodes| vnodes), expected);
            assert_eq!(shared.peers().any(|known| known == *peer), !expected.is_empty());
        }
        assert!(shared.with(*me).is_none());
    }
}
