//! One peer: which of its streams live, and what follows from that.

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use meridian_telemetry::span;
use meridian_types::{DcId, Incarnation, NodeId};
use meridian_wire::v1;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::Level;

use crate::incumbent::Incumbent;
use crate::outage::Outage;
use crate::queue::{Queue, QueueBounds};
use crate::silence::Heard;
use crate::{
    Class, ClassStats, HandshakeRefusal, Inbound, LinkOptions, LinkProblem, LinkState, Peer,
    PeerState, PeerStats, SendRefused,
};

const PEERS_AT_FULL_RATE: usize = 8;

const MAX_PATIENCE: u32 = 4;

/// A peer and its streams.
pub(crate) struct PeerLink {
    pub(crate) id: NodeId,
    pub(crate) incumbent: Incumbent,
    /// What the control stream has agreed on, while it lives.
    pub(crate) agreement: watch::Sender<Option<Agreement>>,
    /// Only for a peer in another datacenter.
    pub(crate) heard_on_dialed: Option<Heard>,
    pub(crate) heard_on_accepted: Option<Heard>,
    /// Changes when a stream has ended, so that the resting ones check whether they still live.
    pub(crate) doubts: watch::Sender<()>,
    /// Changes when a control stream has fallen silent, so that all classes dial again.
    pub(crate) abandoned: watch::Sender<()>,
    /// How many peers the node has.
    peer_count: AtomicUsize,
    name: String,
    dc: DcId,
    address: Mutex<Arc<str>>,
    lanes: [Lane; 3],
    inbound: Arc<dyn Inbound>,
    up: AtomicBool,
    round_trip_micros: AtomicU64,
    /// The version that was agreed on last; 0 before that.
    protocol: AtomicU32,
    /// Held while [`Inbound::link_changed`] runs, so that a peer's changes are told in order.
    streams: Mutex<Streams>,
    shown: Mutex<Shown>,
    stop: watch::Sender<bool>,
}

/// The result of a handshake.
#[derive(Clone)]
pub(crate) struct Agreement {
    pub(crate) address: String,
    pub(crate) incarnation: Incarnation,
    pub(crate) protocol: u32,
    pub(crate) theirs: Option<v1::LinkProfile>,
}

/// One class of messages.
struct Lane {
    /// One for each shard.
    queues: Vec<Arc<Queue>>,
    /// Tells the dialing task not to wait any longer.
    redial: Notify,
    received_messages: AtomicU64,
    received_bytes: AtomicU64,
    received_fragments: AtomicU64,
}

/// The streams that live.
struct Streams {
    /// Those that this node dialed and whose handshake is done: the peer's incarnation.
    dialed: [Option<Incarnation>; 3],
    /// Those that the peer dialed.
    accepted: [Option<Accepted>; 3],
    next_number: u64,
    state: LinkState,
}

struct Accepted {
    number: u64,
    incarnation: Incarnation,
    /// Whether something came after the handshake: the peer then knows that it was accepted, and
    /// takes messages to this node.
    proven: bool,
    replaced: CancellationToken,
}

struct Shown {
    state: LinkState,
    since: Instant,
    ups: u64,
    problem: Option<LinkProblem>,
    outage: Outage,
}

/// A stream that the peer dialed; dropped, it has ended.
pub(crate) struct AcceptedStream {
    pub(crate) peer: Arc<PeerLink>,
    pub(crate) class: Class,
    number: u64,
    /// Cancelled when the peer has dialed again: then it has given this stream up.
    pub(crate) replaced: CancellationToken,
}

/// A stream that this node dialed; dropped, it has ended.
pub(crate) struct DialedStream {
    peer: Arc<PeerLink>,
    class: Class,
}

