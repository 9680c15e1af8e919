//! Performs the actions of the handoff machine: loads hints, asks the replica which ones it already
//! has, sends the rest and removes the delivered ones.
//!
//! A hint would cross to another datacenter once for each replica, perhaps while the write itself is
//! still on its way. Such a hint therefore waits for the pull that serves all of them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use meridian_coordinator::leadership::GroupWrite;
use meridian_coordinator::message::{ReplicaReply, ReplicaRequest, VnodeDot, WriteDelta, Written};
use meridian_node::{HandoffEvent, NodeEvent};
use meridian_store::{Fulfilment, GroupHint, HintId, Store};
use meridian_transport::Class;
use meridian_types::NodeId;
use meridian_wire::replica::PeerBody;
use parking_lot::Mutex;

use super::HandoffPause;
use super::pull_wait::PullWait;
use super::queue::Hints;
use crate::cluster::ClusterView;
use crate::env::{ControlEvent, Env, Health, Spawner, spawner};
use crate::net::Rpc;

/// The maximum bytes of hints loaded at a time for one replica.
const HINT_PAGE_BYTES: usize = 4 << 20;

/// How long one hint waits for its answer. The machine gives up at about the same time.
const HINT_TIMEOUT_MS: u64 = meridian_node::limits::HINT_TIMEOUT_MS;

/// The number of hints from which it pays to ask which are needed. Asking costs a round trip and
/// about a seventh of a small hint's size per hint.
const ASKED_FROM: usize = 8;

/// Within a datacenter, a hint with more deltas than this is sent without asking.
const MAX_ASKED_DELTAS: usize = 16;

/// How long a replica may take to report which hints it already has.
const HOLDS_TIMEOUT_MS: u64 = 10_000;

/// Delivers stored hints to their replicas.
pub(crate) struct Handoff {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) health: Arc<Health>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) hints: Arc<Hints>,
    pub(crate) pause: Arc<HandoffPause>,
    pub(crate) waits: Mutex<BTreeMap<NodeId, PullWait>>,
}

impl Handoff {
    /// Ends the backoff that the machine has built up during a pause.
    pub(crate) fn retry_now(&self) {
        for node in self.hints.counts().into_keys().filter(|node| self.cluster.is_alive(*node)) {
            self.tell(HandoffEvent::PeerUp { node });
        }
    }

    pub(crate) fn tell(&self, event: HandoffEvent) {
        self.env.control().tell(ControlEvent::Node(NodeEvent::Handoff(event)));
    }

    /// Loads the hints after `after`, and finds out which of them the replica has.
    pub(crate) fn load(self: &Arc<Self>, target: NodeId, after: Option<HintId>, limit: usize) {
        // To the machine a pause is a failure: it keeps the hints and retries with backoff.
        if self.pause.is_paused() {
            return self.tell(HandoffEvent::LoadFailed { target });
        }
        self.spawn(move |this| async move {
            let read = move |this: &Arc<Self>| {
                let page = this.hints.log().page_of_groups(target, after, limit, HINT_PAGE_BYTES);
                // The log may have discarded a corrupt hint.
                this.hints.report_undelivered();
                page
            };
            let failed = || this.tell(HandoffEvent::LoadFailed { target });
            let mut hints = match this.off_thread(read).await {
                Ok(Ok(hints)) => hints,
                Ok(Err(error)) => {
                    tracing::error!(%error, "cannot read hints");
                    this.health.note_storage_error(&error);
                    return failed();
                }
                Err(_aborted) => return failed(),
            };
            let Some(known) = this.known_to(target, &hints).await else { return failed() };
            match this.first_waiting(target, &hints, &known) {
                Some(0) => return failed(),
                first => hints.truncate(first.unwrap_or(usize::MAX)),
            }
            this.env.control().tell(ControlEvent::Loaded { target, after, hints, known });
        });
    }

    /// The index of the first hint that waits for a pull. Its replica is told to start one.
    fn first_waiting(
        &self,
        target: NodeId,
        hints: &[(HintId, GroupHint)],
        known: &[HintId],
    ) -> Option<usize> {
        let waits = |(id, hint): &(HintId, GroupHint)| {
            known.binary_search(id).is_err() && self.is_pulled_by(target, hint)
        };
        let first = hints.iter().position(waits)?;
        let ((id, hint), now) = (&hints[first], self.env.now());
        self.hints.leave_to_repair(target, hint.last.row.keyspace);
        self.waits.lock().entry(target).or_default().continues(*id, now).then_some(first)
    }

    /// Whether a replica in another datacenter can pull a hint's write from this node.
    fn is_pulled_by(&self, target: NodeId, hint: &GroupHint) -> bool {
        let catalog = self.cluster.catalog();
        let is_shared = |GroupHint { last, .. }: GroupHint| {
            let (keyspace, vnode) = (last.row.keyspace, last.row.vnode);
            catalog.keyspace(keyspace).map(|it| it.placement.replicas(vnode)).is_some_and(|it| {
                it.contains(target)
                    && it.contains(self.env.id())
                    && self.store.clock(keyspace, vnode).contains(last.delta.entry.dot)
            })
        };
        !self.cluster.is_near(target)
            && self
                .cluster
                .peers()
                .get(target)
                .is_some_and(|it| !it.fails_comparisons.load(Ordering::Relaxed))
            && self.store.locate_hint(hint.clone()).into_iter().all(is_shared)
    }

