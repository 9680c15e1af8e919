//! The queue to the control plane task.
//!
//! The queue is bounded. Only one kind of event arrives without limit, and it is dropped before
//! the queue is full.

use meridian_gossip::Message;
use meridian_node::layouts::{MovesEvent, Report, StewardEvent};
use meridian_node::{HandoffEvent, NodeEvent, RebuildEvent};
use meridian_store::{GroupHint, HintId};
use meridian_types::{KeyspaceId, NodeId};
use tokio::sync::{mpsc, oneshot};

/// Capacity of the control plane's event queue.
const MAX_EVENTS: usize = 65_536;

/// Capacity of the gossip queue. Further messages are dropped, which gossip tolerates.
const MAX_GOSSIP: usize = 256;

/// An event for the control plane.
pub(crate) enum ControlEvent {
    Node(NodeEvent),
    /// Hints that were read from the log, for [`HandoffEvent::PageLoaded`].
    Loaded {
        target: NodeId,
        after: Option<HintId>,
        hints: Vec<(HintId, GroupHint)>,
        /// The hints that the target already has.
        known: Vec<HintId>,
    },
    /// Publishes a fact about this node through gossip.
    Tell {
        fact: &'static str,
        value: String,
    },
    /// The keyspaces or their placements have changed.
    CatalogChanged,
    /// A peer asks for this node's migration progress.
    ReportAsked {
        keyspace: KeyspaceId,
        reply: Box<dyn FnOnce(Report) + Send>,
    },
    /// This node asks for its own migration progress.
    ReportWanted {
        keyspace: KeyspaceId,
        reply: oneshot::Sender<Report>,
    },
}

/// The sending side of the control plane's queue.
#[derive(Clone)]
pub(crate) struct ControlSender {
    events: mpsc::Sender<ControlEvent>,
    gossip: mpsc::Sender<(NodeId, Message)>,
}

/// The receiving side of the control plane's queue.
pub(crate) struct ControlReceiver {
    pub(crate) events: mpsc::Receiver<ControlEvent>,
    pub(crate) gossip: mpsc::Receiver<(NodeId, Message)>,
}

impl ControlSender {
    /// Sends several migration events as one.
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

    /// Sends an event that the control plane waits for. At most a few thousand exist at a time:
    /// link changes, and one result per running operation.
    pub(crate) fn tell(&self, event: ControlEvent) {
        if let Err(mpsc::error::TrySendError::Full(_)) = self.events.try_send(event) {
            tracing::error!(
                limit = MAX_EVENTS,
                "the control plane queue is full; dropped an event"
            );
        }
    }

    /// Reports stored hints. Every batch of writes causes this event and one is as good as many, so
    /// it may fill only half of the queue.
    pub(crate) fn tell_hints_kept(&self, target: NodeId) {
        if self.events.capacity() > MAX_EVENTS / 2 {
            self.tell(ControlEvent::Node(NodeEvent::Handoff(HandoffEvent::HintsKept { target })));
        }
    }

    /// Passes on a peer's gossip message, or drops it if the queue is full.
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
