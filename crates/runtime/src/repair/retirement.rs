//! Retires the ended incarnations of this node and of former owners. This module carries the
//! retirement machine's questions and verdicts to the replicas.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use meridian_crdt::Actor;
use meridian_node::{Closing, ClosingAction, ClosingEvent, ClosingOptions};
use meridian_repair::message::{RepairReply, RepairRequest};
use meridian_store::{Store, StoreError};
use meridian_types::{
    Asked, EndedLives, Incarnation, KeyspaceId, Lives, Mutation, NodeId, VnodeId, broken,
};

use crate::cluster::ClusterView;
use crate::env::{Alarm, Env, Health, Spawner, millis, spawner};
use crate::net::Rpc;
use crate::replica::Votes;

/// How long a replica may take to fence incarnations and sync the fence.
const FENCE_TIMEOUT_MS: u64 = 10_000;

/// The nodes and incarnations that were up during the previous pass. Retirement involves only
/// these, because a node that has just returned still has hints to receive.
#[derive(Clone, Debug, Default)]
struct StableNodes {
    before: BTreeMap<NodeId, Incarnation>,
    now: BTreeMap<NodeId, Incarnation>,
    /// Nodes that have written to local vnodes but were not members during the previous pass:
    /// removed, or too new to be known.
    strangers: BTreeSet<NodeId>,
}

impl StableNodes {
    fn look(&mut self, retirement: &ActorRetirement) {
        let nodes = retirement.cluster.node_ids();
        let there = nodes.filter(|node| retirement.cluster.is_alive(*node));
        let there =
            there.filter_map(|node| Some((node, retirement.rpc.incarnation_of(node)?))).collect();
        self.before = std::mem::replace(&mut self.now, there);
    }

    fn has(&self, node: NodeId) -> bool {
        self.now.get(&node).is_some_and(|life| self.before.get(&node) == Some(life))
    }

    /// The incarnations that this node may retire. A member's latest incarnation stays open,
    /// because it continues after a clean shutdown. That of a removed node does not, even if the
    /// node rejoins.
    fn ended(&mut self, retirement: &ActorRetirement) -> Vec<EndedLives> {
        let mut writers = retirement.store.writers();
        writers.entry(retirement.env.id()).or_default();
        let is_stranger = |node: &NodeId| retirement.cluster.topology().node(*node).is_none();
        let strangers = writers.keys().copied().filter(is_stranger).collect();
        let strangers_before = std::mem::replace(&mut self.strangers, strangers);
        // The next incarnation sorts after this one as long as the clock skew stays within the
        // limit.
        let settled = 2 * millis(retirement.env.options().forgetting.max_skew);
        let has_settled = |life: &Incarnation| life.began().plus(settled) <= retirement.env.wall();
        let ended = |(node, known): (NodeId, Incarnation)| {
            if node == retirement.env.id() {
                return Some(retirement.store.ended_lives());
            }
            if is_stranger(&node) {
                let is_forgotten = strangers_before.contains(&node) && has_settled(&known);
                return is_forgotten.then_some(EndedLives { node, last: known });
            }
            let present = self.now.get(&node).copied().filter(|_| self.has(node));
            let life = present.filter(has_settled)?;
            Some(EndedLives { node, last: Incarnation(life.0.saturating_sub(1)) })
        };
        writers.into_iter().filter_map(ended).collect()
    }
}

/// The inputs of a pass over the vnodes.
#[derive(Clone, Debug)]
struct Walk {
    steady: StableNodes,
    /// The incarnations being retired. Each pass takes another node that has some.
    of: EndedLives,
}

impl Walk {
    /// Moves on to the next pass.
    fn next(mut self, retirement: &ActorRetirement) -> Self {
        self.steady.look(retirement);
        let (before, behind): (Vec<_>, Vec<_>) =
            self.steady.ended(retirement).into_iter().partition(|ended| ended.node <= self.of.node);
        let mut in_turn = behind.into_iter().chain(before);
        let has_any = |of: &EndedLives| {
            let found = retirement.store.closable(*of, None, usize::MAX);
            found.into_iter().any(|vnode| self.with_replicas(retirement, *of, vnode).is_some())
        };
        self.of = in_turn.find(has_any).unwrap_or_else(|| retirement.store.ended_lives());
        self
    }

    /// All replicas of a vnode, if each has been up long enough and this node is responsible for
    /// the retirement.
    fn with_replicas(
        &self,
        retirement: &ActorRetirement,
        of: EndedLives,
        vnode: (KeyspaceId, VnodeId),
    ) -> Option<((KeyspaceId, VnodeId), Vec<NodeId>)> {
        let mut replicas = retirement.cluster.reachable_others(vnode)?;
        let is_first = replicas.iter().all(|other| retirement.env.id() < *other);
        let is_due = of.node == retirement.env.id() || (is_first && !replicas.contains(&of.node));
        replicas.push(retirement.env.id());
        let are_steady = replicas.iter().all(|node| self.steady.has(*node));
        (is_due && are_steady).then_some((vnode, replicas))
    }
}

/// Retires ended incarnations from vnode clocks.
pub(crate) struct ActorRetirement {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) health: Arc<Health>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) votes: Arc<Votes>,
}

