//! Delivers published messages within a datacenter, at most once and without storing them.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use meridian_service::{Answers, Audience, Publication};
use meridian_transport::Class;
use meridian_types::NodeId;
use meridian_wire::replica::PeerBody;
use parking_lot::RwLock;
use tokio::sync::Semaphore;

use super::rpc::{Caller, MAX_IN_FLIGHT, Rpc, RpcError, encode};
use crate::cluster::ClusterView;

/// The gossip fact that a node accepts published messages. Older releases do not announce it.
pub(super) const PUBSUB_FACT: &str = "channels";

/// How long a survey waits for a node.
const ANSWER_MS: u64 = 500;
/// The same for a node that has been silent since it missed one. It must not stall publishers.
const LATE_ANSWER_MS: u64 = 10;
/// How long a question waits. By default, a node that hangs is declared down before that.
const QUESTION_MS: u64 = 5_000;

/// The local subscribers, once the client listeners have started.
#[derive(Default)]
pub(crate) struct Subscribers(RwLock<Option<Arc<dyn Audience>>>);

impl Subscribers {
    pub(crate) fn subscribe(&self, audience: Arc<dyn Audience>) {
        *self.0.write() = Some(audience);
    }
}

/// Forwards published messages within the datacenter.
pub(crate) struct PubSub {
    cluster: Arc<ClusterView>,
    rpc: Arc<Rpc>,
    subscribers: Subscribers,
    late: RwLock<BTreeSet<NodeId>>,
    /// Keeps surveys from taking the room of other requests.
    awaited: Semaphore,
}

impl PubSub {
    pub(crate) fn new(cluster: Arc<ClusterView>, rpc: Arc<Rpc>) -> Self {
        let (late, awaited) = (RwLock::default(), Semaphore::new(MAX_IN_FLIGHT / 4));
        Self { subscribers: Subscribers::default(), late, awaited, cluster, rpc }
    }

    pub(crate) fn subscribers(&self) -> &Subscribers {
        &self.subscribers
    }

    fn peers(&self) -> impl Iterator<Item = NodeId> {
        let peers = self.cluster.others().filter(|peer| peer.takes_channels());
        peers.map(|peer| peer.id).filter(|peer| self.cluster.is_near(*peer))
    }

    pub(crate) fn receive(&self, caller: Caller, said: &Publication) {
        let audience = self.subscribers.0.read().clone();
        if caller.call == 0 {
            return audience.iter().for_each(|it| it.hear(said));
        }
        let answer = audience.map(|it| it.answer(said)).unwrap_or_default();
        self.rpc.send_back(caller, PeerBody::PublishedReply(answer));
    }

    pub(crate) fn answered(&self, caller: Caller, answer: PeerBody) {
        if self.late.read().contains(&caller.node) {
            self.late.write().remove(&caller.node);
        }
        self.rpc.ask_answered(caller.call, answer);
    }

    /// Sends a message at once. The future yields the answers that arrive in time.
    pub(crate) fn survey(&self, said: &Publication) -> impl Future<Output = Vec<Bytes>> + use<'_> {
        let count = u32::try_from(self.peers().count()).unwrap_or(u32::MAX);
        let room = self.awaited.try_acquire_many(count).inspect_err(|_| self.publish(said));
        let asked = Vec::from_iter(self.peers().filter(|_| room.is_ok()).map(|peer| {
            let is_late = self.late.read().contains(&peer);
            let timeout_ms = if is_late { LATE_ANSWER_MS } else { ANSWER_MS };
            let body = PeerBody::Published(said.clone());
            (peer, self.rpc.ask_now(peer, Class::Foreground, None, body, timeout_ms))
        }));
        async move {
            let (_room, mut answers) = (room, Vec::new());
            for (peer, answer) in asked {
                match answer.await {
                    Ok(PeerBody::PublishedReply(answer)) => answers.push(answer),
                    Err(RpcError::Late) => _ = self.late.write().insert(peer),
                    _ => {}
                }
            }
            answers
        }
    }

    /// Asks every reachable node, and accounts for each.
    pub(crate) async fn ask_all(&self, question: &Publication) -> Answers {
        let peers = Vec::from_iter(self.peers().filter(|it| self.cluster.answers_questions(*it)));
        let _room = self.awaited.acquire_many(u32::try_from(peers.len()).unwrap_or(0)).await;
        let asked = Vec::from_iter(peers.into_iter().map(|peer| {
            let body = PeerBody::Published(question.clone());
            (peer, self.rpc.ask_now(peer, Class::Foreground, None, body, QUESTION_MS))
        }));
        let mut answers = Answers::default();
        for (peer, answer) in asked {
            let (answer, name) = (answer.await, || self.cluster.name_of(peer).to_owned());
            let is_up = self.cluster.is_alive(peer) && self.rpc.incarnation_of(peer).is_some();
            match answer {
                Ok(PeerBody::PublishedReply(answer)) => answers.given.push(answer),
                _ if is_up => answers.silent.push(name()),
                Err(RpcError::NotSent) => {}
                _ => answers.failed.push(name()),
            }
        }
        answers
    }

    /// Sends a message to the other nodes of the datacenter. It shares the request queues; a link
    /// that refuses it drops and counts it.
    pub(crate) fn publish(&self, said: &Publication) {
        let mut message = None;
        for peer in self.peers() {
            let body = || PeerBody::Published(said.clone());
            let message = message.get_or_insert_with(|| encode(0, None, body()));
            if let Err(why) = self.rpc.send(peer, Class::Foreground, message.clone()) {
                tracing::debug!(
                    peer = self.cluster.name_of(peer),
                    ?why,
                    "cannot forward a published message to the peer"
                );
            }
        }
    }
}
