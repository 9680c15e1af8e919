//! Tombstone garbage collection: gathers stability reports and collects the tombstones that all
//! replicas have durably.

mod backlog;
mod stability;
mod tending;
mod typed;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use futures::future::join_all;
use meridian_crdt::{Actor, Evidence, Promise};
use meridian_node::forgetting::{VnodeName, Work};
use meridian_node::{Forgetting, ForgettingAction, ForgettingEvent, ForgettingOptions};
use meridian_store::{Collected, Collecting, PagePosition, Reclaimed, Reclaiming, Store};
use meridian_types::{ConflictPolicy, KeyspaceId, Millis, NodeId, VnodeId};
use tokio::sync::oneshot;

pub(crate) use self::backlog::GcBacklog;
pub(crate) use self::stability::ask_stability;
pub(crate) use self::tending::DueIndexUpkeep;
pub(crate) use self::typed::Replicate;
use super::PendingFloor;
use crate::cluster::ClusterView;
use crate::env::{Alarm, Env, Health, Spawner, millis, spawner};
use crate::load::Load;
use crate::net::Rpc;

/// How long a replica may take to send its stability report.
const TELL_TIMEOUT_MS: u64 = 10_000;

/// The rows visited without a pause: a few milliseconds of CPU.
const ROWS_A_PART: usize = 1_000;

/// The pause after them in milliseconds, which holds a pass to a fifth of a CPU until there is a
/// backlog.
const PART_PAUSE_MS: u64 = 20;

/// Collects tombstones that every replica has stored durably.
pub(crate) struct TombstoneGc {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) health: Arc<Health>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) load: Arc<Load>,
    pub(crate) floor: Arc<PendingFloor>,
    pub(crate) backlog: Arc<GcBacklog>,
}

impl TombstoneGc {
    /// Runs for as long as the node does.
    pub(crate) async fn run(self: Arc<Self>, writes: Arc<dyn Replicate>) {
        let settings = self.env.options().forgetting;
        if !settings.enabled {
            return;
        }
        self.store.record_counter_history();
        self.env.clock().confirmed().await;
        let options = ForgettingOptions {
            interval_ms: millis(settings.every),
            part_pause_ms: PART_PAUSE_MS,
            seed: self.env.random(),
        };
        let machine = Forgetting::new(options, self.env.now());
        let (others, parted, sweeps, floors, pending_since, at, written) = Default::default();
        let mut round = Round {
            gc: self,
            writes,
            machine,
            others,
            parted,
            sweeps,
            floors,
            pending_since,
            at,
            written,
        };
        let mut alarm = Alarm::new(Arc::clone(round.gc.env.host()));
        loop {
            alarm.until(round.machine.next_wakeup()).await;
            round.tell(ForgettingEvent::TimePassed).await;
        }
    }
}

spawner!(TombstoneGc);

/// The collection machine and the state of its round.
struct Round {
    gc: Arc<TombstoneGc>,
    writes: Arc<dyn Replicate>,
    machine: Forgetting,
    /// The other replicas of the vnodes in this round.
    others: BTreeMap<VnodeName, Vec<NodeId>>,
    /// The closed timestamps of former owners that have written to these vnodes.
    parted: BTreeMap<VnodeName, Vec<(Actor, Promise)>>,
    /// The sweep reports of the other replicas.
    sweeps: BTreeMap<VnodeName, Vec<Evidence>>,
    /// The last [floor](PendingFloor) that each other node reported. It holds while the node is down.
    floors: BTreeMap<NodeId, Millis>,
    /// The lowest floor of all nodes before this round's stability reports were requested.
    pending_since: Millis,
    /// Where each unfinished pass continues.
    at: BTreeMap<VnodeName, PagePosition>,
    /// [`Store::writes_with_garbage`] after the last part.
    written: u64,
}