impl ActorRetirement {
    /// Runs for the node's lifetime if tombstone collection is enabled. Collection on LWW tables
    /// waits for retirement.
    pub(crate) async fn run(self: Arc<Self>) {
        let settings = self.env.options().forgetting;
        if !settings.enabled || broken(Mutation::KeepEndedLives) {
            return;
        }
        self.env.clock().confirmed().await;
        let options = ClosingOptions {
            // The next incarnation sorts after this one as long as the clock skew stays within the
            // limit.
            first_ms: 2 * millis(settings.max_skew),
            interval_ms: millis(settings.every),
            seed: self.env.random(),
        };
        let mut machine = Closing::new(options, self.env.now());
        let mut alarm = Alarm::new(Arc::clone(self.env.host()));
        let mut walk = Walk { steady: StableNodes::default(), of: self.store.ended_lives() };
        // Otherwise the first pass would only find out which nodes are up.
        self.env.pause(options.first_ms).await;
        walk.steady.look(&self);
        loop {
            alarm.until(machine.next_wakeup()).await;
            let mut events = VecDeque::from([ClosingEvent::TimePassed]);
            while let Some(event) = events.pop_front() {
                let mut actions = Vec::new();
                machine.step(event, self.env.now(), &mut actions);
                for action in actions {
                    events.extend(self.perform(&mut walk, action).await);
                }
            }
        }
    }

    async fn perform(
        self: &Arc<Self>,
        walk: &mut Walk,
        action: ClosingAction,
    ) -> Option<ClosingEvent> {
        match action {
            ClosingAction::Find { after, limit } => {
                if after.is_none() {
                    let before = walk.clone();
                    let next = self.off_thread(move |this| before.next(this));
                    *walk = next.await.unwrap_or_else(|_aborted| walk.clone());
                }
                let of = walk.of;
                let found = self.off_thread(move |this| this.store.closable(of, after, limit));
                let found = found.await.unwrap_or_default();
                let next = if found.len() < limit { None } else { found.last().copied() };
                let with_replicas = |vnode| walk.with_replicas(self, of, vnode);
                let vnodes = found.into_iter().filter_map(with_replicas).collect();
                Some(ClosingEvent::Found { vnodes, next })
            }
            ClosingAction::Ask { replica, keyspace, vnodes, how } => {
                let lives = self.ask_lives(replica, walk.of, (keyspace, vnodes), how).await;
                Some(ClosingEvent::Reported { replica, keyspace, lives })
            }
            ClosingAction::End { replica, keyspace, vnodes, round, verdict } => {
                let (of, last) = self.named(walk.of);
                let end = RepairRequest::EndRound { of, keyspace, vnodes, last, round, verdict };
                // A replica that misses this learns of a retirement through a pull, and of a lifted
                // fence in the next round.
                self.lives_of(replica, end).await;
                None
            }
        }
    }

    async fn ask_lives(
        self: &Arc<Self>,
        replica: NodeId,
        ended: EndedLives,
        (keyspace, vnodes): (KeyspaceId, Vec<VnodeId>),
        how: Asked,
    ) -> Vec<(VnodeId, Lives)> {
        let Some(layout) = self.cluster.layout_of(keyspace) else { return Vec::new() };
        let (of, last) = self.named(ended);
        let ask = RepairRequest::Lives { of, keyspace, layout, vnodes, last, how };
        self.lives_of(replica, ask).await
    }

    /// The form in which a request names incarnations.
    fn named(&self, EndedLives { node, last }: EndedLives) -> (Option<NodeId>, Incarnation) {
        (Some(node).filter(|node| *node != self.env.id()), last)
    }

    /// Sends a retirement request to a replica, which may be this node.
    async fn lives_of(
        self: &Arc<Self>,
        replica: NodeId,
        request: RepairRequest,
    ) -> Vec<(VnodeId, Lives)> {
        let answer = if replica == self.env.id() {
            let served = self.off_thread(move |this| this.serve_lives(this.env.id(), &request));
            served.await.ok()
        } else {
            self.rpc.ask_repair(replica, request, FENCE_TIMEOUT_MS).await
        };
        match answer {
            Some(RepairReply::Lives(lives)) => lives,
            _ => Vec::new(),
        }
    }

    /// Answers a retirement request. Waits for the disk.
    pub(super) fn serve_lives(&self, caller: NodeId, request: &RepairRequest) -> RepairReply {
        let ended = |of: &Option<NodeId>, last: &Incarnation| EndedLives {
            node: of.unwrap_or(caller),
            last: *last,
        };
        let served: Result<_, StoreError> = match request {
            RepairRequest::Lives { keyspace, layout, .. }
                if self.cluster.layout_of(*keyspace) != Some(*layout) =>
            {
                Ok(Vec::new())
            }
            RepairRequest::Lives { of, keyspace, vnodes, last, how, .. } => {
                let ended = ended(of, last);
                // Retirement would void the dots of a transaction that may be committed.
                let is_ended = |it: Actor| it.node == ended.node && it.incarnation <= ended.last;
                let is_decided = |vnode: &VnodeId| {
                    !self.votes.awaits((*keyspace, *vnode), |it| is_ended(it.first.actor))
                };
                let vnodes = &Vec::from_iter(vnodes.iter().copied().filter(is_decided));
                match *how {
                    Asked::Now => self.store.lives(*keyspace, vnodes, ended),
                    Asked::Fenced(round) => self.store.fence(*keyspace, vnodes, ended, round),
                    Asked::Again(round) => self.store.lives_again(*keyspace, vnodes, ended, round),
                }
            }
            RepairRequest::EndRound { of, keyspace, vnodes, last, round, verdict } => {
                let lives = ended(of, last);
                let ended = self.store.end_round(*keyspace, vnodes, lives, *round, *verdict);
                ended.map(|()| Vec::new())
            }
            _ => Ok(Vec::new()),
        };
        match served {
            Ok(lives) => RepairReply::Lives(lives),
            Err(error) => self.health.refuse_repair(&error),
        }
    }
}

spawner!(ActorRetirement);