    /// The hints that need not be sent. Without a reply, only a local replica is sent any.
    async fn known_to(&self, target: NodeId, hints: &[(HintId, GroupHint)]) -> Option<Vec<HintId>> {
        let is_near = self.cluster.is_near(target);
        if hints.len() < if is_near { ASKED_FROM } else { 1 } {
            return Some(Vec::new());
        }
        let dots_of = |(id, hint): &(HintId, GroupHint)| {
            let mut dots = Vec::new();
            for part in self.store.locate_hint(hint.clone()) {
                dots.extend(part.writes().map(|(_, delta)| VnodeDot::of(&part.last.row, delta)));
            }
            (*id, dots)
        };
        let asked =
            hints.iter().filter(|(_, hint)| !is_near || hint.writes().count() <= MAX_ASKED_DELTAS);
        let asked: Vec<(HintId, Vec<VnodeDot>)> = asked.map(dots_of).collect();
        let dots = asked.iter().flat_map(|(_, dots)| dots).copied();
        let holds = ReplicaRequest::Holds(dots.collect());
        let reply = self.rpc.request((target, Class::Background), None, holds, HOLDS_TIMEOUT_MS);
        let Ok(ReplicaReply::Held(held)) = reply.await else { return is_near.then(Vec::new) };
        let mut held = held.into_iter();
        let is_held = |(_, dots): &&(HintId, Vec<VnodeDot>)| {
            dots.iter().filter(|_| held.next() != Some(true)).count() == 0
        };
        Some(asked.iter().filter(is_held).map(|(id, _)| *id).collect())
    }

    /// Sends a hint, and reports the result to the control plane.
    pub(crate) fn deliver(
        self: &Arc<Self>,
        target: NodeId,
        id: meridian_node::HintId,
        hint: GroupHint,
    ) {
        if self.pause.is_paused() {
            return self.tell(HandoffEvent::Refused { target, id });
        }
        self.spawn(move |this| async move {
            let (mut known, mut credit) = (true, None);
            for part in this.store.locate_hint(hint) {
                let Some(written) = this.send(target, part).await else {
                    return this.tell(HandoffEvent::Refused { target, id });
                };
                (known, credit) = (known && written.known, written.credit);
            }
            this.tell(HandoffEvent::Delivered { target, id, known, credit });
        });
    }

    /// Sends the deltas of one vnode; `None` if the replica did not take them.
    async fn send(&self, target: NodeId, hint: GroupHint) -> Option<Written> {
        let GroupHint { last: hint, earlier } = hint;
        let epoch = self.cluster.epoch_for_owner(&hint.row, target);
        let Some(epoch) = epoch.filter(|_| !self.cluster.is_dropped(hint.row.keyspace)) else {
            // The keyspace was dropped, or the vnode has migrated with all acknowledged writes
            // and anti-entropy covers the rest.
            return Some(Written { known: true, credit: None });
        };
        let write = WriteDelta {
            row: hint.row,
            delta: hint.delta,
            write_id: hint.write_id,
            forward_to: Vec::new(),
            reply_to: self.env.id(),
            hinted: true,
            epoch,
        };
        let body = PeerBody::Request(match earlier {
            None => ReplicaRequest::Write(write),
            Some(earlier) => {
                let group = GroupWrite { last: write, earlier };
                ReplicaRequest::WriteGroup(Box::new(group))
            }
        });
        match self.rpc.ask(target, Class::Background, None, body, HINT_TIMEOUT_MS).await {
            Ok(PeerBody::Reply(ReplicaReply::Written(written))) => Some(written),
            _ => None,
        }
    }

    /// Removes hints whose deltas their replica has.
    pub(crate) fn remove(
        self: &Arc<Self>,
        target: NodeId,
        delivered: &[meridian_node::HintId],
        superseded: &[meridian_node::HintId],
    ) {
        let of =
            |ids: &[meridian_node::HintId]| ids.iter().map(|id| HintId(id.0)).collect::<Vec<_>>();
        let (delivered, superseded) = (of(delivered), of(superseded));
        self.cluster.peers().delivered(target, delivered.len() + superseded.len());
        self.block(move |this| {
            let log = this.hints.log();
            let removed = log
                .remove(target, &delivered, Fulfilment::Delivered)
                .and_then(|()| log.remove(target, &superseded, Fulfilment::Superseded));
            if let Err(error) = removed {
                tracing::error!(
                    %error,
                    "cannot remove delivered hints; they will be delivered again"
                );
                this.health.note_storage_error(&error);
            }
        });
    }
}

spawner!(Handoff);
