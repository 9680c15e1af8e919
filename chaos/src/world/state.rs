//! What replicas store, looked at from outside.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use meridian_crdt::typed::{Head, Mask};
use meridian_crdt::{Actor, VnodeClock};
use meridian_runtime::Node;
use meridian_service::{AcceptLoss, CallContext, Request, Service};
use meridian_store::KnownWrite;
use meridian_types::{
    KeyspaceId, Millis, NodeId, ReadClass, RequestId, RowKey, VnodeId, VnodeKind,
};

use super::World;
use super::machine::Up;
use crate::history::{
    Backlog, Final, HintTally, Key, KeyRow, ReplicaState, Sample, VnodeState, What,
};
use crate::sim::{Micros, NodeClock};

/// How long an operator waits for an answer.
const OPERATOR_WAITS: Duration = Duration::from_secs(1);

fn store_clock(up: &Up, (keyspace, vnode): (KeyspaceId, VnodeId)) -> Arc<VnodeClock> {
    up.node.store().clock(keyspace, vnode)
}

/// The dots that a replica has applied; `None` where a record cannot be read.
pub(super) fn applied(up: &Up, place: (KeyspaceId, VnodeId)) -> Option<Arc<VnodeClock>> {
    let clock = store_clock(up, place);
    if clock.dots().closings().next().is_none() {
        return Some(clock);
    }
    Some(Arc::new(up.node.store().applied(place.0, place.1).ok()?.into()))
}

/// The actors that a clock counts, and those that a reader of a row is given.
fn counted(clock: &VnodeClock, vnode: &VnodeState) -> BTreeSet<Actor> {
    let given = vnode.rows.values().map(|row| row.reader_context(clock));
    let given: Vec<Actor> = given
        .flat_map(|seen| seen.dots().actors().map(|(actor, _)| actor).collect::<Vec<_>>())
        .collect();
    clock.dots().actors().map(|(actor, _)| actor).chain(given).collect()
}

impl World {
    /// What every replica stores now.
    #[must_use]
    pub fn final_state(&self) -> Final {
        let at = self.agenda.now();
        let replica = |(&id, machine): (&NodeId, &super::Machine)| {
            let mut state = ReplicaState { sound: machine.is_whole(), ..ReplicaState::default() };
            for &place in self.cluster.vnodes.keys() {
                if let Some(up) = machine.up().filter(|up| self.holds(up, place)) {
                    let own = self.cluster.place_on(&up.node, place);
                    state.sound &= match up.node.store().standing(own.0, own.1).kind() {
                        VnodeKind::Sound => true,
                        // Bootstrap needs every replica. The data must be right without it too.
                        VnodeKind::Fresh => machine.bootstrapping && self.misses_a_lost_member(up),
                        VnodeKind::Suspect | VnodeKind::Rebuilding => false,
                    };
                    match self.vnode_state(up, place) {
                        Some(read) => {
                            let counted = counted(&store_clock(up, own), &read);
                            state.counted.extend(counted.into_iter().map(|actor| (place, actor)));
                            state.vnodes.insert(place, read);
                        }
                        None => state.sound = false,
                    }
                }
            }
            (id, state)
        };
        let there = self.machines.iter().filter(|(_, machine)| !machine.awaited);
        let replicas = there.map(replica).collect();
        Final { at, wall: NodeClock::default().wall(at), replicas }
    }

    /// Whether a node has failed for good, and has not been removed.
    fn misses_a_lost_member(&self, up: &Up) -> bool {
        self.machines.values().any(|machine| machine.gone)
            && !up.node.condition().unreachable.is_empty()
    }

    /// Reports the typed deltas that a replica minted and never sent. One that spreads only by
    /// anti-entropy is in no replica write, and its value does not name its write.
    fn find_untraced(&self, up: &Up, place: (KeyspaceId, VnodeId), key: Key) {
        let store = up.node.store();
        for write in self.record.untraced(key) {
            // At time 0 the lookup expires nothing, and so leaves the node as it was.
            let (known, _) =
                store.recall_command((key.table, &key.to_bytes(), write.write_id()), Millis(0));
            let Some(KnownWrite::Group(group)) = known else { continue };
            for (_, delta) in group.deltas.iter().filter(|(row, _)| row.key == key.name()) {
                let dot = delta.entry.dot;
                let has_received = |(node, other): (NodeId, &Up)| {
                    node != dot.actor.node
                        && store_clock(other, self.cluster.place_on(&other.node, place))
                            .contains(dot)
                };
                if dot.actor == store.actor() && self.holders(place).any(has_received) {
                    self.record.found_replicated(key, write, delta);
                }
            }
        }
    }

