//! Starts and stops topology changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_node::layouts::{MovesReply, MovesRequest};
use meridian_service::RequestError;
use meridian_topology::change::{KeyspaceNow, SetOffError};
use meridian_topology::plan::{Edit, Knowledge, Plan};
use meridian_topology::{DcLayouts, KeyspaceMap, PlacementError, TopologyError, Transition};
use meridian_transport::Class;
use meridian_types::{ConsistencyLevel, DcId, KeyspaceDef, KeyspaceId, NodeId, WriteId};
use meridian_wire::replica::PeerBody;

use crate::cluster::{ClusterView, KeyspaceView, KnownLayouts};
use crate::env::{Env, failure};
use crate::net::Rpc;
use crate::paxos::{DecideError, LayoutChain};

/// How long another datacenter may take to give a keyspace its first layout, in milliseconds.
const BEGIN_TIMEOUT_MS: u64 = 5_000;

/// Why a topology change was refused. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    /// The change does not fit the cluster.
    #[error(transparent)]
    SetOff(#[from] SetOffError),
    /// A node to be removed is still needed.
    #[error(
        "`{node}` still owns vnodes of keyspace `{keyspace}`; decommission or replace it and \
         wait for the migration to finish"
    )]
    StillHolds {
        /// The node.
        node: String,
        /// A keyspace of which it owns vnodes.
        keyspace: String,
    },
    /// A keyspace cannot be placed on the resulting nodes.
    #[error(transparent)]
    Placement(#[from] PlacementError),
}

/// A topology change in one datacenter.
#[derive(Clone, Debug, Default)]
pub struct OwnersChange {
    /// The edits to the nodes and their shares.
    pub edits: Vec<Edit>,
    /// What is known of the cluster.
    pub known: Knowledge,
    /// The addresses of new nodes.
    pub addresses: Vec<(NodeId, String)>,
    /// Decommissioned nodes to remove from the topology.
    pub forget: Vec<NodeId>,
}

/// Why no first layout is decided.
#[derive(Debug, thiserror::Error)]
pub(super) enum NotBegun {
    #[error("the keyspace uses the cluster's initial layout")]
    AsItWas,
    #[error(transparent)]
    SetOff(#[from] SetOffError),
}

/// Plans, commits and stops changes of vnode ownership.
pub(crate) struct TopologyChanges {
    pub(crate) env: Arc<Env>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) layout_chain: Arc<LayoutChain>,
}

impl TopologyChanges {
    /// Has every datacenter give a keyspace its first layout, before any client can write to it.
    pub(crate) async fn begin_layouts_of(
        &self,
        keyspace: &KeyspaceDef,
    ) -> Result<(), RequestError> {
        let id = keyspace.id;
        let dcs = keyspace.replication.iter();
        let dcs = dcs
            .filter_map(|(name, &replicas)| Some((self.cluster.topology().dc_id(name)?, replicas)));
        let has_decided = |dc| self.cluster.layouts().of(dc).is_some_and(|known| known.version > 1);
        for (dc, replicas) in dcs.filter(|(dc, _)| has_decided(*dc)) {
            let begun = if dc == self.env.dc() {
                self.begin_keyspace(id, replicas).await.map_err(|error| error.to_string())
            } else {
                self.ask_to_begin(dc, id, replicas).await
            };
            begun.map_err(|why| failure(ConsistencyLevel::EachQuorum, why, false))?;
        }
        Ok(())
    }

    async fn ask_to_begin(
        &self,
        dc: DcId,
        keyspace: KeyspaceId,
        replicas: u8,
    ) -> Result<(), String> {
        let name = self.cluster.topology().dc_name(dc).unwrap_or("?");
        let there = self.cluster.topology().nodes_in(dc).map(|node| node.id);
        let there: Vec<NodeId> = there.filter(|node| self.cluster.is_alive(*node)).collect();
        for node in there {
            let body = PeerBody::Moves(MovesRequest::Begin { keyspace, replicas });
            let answer = self.rpc.ask(node, Class::Control, None, body, BEGIN_TIMEOUT_MS).await;
            if matches!(answer, Ok(PeerBody::MovesReply(MovesReply::Taken(true)))) {
                return Ok(());
            }
        }
        Err(format!("datacenter `{name}` has not assigned replicas for the keyspace"))
    }

