//! Which nodes will never return, and whether this node is one of them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use meridian_service::RequestError;
use meridian_store::{RegisterError, Registers};
use meridian_types::varint::Reader;
use meridian_types::{ConsistencyLevel, NodeId};
use meridian_wire::v1::Member;
use parking_lot::Mutex;

use super::ClusterView;

/// The record of this node's removal in the Paxos state (`docs/formats/register.md`).
const RECORD: &str = "removed";

/// Stands for a layout version if the whole datacenter is removed, which no later layout undoes.
const FOR_GOOD: u64 = u64::MAX;

/// How long a node gives way to an earlier cluster after it has last heard from it.
const GIVE_WAY_MS: u64 = 10_000;

pub(crate) struct Removals {
    registers: Arc<Registers>,
    /// The latest layout version of its datacenter that is known to have dropped this node, or 0.
    version: AtomicU64,
    /// Whether most local peers refuse this node as unknown.
    is_refused: AtomicBool,
    /// The time until which it gives way to an earlier cluster, or 0.
    gives_way_until: AtomicU64,
    /// Leaving nodes that were declared dead. A layout lists them only until their vnodes have moved.
    dead: Mutex<BTreeSet<NodeId>>,
}

impl Removals {
    pub(crate) fn open(registers: Arc<Registers>) -> Result<Self, RegisterError> {
        let version = raise_stored(&registers, 0)?.into();
        let (is_refused, gives_way_until, dead) = Default::default();
        Ok(Self { registers, version, is_refused, gives_way_until, dead })
    }
}

/// Returns the version that was stored before.
fn raise_stored(registers: &Registers, version: u64) -> Result<u64, RegisterError> {
    registers.answer_for_chain(RECORD, |stored| {
        let stored = stored.map_or(Ok(0), |it| Reader::new(&it).fixed_u64("removal"))?;
        Ok(((stored < version).then(|| version.to_be_bytes().to_vec()), stored))
    })
}

impl ClusterView {
    /// Whether an operator has removed a node or declared it dead. A node that joined after the
    /// latest known layout looks the same.
    pub(crate) fn is_dead(&self, node: NodeId) -> bool {
        let (layouts, topology) = (self.layouts(), self.topology());
        let mut known = topology.dcs().iter().filter_map(|dc| layouts.of(dc.id));
        let is_member =
            topology.node(node).is_some() || known.any(|it| it.layouts.nodes().contains_key(&node));
        !is_member || !self.is_alive(node) && self.removals.dead.lock().contains(&node)
    }

    /// Remembers the dead nodes of the current layouts.
    pub(super) fn note_dead(&self) {
        let (layouts, mut dead) = (self.layouts(), self.removals.dead.lock());
        for known in self.topology().dcs().iter().filter_map(|dc| layouts.of(dc.id)) {
            dead.extend(known.layouts.keyspaces().values().flat_map(|layout| layout.gone()));
        }
        dead.retain(|id| layouts.nodes().any(|node| node.id == *id && node.leaves));
    }

    /// The layout version that shows a node not to be a member, or 0.
    pub(crate) fn version_without(&self, node: &Member) -> u64 {
        let (layouts, dc) = (self.layouts(), self.topology().dc_id(&node.datacenter));
        if self.is_removed_dc(&node.datacenter) {
            return FOR_GOOD;
        }
        let known = dc.and_then(|dc| layouts.of(dc));
        known
            .filter(|it| !it.layouts.nodes().contains_key(&NodeId(node.id)))
            .map_or(0, |it| it.version)
    }

    pub(crate) fn is_removed_dc(&self, name: &str) -> bool {
        let is_own = name == self.dc_name_of(self.env.id());
        is_own && self.removals.version.load(Ordering::Acquire) == FOR_GOOD
            || self.store.catalog().datacenters().any(|it| it.removed && it.name == name)
    }

    /// Whether a layout version without this node is news of its removal. An earlier version than
    /// its own may precede its join.
    pub(crate) fn is_removed_by(&self, version: u64) -> bool {
        let (own, layouts) = self.own_layouts();
        version > own.max(self.removals.version.load(Ordering::Acquire))
            && layouts.nodes().contains_key(&self.env.id())
    }

