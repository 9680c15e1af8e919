//! Who holds what, and who is to.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use meridian_service::{
    CallContext, ChangeLayout, LayoutEdit, LayoutStep, NewNode, Request, Service,
};
use meridian_topology::{DcInfo, NodeInfo};
use meridian_types::{DcId, KeyspaceDef, KeyspaceId, NodeId, RequestId, VnodeId};

use super::machine::Up;
use super::{Machine, SAMPLE_EVERY, World};
use crate::history::{FaultId, What};

/// How long an operator waits until a datacenter has decided.
const DECIDED_WITHIN: Duration = Duration::from_secs(2);

/// What an operator wants of the cluster, as the faults that last have it.
#[derive(Default)]
pub(super) struct Wishes {
    /// Who is to give its vnodes away.
    pub(super) away: BTreeMap<FaultId, NodeId>,
    /// Who is dead, and to be done without; and whether all others have forgotten it.
    pub(super) removed: BTreeMap<NodeId, bool>,
    /// Datacenters in which keyspaces are to have one replica less.
    pub(super) fewer: BTreeMap<FaultId, DcId>,
    /// The replication factor in every datacenter, if it is not to be the topology's.
    pub(super) replicas: Option<u8>,
    /// The number of splits that each `split` fault asks for.
    pub(super) splits: BTreeMap<FaultId, u8>,
}

impl Wishes {
    fn is_to_go(&self, node: NodeId) -> bool {
        self.removed.contains_key(&node) || self.away.values().any(|away| *away == node)
    }
}

impl World {
    /// The running nodes that hold a vnode, each by what it knows itself.
    pub(super) fn holders(
        &self,
        place: (KeyspaceId, VnodeId),
    ) -> impl Iterator<Item = (NodeId, &Up)> {
        let up = self.machines.iter().filter_map(|(id, machine)| Some((*id, machine.up()?)));
        up.filter(move |(_, up)| self.holds(up, place))
    }

    pub(super) fn holds(&self, up: &Up, place: (KeyspaceId, VnodeId)) -> bool {
        let (keyspace, vnode) = self.cluster.place_on(&up.node, place);
        up.node.holds(keyspace, vnode)
    }

    /// Whether all that hold a vnode have the same clock of it, of every vnode.
    pub(super) fn holders_agree(&self) -> bool {
        self.cluster.vnodes.keys().all(|&place| {
            let clock = |(_, up): (NodeId, &Up)| {
                let (keyspace, vnode) = self.cluster.place_on(&up.node, place);
                up.node.store().clock(keyspace, vnode)
            };
            let mut clocks = self.holders(place).map(clock);
            let first = clocks.next();
            clocks.all(|clock| Some(clock) == first)
        })
    }

    /// Whether every node that runs knows that nothing moves, and that all is as it is to be.
    pub(crate) fn owners_are_settled(&self) -> bool {
        let topology = &self.cluster.topology;
        let settled = |up: &Up| {
            topology.dcs().iter().all(|dc| {
                if self.is_dead(dc.id) {
                    return is_removed(dc, up);
                }
                let moves = up.node.layouts(dc.id).is_some_and(|known| {
                    known.layouts.keyspaces().values().any(|layout| !layout.is_settled())
                });
                !moves
                    && self.wanted(dc, up).is_empty()
                    && self.wanted_replicas(dc, up).is_none()
                    && has_as_many_as_wanted(dc, up)
            })
        };
        self.machines.values().filter_map(Machine::up).all(settled)
    }

    /// What an operator does who wants some nodes to give their vnodes away, and others to take their
    /// share. What came to nothing is asked for again, of another node, at the next look.
    pub(super) fn change_owners(&self) {
        let turn = self.agenda.now().0 / SAMPLE_EVERY.0;
        for dc in self.cluster.topology.dcs() {
            let (is_dead, nodes) = (self.is_dead(dc.id), self.cluster.topology.nodes().iter());
            let there = nodes.filter(|it| is_dead || it.dc == dc.id).filter_map(|node| {
                let machine = self.machines.get(&node.id)?;
                Some((machine.owner()?, machine.up()?))
            });
            let there: Vec<_> = there.collect();
            let turn = turn.checked_rem(there.len() as u64).unwrap_or(0);
            let asked = usize::try_from(turn).ok().and_then(|turn| there.get(turn));
            let Some((owner, up)) = asked else { continue };
            let Some(change) = self.next_change(dc, up) else { continue };
            let id = RequestId::from_bytes([0; 16]);
            let context = CallContext { id, timeout: DECIDED_WITHIN };
            let node = Arc::clone(&up.node);
            self.executor.spawn(*owner, async move {
                drop(node.call(context, Request::ChangeLayout(change)).await);
            });
        }
    }

