//! The control plane's task: owns the machines that deliver hints and compare clocks, and does
//! what they ask for.
//!
//! Events come through one bounded queue. Only one kind comes without bound, and it is dropped
//! before the queue is full.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use meridian_gossip::Message;
use meridian_node::layouts::{Own, Report, StewardAction, StewardEvent};
use meridian_node::{
    AntiEntropyEvent, AntiEntropyOptions, HandoffAction, HandoffEvent, LivenessChange, Node,
    NodeAction, NodeEvent, RebuildEvent,
};
use meridian_store::{Hint, HintId};
use meridian_types::{KeyspaceId, Millis, NodeId};
use tokio::sync::{mpsc, oneshot};

use crate::alarm::Alarm;
use crate::handoff;
use crate::membership::{self, MAX_GOSSIP};
use crate::node::Inner;
use crate::peer::Asker;
use crate::put::millis;
use crate::rebuild::Lacks;

/// Most events that wait for the control plane.
pub(crate) const MAX_EVENTS: usize = 65_536;

/// Vnodes that may have lost something, up to which every change is shown.
const FEW_VNODES: usize = 64;

/// How often it is shown where there are more.
const OUTLOOK_EVERY_MS: u64 = 500;

/// What the control plane is told.
pub(crate) enum ControlEvent {
    Node(NodeEvent),
    /// Hints that were read from the log, for [`HandoffEvent::PageLoaded`].
    Loaded {
        target: NodeId,
        after: Option<HintId>,
        hints: Vec<(HintId, Hint)>,
        /// Those that the target has.
        known: Vec<HintId>,
    },
    /// Tells the others something of this node.
    Tell {
        fact: &'static str,
        value: String,
    },
    /// There are other keyspaces than before, or others hold them.
    CatalogChanged,
    /// Another node asks how far this one is with a change of owners.
    ReportAsked {
        asker: Asker,
        keyspace: KeyspaceId,
    },
    /// This node asks itself the same.
    ReportWanted {
        keyspace: KeyspaceId,
        reply: oneshot::Sender<Report>,
    },
}

/// Where the control plane is told things.
#[derive(Clone)]
pub(crate) struct ControlSender {
    events: mpsc::Sender<ControlEvent>,
    gossip: mpsc::Sender<(NodeId, Message)>,
}

/// What the control plane was told and has not heard yet.
pub(crate) struct Told {
    events: mpsc::Receiver<ControlEvent>,
    gossip: mpsc::Receiver<(NodeId, Message)>,
}

impl ControlSender {
    /// Tells the control plane something that it waits for. Of these there are a few thousand at
    /// most: a link's changes, and an answer to each thing under way.
    pub(crate) fn tell(&self, event: ControlEvent) {
        if let Err(mpsc::error::TrySendError::Full(_)) = self.events.try_send(event) {
            tracing::error!(
                limit = MAX_EVENTS,
                "the control plane queue is full; dropped an event"
            );
        }
    }

    /// Tells that hints were kept. Half of the queue is not for these: they come with every batch
    /// of writes, and one of many is as good as all.
    pub(crate) fn tell_hints_kept(&self, target: NodeId) {
        if self.events.capacity() > MAX_EVENTS / 2 {
            self.tell(ControlEvent::Node(NodeEvent::Handoff(HandoffEvent::HintsKept { target })));
        }
    }

    /// Tells what another node gossips. Without room it is lost.
    pub(crate) fn tell_gossip(&self, from: NodeId, message: Message) {
        if self.gossip.try_send((from, message)).is_err() {
            tracing::debug!(limit = MAX_GOSSIP, "the gossip queue is full; dropped a message");
        }
    }
}

pub(crate) fn queue() -> (ControlSender, Told) {
    let (events, told) = mpsc::channel(MAX_EVENTS);
    let (gossip, gossiped) = mpsc::channel(MAX_GOSSIP);
    (ControlSender { events, gossip }, Told { events: told, gossip: gossiped })
}

/// The machine, and what it holds on to.
struct Control {
    inner: Arc<Inner>,
    node: Node,
    /// Hints that are loaded and not delivered yet; bounded by the machine's page.
    loaded: BTreeMap<(NodeId, HintId), Hint>,
    /// When it was last shown what may be lost.
    shown: Millis,
    /// The round of gossip after which it was last shown who runs.
    round: Option<Millis>,
}