impl Round {
    /// Steps the machine and performs its actions until it has none left.
    async fn tell(&mut self, event: ForgettingEvent) {
        let (mut actions, mut parts) = (VecDeque::from(self.step(event)), Vec::new());
        while !actions.is_empty() || !parts.is_empty() {
            let Some(action) = actions.pop_front() else {
                for event in self.collect_all(std::mem::take(&mut parts)).await {
                    actions.extend(self.step(event));
                }
                continue;
            };
            let event = match action {
                ForgettingAction::Find { after, limit } => {
                    let found = self.find(after, limit);
                    self.ask_floors().await;
                    self.ask_parted().await;
                    found
                }
                ForgettingAction::Ask { peer, keyspace, vnodes } => {
                    let vnodes = self.ask(peer, keyspace, vnodes).await;
                    for (vnode, report) in self.gc.ask_sweeps(peer, keyspace, &vnodes).await {
                        self.sweeps.entry((keyspace, vnode)).or_default().push(report);
                    }
                    ForgettingEvent::Told { peer, keyspace, vnodes }
                }
                ForgettingAction::Collect { vnode, first } => {
                    parts.push((vnode, self.at.remove(&vnode).filter(|_| !first)));
                    continue;
                }
                ForgettingAction::Drop { vnode: (keyspace, vnode) } => {
                    self.gc.store.drop_evidence(keyspace, vnode);
                    continue;
                }
            };
            actions.extend(self.step(event));
        }
    }

    fn step(&mut self, event: ForgettingEvent) -> Vec<ForgettingAction> {
        let (mut actions, now) = (Vec::new(), self.gc.env.now());
        self.machine.step(event, now, &mut actions);
        self.gc.backlog.note_pace(&self.machine, now);
        actions
    }

    fn find(&mut self, after: Option<VnodeName>, limit: usize) -> ForgettingEvent {
        self.sweeps.clear();
        self.written = self.gc.store.writes_with_garbage();
        let max_skew_ms = millis(self.gc.env.options().forgetting.max_skew);
        let expired = Collecting::expired(self.gc.env.wall(), max_skew_ms);
        let found = self.gc.store.due_vnodes(after, limit, expired);
        let next = if found.len() < limit { None } else { found.last().copied() };
        let with_others = |vnode| Some((vnode, self.gc.cluster.reachable_others(vnode)?));
        self.others = found.into_iter().filter_map(with_others).collect();
        let vnodes = self.others.iter().map(|(vnode, others)| (*vnode, others.clone())).collect();
        ForgettingEvent::Found { vnodes, next }
    }

    /// Learns since when any node holds undelivered writes, if the round includes an LWW table.
    async fn ask_floors(&mut self) {
        let gc = Arc::clone(&self.gc);
        let is_due = |keyspace| self.others.keys().any(|(due, _)| *due == keyspace);
        let catalog = gc.store.catalog();
        let mut lww = catalog.tables().filter(|it| it.options.policy == ConflictPolicy::Lww);
        self.pending_since = Millis(0);
        if !lww.any(|table| is_due(table.keyspace)) {
            return;
        }
        let members: Vec<NodeId> = gc.cluster.others().map(|peer| peer.id).collect();
        let live = members.iter().filter(|node| gc.cluster.is_alive(**node));
        let rpc = &gc.rpc;
        let asks =
            live.map(|&node| async move { Some((node, PendingFloor::ask(rpc, node).await?)) });
        let asks: Vec<_> = asks.collect();
        self.floors.extend(join_all(asks).await.into_iter().flatten());
        self.floors.retain(|node, _| members.contains(node));
        let floors = members.iter().map(|node| self.floors.get(node).copied().unwrap_or_default());
        self.pending_since = floors.fold(gc.floor.since(), Millis::min);
    }

    /// Asks the former owners that have written to these vnodes. One that does not answer blocks
    /// collection on LWW tables only.
    async fn ask_parted(&mut self) {
        let gc = Arc::clone(&self.gc);
        let mut asks: BTreeMap<(NodeId, KeyspaceId), Vec<VnodeId>> = BTreeMap::new();
        for (&(keyspace, vnode), others) in &self.others {
            let clock = gc.store.clock(keyspace, vnode);
            let writers: BTreeSet<NodeId> =
                clock.dots().actors().map(|(life, _)| life.node).collect();
            let holds = |node: &NodeId| *node == gc.env.id() || others.contains(node);
            for writer in
                writers.into_iter().filter(|node| !holds(node) && gc.cluster.is_alive(*node))
            {
                asks.entry((writer, keyspace)).or_default().push(vnode);
            }
        }
        self.parted.clear();
        for ((writer, keyspace), vnodes) in asks {
            let told = ask_stability(&gc.cluster, &gc.rpc, writer, keyspace, vnodes).await;
            // Under another layout the node might be a replica.
            let told = told.filter(|told| gc.cluster.layout_of(keyspace) == Some(told.layout));
            for (vnode, evidence) in told.into_iter().flat_map(|told| told.vnodes) {
                self.parted.entry((keyspace, vnode)).or_default().extend(evidence.promises);
            }
        }
    }