    /// Handles a layout version without this node. Waits for the disk.
    pub(crate) fn note_version_without_me(&self, version: u64) {
        if !self.is_removed_by(version) {
            return;
        }
        // A full disk must not keep the node writable. Its peers tell it again after a restart.
        if let Err(error) = raise_stored(&self.removals.registers, version) {
            tracing::error!(%error, "cannot record that this node was removed");
        }
        let is_new = !self.is_removed();
        self.removals.version.fetch_max(version, Ordering::AcqRel);
        self.store.end_life();
        if let Some(removal) = self.removal().filter(|_| is_new) {
            tracing::warn!("{removal}");
        }
    }

    /// Handles a catalog that may have removed this node's datacenter. Waits for the disk.
    pub(crate) fn note_removed_dcs(&self) {
        if self.is_removed_dc(self.dc_name_of(self.env.id())) {
            self.note_version_without_me(FOR_GOOD);
        }
    }

    pub(crate) fn set_refused(&self, is_refused: bool) {
        let was_removed = self.is_removed();
        self.removals.is_refused.store(is_refused, Ordering::Release);
        if let Some(removal) = self.removal().filter(|_| !was_removed) {
            tracing::warn!("{removal}");
        }
    }

    /// Whether this node has founded its cluster alone, and knows of no node that ever joined.
    pub(crate) fn has_always_been_alone(&self) -> bool {
        self.env.options().newcomer.is_none()
            && [self.initial_topology(), self.topology()].iter().all(|it| it.nodes().len() == 1)
            && self.layouts().version(self.env.dc()) <= 1
            && !self.store.catalog().datacenters().any(|it| it.removed)
    }

    /// Handles a member of the cluster that this node had founded before it lost its data. What the
    /// node has stored since belongs to another cluster, so it behaves as if it were removed.
    pub(crate) fn note_earlier_cluster(&self, member: &str) {
        let until = self.env.now().plus(GIVE_WAY_MS).0;
        if self.removals.gives_way_until.swap(until, Ordering::AcqRel) == 0 {
            tracing::error!(member, "{}", self.removal().unwrap_or_default());
        }
    }

    /// Serves again once the earlier cluster's nodes have been stopped.
    pub(crate) fn forget_silent_cluster(&self) {
        let until = &self.removals.gives_way_until;
        if self.env.now().0 >= until.load(Ordering::Acquire) {
            until.store(0, Ordering::Release);
        }
    }

    fn gives_way(&self) -> bool {
        self.removals.gives_way_until.load(Ordering::Acquire) != 0
    }

    /// Whether this node was removed, and has not joined again.
    pub(crate) fn is_removed(&self) -> bool {
        let version = self.removals.version.load(Ordering::Acquire);
        let has_rejoined = || {
            let (own, layouts) = self.own_layouts();
            own > version && layouts.nodes().contains_key(&self.env.id())
        };
        self.removals.is_refused.load(Ordering::Acquire)
            || self.gives_way()
            || version > 0 && !has_rejoined()
    }

    /// Describes this node's removal, if it was removed.
    pub(crate) fn removal(&self) -> Option<String> {
        self.is_removed().then(|| {
            let (node, dc) = (self.name_of(self.env.id()), self.dc_name_of(self.env.id()));
            if self.gives_way() {
                return format!(
                    "{node} began a new cluster while the members of its earlier one were away, and \
                     refuses writes; it rejoins them if you start it with an empty data directory"
                );
            }
            let with = if self.is_removed_dc(dc) {
                format!(" with datacenter {dc}")
            } else {
                String::new()
            };
            format!("{node} was removed from the cluster{with} and refuses writes")
        })
    }

    /// Refuses an administrative change on a removed node, from which it would never reach the cluster.
    pub(crate) fn check_member(&self) -> Result<(), RequestError> {
        self.check_member_for(self.env.options().default_consistency)
    }

    /// Refuses a request on a removed node, with the error that makes clients fail over.
    pub(crate) fn check_member_for(&self, level: ConsistencyLevel) -> Result<(), RequestError> {
        if !self.is_removed() {
            return Ok(());
        }
        Err(RequestError::Unavailable { level, missing: Vec::new(), rebuilding: Vec::new() })
    }
}