/// Runs until the node is dropped. `lacks` is what the start found of its vnodes.
pub(crate) async fn run(
    inner: Arc<Inner>,
    mut told: Told,
    seed: u64,
    lacks: BTreeMap<KeyspaceId, Lacks>,
) {
    let options = AntiEntropyOptions {
        interval_ms: millis(inner.options.anti_entropy_every),
        ..AntiEntropyOptions::new(seed)
    };
    let peers = inner.topology().nodes().iter().map(|node| node.id);
    let near = inner.topology().nodes_in(inner.dc).map(|node| node.id);
    let gossip = membership::gossip(&inner, seed);
    let node = Node::new(inner.id, peers, near, gossip, options, inner.host.now());
    let mut alarm = Alarm::new(Arc::clone(&inner.host));
    let shown = inner.host.now();
    let mut control = Control { inner, node, loaded: BTreeMap::new(), shown, round: None };
    for peer in control.inner.topology().clone().nodes() {
        control.step(NodeEvent::PeerFound { node: peer.id, dc: peer.dc });
    }
    for target in control.inner.hints.counts().into_keys() {
        control.step(NodeEvent::Handoff(HandoffEvent::HintsKept { target }));
    }
    control.share_keyspaces();
    control.inner.block(|inner| {
        inner.begin_moves();
        inner.tend_registers();
    });
    for (keyspace, vnodes) in lacks {
        control.step(NodeEvent::Rebuild(RebuildEvent::Judged { keyspace, vnodes }));
    }
    loop {
        let wakeup = control.node.next_wakeup();
        tokio::select! {
            biased;
            // First: events may come without end, and this at most once a millisecond.
            () = alarm.until(wakeup) => control.step(NodeEvent::TimePassed),
            // Seldom, and a heartbeat that waits is a node that is doubted.
            Some((from, message)) = told.gossip.recv() => {
                control.step(NodeEvent::Gossiped { from, message });
            }
            event = told.events.recv() => match event {
                Some(event) => control.take(event),
                None => return,
            },
        }
    }
}

impl Control {
    /// How far this node is with a change of owners, and how it stands beside that.
    fn report(&self, keyspace: KeyspaceId) -> Report {
        let watched = self.node.steward().progress(keyspace);
        let a_minute = watched.and_then(|progress| progress.a_minute);
        let own = Own { a_minute, ..self.inner.own_part(keyspace) };
        Report { own, ..self.node.moves().report(keyspace) }
    }

    fn take(&mut self, event: ControlEvent) {
        match event {
            ControlEvent::CatalogChanged => self.share_keyspaces(),
            ControlEvent::Tell { fact, value } => {
                if let Err(why) = self.node.set_fact(fact, value) {
                    tracing::error!(fact, %why, "cannot publish a gossip value");
                }
                self.inner.show_members(&self.node);
            }
            ControlEvent::ReportWanted { keyspace, reply } => {
                // Whoever asked may have stopped waiting.
                drop(reply.send(self.report(keyspace)));
            }
            ControlEvent::ReportAsked { asker, keyspace } => {
                self.inner.answer_report(asker, self.report(keyspace));
            }
            ControlEvent::Loaded { target, after, hints, known } => {
                let named = |id: HintId| meridian_node::HintId(id.0);
                let ids = hints.iter().map(|(id, _)| named(*id)).collect();
                let needed = hints.into_iter().filter(|(id, _)| known.binary_search(id).is_err());
                self.loaded.extend(needed.map(|(id, hint)| ((target, id), hint)));
                let (after, known) = (after.map(named), known.into_iter().map(named).collect());
                let loaded = HandoffEvent::PageLoaded { target, after, ids, known };
                self.step(NodeEvent::Handoff(loaded));
            }
            ControlEvent::Node(event) => {
                if let NodeEvent::Handoff(
                    HandoffEvent::Delivered { target, id, .. }
                    | HandoffEvent::Refused { target, id },
                ) = &event
                {
                    self.loaded.remove(&(*target, HintId(id.0)));
                }
                self.step(event);
            }
        }
    }

