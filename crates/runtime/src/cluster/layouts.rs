//! The layouts that this node knows, for every datacenter.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::Guard;
use meridian_register::{ChainState, Decree, Encoded, Group};
use meridian_store::{RegisterError, Registers};
use meridian_topology::{DcLayouts, DcNode, PlacementError, Topology, Transition};
use meridian_types::DcId;
use meridian_types::varint::DecodeError;

use super::ClusterView;
use super::catalog::KeyspaceView;

/// The latest layouts of a datacenter that a node knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownLayouts {
    /// The version of the datacenter's chain.
    pub version: u64,
    /// The acceptors that decide the next version.
    pub acceptors: Group,
    /// The layouts of this version.
    pub layouts: Arc<DcLayouts>,
}

impl KnownLayouts {
    pub(crate) fn read(
        topology: &Topology,
        dc: DcId,
        decree: &Decree,
    ) -> Result<Self, DecodeError> {
        // The first decree only names the acceptors of the second.
        let layouts = match decree.value.is_empty() {
            true => DcLayouts::initial(topology, dc),
            false => DcLayouts::from_bytes(&decree.value)?,
        };
        if layouts.dc() != dc {
            return Err(DecodeError::Invalid { at: 1, what: "datacenter" });
        }
        // A split does not change the chain, so the decree may be older than the ring.
        let layouts = layouts.split_to(topology.vnode_count());
        let layouts = layouts.ok_or(DecodeError::Invalid { at: 1, what: "vnode count" })?;
        let (version, acceptors) = (decree.version(), decree.acceptors.clone());
        Ok(Self { version, acceptors, layouts: Arc::new(layouts) })
    }
}

/// What this node knows of all datacenters.
#[derive(Debug, Default)]
pub(crate) struct AllLayouts(BTreeMap<DcId, KnownLayouts>);

impl AllLayouts {
    /// Loads the layouts that this node has stored.
    pub(crate) fn open(registers: &Registers, topology: &Topology) -> Result<Self, RegisterError> {
        let mut known = BTreeMap::new();
        for dc in topology.dcs() {
            if let Some(latest) = stored_decree(registers, dc.id)? {
                known.insert(dc.id, KnownLayouts::read(topology, dc.id, &latest)?);
            }
        }
        Ok(Self(known))
    }

    /// A copy in which the layouts of one datacenter are replaced.
    pub(super) fn with(&self, dc: DcId, known: KnownLayouts) -> Self {
        let mut all = self.0.clone();
        all.insert(dc, known);
        Self(all)
    }

    /// The latest layouts of a datacenter, or `None` if this node knows no decree of it.
    pub(crate) fn of(&self, dc: DcId) -> Option<&KnownLayouts> {
        self.0.get(&dc)
    }

    /// The nodes of all datacenters that have decided anything.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = &DcNode> {
        self.0.values().flat_map(|known| known.layouts.nodes().values())
    }

    /// A number that differs after every decree in any datacenter.
    pub(crate) fn versions(&self) -> u64 {
        self.0.values().map(|known| known.version).sum()
    }

    /// The version of a datacenter's chain, 0 before it begins.
    pub(crate) fn version(&self, dc: DcId) -> u64 {
        self.of(dc).map_or(0, |known| known.version)
    }
}

impl ClusterView {
    /// The version and latest layouts of this node's datacenter; the initial layouts before its
    /// first decree.
    pub(crate) fn own_layouts(&self) -> (u64, Arc<DcLayouts>) {
        let all = self.layouts();
        let initial = || Arc::new(DcLayouts::initial(self.initial_topology(), self.env.dc()));
        all.of(self.env.dc())
            .map_or_else(|| (0, initial()), |known| (known.version, Arc::clone(&known.layouts)))
    }

    /// The known layouts, for brief use.
    pub(crate) fn layouts(&self) -> Guard<Arc<AllLayouts>> {
        self.layouts.load()
    }

    /// The known layouts, to keep across waits.
    pub(crate) fn layouts_snapshot(&self) -> Arc<AllLayouts> {
        self.layouts.load_full()
    }

    /// Replaces the layouts of one datacenter. The caller must serialise its calls.
    pub(crate) fn set_layouts(&self, dc: DcId, known: KnownLayouts) {
        if dc == self.env.dc() && !known.layouts.nodes().contains_key(&self.env.id()) {
            self.note_version_without_me(known.version);
        }
        self.layouts.store(Arc::new(self.layouts.load().with(dc, known)));
    }

    /// A keyspace's layout in a datacenter whose latest layouts are `latest`.
    pub(crate) fn layout_by(
        &self,
        latest: &DcLayouts,
        keyspace: &KeyspaceView,
        dc: DcId,
    ) -> Result<Arc<Transition>, PlacementError> {
        let known = self.layouts();
        let told = known.of(dc).map(|known| &*known.layouts);
        let layouts = if dc == self.env.dc() { Some(latest) } else { told };
        match layouts.and_then(|layouts| layouts.keyspaces().get(&keyspace.def.id)) {
            Some(layout) => Ok(Arc::clone(layout)),
            None => keyspace.first_layout_of(
                &self.env.options().placements,
                self.initial_topology(),
                dc,
            ),
        }
    }
}

/// The name of a datacenter's chain.
pub(crate) fn chain_of(dc: DcId) -> String {
    format!("layouts/{dc}")
}

/// The datacenter whose layouts a chain decides.
pub(crate) fn dc_of(chain: &str, topology: &Topology) -> Option<DcId> {
    topology.dcs().iter().map(|dc| dc.id).find(|dc| chain_of(*dc) == chain)
}

/// The latest stored decree of a datacenter. Reads the disk.
pub(crate) fn stored_decree(
    registers: &Registers,
    dc: DcId,
) -> Result<Option<Decree>, RegisterError> {
    registers.answer_for_chain(&chain_of(dc), |state| {
        let state = state.as_ref().map(ChainState::from_bytes).transpose()?;
        Ok((None, state.and_then(|state| state.latest)))
    })
}