    /// Clock and rows of a vnode, of one instant; `None` where a row cannot be read.
    fn vnode_state(&self, up: &Up, place: (KeyspaceId, VnodeId)) -> Option<VnodeState> {
        let (keyspace, vnode) = self.cluster.place_on(&up.node, place);
        let store = up.node.store();
        let (mut rows, mut cleared) = (BTreeMap::new(), Mask::default());
        // The first row of a typed key comes before the others.
        for &key in self.cluster.vnodes.get(&place).into_iter().flatten() {
            let row = RowKey { keyspace, table: key.table, vnode, key: key.name() };
            let mut row = store.read(&row).ok()?.row;
            self.find_untraced(up, place, key);
            for entry in row.entries() {
                self.record.found(key, entry);
            }
            match key.row {
                KeyRow::Only => {}
                KeyRow::Head => cleared = Mask::from(Head::of(row.entries()).ok()?.cleared),
                // Replicas forget at different times what was deleted with the key.
                KeyRow::Element(_) => row = cleared.left_of(&row),
            }
            if !row.is_empty() {
                rows.insert(key, row);
            }
        }
        Some(VnodeState { clock: applied(up, (keyspace, vnode))?, rows })
    }

    /// Looks at what changed since the last look, and tells the checks.
    pub(super) fn look(&mut self) {
        let mut changed = BTreeSet::new();
        for (&id, machine) in &self.machines {
            let before = self.looked.entry(id).or_default();
            let Some(up) = machine.up() else {
                before.clear();
                continue;
            };
            let last = Some(up.node.store().latest().seqno());
            if up.looked_at.replace(last) == last {
                continue;
            }
            before.resize_with(self.cluster.vnodes.len(), Arc::default);
            for (place, before) in self.cluster.vnodes.keys().zip(before) {
                let clock = store_clock(up, self.cluster.place_on(&up.node, *place));
                let is_same =
                    Arc::ptr_eq(before, &clock) || (before.is_empty() && clock.is_empty());
                if !is_same {
                    *before = clock;
                    changed.insert(*place);
                }
            }
        }
        if !changed.is_empty() {
            let wall = NodeClock::default().wall(self.agenda.now());
            let vnodes = changed.into_iter().map(|place| (place, self.replicas_of(place)));
            let vnodes = vnodes.collect();
            self.record.tell(What::Sampled(Sample { wall, vnodes }));
        }
        self.record.tell_sent();
        self.change_owners();
        self.repeat_split();
        self.note_forgotten();
        self.note_recovered();
        for (&id, machine) in &self.machines {
            if let Some(up) = machine.up() {
                self.count_hints(id, up);
                self.hear_alarm(id, up);
                self.hear_lags(id, up);
                if self.healing {
                    self.see_backlog(id, up);
                    self.accept_loss(id, up);
                }
            }
        }
    }

    /// Reports the nodes whose replicas all serve reads at every level again.
    fn note_recovered(&mut self) {
        for (&node, machine) in self.machines.iter_mut().filter(|(_, it)| it.recovering) {
            let Some(up) = machine.up() else { continue };
            let is_intact = |&place: &(KeyspaceId, VnodeId)| {
                let (keyspace, vnode) = self.cluster.place_on(&up.node, place);
                let answers = |class| up.node.store().standing(keyspace, vnode).answers(class);
                !up.node.holds(keyspace, vnode) || ReadClass::EVERY.into_iter().all(answers)
            };
            if self.cluster.vnodes.keys().all(is_intact) {
                (machine.recovering, machine.bootstrapping) = (false, false);
                self.record.tell(What::Recovered { node });
            }
        }
    }