    fn step(&mut self, event: NodeEvent) {
        // What differs from a peer changes with its comparisons only.
        let compared = match &event {
            NodeEvent::AntiEntropy(
                AntiEntropyEvent::Compared { peer, .. } | AntiEntropyEvent::Asked { peer, .. },
            ) => Some(*peer),
            _ => None,
        };
        let mut rebuilding = matches!(event, NodeEvent::Rebuild(RebuildEvent::Judged { .. }));
        let mut regrouped = matches!(event, NodeEvent::Link(_));
        let (mut actions, mut moves, mut rebuilds) = (Vec::new(), Vec::new(), Vec::new());
        self.node.step(event, self.inner.host.now(), &mut actions);
        for action in actions {
            match action {
                NodeAction::Liveness(change) => {
                    rebuilding = true;
                    self.publish_liveness(change);
                }
                NodeAction::Judged { node, state } => {
                    regrouped = true;
                    self.inner.note_judged(node, state);
                }
                NodeAction::Gossip { to, message } => self.inner.send_gossip(to, message),
                NodeAction::Outlived { life, removed } => self.inner.note_outlived(life, removed),
                NodeAction::Handoff(action) => self.inner.behind(|| self.hand_off(action)),
                NodeAction::AntiEntropy(action) => {
                    self.inner.behind(|| crate::repair::perform(&self.inner, action));
                }
                NodeAction::Rebuild(action) => rebuilds.push(action),
                NodeAction::Moves(action) => moves.push(action),
                NodeAction::Steward(StewardAction::Ask { node, keyspace })
                    if node == self.inner.id =>
                {
                    let report = self.node.moves().report(keyspace);
                    self.inner.tell_steward(StewardEvent::Reported { node, keyspace, report });
                }
                NodeAction::Steward(action) => crate::moves::watch(&self.inner, action),
            }
        }
        if !rebuilds.is_empty() {
            self.inner.behind(|| crate::rebuild::perform(&self.inner, rebuilds));
        }
        if !moves.is_empty() {
            self.inner.behind(|| crate::moves::perform(&self.inner, moves));
        }
        if let Some(peer) = compared.and_then(|peer| self.inner.peers.get(peer)) {
            peer.set_differing(self.node.anti_entropy().differing(peer.id));
        }
        let round = self.node.gossip().next_wakeup();
        if regrouped || round != self.round {
            self.round = round;
            self.inner.show_members(&self.node);
        }
        let wait = self.node.hints_wait().unwrap_or_default();
        self.inner.hints_wait.store(wait.0, Ordering::Relaxed);
        if rebuilding {
            self.show_outlook();
        }
    }

    /// Shows what may be lost: seldom while there is much of it, for all of it is looked at.
    fn show_outlook(&mut self) {
        let now = self.inner.host.now();
        let lacking = self.node.rebuild().lacking();
        if lacking <= FEW_VNODES || now.since(self.shown) >= OUTLOOK_EVERY_MS {
            self.shown = now;
            self.inner.outlook.store(Arc::new(self.node.rebuild().outlook()));
        }
    }

    fn publish_liveness(&mut self, change: LivenessChange) {
        self.inner.alive.store(Arc::new(self.node.liveness().view()));
        let (LivenessChange::Rose { node, .. } | LivenessChange::Fell { node }) = change;
        self.inner.store.void_evidence(node);
        match change {
            LivenessChange::Rose { node, restarted } => {
                tracing::info!(peer = self.inner.name_of(node), restarted, "peer is reachable");
                if restarted {
                    // What was sent to its last life is not answered any more.
                    self.inner.tell_node_down(node);
                }
            }
            LivenessChange::Fell { node } => {
                if !self.inner.is_stopping() {
                    tracing::warn!(peer = self.inner.name_of(node), "peer is unreachable");
                }
                // They are read again, from the start of the log, when it is back.
                self.loaded.retain(|(target, _), _| *target != node);
                self.inner.tell_node_down(node);
            }
        }
    }

    fn hand_off(&self, action: HandoffAction) {
        match action {
            HandoffAction::Load { target, after, limit } => {
                handoff::load(&self.inner, target, after.map(|id| HintId(id.0)), limit);
            }
            HandoffAction::Deliver { target, id } => {
                match self.loaded.get(&(target, HintId(id.0))) {
                    Some(hint) => handoff::deliver(&self.inner, target, id, hint.clone()),
                    None => {
                        let refused = HandoffEvent::Refused { target, id };
                        self.inner.control.tell(ControlEvent::Node(NodeEvent::Handoff(refused)));
                    }
                }
            }
            HandoffAction::Remove { target, delivered, superseded } => {
                handoff::remove(&self.inner, target, &delivered, &superseded);
            }
        }
    }

    /// Tells the machine which keyspaces are compared with whom.
    fn share_keyspaces(&mut self) {
        let shares = crate::repair::shares(&self.inner);
        self.step(NodeEvent::AntiEntropy(AntiEntropyEvent::SharesChanged { shares }));
        for peer in self.inner.peers.iter() {
            peer.set_differing(self.node.anti_entropy().differing(peer.id));
        }
    }
}