impl PeerLink {
    pub(crate) fn new(peer: Peer, options: &LinkOptions, inbound: Arc<dyn Inbound>) -> Arc<Self> {
        let shards = options.shards_for(peer.dc);
        let heard = || options.is_remote(peer.dc).then(|| Heard::new(Instant::now().into()));
        Arc::new(Self {
            heard_on_dialed: heard(),
            heard_on_accepted: heard(),
            doubts: watch::Sender::new(()),
            abandoned: watch::Sender::new(()),
            peer_count: AtomicUsize::new(1),
            id: peer.id,
            incumbent: Incumbent::default(),
            agreement: watch::Sender::new(None),
            name: inbound.label(peer.id),
            dc: peer.dc,
            address: Mutex::new(peer.address.into()),
            lanes: Class::EVERY.map(|class| Lane {
                queues: (0..if class == Class::Foreground { shards } else { 1 })
                    .map(|_| Queue::new(QueueBounds::new(options, peer.dc, class)))
                    .collect(),
                redial: Notify::new(),
                received_messages: AtomicU64::new(0),
                received_bytes: AtomicU64::new(0),
                received_fragments: AtomicU64::new(0),
            }),
            inbound,
            up: AtomicBool::new(false),
            round_trip_micros: AtomicU64::new(0),
            protocol: AtomicU32::new(0),
            streams: Mutex::new(Streams {
                dialed: [None; 3],
                accepted: [const { None }; 3],
                next_number: 0,
                state: LinkState::Down,
            }),
            shown: Mutex::new(Shown {
                state: LinkState::Down,
                since: Instant::now(),
                ups: 0,
                problem: None,
                outage: Outage::default(),
            }),
            stop: watch::Sender::new(false),
        })
    }

    pub(crate) fn address(&self) -> Arc<str> {
        Arc::clone(&self.address.lock())
    }

    pub(crate) fn dc(&self) -> DcId {
        self.dc
    }

    /// Idle pings and redials are so many times rarer, so that their cost does not grow with the cluster.
    pub(crate) fn slowdown(&self) -> u32 {
        let factor = self.peer_count.load(Ordering::Relaxed).div_ceil(PEERS_AT_FULL_RATE);
        u8::try_from(factor).unwrap_or(u8::MAX).max(1).into()
    }

    /// The further time that an idle or new stream gets. When a large cluster starts, each waits for many others.
    pub(crate) fn slack(&self, options: &LinkOptions) -> Duration {
        options.down_after * (self.slowdown().min(MAX_PATIENCE) - 1)
    }

    /// The further time that a stream gets from a node that lacks CPU time. In a large cluster, new
    /// handshakes would use up the rest.
    pub(crate) fn starved_slack(&self, options: &LinkOptions) -> Duration {
        options.down_after * self.slowdown().saturating_sub(2)
    }

    pub(crate) fn set_peer_count(&self, count: usize) {
        self.peer_count.store(count, Ordering::Relaxed);
    }

    /// A silent control stream ends all streams in both directions. The peer gives them up too, and
    /// the next link would otherwise wait until the most patient one has timed out.
    pub(crate) fn fell_silent(&self, class: Class) {
        if class == Class::Control {
            self.streams.lock().accepted.iter().flatten().for_each(|it| it.replaced.cancel());
            self.abandoned.send_replace(());
        }
    }

    /// Moves the peer. Streams to the old address live on as long as somebody answers there.
    pub(crate) fn set_address(&self, address: &str) {
        let mut known = self.address.lock();
        if &**known != address {
            *known = address.into();
            drop(known);
            self.redial_now();
        }
    }

    pub(crate) fn queues(&self, class: Class) -> &[Arc<Queue>] {
        &self.lanes[class.index()].queues
    }

    pub(crate) fn send(
        &self,
        class: Class,
        shard: usize,
        message: Bytes,
    ) -> Result<(), SendRefused> {
        let queues = self.queues(class);
        queues[shard % queues.len()].push(message)
    }

    pub(crate) fn is_up(&self) -> bool {
        self.up.load(Ordering::Acquire)
    }

    /// Ends every stream and all that serves them.
    pub(crate) fn stop(&self) {
        self.stop.send_replace(true);
    }

    pub(crate) fn is_stopped(&self) -> bool {
        *self.stop.borrow()
    }

    pub(crate) async fn stopped(&self) {
        // An error would say that the sender is gone, and it is a part of `self`.
        let _ = self.stop.subscribe().wait_for(|stopped| *stopped).await;
    }

    pub(crate) async fn redial_wanted(&self, class: Class) {
        self.lanes[class.index()].redial.notified().await;
    }