    /// Requests a stability report, and returns the vnodes that it covers.
    async fn ask(&self, peer: NodeId, keyspace: KeyspaceId, vnodes: Vec<VnodeId>) -> Vec<VnodeId> {
        let asked = self.gc.store.asking(peer);
        let told = ask_stability(&self.gc.cluster, &self.gc.rpc, peer, keyspace, vnodes).await;
        let Some(told) = told else { return Vec::new() };
        let heard = told.vnodes.into_iter().map(|(vnode, evidence)| {
            self.gc.store.hear(asked, keyspace, vnode, told.layout, evidence);
            vnode
        });
        heard.collect()
    }

    /// Runs a part of the passes of several vnodes at once.
    async fn collect_all(
        &mut self,
        parts: Vec<(VnodeName, Option<PagePosition>)>,
    ) -> Vec<ForgettingEvent> {
        let vnodes = Vec::from_iter(parts.iter().map(|(vnode, _)| *vnode));
        let running = Vec::from_iter(parts.into_iter().map(|(vnode, at)| self.collect(vnode, at)));
        let done = join_all(running).await;
        let written = self.gc.store.writes_with_garbage();
        let added = written.saturating_sub(std::mem::replace(&mut self.written, written));
        let (added, mut events) = (added.div_ceil(vnodes.len().max(1) as u64), Vec::new());
        for (vnode, done) in vnodes.into_iter().zip(done) {
            let Reclaimed { collected, written, is_retiring, visited, waiting, .. } =
                done.unwrap_or_default();
            let Collected { entries, left, next, .. } = collected;
            let (more, settled) = (next.is_some(), visited.saturating_sub(waiting));
            self.at.extend(next.map(|next| (vnode, next)));
            // Progress of any kind keeps the vnode from being put off for longer.
            let entries = entries + written.len() as u64 + u64::from(is_retiring);
            let work = Work { settled, waiting, added };
            events.push(ForgettingEvent::Collected { vnode, work, entries, left, more });
        }
        events
    }

    async fn collect(&self, name: VnodeName, after: Option<PagePosition>) -> Option<Reclaimed> {
        let ((keyspace, vnode), gc) = (name, Arc::clone(&self.gc));
        let (others, layout) = (self.others.get(&name)?.clone(), gc.cluster.layout_of(keyspace)?);
        let max_skew_ms = millis(gc.env.options().forgetting.max_skew);
        let parted = self.parted.get(&name).cloned().unwrap_or_default();
        let reports = self.sweeps.get(&name).cloned().unwrap_or_default();
        let (rewrites, pending_since) = (gc.rewrites(name), self.pending_since);
        let (sender, receiver) = oneshot::channel();
        let job = move || {
            let part = Collecting {
                keyspace,
                vnode,
                others: &others,
                layout,
                parted: &parted,
                after,
                rows: ROWS_A_PART,
                max_skew_ms,
                now: gc.env.wall(),
            };
            let reclaiming = Reclaiming { reports: &reports, rewrites, pending_since };
            // The node may have stopped waiting.
            drop(sender.send(gc.store.reclaim(&part, reclaiming)));
        };
        // Clients wait only for this node's work, never for a replica that may have died.
        let brake = self.machine.slows_writes().then(|| self.gc.load.brake.hold());
        match self.machine.is_urgent() {
            // Background threads yield to clients, which a backlog cannot afford.
            true => self.gc.block_in_front(job),
            false => self.gc.host().block(Box::new(job)),
        }
        let done = receiver.await.ok()?;
        drop(brake);
        let done = done.inspect_err(|error| self.gc.health.note_storage_error(error)).ok()?;
        typed::replicate(&self.writes, &done).await;
        Some(done)
    }
}
