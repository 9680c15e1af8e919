//! The layouts of each datacenter: what this node knows of them, and its part in deciding its own.
//!
//! Each datacenter (DC) has a chain of decisions (`docs/internals/paxos.md`): a decree is one version, and its
//! value a [`DcLayouts`]. Every node keeps the latest decree of every DC, durably, where registers
//! are kept. What the data path reads is [`Layouts::load`].
//!
//! | file | |
//! |---|---|
//! | `learn` | what happens with a decree that is heard of, and in which order |
//! | `changed` | what a node does about newer layouts |
//! | `beginning` | how a chain begins, and why only once |
//! | `acceptors` | who decides next |
//! | `decide` | one decision, from a change to its decree |
//! | `spread` | how everybody hears of it |
//! | `recovery` | who decides next where most of those who did are lost |
//! | `upkeep` | what a chain needs when nobody changes anything |
//!
//! Before its chain begins, and until its second version, a DC has the layouts that its keyspaces began
//! with.

mod acceptors;
mod beginning;
mod changed;
mod decide;
mod learn;
mod naming;
mod recovery;
mod spread;
mod upkeep;

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::{ArcSwap, Guard};
use meridian_register::{ChainState, Decree, Encoded, Group};
use meridian_store::{RegisterError, Registers};
use meridian_topology::{DcLayouts, DcNode, Topology};
use meridian_types::varint::DecodeError;
use meridian_types::{DcId, KeyspaceId, VnodeId, WriteId};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::node::{Inner, Node};

pub use beginning::BeginError;
pub use decide::DecideError;
pub use learn::LearnError;
pub(crate) use spread::run as spread;
pub(crate) use upkeep::run as keep_up;

/// Most bytes of a DC's layouts. A decree travels in one message, of 16 MiB at most, and an acceptor
/// stores two.
const MAX_BYTES: usize = 8 << 20;

/// The latest layouts of a datacenter that a node knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownLayouts {
    /// The version of the datacenter's chain.
    pub version: u64,
    /// Who decides the next one.
    pub acceptors: Group,
    /// What it says.
    pub layouts: Arc<DcLayouts>,
}

impl KnownLayouts {
    fn read(topology: &Topology, dc: DcId, decree: &Decree) -> Result<Self, DecodeError> {
        // The first decree says nothing but who decides the second.
        let layouts = match decree.value.is_empty() {
            true => DcLayouts::initial(topology, dc),
            false => DcLayouts::from_bytes(&decree.value)?,
        };
        if layouts.dc() != dc {
            return Err(DecodeError::Invalid { at: 1, what: "datacenter" });
        }
        let (version, acceptors) = (decree.version(), decree.acceptors.clone());
        Ok(Self { version, acceptors, layouts: Arc::new(layouts) })
    }
}

/// What this node knows of all datacenters.
#[derive(Debug, Default)]
pub(crate) struct AllLayouts(BTreeMap<DcId, KnownLayouts>);

impl AllLayouts {
    /// The latest of a datacenter. `None`: its chain has not begun, as far as is known here.
    pub(crate) fn of(&self, dc: DcId) -> Option<&KnownLayouts> {
        self.0.get(&dc)
    }

    /// The nodes of all datacenters that have decided anything.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = &DcNode> {
        self.0.values().flat_map(|known| known.layouts.nodes().values())
    }

    /// Another number after every decision anywhere.
    pub(crate) fn versions(&self) -> u64 {
        self.0.values().map(|known| known.version).sum()
    }

    /// The version of a datacenter's chain, 0 before it begins.
    fn version(&self, dc: DcId) -> u64 {
        self.of(dc).map_or(0, |known| known.version)
    }
}

/// The layouts of all datacenters, as far as they are known here.
#[derive(Debug)]
pub(crate) struct Layouts {
    /// INVARIANT: whatever it shows is durable.
    known: ArcSwap<AllLayouts>,
    /// Held by whoever learns a decree, until this node acts by it, and by whoever agrees to the
    /// beginning of a chain.
    learning: Mutex<()>,
    /// Something was learned that others may not know.
    news: Notify,
    /// Held by whoever names others in the place of acceptors that are lost.
    recovering: tokio::sync::Mutex<()>,
}

impl Layouts {
    /// What the node's own memory says.
    pub(crate) fn open(registers: &Registers, topology: &Topology) -> Result<Self, RegisterError> {
        let mut known = BTreeMap::new();
        for dc in topology.dcs() {
            if let Some(latest) = latest(registers, dc.id)? {
                known.insert(dc.id, KnownLayouts::read(topology, dc.id, &latest)?);
            }
        }
        let (known, learning) = (ArcSwap::from_pointee(AllLayouts(known)), Mutex::default());
        let recovering = tokio::sync::Mutex::default();
        Ok(Self { known, learning, news: Notify::new(), recovering })
    }

    /// As [`Self::load`], for whoever holds on to it while it waits.
    pub(crate) fn load_full(&self) -> Arc<AllLayouts> {
        self.known.load_full()
    }

    /// What is known now. Takes no lock.
    pub(crate) fn load(&self) -> Guard<Arc<AllLayouts>> {
        self.known.load()
    }
}

impl Inner {
    /// The version and the latest layouts of this node's datacenter: before its chain begins, those that the
    /// cluster began with.
    pub(crate) fn own_layouts(&self) -> (u64, Arc<DcLayouts>) {
        let all = self.layouts.load();
        let initial = || Arc::new(DcLayouts::initial(self.founders(), self.dc));
        all.of(self.dc)
            .map_or_else(|| (0, initial()), |known| (known.version, Arc::clone(&known.layouts)))
    }
}

impl Node {
    /// The latest layouts of a datacenter that this node knows. `None`: those that it began with.
    #[must_use]
    pub fn layouts(&self, dc: DcId) -> Option<KnownLayouts> {
        self.inner.layouts.load().of(dc).cloned()
    }

    /// Whether this node holds a vnode, by the layouts that it knows.
    #[must_use]
    pub fn holds(&self, keyspace: KeyspaceId, vnode: VnodeId) -> bool {
        let view = self.inner.catalog.load();
        let keyspace = view.keyspace(keyspace);
        keyspace.is_some_and(|it| it.placement.replicas(vnode).contains(self.inner.id))
    }

    /// Has this node's datacenter decide its next layouts: what `change` makes of the latest. Where
    /// somebody else was first it is asked again, about theirs. `id` names the change: whoever was
    /// told that its end is unknown asks again with the same, and it counts once.
    ///
    /// # Errors
    /// See [`DecideError`], which says whether anything was changed.
    pub async fn decide_layouts<E>(
        &self,
        id: WriteId,
        change: impl Fn(&DcLayouts) -> Result<DcLayouts, E>,
    ) -> Result<KnownLayouts, DecideError<E>> {
        self.inner.decide_layouts(id, change).await
    }
}

/// The name of a datacenter's chain.
fn chain_of(dc: DcId) -> String {
    format!("layouts/{dc}")
}

/// The datacenter whose layouts a chain decides.
fn dc_of(chain: &str, topology: &Topology) -> Option<DcId> {
    topology.dcs().iter().map(|dc| dc.id).find(|dc| chain_of(*dc) == chain)
}

/// The latest decree that a node remembers of a datacenter. Reads the disk.
fn latest(registers: &Registers, dc: DcId) -> Result<Option<Decree>, RegisterError> {
    registers.answer_for_chain(&chain_of(dc), |state| {
        let state = state.as_ref().map(ChainState::from_bytes).transpose()?;
        Ok((None, state.and_then(|state| state.latest)))
    })
}