    /// The next change of a datacenter, by what a node knows.
    fn next_change(&self, dc: &DcInfo, up: &Up) -> Option<ChangeLayout> {
        let (topology, datacenter, step) =
            (&self.cluster.topology, Some(dc.name.clone()), LayoutStep::Commit);
        if self.is_dead(dc.id) {
            let dead =
                topology.dcs().iter().filter(|it| self.is_dead(it.id) && !is_removed(it, up));
            let (edits, gone) =
                (vec![LayoutEdit::Remove], dead.map(|it| it.name.clone()).collect());
            return (!is_removed(dc, up)).then_some(ChangeLayout { datacenter, edits, gone, step });
        }
        let mut edits = self.wanted(dc, up);
        if edits.is_empty() {
            edits.push(self.wanted_replicas(dc, up)?);
        }
        let is_gone =
            |node: &&NodeInfo| self.wishes.removed.contains_key(&node.id) && knows(up, node);
        let gone = topology.nodes_in(dc.id).filter(is_gone).map(|node| node.name.clone()).collect();
        Some(ChangeLayout { datacenter, edits, gone, step })
    }

    fn is_dead(&self, dc: DcId) -> bool {
        self.cluster.topology.nodes_in(dc).all(|node| self.wishes.removed.contains_key(&node.id))
    }

    /// Whether anybody knows that a node is to give its vnodes away.
    pub(super) fn has_left(&self, id: NodeId) -> bool {
        self.says_anybody(id, |leaves| leaves != Some(false))
            || self.cluster.topology.dc_of(id).is_some_and(|dc| self.is_dead(dc))
    }

    /// Whether anybody knows that a node is to have its share.
    pub(crate) fn has_joined(&self, id: NodeId) -> bool {
        self.says_anybody(id, |leaves| leaves == Some(false))
    }

    /// Whether anybody knows something of a node: that it leaves or does not, or that it is none of its
    /// datacenter's.
    fn says_anybody(&self, id: NodeId, is_so: impl Fn(Option<bool>) -> bool) -> bool {
        let Some(dc) = self.cluster.topology.dc_of(id) else { return false };
        self.machines.values().filter_map(Machine::up).any(|up| {
            let known = up.node.layouts(dc);
            known.is_some_and(|it| is_so(it.layouts.nodes().get(&id).map(|node| node.leaves)))
        })
    }

    /// Whether anybody knows that a datacenter has, or is about to have, fewer replicas than the shape says.
    pub(super) fn has_fewer(&self, dc: DcId) -> bool {
        let most = self.cluster.replicas_in(dc);
        self.machines.values().filter_map(Machine::up).any(|up| {
            up.node.layouts(dc).is_some_and(|known| {
                known.layouts.keyspaces().values().any(|layout| layout.replicas() != Some(most))
            })
        })
    }

