//! Moves the replication factor of each datacenter towards the one in the catalog, one replica at
//! a time (`docs/internals/topology-changes.md`).
//!
//! The first reachable node of a datacenter proposes the next step. If two nodes both consider
//! themselves first, the layout chain accepts one step and refuses the other.

mod absent;
mod agreed;
mod fence;

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_store::Store;
use meridian_topology::change::{SetOffError, Stand, Turn, turn};
use meridian_topology::{DcLayouts, KeyspaceMap, PlacementError};
use meridian_types::{DcId, KeyspaceId, Replication, WriteId};

use crate::cluster::{ClusterView, KeyspaceView};
use crate::env::{Env, Health, spawner};
use crate::net::Rpc;
use crate::paxos::LayoutChain;
use crate::repair::AntiEntropy;

/// How often the next step is considered.
const LOOK_EVERY_MS: u64 = 500;

/// Why no step is decided now.
#[derive(Debug, thiserror::Error)]
enum StepPostponed {
    #[error("another datacenter or step must go first")]
    OtherTurn,
    #[error(transparent)]
    Placement(#[from] PlacementError),
    #[error(transparent)]
    SetOff(#[from] SetOffError),
}

/// Changes the replication factor of keyspaces, one replica at a time.
pub(crate) struct ReplicationFactors {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) health: Arc<Health>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) anti_entropy: Arc<AntiEntropy>,
    pub(crate) layout_chain: Arc<LayoutChain>,
}

impl ReplicationFactors {
    /// Runs until the node stops.
    pub(crate) async fn run(self: Arc<Self>) {
        // Keyspaces that need nothing until the catalog, the layouts or the live datacenters change.
        let mut resting: BTreeMap<KeyspaceId, (Replication, u64, Vec<bool>)> = BTreeMap::new();
        loop {
            self.restore_fences();
            if self.cluster.fences_all() {
                self.env.pause(fence::ASK_EVERY_MS).await;
                continue;
            }
            self.env.pause(LOOK_EVERY_MS).await;
            self.restore_fences();
            let mut own = self.cluster.topology().nodes_in(self.env.dc()).map(|node| node.id);
            if own.find(|node| self.cluster.is_alive(*node)) != Some(self.env.id())
                || self.cluster.is_removed()
            {
                continue;
            }
            let view = self.cluster.catalog_snapshot();
            for keyspace in view.keyspaces() {
                let Some(wanted) = &keyspace.def.wanted else { continue };
                let dcs = self.cluster.topology().dcs().iter();
                let dcs = Vec::from_iter(dcs.map(|dc| self.cluster.is_dc_down(dc.id)));
                let seen = (wanted.clone(), self.cluster.layouts().versions(), dcs);
                if resting.get(&keyspace.def.id) == Some(&seen) {
                    continue;
                }
                match self.turn_of(keyspace, &self.cluster.own_layouts().1) {
                    Ok(Turn::Done | Turn::WaitFor(_)) => {
                        drop(resting.insert(keyspace.def.id, seen))
                    }
                    Ok(next) => self.take_turn(keyspace, next).await,
                    Err(error) => {
                        tracing::error!(
                            keyspace = keyspace.def.name, %error,
                            "replication factor change"
                        )
                    }
                }
            }
        }
    }

    /// This datacenter's next replication step for a keyspace, given its latest layouts.
    pub(crate) fn turn_of(
        &self,
        keyspace: &KeyspaceView,
        latest: &DcLayouts,
    ) -> Result<Turn, PlacementError> {
        let Some(wanted) = &keyspace.def.wanted else { return Ok(Turn::Done) };
        let id = |(name, &replicas): (&String, &u8)| {
            Some((self.cluster.initial_topology().dc_id(name)?, replicas))
        };
        let map = KeyspaceMap::new(wanted.replicas.iter().filter_map(id));
        let known = self.cluster.layouts();
        let stand = |dc: DcId| {
            let told = known.of(dc).map(|known| &*known.layouts);
            let layouts = if dc == self.env.dc() { Some(latest) } else { told };
            let noted = layouts.and_then(|layouts| layouts.noted(keyspace.def.id));
            let replicas = self.cluster.layout_by(latest, keyspace, dc)?.replicas();
            Ok((dc, Stand { noted, replicas }))
        };
        let dcs = self.cluster.topology().dcs().iter().map(|dc| dc.id);
        let stands: Result<BTreeMap<_, _>, PlacementError> = dcs.map(stand).collect();
        let mut stands = stands?;
        stands.retain(|dc, stand| !self.may_skip(*dc, *stand, (wanted.version, &map)));
        Ok(turn(self.env.dc(), (wanted.version, &map), &stands))
    }

    /// Whether this datacenter can take that replication factor now: nothing is migrating, and it
    /// has enough live nodes.
    pub(crate) fn may_step(&self, keyspace: &KeyspaceView, replicas: u8) -> bool {
        let latest = self.cluster.own_layouts().1;
        let now = self.cluster.layout_by(&latest, keyspace, self.env.dc());
        now.is_ok_and(|now| {
            now.is_settled()
                && latest.resized(keyspace.def.id, &now, replicas, &self.cluster.down()).is_ok()
        })
    }

    async fn take_turn(self: &Arc<Self>, keyspace: &Arc<KeyspaceView>, next: Turn) {
        let name = &keyspace.def.name;
        let asked =
            match self.cluster.layout_by(&self.cluster.own_layouts().1, keyspace, self.env.dc()) {
                Ok(layout) => layout.epoch(),
                Err(error) => {
                    return tracing::error!(keyspace = name, %error, "replication factor change");
                }
            };
        if let Turn::Step(replicas) = next
            && !(self.may_step(keyspace, replicas) && self.is_agreed(keyspace).await)
        {
            return;
        }
        if matches!(next, Turn::Step(_)) {
            self.learn_of_down_dcs().await;
        }
        let decide = |latest: &DcLayouts| {
            let now = self.cluster.layout_by(latest, keyspace, self.env.dc())?;
            // The agreement covers only this step from this epoch.
            if self.turn_of(keyspace, latest)? != next || now.epoch() != asked {
                return Err(StepPostponed::OtherTurn);
            }
            match (next, &keyspace.def.wanted) {
                (Turn::TakeNote, Some(wanted)) => {
                    let mut after = latest.clone();
                    after.note(keyspace.def.id, wanted.version);
                    Ok(after)
                }
                (Turn::Step(replicas), _) if now.is_settled() => {
                    Ok(latest.resized(keyspace.def.id, &now, replicas, &self.cluster.down())?)
                }
                _ => Err(StepPostponed::OtherTurn),
            }
        };
        match self.layout_chain.decide_layouts(WriteId(self.env.fresh_uuid()), decide).await {
            Ok(_) => tracing::info!(keyspace = name, ?next, "replication factor change"),
            Err(error) => {
                tracing::debug!(keyspace = name, %error, "postponed the replication factor change")
            }
        }
    }
}

spawner!(ReplicationFactors);
