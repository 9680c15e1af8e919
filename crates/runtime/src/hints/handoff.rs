//! Performs the actions of the handoff machine: loads hints, asks the replica which ones it already
//! has, sends the rest and removes the delivered ones.

use std::sync::Arc;

use meridian_coordinator::leadership::GroupWrite;
use meridian_coordinator::message::{ReplicaReply, ReplicaRequest, VnodeDot, WriteDelta, Written};
use meridian_node::{HandoffEvent, NodeEvent};
use meridian_store::{Fulfilment, GroupHint, HintId, Store};
use meridian_transport::Class;
use meridian_types::NodeId;
use meridian_wire::replica::PeerBody;

use super::HandoffPause;
use super::queue::Hints;
use crate::cluster::ClusterView;
use crate::env::{ControlEvent, Env, Health, Host, Spawner};
use crate::net::Rpc;

/// The maximum bytes of hints loaded at a time for one replica.
const HINT_PAGE_BYTES: usize = 4 << 20;

/// How long one hint waits for its answer. The machine gives up at about the same time.
const HINT_TIMEOUT_MS: u64 = meridian_node::limits::HINT_TIMEOUT_MS;

/// The number of hints from which it pays to ask which are needed. Asking costs a round trip and
/// about a seventh of a small hint's size per hint.
const ASKED_FROM: usize = 8;

/// A hint with more deltas than this is sent without asking, which bounds the question's size.
const MAX_ASKED_DELTAS: usize = 16;

/// How long a replica may take to report which hints it already has.
const HOLDS_TIMEOUT_MS: u64 = 10_000;

/// Delivers stored hints to their replicas.
pub(crate) struct Handoff {
    env: Arc<Env>,
    store: Store,
    health: Arc<Health>,
    cluster: Arc<ClusterView>,
    rpc: Arc<Rpc>,
    hints: Arc<Hints>,
    pause: Arc<HandoffPause>,
}

impl Handoff {
    pub(crate) fn new(
        env: Arc<Env>,
        store: Store,
        health: Arc<Health>,
        cluster: Arc<ClusterView>,
        rpc: Arc<Rpc>,
        hints: Arc<Hints>,
        pause: Arc<HandoffPause>,
    ) -> Self {
        Self { env, store, health, cluster, rpc, hints, pause }
    }

    /// Ends the backoff that the machine has built up during a pause.
    pub(crate) fn retry_now(&self) {
        for node in self.hints.counts().into_keys().filter(|node| self.cluster.is_alive(*node)) {
            self.tell(HandoffEvent::PeerUp { node });
        }
    }

    fn tell(&self, event: HandoffEvent) {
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
            let event = match this.off_thread(read).await {
                Ok(Ok(hints)) => {
                    let known = this.known_to(target, &hints).await;
                    ControlEvent::Loaded { target, after, hints, known }
                }
                Ok(Err(error)) => {
                    tracing::error!(%error, "cannot read hints");
                    this.health.note_storage_failure(&error);
                    ControlEvent::Node(NodeEvent::Handoff(HandoffEvent::LoadFailed { target }))
                }
                Err(_aborted) => {
                    ControlEvent::Node(NodeEvent::Handoff(HandoffEvent::LoadFailed { target }))
                }
            };
            this.env.control().tell(event);
        });
    }

    /// The hints that need not be sent. Without a reply all are sent, because a duplicate delta is
    /// harmless.
    async fn known_to(
        self: &Arc<Self>,
        target: NodeId,
        hints: &[(HintId, GroupHint)],
    ) -> Vec<HintId> {
        if hints.len() < ASKED_FROM {
            return Vec::new();
        }
        let dots_of = |(id, hint): &(HintId, GroupHint)| {
            let mut dots = Vec::new();
            for part in self.store.locate_hint(hint.clone()) {
                dots.extend(part.writes().map(|(_, delta)| VnodeDot::of(&part.last.row, delta)));
            }
            (*id, dots)
        };
        let asked = hints.iter().filter(|(_, hint)| hint.writes().count() <= MAX_ASKED_DELTAS);
        let asked: Vec<(HintId, Vec<VnodeDot>)> = asked.map(dots_of).collect();
        let dots = asked.iter().flat_map(|(_, dots)| dots).copied();
        let holds = ReplicaRequest::Holds(dots.collect());
        match self
            .rpc
            .ask(target, Class::Background, None, PeerBody::Request(holds), HOLDS_TIMEOUT_MS)
            .await
        {
            Ok(PeerBody::Reply(ReplicaReply::Held(held))) => {
                let mut held = held.into_iter();
                let is_held = |(_, dots): &&(HintId, Vec<VnodeDot>)| {
                    dots.iter().filter(|_| held.next() != Some(true)).count() == 0
                };
                asked.iter().filter(is_held).map(|(id, _)| *id).collect()
            }
            Ok(_) | Err(_) => Vec::new(),
        }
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
                this.health.note_storage_failure(&error);
            }
        });
    }
}

impl Spawner for Handoff {
    fn host(&self) -> &dyn Host {
        self.env.host().as_ref()
    }
}