    /// Tells of those whom all have forgotten by now.
    pub(super) fn note_forgotten(&mut self) {
        let up: Vec<&Up> = self.machines.values().filter_map(Machine::up).collect();
        let is_forgotten = |id: NodeId| {
            let node = self.cluster.topology.node(id);
            !up.is_empty() && node.is_some_and(|node| !up.iter().any(|up| knows(up, node)))
        };
        let forgotten =
            self.wishes.removed.iter().filter(|(id, told)| !**told && is_forgotten(**id));
        for node in forgotten.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.wishes.removed.insert(node, true);
            self.record.tell(What::Forgotten { node });
        }
    }

    /// What is to be otherwise with the nodes of a datacenter, by what one of them knows.
    fn wanted(&self, dc: &DcInfo, up: &Up) -> Vec<LayoutEdit> {
        let known = up.node.layouts(dc.id);
        let are_settled = known
            .as_ref()
            .is_some_and(|it| it.layouts.keyspaces().values().all(|layout| layout.is_settled()));
        let is_founder = |node: &NodeInfo| self.cluster.is_founder(node.id);
        // Whether it leaves; `None` if it is none of the datacenter's.
        let leaves = |node: &NodeInfo| match &known {
            Some(known) => known.layouts.nodes().get(&node.id).map(|node| node.leaves),
            None => is_founder(node).then_some(false),
        };
        let is_new = |node: &&NodeInfo| {
            let has_come = self.machines.get(&node.id).is_some_and(|machine| !machine.awaited);
            has_come
                && !is_founder(node)
                && leaves(node).is_none()
                && !self.wishes.is_to_go(node.id)
        };
        let mut new = self.cluster.topology.nodes_in(dc.id).filter(is_new).peekable();
        let mut edits = Vec::new();
        for node in self.cluster.topology.nodes_in(dc.id) {
            let (name, goes) = (node.name.clone(), self.wishes.is_to_go(node.id));
            let is_removed = self.wishes.removed.contains_key(&node.id);
            edits.extend(match leaves(node) {
                Some(false) if goes => Some(match new.next_if(|_| is_removed) {
                    Some(by) => {
                        LayoutEdit::Replace { node: name, by: by.name.clone(), new: told_of(by) }
                    }
                    None => LayoutEdit::Leave(name),
                }),
                Some(true) if is_removed && are_settled => Some(LayoutEdit::Forget(name)),
                Some(true) if !goes => Some(LayoutEdit::Join { node: name, new: None }),
                None if !goes && is_founder(node) => {
                    Some(LayoutEdit::Join { node: name, new: None })
                }
                _ => None,
            });
        }
        edits.extend(
            new.map(|node| LayoutEdit::Join { node: node.name.clone(), new: told_of(node) }),
        );
        edits
    }

    /// A keyspace that is to have another number of replicas in a datacenter, by what a node knows.
    fn wanted_replicas(&self, dc: &DcInfo, up: &Up) -> Option<LayoutEdit> {
        let has_fewer = self.wishes.fewer.values().any(|it| *it == dc.id);
        let replicas = self.wishes.replicas.unwrap_or_else(|| self.cluster.replicas_in(dc.id));
        let replicas = replicas.saturating_sub(u8::from(has_fewer));
        let catalog = up.node.store().catalog();
        let now = |it: &&KeyspaceDef| it.replicas().get(&dc.name).copied().unwrap_or(0);
        let other = catalog.keyspaces().find(|it| now(it) != replicas)?;
        Some(LayoutEdit::Replicas { keyspace: other.name.clone(), replicas })
    }
}

/// What an operator tells the cluster of a node that is new to it.
fn told_of(node: &NodeInfo) -> Option<NewNode> {
    let (number, rack, address) = (node.id.0, node.rack.clone(), node.name.clone());
    Some(NewNode { number, rack, address })
}

/// Whether the datacenter has as many replicas of each keyspace as are wanted, by what a node knows.
fn has_as_many_as_wanted(dc: &DcInfo, up: &Up) -> bool {
    let (known, catalog) = (up.node.layouts(dc.id), up.node.store().catalog());
    // Those that nobody changed have what they began with.
    catalog.keyspaces().filter(|keyspace| keyspace.wanted.is_some()).all(|keyspace| {
        let layout = known.as_ref().and_then(|it| it.layouts.keyspaces().get(&keyspace.id));
        let wanted = keyspace.replicas().get(&dc.name).copied();
        let began = keyspace.replication.get(&dc.name).copied();
        layout.map_or(began, |layout| layout.replicas()) == wanted
    })
}

fn is_removed(dc: &DcInfo, up: &Up) -> bool {
    up.node.store().catalog().datacenters().any(|it| it.name == dc.name && it.removed)
}

/// Whether a node has yet to forget another one.
fn knows(up: &Up, node: &NodeInfo) -> bool {
    let known = up.node.layouts(node.dc);
    known.is_none_or(|known| known.layouts.nodes().contains_key(&node.id))
}
