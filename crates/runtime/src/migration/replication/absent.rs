//! Lets datacenters take their turns without one that is down.
//!
//! A datacenter that has not recorded the latest replication map may be cut off and acting on an
//! earlier one. That is harmless if it has reached its factor, and has recorded a map with that factor.
//!
//! INVARIANT: only the datacenter of the node in a map's version may have yet to record its factor.
//! A datacenter's factor changes through its own nodes, and the version names no node if another
//! datacenter's change was still unrecorded.

use futures::future::join_all;
use meridian_topology::KeyspaceMap;
use meridian_topology::change::Stand;
use meridian_types::catalog::Version;
use meridian_types::{Catalog, CatalogError, DcId, KeyspaceDef, NodeId};

use super::{LOOK_EVERY_MS, ReplicationFactors};
use crate::cluster::KeyspaceView;

const NO_NODE: NodeId = NodeId(u32::MAX);

/// How long a change waits for the previous one to be recorded, and how often it checks.
const NOTED_WITHIN_MS: u64 = 3 * LOOK_EVERY_MS;
const POLL_MS: u64 = 50;

impl ReplicationFactors {
    /// Sets the target factor of this datacenter, or of one that is being removed.
    pub(crate) fn set_target(
        &self,
        catalog: &mut Catalog,
        (keyspace, dc, replicas): (&str, &str, u8),
        version: Version,
    ) -> Result<(), CatalogError> {
        let is_only_change = catalog.keyspace(keyspace).is_none_or(|def| self.is_noted(def));
        let node = if is_only_change { version.node } else { NO_NODE };
        catalog.replicate(keyspace, dc, replicas, Version { node, ..version })
    }

    /// Keeps changes in quick succession from having to wait for a datacenter that is down.
    pub(crate) async fn await_notes(&self, keyspace: &KeyspaceView) {
        let until = self.env.now().plus(NOTED_WITHIN_MS);
        while !self.cluster.nodes_of_down_dcs().is_empty()
            && !self.is_noted(&keyspace.def)
            && self.env.now() < until
        {
            self.env.pause(POLL_MS).await;
        }
    }

    /// Whether a datacenter is down and cannot be changing its factor.
    pub(super) fn may_skip(
        &self,
        dc: DcId,
        stand: Stand,
        (version, map): (Version, &KeyspaceMap),
    ) -> bool {
        self.cluster.is_dc_down(dc)
            && stand.replicas == Some(map.replicas_in(dc))
            && stand.noted < Some(version)
            && !self.may_concern(version, dc)
    }

    /// Fetches the last decrees that any peer got from the datacenters that are down.
    pub(super) async fn learn_of_down_dcs(&self) {
        if !self.cluster.nodes_of_down_dcs().is_empty() {
            let live = self.cluster.others().filter(|peer| self.cluster.is_alive(peer.id));
            let asked = Vec::from_iter(live.map(|peer| self.layout_chain.hear_all(peer.id)));
            join_all(asked).await;
        }
    }

    /// Whether every other datacenter has recorded a map with its current factor.
    fn is_noted(&self, def: &KeyspaceDef) -> bool {
        let Some(version) = def.wanted.as_ref().map(|it| it.version) else { return true };
        let (layouts, dcs) = (self.cluster.layouts(), self.cluster.topology().dcs());
        let mut concerned =
            dcs.iter().filter(|dc| dc.id != self.env.dc() && self.may_concern(version, dc.id));
        concerned
            .all(|dc| layouts.of(dc.id).and_then(|it| it.layouts.noted(def.id)) == Some(version))
    }

    fn may_concern(&self, version: Version, dc: DcId) -> bool {
        self.cluster.topology().dc_of(version.node).is_none_or(|author| author == dc)
    }
}