    pub(crate) fn redial(&self, class: Class) {
        self.lanes[class.index()].redial.notify_one();
    }

    fn redial_now(&self) {
        Class::EVERY.into_iter().for_each(|class| self.redial(class));
    }

    /// Hands messages that were received to whoever understands them.
    pub(crate) fn received(&self, class: Class, messages: Vec<Bytes>) {
        let lane = &self.lanes[class.index()];
        let bytes: usize = messages.iter().map(Bytes::len).sum();
        lane.received_messages.fetch_add(messages.len() as u64, Ordering::Relaxed);
        lane.received_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        messages.into_iter().for_each(|one| self.inbound.received(self.id, class, one));
    }

    pub(crate) fn received_fragment(&self, class: Class) {
        self.lanes[class.index()].received_fragments.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn fragments_moved(&self, class: Class) -> u64 {
        let lane = &self.lanes[class.index()];
        let sent: u64 = lane.queues.iter().map(|queue| queue.progress()).sum();
        sent + lane.received_fragments.load(Ordering::Relaxed)
    }

    pub(crate) fn set_round_trip(&self, time: Duration) {
        let micros = u64::try_from(time.as_micros()).unwrap_or(u64::MAX).max(1);
        self.round_trip_micros.store(micros, Ordering::Relaxed);
    }

    /// Notes in which version this node talks to the peer.
    pub(crate) fn speaks(&self, protocol: u32) {
        if self.protocol.swap(protocol, Ordering::Relaxed) != protocol {
            tracing::debug!({ span::PEER } = %self.name, protocol, "negotiated the internode protocol");
        }
    }

    pub(crate) fn dialed(self: &Arc<Self>, class: Class, incarnation: Incarnation) -> DialedStream {
        self.shown.lock().problem = None;
        self.change(|streams| streams.dialed[class.index()] = Some(incarnation));
        DialedStream { peer: Arc::clone(self), class }
    }

    /// The peer dialed. A stream of this class that it dialed before is not its any more.
    pub(crate) fn accepted(
        self: &Arc<Self>,
        class: Class,
        incarnation: Incarnation,
    ) -> AcceptedStream {
        let before = self.change(|streams| streams.accepted[class.index()].take());
        if let Some(before) = before {
            before.replaced.cancel();
        }
        let replaced = CancellationToken::new();
        let number = self.change(|streams| {
            streams.next_number += 1;
            let number = streams.next_number;
            streams.accepted[class.index()] =
                Some(Accepted { number, incarnation, proven: false, replaced: replaced.clone() });
            number
        });
        // It can be reached, very likely, so there is no point in waiting.
        self.redial_now();
        AcceptedStream { peer: Arc::clone(self), class, number, replaced }
    }

    /// The peer dialed a shard's stream. It is admitted by the handshake of the control stream, and
    /// the further shards end with the first.
    pub(crate) fn accepted_shard(
        self: &Arc<Self>,
        shard: u32,
        incarnation: Incarnation,
    ) -> Option<AcceptedStream> {
        let (class, streams) = (Class::Foreground, self.streams.lock());
        let parent =
            streams.accepted[if shard == 0 { Class::Control } else { class }.index()].as_ref();
        let parent = parent.filter(|it| it.incarnation == incarnation)?;
        let (number, replaced) = (parent.number, parent.replaced.clone());
        drop(streams);
        Some(match shard {
            0 => self.accepted(class, incarnation),
            _ => AcceptedStream { peer: Arc::clone(self), class, number, replaced },
        })
    }

    /// Changes the streams, and tells what follows.
    fn change<T>(&self, change: impl FnOnce(&mut Streams) -> T) -> T {
        let mut streams = self.streams.lock();
        let result = change(&mut streams);
        let (before, now) = (streams.state, streams.judge());
        if before != now {
            if before != LinkState::Down && now != LinkState::Down {
                self.tell(LinkState::Down);
            }
            self.tell(now);
            streams.state = now;
        }
        result
    }

    fn tell(&self, state: LinkState) {
        let up = state != LinkState::Down;
        self.up.store(up, Ordering::Release);
        {
            let mut shown = self.shown.lock();
            shown.state = state;
            shown.since = Instant::now();
            if up {
                shown.ups += 1;
                shown.outage = Outage::default();
            }
        }
        match state {
            LinkState::Up { incarnation } => tracing::info!(
                { span::PEER } = %self.name,
                incarnation = format_args!("{:016x}", incarnation.0),
                "link is up"
            ),
            LinkState::Down => tracing::info!({ span::PEER } = %self.name, "link is down"),
        }
        self.inbound.link_changed(self.id, state);
    }

    /// Records why the peer cannot be dialed, and logs it as often as [`Outage`] allows.
    pub(crate) fn note(&self, problem: LinkProblem) {
        let mut shown = self.shown.lock();
        if let Some(level) = shown.outage.failed(&problem, Instant::now()) {
            let (peer, address) = (&self.name, self.address());
            let why = match &problem {
                LinkProblem::Refused(refusal) => refusal.describe(|node| self.inbound.label(node)),
                other => other.to_string(),
            };
            // A node that waits for `layout join` is not a member yet.
            if level == Level::WARN
                && problem != LinkProblem::Refused(HandshakeRefusal::UnknownPeer)
            {
                tracing::warn!({ span::PEER } = %peer, %address, "no link to the peer: {why}");
            } else {
                tracing::info!({ span::PEER } = %peer, %address, "no link to the peer: {why}");
            }
        }
        shown.problem = Some(problem);
    }

    pub(crate) fn link_state(&self) -> LinkState {
        self.shown.lock().state
    }

    pub(crate) fn state(&self) -> PeerState {
        let micros = self.round_trip_micros.load(Ordering::Relaxed);
        let shown = self.shown.lock();
        PeerState {
            id: self.id,
            address: self.address().to_string(),
            dc: self.dc,
            state: shown.state,
            lasted: shown.since.elapsed(),
            problem: shown.problem.clone(),
            round_trip: (micros > 0).then(|| Duration::from_micros(micros)),
            protocol: Some(self.protocol.load(Ordering::Relaxed)).filter(|it| *it > 0),
        }
    }

    pub(crate) fn stats(&self) -> PeerStats {
        let of = |class: Class| {
            let lane = &self.lanes[class.index()];
            let stats = ClassStats {
                received_messages: lane.received_messages.load(Ordering::Relaxed),
                received_bytes: lane.received_bytes.load(Ordering::Relaxed),
                ..lane
                    .queues
                    .iter()
                    .map(|queue| queue.stats())
                    .fold(ClassStats::default(), ClassStats::with_shard)
            };
            (class, stats)
        };
        let ups = self.shown.lock().ups;
        PeerStats { id: self.id, ups, classes: Class::EVERY.map(of) }
    }
}

impl Streams {
    /// Up means: every class in both directions, and all with the same life of the peer.
    fn judge(&self) -> LinkState {
        let Some(incarnation) = self.dialed[0] else {
            return LinkState::Down;
        };
        let out = self.dialed.iter().all(|dialed| *dialed == Some(incarnation));
        let back = self.accepted.iter().all(|accepted| {
            accepted.as_ref().is_some_and(|a| a.proven && a.incarnation == incarnation)
        });
        if out && back { LinkState::Up { incarnation } } else { LinkState::Down }
    }
}

impl AcceptedStream {
    /// Something came after the handshake.
    pub(crate) fn prove(&self) {
        self.change(|accepted| {
            if let Some(accepted) = accepted {
                accepted.proven = true;
            }
        });
    }

    fn change(&self, change: impl FnOnce(&mut Option<Accepted>)) {
        self.peer.change(|streams| {
            let accepted = &mut streams.accepted[self.class.index()];
            if accepted.as_ref().is_some_and(|accepted| accepted.number == self.number) {
                change(accepted);
            }
        });
    }
}

impl Drop for AcceptedStream {
    fn drop(&mut self) {
        self.change(|accepted| *accepted = None);
        self.replaced.cancel();
        self.peer.doubts.send_replace(());
    }
}

impl Drop for DialedStream {
    fn drop(&mut self) {
        if self.class == Class::Control {
            self.peer.agreement.send_replace(None);
        }
        self.peer.change(|streams| streams.dialed[self.class.index()] = None);
        self.peer.doubts.send_replace(());
    }
}
