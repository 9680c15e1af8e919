//! Pending writes, which a node logs and retries until they are done: ANY intents and atomic
//! batches.
//!
//! A replica reserves a dot, and the dot is logged with the write. The write is then a delta that
//! can be sent to any replica any number of times ([`PendingWrites::deliver`]). It is done when the
//! reserving replica has it durably. In the other direction, a replica asks the holders about
//! reserved dots that have not arrived ([`PendingWrites::release_unused_reservations`]).

mod queued;
mod serve;
mod unused;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;

use futures::future::{Either, join_all, select};
use futures::stream;
use futures::stream::{FuturesUnordered, StreamExt};
use meridian_coordinator::dedup::{Holders, Lookup, Verdict};
use meridian_coordinator::leadership::GroupWrite;
use meridian_coordinator::message::{
    NamedWrite, Refusal, ReplicaReply, ReplicaRequest, Reserve, VnodeDot, WriteDelta,
};
use meridian_crdt::typed::{Subkey, detach_increment};
use meridian_crdt::{Delta, Entry, fingerprint};
use meridian_store::Store;
use meridian_transport::Class;
use meridian_types::{BatchId, ConflictPolicy, ConsistencyLevel, KeptAs, NodeId, RowName};

use self::queued::QueuedRows;
use super::Receipts;
use super::batchlog::Batchlog;
use super::intents::IntentCalls;
use super::rivals::{self, Search};
use crate::cluster::ClusterView;
use crate::env::{Env, Health, spawner};
use crate::hints::Hints;
use crate::load::Load;
use crate::net::{Rpc, RpcError};
use crate::replica::{Replica, Votes, is_ordered};

/// The timeout of a request about a pending write.
const TIMEOUT_MS: u64 = 10_000;

/// How long a leader holds keys while it waits for batchlog nodes to answer.
const LOGGED_WAIT_MS: u64 = 500;

/// The number of deltas that one round has in flight.
const SENDS_AT_ONCE: usize = 64;

/// Dots that one message asks about.
const DOTS_AT_ONCE: usize = 1_024;

/// The result of delivering a pending write.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Delivery {
    /// The replicas that have it durably.
    pub(crate) holders: BTreeSet<NodeId>,
    /// Its dot belongs to a retired incarnation and no replica had it then, so none ever will. The
    /// write needs a new dot.
    pub(crate) void: bool,
    /// The delta of another attempt, which must replace this unsent one.
    pub(crate) rival: Option<Delta>,
}

/// Whether a retry may have stored a pending write since its dot was reserved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rivals {
    /// Ask the replicas before the write is first sent.
    Find,
    /// Send it at once: an ANY write must not wait for half of the replicas.
    Ignore,
}

/// Reserves dots for logged writes and delivers them until they are durable.
pub(crate) struct PendingWrites {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) batchlog: Arc<Batchlog>,
    pub(crate) intent_calls: Arc<IntentCalls>,
    pub(crate) health: Arc<Health>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) load: Arc<Load>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) hints: Arc<Hints>,
    pub(crate) votes: Arc<Votes>,
    pub(crate) receipts: Arc<Receipts>,
    pub(crate) queued: QueuedRows,
}

impl PendingWrites {
    /// Whether a pending write can be removed: the replica that reserved its dot has it durably, in
    /// any incarnation. Another replica does not suffice, because the reserving one would release
    /// the dot as unused, unless it is no longer a replica.
    pub(crate) fn is_done(&self, write: &NamedWrite, holders: &BTreeSet<NodeId>) -> bool {
        let reserver = write.delta.entry.dot.actor.node;
        let view = self.cluster.catalog();
        let Some(keyspace) = view.keyspace(write.row.keyspace) else { return false };
        let replicas = keyspace.placement.replicas(write.row.vnode);
        if replicas.contains(reserver) {
            return holders.contains(&reserver);
        }
        !holders.is_empty()
    }

