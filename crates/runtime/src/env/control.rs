//! The queue to the control plane task.
//!
//! The queue is bounded. Only one kind of event arrives without limit, and it is dropped before
//! the queue is full.

use meridian_gossip::Message;
use meridian_node::layouts::{MovesEvent, Report, StewardEvent};
use meridian_node::{HandoffEvent, NodeEvent, RebuildEvent};
use meridian_store::{Hint, HintId};
use meridian_types::{KeyspaceId, NodeId};
use tokio::sync::{mpsc, oneshot};

/// Most events that wait for the control plane.
const MAX_EVENTS: usize = 65_536;

/// Messages of gossip that wait for the control plane. Of more the newest are lost, which gossip is
/// made for.
const MAX_GOSSIP: usize = 256;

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
        keyspace: KeyspaceId,
        reply: Box<dyn FnOnce(Report) + Send>,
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
pub(crate) struct ControlReceiver {
    pub(crate) events: mpsc::Receiver<ControlEvent>,
    pub(crate) gossip: mpsc::Receiver<(NodeId, Message)>,
}

impl ControlSender {
    /// Tells the machine what has happened, together.
    pub(crate) fn tell_moves(&self, events: impl IntoIterator<Item = MovesEvent>) {
        let events: Vec<_> = events.into_iter().collect();
        if !events.is_empty() {
            self.tell(ControlEvent::Node(NodeEvent::Moves(events)));
        }
    }

    pub(crate) fn tell_steward(&self, event: StewardEvent) {
        self.tell(ControlEvent::Node(NodeEvent::Steward(event)));
    }

    pub(crate) fn tell_rebuild(&self, event: RebuildEvent) {
        self.tell(ControlEvent::Node(NodeEvent::Rebuild(event)));
    }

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

pub(crate) fn control_queue() -> (ControlSender, ControlReceiver) {
    let (events, told) = mpsc::channel(MAX_EVENTS);
    let (gossip, gossiped) = mpsc::channel(MAX_GOSSIP);
    (ControlSender { events, gossip }, ControlReceiver { events: told, gossip: gossiped })
}