    /// Has this datacenter give a keyspace its first layout, if it needs one.
    pub(super) async fn begin_keyspace(
        &self,
        keyspace: KeyspaceId,
        replicas: u8,
    ) -> Result<(), DecideError<NotBegun>> {
        let id = WriteId(self.env.fresh_uuid());
        let begin = |latest: &DcLayouts| {
            latest
                .begun(self.cluster.initial_topology(), keyspace, replicas)?
                .ok_or(NotBegun::AsItWas)
        };
        match self.layout_chain.decide_layouts(id, begin).await {
            Ok(_) | Err(DecideError::Refused(NotBegun::AsItWas)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    pub(crate) fn plan_owners(
        &self,
        edits: &[Edit],
        known: &Knowledge,
    ) -> Result<Vec<(KeyspaceId, Plan)>, ChangeError> {
        Ok(self.set_off(&self.cluster.own_layouts().1, edits, known)?.1)
    }

    pub(crate) async fn change_owners(
        &self,
        id: WriteId,
        change: &OwnersChange,
    ) -> Result<KnownLayouts, DecideError<ChangeError>> {
        let next = |latest: &DcLayouts| {
            let (mut after, _) = self.set_off(latest, &change.edits, &change.known)?;
            for (node, address) in &change.addresses {
                after.set_address(*node, address.clone()).map_err(SetOffError::from)?;
            }
            change.forget.iter().try_for_each(|node| self.forget_node(&mut after, *node))?;
            Ok(after)
        };
        self.layout_chain.decide_layouts(id, next).await
    }

    fn forget_node(&self, layouts: &mut DcLayouts, node: NodeId) -> Result<(), ChangeError> {
        let view = self.cluster.catalog();
        for keyspace in view.keyspaces() {
            let now = self.keyspace_now(layouts, keyspace)?;
            if now.layouts.values().any(|layout| layout.names(node)) {
                let (node, keyspace) =
                    (self.cluster.name_of(node).to_owned(), keyspace.def.name.clone());
                return Err(ChangeError::StillHolds { node, keyspace });
            }
        }
        Ok(layouts.remove_node(node).map_err(SetOffError::from)?)
    }

    /// Gives a keyspace a replica in this datacenter out of turn, because all its others are dead.
    pub(crate) async fn add_first_replica(
        &self,
        keyspace: &KeyspaceView,
    ) -> Result<KnownLayouts, DecideError<ChangeError>> {
        let add = |latest: &DcLayouts| {
            let now = self.cluster.layout_by(latest, keyspace, self.env.dc())?;
            if !now.is_nowhere() {
                return Ok(latest.clone());
            }
            Ok(latest.resized(keyspace.def.id, &now, 1, &self.cluster.down())?)
        };
        self.layout_chain.decide_layouts(WriteId(self.env.fresh_uuid()), add).await
    }

    /// Stops all migrations in this datacenter. Vnodes that have already moved stay.
    pub(crate) async fn stop_changes(
        &self,
        id: WriteId,
    ) -> Result<KnownLayouts, DecideError<ChangeError>> {
        self.layout_chain.decide_layouts(id, |latest| Ok(latest.stopped()?)).await
    }

    fn set_off(
        &self,
        latest: &DcLayouts,
        edits: &[Edit],
        known: &Knowledge,
    ) -> Result<(DcLayouts, Vec<(KeyspaceId, Plan)>), ChangeError> {
        check_new_ids(latest, edits)?;
        let view = self.cluster.catalog();
        let keyspaces: Result<Vec<_>, ChangeError> =
            view.keyspaces().map(|keyspace| self.keyspace_now(latest, keyspace)).collect();
        Ok(latest.set_off(self.cluster.topology(), &keyspaces?, edits, known)?)
    }

    pub(crate) fn keyspace_now(
        &self,
        latest: &DcLayouts,
        keyspace: &KeyspaceView,
    ) -> Result<KeyspaceNow, ChangeError> {
        let id = keyspace.def.id;
        let now = |dc: DcId| Ok((dc, self.cluster.layout_by(latest, keyspace, dc)?));
        let dcs = keyspace.placement.dcs().chain([self.env.dc()]);
        let layouts: Result<BTreeMap<_, _>, PlacementError> = dcs.map(now).collect();
        let mut layouts = layouts?;
        layouts.retain(|_, layout| !layout.is_nowhere());
        // A join or decommission does not change the replication factor.
        let uneven = || SetOffError::Uneven(id);
        let replicas = |(dc, layout): (&DcId, &Arc<Transition>)| {
            Some((*dc, u8::try_from(layout.aimed()?.width()).ok()?))
        };
        let map: Option<Vec<_>> = layouts.iter().map(replicas).collect();
        let map = KeyspaceMap::new(map.ok_or_else(uneven)?);
        Ok(KeyspaceNow { id, layouts, map })
    }
}

/// Refuses a new node whose ID a member has. This runs inside the Paxos decision, so of two
/// concurrent joins with one ID only the first succeeds.
fn check_new_ids(latest: &DcLayouts, edits: &[Edit]) -> Result<(), SetOffError> {
    for edit in edits {
        if let Edit::Join(new) | Edit::Replace { by: new, .. } = edit
            && let Some(member) = latest.nodes().get(&new.id).filter(|it| it.name != new.name)
        {
            let what = format!("node id {} of `{}` and `{}`", new.id, member.name, new.name);
            return Err(TopologyError::Duplicate { what }.into());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use meridian_topology::{NodeInfo, Shape};

    use super::*;

    #[test]
    fn a_members_id_cannot_join_under_another_name() {
        let shape = Shape::named("three-node").unwrap();
        let member = shape.topology().nodes()[0].clone();
        let latest = DcLayouts::initial(shape.topology(), member.dc);
        let other = NodeInfo { name: "other".to_owned(), ..member.clone() };
        assert!(check_new_ids(&latest, &[Edit::Join(other)]).is_err());
        assert!(check_new_ids(&latest, &[Edit::Join(member)]).is_ok());
    }
}