    /// Sends a request about a pending write to a node, which may be this one.
    pub(super) async fn ask_about_pending(
        self: &Arc<Self>,
        to: NodeId,
        class: Class,
        request: ReplicaRequest,
    ) -> Result<ReplicaReply, RpcError> {
        if to == self.env.id() {
            return Ok(self.serve_pending(to, request).await);
        }
        self.rpc.request((to, class), None, request, TIMEOUT_MS).await
    }

    /// Sends pending writes to the replicas that lack them, and returns which replicas then have
    /// each durably. Unreachable replicas get them through hints, anti-entropy or a later round.
    pub(super) async fn deliver(
        self: &Arc<Self>,
        writes: &[NamedWrite],
        rivals: Rivals,
    ) -> Vec<Delivery> {
        let targets = writes.iter().map(|write| self.cluster.live_replicas(&write.row));
        let targets: Vec<Vec<NodeId>> = targets.collect();
        let mut held = self.who_holds(writes, &targets).await;
        let replays = writes.iter().zip(&held).map(|(write, held)| async move {
            match rivals {
                Rivals::Find if held.is_empty() => Box::pin(self.find_rival(write)).await,
                Rivals::Find | Rivals::Ignore => Verdict::New,
            }
        });
        let replays: Vec<_> =
            stream::iter(Vec::from_iter(replays)).buffered(SENDS_AT_ONCE).collect().await;
        let mut sends = Vec::new();
        for group in
            self.groups_of(writes).into_iter().filter(|it| replays[it.start] == Verdict::New)
        {
            let lacks = |node: &&NodeId| held[group.clone()].iter().any(|it| !it.contains(node));
            let lacking = targets[group.start].iter().filter(lacks);
            sends.extend(lacking.map(|node| (group.clone(), *node)));
        }
        let sends = sends.into_iter().map(|(group, node)| async move {
            let request = self.replica_write(&writes[group.clone()], node)?;
            match self.ask_about_pending(node, Class::Background, request).await {
                Ok(ReplicaReply::Written(_)) => Some((group, Some(node))),
                Ok(ReplicaReply::Refused(Refusal::GivenUp)) => Some((group, None)),
                Ok(_) | Err(_) => None,
            }
        });
        let mut applied = vec![Vec::new(); writes.len()];
        let mut void = vec![false; writes.len()];
        let sent: Vec<_> =
            stream::iter(sends.collect::<Vec<_>>()).buffered(SENDS_AT_ONCE).collect().await;
        for (group, node) in sent.into_iter().flatten() {
            match node {
                Some(node) => applied[group].iter_mut().for_each(|nodes| nodes.push(node)),
                None => void[group].fill(true),
            }
        }
        for (held, more) in held.iter_mut().zip(self.who_holds(writes, &applied).await) {
            held.extend(more);
        }
        let delivery = |((holders, void), replay)| {
            let rival = if let Verdict::Repeated(delta) = replay { Some(delta) } else { None };
            Delivery { holders, void, rival }
        };
        held.into_iter().zip(void).zip(replays).map(delivery).collect()
    }

    /// Asks the replicas in the datacenter of a write's dot for another attempt of it.
    async fn find_rival(self: &Arc<Self>, write: &NamedWrite) -> Verdict<Delta> {
        // The hold of a typed write keeps a retry out.
        if write.write_id.is_none() || self.is_typed(write) {
            return Verdict::New;
        }
        let holders = rivals::holders_of(&self.cluster, write, self.env.dc());
        let stripped = &NamedWrite { delta: fingerprint::strip(&write.delta), ..write.clone() };
        let live = holders.nodes().into_iter().filter(|node| self.cluster.is_alive(*node));
        let asked = live.map(|node| async move {
            let request = self.rival_request(stripped, node);
            (node, self.ask_about_pending(node, Class::Background, request).await.ok())
        });
        let asked = Vec::from_iter(asked);
        let mut search = Search::new(Lookup::new(holders));
        for (node, reply) in join_all(asked).await {
            // A dot that one replica has must reach all.
            if matches!(&reply, Some(ReplicaReply::Held(held)) if *held == [true]) {
                return Verdict::New;
            }
            search.record(node, reply);
        }
        rivals::restore(search.into_verdict(), &write.delta)
    }

