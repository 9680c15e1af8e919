//! Keeps a resident keyspace inside its datacenters.
//!
//! An outside node holds no replica, and `ClusterView::table` refuses it the keyspace's tables. Only the
//! planner makes an exception, for the commands that it can pass on without keeping anything.

use meridian_service::RequestError;
use meridian_topology::Topology;
use meridian_types::{Catalog, DcId, KeyspaceId};
use meridian_wire::operations::Residency;

use super::{ClusterView, KeyspaceView};
use crate::env::invalid;

impl ClusterView {
    /// Whether this node may store, cache and log a keyspace's data.
    pub(crate) fn may_keep(&self, keyspace: KeyspaceId) -> bool {
        self.store
            .catalog()
            .residency(keyspace)
            .is_none_or(|it| it.contains(self.dc_name_of(self.env.id())))
    }
}

/// Refuses a datacenter that a keyspace must stay out of.
pub(crate) fn check_residency(
    catalog: &Catalog,
    keyspace: &KeyspaceView,
    dc: &str,
) -> Result<(), RequestError> {
    let Some(allowed) = catalog.residency(keyspace.def.id).filter(|it| !it.contains(dc)) else {
        return Ok(());
    };
    let (name, allowed) = (&keyspace.def.name, Vec::from_iter(allowed.iter().cloned()).join(", "));
    let why =
        format!("`{name}` is resident in {allowed}, and this request could leave its data in {dc}");
    Err(invalid("keyspace", why))
}

/// The datacenters that have replicas or are getting them.
pub(crate) fn replica_dcs<'a>(
    keyspace: &'a KeyspaceView,
    topology: &'a Topology,
) -> impl Iterator<Item = &'a str> {
    let placed = keyspace.placement.dcs().filter_map(|dc| topology.dc_name(dc));
    placed.chain(keyspace.def.replicas().keys().map(String::as_str))
}

/// How a keyspace's residency restricts this node.
#[derive(Debug)]
pub(crate) struct Restriction {
    pub(crate) error: RequestError,
    /// False if the replicas are outside too, as after the loss of all others.
    pub(super) may_relay: bool,
}

impl Restriction {
    pub(super) fn of(
        catalog: &Catalog,
        keyspace: &KeyspaceView,
        topology: &Topology,
        here: DcId,
    ) -> Option<Self> {
        let check = |dc| check_residency(catalog, keyspace, dc).err();
        let misplaced = replica_dcs(keyspace, topology).find_map(check);
        let may_relay = misplaced.is_none();
        Some(Self { error: misplaced.or_else(|| check(topology.dc_name(here)?))?, may_relay })
    }
}

pub(crate) fn residencies(catalog: &Catalog) -> Vec<Residency> {
    let resident = catalog.keyspaces().filter_map(|def| Some((def, catalog.residency(def.id)?)));
    resident
        .map(|(def, dcs)| Residency {
            keyspace: def.name.clone(),
            datacenters: dcs.iter().cloned().collect(),
        })
        .collect()
}
