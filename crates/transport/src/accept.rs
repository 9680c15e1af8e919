//! The side of a stream that is dialed: answers the handshake and the pings, and hands messages on.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use meridian_telemetry::span;
use meridian_types::{Incarnation, NodeId};
use meridian_wire::v1::link_down::Item as Answer;
use meridian_wire::v1::link_refused::Reason;
use meridian_wire::v1::link_up::Item;
use meridian_wire::v1::links_server::{self, LinksServer};
use meridian_wire::v1::{self, LinkDown, LinkUp};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, sleep_until, timeout, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tonic::codegen::{Service, http};
use tonic::{Request, Response, Status, Streaming};

use crate::activity::Activity;
use crate::discovery::{self, Responder};
use crate::fragments::{MAX_FRAGMENTED_BYTES, Reassembly, message_size};
use crate::incumbent::Process;
use crate::links::Shared;
use crate::peer::{AcceptedStream, PeerLink};
use crate::profile::read_profile;
use crate::silence::Silence;
use crate::tls::Caller;
use crate::{Class, HandshakeRefusal, Listener, Socket};

/// Answers that wait for a node that does not read them; further pongs are left out.
const ANSWERS: usize = 16;

/// Connections that are served for each peer: one a class, and as many that end while new ones
/// begin.
const CONNECTIONS_PER_PEER: usize = 6;

/// Connections that are served besides, for those whose handshake will be refused.
const OTHER_CONNECTIONS: usize = 64;

/// Streams that one connection may have: one is used, a second may overlap while the first ends.
const STREAMS_PER_CONNECTION: u32 = 4;

/// Each frame costs system calls on both sides. One must arrive within the HTTP/2 keep-alive's time.
const HTTP2_FRAME_BYTES: u32 = 128 << 10;

/// How long nothing is accepted after an attempt has failed: the process is out of sockets, and
/// would try again in a busy loop.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// A connection without a link is closed after this many times `dial_timeout`, so that silent
/// clients cannot hold the connections that peers need.
const ADMISSION_PATIENCE: u32 = 8;

/// Characters of a foreign cluster's name that are kept for logs and diagnostics.
const MAX_CLUSTER_NAME: usize = 128;

/// Serves the streams that other nodes dial.
pub(crate) struct Door {
    shared: Arc<Shared>,
    /// One permit for each byte that all streams together may spend on oversized messages.
    memory: Arc<Semaphore>,
}

type Answers = mpsc::Sender<Result<LinkDown, Status>>;