    /// Looks for an attempt that the reserving replica has missed. Both deltas have a fingerprint
    /// for a value. A write whose `level` needs no local majority is new unless one is found.
    pub(super) async fn missed_attempt(
        self: &Arc<Self>,
        write: &NamedWrite,
        level: ConsistencyLevel,
    ) -> Verdict<Delta> {
        let Some(id) = write.write_id.filter(|id| !id.is_internal()) else { return Verdict::New };
        // A client repeats a write in the same datacenter, wherever its dot comes from.
        let mut holders = self.replica.holders((write.row.keyspace, write.row.vnode));
        if holders.nodes().is_empty() {
            holders = rivals::holders_of(&self.cluster, write, self.env.dc());
        }
        let is_global = level == ConsistencyLevel::Quorum;
        let distant = is_global.then(|| self.receipts.distant_holders(&write.row, id)).flatten();
        let needs_majority = match (distant, &holders) {
            (Some(all), _) => {
                holders = all;
                true
            }
            // A node of the last release does not tell, and QUORUM must not fail for that.
            (None, Holders::Majority(local)) if is_global => {
                local.is_majority(|node| self.cluster.is_alive(node))
            }
            (None, _) => is_ordered(level),
        };
        let ask = |node| async move {
            let request = self.rival_request(write, node);
            self.ask_about_pending(node, Class::Foreground, request).await.ok()
        };
        let (nodes, search) = (holders.nodes().into_iter(), Search::new(Lookup::new(holders)));
        match search.run(&self.cluster, &self.rpc, nodes, ask).await.into_verdict() {
            Verdict::Unknown if !needs_majority => Verdict::New,
            verdict => verdict,
        }
    }

    fn rival_request(&self, write: &NamedWrite, node: NodeId) -> ReplicaRequest {
        ReplicaRequest::FindRival { write: self.write_delta(write, node), needs_pledge: false }
    }

    fn is_typed(&self, write: &NamedWrite) -> bool {
        self.store
            .table(write.row.table)
            .is_some_and(|it| it.options.policy == ConflictPolicy::Typed)
    }

    /// Returns the write's delta under a new dot, or under the dot with which another holder has
    /// already stored it.
    pub(super) async fn reserve_again(
        self: &Arc<Self>,
        write: &NamedWrite,
        kept_as: KeptAs,
        holders: Vec<NodeId>,
    ) -> Option<Delta> {
        let replica = *self.cluster.live_replicas(&write.row).first()?;
        let request = ReplicaRequest::ReserveLate(
            Reserve {
                row: write.row.clone(),
                write_id: write.write_id.unwrap_or_else(|| self.env.fresh_write_id()),
                kept_as,
                holders,
                over_what_is_here: false,
                seen: None,
                fingerprint: fingerprint::of(write.delta.entry.value.as_ref()),
            },
            write.delta.entry.stamp,
        );
        let Delta { entry, context } = self.detached(write).unwrap_or_else(|| write.delta.clone());
        match self.ask_about_pending(replica, Class::Background, request).await {
            Ok(ReplicaReply::Reserved { dot, context: _, not_below }) => {
                let stamp = entry.stamp.max(not_below);
                Some(Delta { entry: Entry { dot, stamp, ..entry }, context })
            }
            Ok(ReplicaReply::Named(delta)) => {
                Some(fingerprint::restore_or_keep(delta, write.delta.entry.value.as_ref()))
            }
            Ok(_) | Err(_) => None,
        }
    }

    /// The write as [`detach_increment`] changes it, if it is an increment.
    fn detached(&self, write: &NamedWrite) -> Option<Delta> {
        let (_, subkey) = RowName::split(&write.row.key).filter(|_| self.is_typed(write))?;
        detach_increment(&Subkey::from_bytes(&subkey).ok()?, &write.delta).ok()?
    }