    /// What an operator does who is told that no replica is left that lost nothing.
    fn accept_loss(&self, id: NodeId, up: &Up) {
        let lost = up.node.condition().lost;
        // What may still heal by itself is not given up.
        if lost.stuck == 0 || lost.stuck < lost.vnodes {
            return;
        }
        let owner = self.machines.get(&id).and_then(super::Machine::owner);
        let Some((owner, info)) = owner.zip(self.cluster.topology.node(id)) else { return };
        for keyspace in up.node.store().catalog().keyspaces() {
            let (node, keyspace) = (info.name.clone(), keyspace.name.clone());
            let accept = Request::AcceptLoss(AcceptLoss { node, keyspace, vnodes: Vec::new() });
            let context =
                CallContext { id: RequestId::from_bytes([0; 16]), timeout: OPERATOR_WAITS };
            let node = Arc::clone(&up.node);
            self.executor.spawn(owner, async move {
                // What it did not do is asked for again at the next look.
                drop(node.call(context, accept).await);
            });
        }
    }

    fn replicas_of(&self, place: (KeyspaceId, VnodeId)) -> BTreeMap<NodeId, VnodeState> {
        let sound = |(id, up): (NodeId, &Up)| {
            self.machines.get(&id).filter(|machine| machine.is_whole())?;
            // Of what it may have lost its rows may know more than its clock.
            let (keyspace, vnode) = self.cluster.place_on(&up.node, place);
            let standing = up.node.store().standing(keyspace, vnode);
            let unproven = standing.kind().is_unproven();
            if unproven { None } else { Some((id, self.vnode_state(up, place)?)) }
        };
        self.holders(place).filter_map(sound).collect()
    }

    /// One account for all targets: the log keeps no others.
    fn count_hints(&self, node: NodeId, up: &Up) {
        if up.node.hints_queued() > 0 {
            return;
        }
        let (counters, counts) = (up.node.hints().counters(), up.node.hints().counts());
        let tally = HintTally {
            found: counters.found,
            stored: counters.stored,
            delivered: counters.delivered,
            superseded: counters.superseded,
            expired: counters.expired,
            dropped: counters.dropped,
            damaged: counters.damaged,
            pending: counts.values().sum(),
        };
        if tally != HintTally::default() {
            self.record.tell(What::HintsCounted { node, target: node, tally });
        }
    }

    fn hear_lags(&self, node: NodeId, up: &Up) {
        for (source, lag) in up.node.replication_lags() {
            let lag = lag.and_then(|it| u64::try_from(it.as_micros()).ok());
            let Some(until) = lag.and_then(|it| self.agenda.now().0.checked_sub(it)).map(Micros)
            else {
                continue;
            };
            if up.complete.borrow_mut().insert(source, until) != Some(until) {
                self.record.tell(What::Complete { node, source, until });
            }
        }
    }

    fn hear_alarm(&self, node: NodeId, up: &Up) {
        let found = up.node.verified().found;
        let rows = found - up.alarms.replace(found);
        if rows > 0 {
            self.record.tell(What::Alarmed { node, rows });
        }
    }

    /// Whether everything is as it will be for ever: every node that comes back is back, sound and
    /// done, all replicas of a vnode have the same clock, and nobody asks for anything.
    #[must_use]
    pub fn is_at_rest(&self) -> bool {
        let stay = || self.machines.iter().filter(|(_, machine)| !machine.gone && !machine.awaited);
        let done = |up: &Up| {
            let left = Backlog { requests: 0, ..self.backlog(&up.node) };
            let store = up.node.store();
            left.is_empty()
                && up.node.hints_queued() == 0
                && up.node.verified().left == 0
                && !store.has_reservations()
        };
        stay().all(|(_, machine)| machine.is_whole() && machine.up().is_some_and(done))
            && self.executor.tasks_of_clients() == 0
            && self.splits_are_done()
            && self.owners_are_settled()
            && self.holders_agree()
    }

    fn see_backlog(&self, node: NodeId, up: &Up) {
        if let Some(why) = up.node.condition().failure {
            self.record.tell(What::Unsound { node, why });
        }
        self.record.tell(What::BacklogSeen { node, backlog: self.backlog(&up.node) });
    }

    fn backlog(&self, node: &Node) -> Backlog {
        let condition = node.condition();
        let gone = self.machines.values().filter(|machine| machine.gone).count() as u64;
        Backlog {
            links_down: (condition.unreachable.len() as u64).saturating_sub(gone),
            hints: condition.hints,
            intents: node.hints().counters().intents,
            batches: node.open_batches(),
            requests: condition.in_flight.0 as u64,
            differing: node.differing_vnodes(),
            unsound: if gone == 0 { condition.lost.vnodes as u64 } else { 0 },
        }
    }
}