impl Door {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        Self { shared, memory: Arc::new(Semaphore::new(MAX_FRAGMENTED_BYTES)) }
    }

    /// Serves what comes to a listener. Dropped, it closes every connection.
    pub(crate) async fn serve(self, listener: Box<dyn Listener>) {
        let shared = Arc::clone(&self.shared);
        let limit = shared.options.largest_frame();
        let service = LinksServer::new(self)
            .max_decoding_message_size(limit)
            .max_encoding_message_size(limit);
        let mut connections = JoinSet::new();
        loop {
            let socket = match listener.accept().await {
                Ok(socket) => socket,
                Err(why) => {
                    tracing::warn!("cannot accept an internode connection: {why}");
                    sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            while connections.try_join_next().is_some() {}
            let most = shared.number_of_peers() * CONNECTIONS_PER_PEER + OTHER_CONNECTIONS;
            if connections.len() < most {
                connections.spawn(connection(socket, service.clone(), Arc::clone(&shared)));
            }
        }
    }

    /// Decides whether to admit the dialing node.
    async fn judge(
        &self,
        peer: Option<Arc<PeerLink>>,
        hello: &v1::Hello,
        theirs: Option<&v1::LinkProfile>,
    ) -> Result<(Arc<PeerLink>, Class), HandshakeRefusal> {
        let ours = &self.shared.options.handshake;
        if !ours.protocols.contains(&hello.protocol) {
            let (ours, theirs) = (*ours.protocols.end(), hello.protocol);
            return Err(HandshakeRefusal::OtherProtocol { ours, theirs });
        }
        if hello.cluster != ours.cluster {
            let theirs = hello.cluster.escape_debug().take(MAX_CLUSTER_NAME).collect();
            return Err(HandshakeRefusal::OtherCluster { ours: ours.cluster.clone(), theirs });
        }
        // Before the node IDs, because another topology file may assign other IDs.
        if let Some(difference) = theirs.and_then(|it| self.shared.profile.as_ref()?.difference(it))
        {
            return Err(HandshakeRefusal::OtherConfiguration { difference });
        }
        if hello.to != ours.node.0 {
            return Err(HandshakeRefusal::OtherNode { wanted: NodeId(hello.to), found: ours.node });
        }
        let class = Class::from_wire(hello.class()).ok_or(HandshakeRefusal::Malformed)?;
        let peer = peer.ok_or(HandshakeRefusal::UnknownPeer)?;
        if peer.incumbent.conflicts_with(Process::new(Incarnation(hello.incarnation), theirs)).await
        {
            return Err(HandshakeRefusal::DuplicateNode);
        }
        Ok((peer, class))
    }

    /// Records a refusal, and builds the reply.
    fn refuse(&self, node: NodeId, refusal: &HandshakeRefusal) -> LinkDown {
        let ours = &self.shared.options.handshake;
        if self.shared.refusals.lock().record(node, refusal, Instant::now()) {
            let name = |node| self.shared.inbound.label(node);
            let why = refusal.describe(name);
            // A new node dials its peers until `layout join` makes it a member.
            if *refusal == HandshakeRefusal::UnknownPeer {
                tracing::info!({ span::PEER } = %name(node), "refused a handshake: {why}");
            } else {
                tracing::warn!({ span::PEER } = %name(node), "refused a handshake: {why}");
            }
        }
        let reason = match refusal {
            HandshakeRefusal::OtherProtocol { .. } => Reason::OtherProtocol,
            HandshakeRefusal::OtherCluster { .. } => Reason::OtherCluster,
            HandshakeRefusal::OtherConfiguration { .. } => Reason::OtherConfiguration,
            HandshakeRefusal::OtherNode { .. } => Reason::OtherNode,
            HandshakeRefusal::UnknownPeer => Reason::UnknownPeer,
            HandshakeRefusal::DuplicateNode => Reason::DuplicateNode,
            HandshakeRefusal::Malformed => Reason::Malformed,
        };
        answer(Answer::Refused(v1::LinkRefused {
            reason: reason.into(),
            protocol: *ours.protocols.end(),
            cluster: ours.cluster.clone(),
            node: ours.node.0,
        }))
    }
}

/// Serves one connection until it ends.
async fn connection(socket: Box<dyn Socket>, service: LinksServer<Door>, shared: Arc<Shared>) {
    let options = &shared.options;
    let deadline = Instant::now() + options.dial_timeout * ADMISSION_PATIENCE;
    let (socket, caller) =
        match timeout_at(deadline, Caller::accept(shared.tls.as_ref(), socket)).await {
            Ok(Ok(accepted)) => accepted,
            // Each node reports the failures of its own dials, where it knows the peer.
            Ok(Err(why)) => return tracing::debug!("internode TLS handshake failed: {why}"),
            Err(_elapsed) => return,
        };
    let (of_requests, activity) = (caller.clone(), Activity::default());
    let socket = activity.watch(socket);
    let responder = Responder::service(Arc::clone(&shared));
    let service = service_fn(move |mut request: http::Request<hyper::body::Incoming>| {
        request.extensions_mut().insert(of_requests.clone());
        if request.uri().path() == discovery::PATH {
            return responder.clone().call(request);
        }
        request.extensions_mut().insert(activity.clone());
        service.clone().call(request)
    });
    let mut builder = http2::Builder::new(TokioExecutor::new());
    builder
        .timer(TokioTimer::new())
        .initial_stream_window_size(options.window_bytes)
        .initial_connection_window_size(options.window_bytes)
        .max_frame_size(HTTP2_FRAME_BYTES)
        .max_concurrent_streams(STREAMS_PER_CONNECTION)
        // HTTP/2 pings only close abandoned connections. If they were sent while a stream is alive,
        // their answers could time out behind its data.
        .keep_alive_interval(options.patience(Class::Background))
        .keep_alive_timeout(options.patience(Class::Background));
    let mut served = pin!(builder.serve_connection(TokioIo::new(socket), service));
    if timeout_at(deadline, &mut served).await.is_err() && caller.is_admitted() {
        // What broke it is seen by the streams that run on it.
        let _ = served.await;
    }
}

#[tonic::async_trait]
impl links_server::Links for Door {
    type OpenStream = ReceiverStream<Result<LinkDown, Status>>;

    async fn open(
        &self,
        request: Request<Streaming<LinkUp>>,
    ) -> Result<Response<Self::OpenStream>, Status> {
        let activity: Activity = request.extensions().get().cloned().unwrap_or_default();
        let caller: Option<Caller> = request.extensions().get().cloned();
        let caller = caller.ok_or_else(|| Status::internal("the caller is unknown"))?;
        let theirs = read_profile(request.metadata());
        let mut items = request.into_inner();
        let first = timeout(self.shared.options.dial_timeout, items.message()).await;
        let first =
            first.map_err(|_elapsed| Status::deadline_exceeded("the handshake timed out"))??;
        // The bytes of the handshake need no pong.
        activity.take();
        let (answers, stream) = mpsc::channel(ANSWERS);
        let hello = match first {
            Some(LinkUp { item: Some(Item::Hello(hello)) }) => hello,
            Some(_) => v1::Hello::default(),
            // The dialing node has stopped or given up, which says nothing about its protocol.
            None => return Err(Status::cancelled("the stream ended before the handshake")),
        };
        let peer = self.shared.peer(NodeId(hello.from));
        if let Some(peer) = &peer {
            let name = self.shared.inbound.node_name(peer.id);
            caller.check(name.as_deref()).map_err(Status::permission_denied)?;
        }
        let welcome = match self.judge(peer, &hello, theirs.as_ref()).await {
            Err(refusal) => self.refuse(NodeId(hello.from), &refusal),
            // The streams end one after another: a peer that dials in between would see a link that
            // is up again, for a moment, with a node that is going away.
            Ok((peer, _)) if peer.is_stopped() => {
                return Err(Status::unavailable("the node is shutting down"));
            }
            Ok((peer, class)) => {
                caller.admit();
                self.shared.refusals.lock().admitted(peer.id);
                let accepted = peer.accepted(class, Incarnation(hello.incarnation));
                let reader = Reader {
                    shared: Arc::clone(&self.shared),
                    accepted,
                    answers: answers.clone(),
                    ping: 0,
                    messages: 0,
                    activity,
                    memory: Arc::clone(&self.memory),
                    partial: None,
                };
                self.shared.options.threads(class).spawn(reader.run(items));
                let ours = &self.shared.options.handshake;
                let (node, incarnation) = (ours.node.0, ours.incarnation.0);
                answer(Answer::Welcome(v1::Welcome { node, incarnation }))
            }
        };
        // The reader answers nothing before it has read something, and the far side sends nothing
        // before it has this.
        answers
            .try_send(Ok(welcome))
            .map_err(|_full| Status::internal("cannot queue the handshake reply"))?;
        let mut response = Response::new(ReceiverStream::new(stream));
        if let Some(profile) = &self.shared.profile {
            profile.write_to(response.metadata_mut());
        }
        Ok(response)
    }
}

/// Reads one stream.
struct Reader {
    shared: Arc<Shared>,
    accepted: AcceptedStream,
    answers: Answers,
    /// Number of the last ping.
    ping: u64,
    messages: u64,
    /// Whether bytes have arrived since the last pong.
    activity: Activity,
    memory: Arc<Semaphore>,
    partial: Option<Reassembly>,
}

impl Reader {
    async fn run(mut self, mut items: Streaming<LinkUp>) {
        let options = Arc::clone(&self.shared.options);
        let peer = Arc::clone(&self.accepted.peer);
        let patience = options.patience(self.accepted.class);
        let mut silence = Silence::new(patience, options.keep_alive, Instant::now());
        let mut timer = pin!(sleep_until(silence.due()));
        let replaced = Arc::clone(&self.accepted.replaced);
        let mut replaced = pin!(replaced.notified());
        let mut stopped = pin!(peer.stopped());
        let mut progress = interval(options.keep_alive);
        progress.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut proven = false;
        loop {
            // A stream that always has something must leave the thread to others now and then.
            tokio::task::consume_budget().await;
            tokio::select! {
                biased;
                () = &mut stopped => return,
                () = &mut replaced => return,
                // Pings may be queued behind a lot of data, whose arrival proves the same.
                _ = progress.tick() => {
                    if self.activity.take() {
                        silence.heard(Instant::now());
                        self.pong();
                    }
                }
                item = items.message() => {
                    let Ok(Some(LinkUp { item: Some(item) })) = item else { return };
                    silence.heard(Instant::now());
                    if !proven {
                        self.accepted.prove();
                        proven = true;
                    }
                    if let (Item::Fragment(first), None) = (&item, &self.partial) {
                        self.partial = tokio::select! {
                            biased;
                            () = &mut stopped => return,
                            () = &mut replaced => return,
                            begun = self.begin_message(first) => begun,
                        };
                        silence.heard(Instant::now());
                    }
                    if self.handle(item).is_none() {
                        return;
                    }
                }
                () = &mut timer => {
                    if silence.is_too_long(Instant::now()) {
                        return;
                    }
                    timer.as_mut().reset(silence.due());
                }
            }
        }
    }

    /// Prepares for the message that starts with this fragment, unless it is too large.
    async fn begin_message(&self, first: &v1::Fragment) -> Option<Reassembly> {
        let size = message_size(first)?;
        let is_oversized = size > self.shared.options.message_bytes;
        let memory = if is_oversized { Some(self.reserve(size).await?) } else { None };
        Some(Reassembly::new(size, memory))
    }

    /// Waits for memory. Flow control holds the sender back meanwhile, and pongs keep the link up.
    async fn reserve(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let bytes = u32::try_from(bytes).ok()?;
        let mut permit = pin!(Arc::clone(&self.memory).acquire_many_owned(bytes));
        while !self.answers.is_closed() {
            match timeout(self.shared.options.keep_alive, &mut permit).await {
                Ok(permit) => return permit.ok(),
                Err(_elapsed) => self.pong(),
            }
        }
        None
    }

    /// Handles one item; `None` where the stream must end.
    fn handle(&mut self, item: Item) -> Option<()> {
        match item {
            Item::Ping(ping) => {
                self.ping = ping.number;
                self.pong();
            }
            Item::Frame(frame) if frame.excess == 0 && self.partial.is_none() => {
                self.messages += frame.messages.len() as u64;
                self.accepted.peer.received(self.accepted.class, frame.messages);
            }
            Item::Fragment(fragment) => {
                let AcceptedStream { peer, class, .. } = &self.accepted;
                self.partial.as_mut()?.append(&fragment)?;
                peer.received_fragment(*class);
                if fragment.remaining == 0 {
                    self.messages += 1;
                    peer.received(*class, vec![self.partial.take()?.finish()]);
                }
            }
            Item::Frame(_) | Item::Hello(_) => return None,
        }
        Some(())
    }

    fn pong(&self) {
        self.activity.take();
        let pong = v1::Pong { ping: self.ping, messages: self.messages };
        // No room: pongs wait already, and each says the same.
        let _ = self.answers.try_send(Ok(answer(Answer::Pong(pong))));
    }
}

fn answer(item: Answer) -> LinkDown {
    LinkDown { item: Some(item) }
}