    /// The ranges of writes that a replica must apply atomically. On a typed table, a write without
    /// an ID continues the group before it.
    fn groups_of(&self, writes: &[NamedWrite]) -> Vec<Range<usize>> {
        let continues = |before: &NamedWrite, write: &NamedWrite| {
            write.write_id.is_none()
                && (before.row.table, before.row.vnode) == (write.row.table, write.row.vnode)
                && self.is_typed(write)
        };
        let mut end = 0;
        let range = |group: &[NamedWrite]| {
            end += group.len();
            end - group.len()..end
        };
        writes.chunk_by(continues).map(range).collect()
    }

    fn write_delta(&self, write: &NamedWrite, to: NodeId) -> WriteDelta {
        let NamedWrite { row, delta, write_id } = write.clone();
        let (reply_to, epoch) =
            (self.env.id(), self.cluster.epoch_for(row.keyspace, row.vnode, to));
        WriteDelta { row, delta, write_id, forward_to: Vec::new(), reply_to, hinted: false, epoch }
    }

    fn replica_write(&self, group: &[NamedWrite], to: NodeId) -> Option<ReplicaRequest> {
        let (last, earlier) = group.split_last()?;
        let last = WriteDelta { write_id: group[0].write_id, ..self.write_delta(last, to) };
        if earlier.is_empty() {
            return Some(ReplicaRequest::Write(last));
        }
        let earlier = earlier.iter().map(|it| (it.row.key.clone(), it.delta.clone())).collect();
        Some(ReplicaRequest::WriteGroup(Box::new(GroupWrite { last, earlier })))
    }

    /// Whether one of the `holders` has logged the batch with this dot. A node that denies it will
    /// never log it.
    pub(super) async fn is_logged(
        self: &Arc<Self>,
        batch: BatchId,
        dot: VnodeDot,
        holders: Vec<NodeId>,
    ) -> bool {
        let ask = |node| {
            let question = ReplicaRequest::StillNeeded { kept_as: KeptAs::Batch(batch), dot };
            self.ask_about_pending(node, Class::Foreground, question)
        };
        let mut answers: FuturesUnordered<_> = holders.into_iter().map(ask).collect();
        let any = async {
            while let Some(answer) = answers.next().await {
                if matches!(answer, Ok(ReplicaReply::Needed(true))) {
                    return true;
                }
            }
            false
        };
        let late = self.env.sleep(self.env.now().plus(LOGGED_WAIT_MS));
        matches!(select(pin!(any), late).await, Either::Left((true, _)))
    }

    /// Which of these nodes have each write durably. Sends one message per node.
    async fn who_holds(
        self: &Arc<Self>,
        writes: &[NamedWrite],
        nodes: &[Vec<NodeId>],
    ) -> Vec<BTreeSet<NodeId>> {
        let mut by_node: BTreeMap<NodeId, Vec<usize>> = BTreeMap::new();
        for (at, nodes) in nodes.iter().enumerate() {
            for node in nodes {
                by_node.entry(*node).or_default().push(at);
            }
        }
        let mut questions = Vec::new();
        for (node, all) in &by_node {
            questions.extend(all.chunks(DOTS_AT_ONCE).map(|some| (*node, some)));
        }
        let asked = questions.into_iter().map(|(node, some)| async move {
            let dots = some.iter().map(|&at| writes[at].dot()).collect();
            let answer =
                self.ask_about_pending(node, Class::Background, ReplicaRequest::Holds(dots)).await;
            let Ok(ReplicaReply::Held(held)) = answer else { return (node, Vec::new()) };
            let held = some.iter().zip(held).filter(|(_, held)| *held).map(|(at, _)| *at);
            (node, held.collect::<Vec<_>>())
        });
        let mut holders = vec![BTreeSet::new(); writes.len()];
        let answers: Vec<_> =
            stream::iter(asked.collect::<Vec<_>>()).buffered(SENDS_AT_ONCE).collect().await;
        for (node, held) in answers {
            for at in held {
                holders[at].insert(node);
            }
        }
        holders
    }
}

spawner!(PendingWrites);
