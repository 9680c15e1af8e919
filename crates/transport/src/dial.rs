//! The side of a stream that dials: connects, introduces itself, pings, and dials again.

use std::error::Error;
use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::channel::mpsc;
use futures::future::{select, select_all, try_join_all};
use futures::stream::{BoxStream, StreamExt, TryStreamExt};
use hyper::client::conn::http2;
use hyper_util::rt::TokioIo;
use meridian_tls::NodeTls;
use meridian_types::{Incarnation, NodeId};
use meridian_wire::v1::link_down::Item;
use meridian_wire::v1::link_refused::Reason;
use meridian_wire::v1::links_client::LinksClient;
use meridian_wire::v1::{self, LinkDown};
use meridian_wire::{causes, why};
use tokio::io::AsyncWriteExt;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::{Request, Status};

use crate::backoff::Backoff;
use crate::executor::Executor;
use crate::heartbeat::Heartbeat;
use crate::incumbent::Process;
use crate::peer::{Agreement, PeerLink};
use crate::profile::read_profile;
use crate::queue::Attached;
use crate::resolve::Resolver;
use crate::tls::{check_name, connect_peer};
use crate::{
    Class, HandshakeRefusal, LinkOptions, LinkProblem, NodeProfile, Socket, Sockets, plain,
};

/// Largest item that comes back on a stream that was dialed: handshakes and pongs.
const MAX_ANSWER_BYTES: usize = 4 << 10;

/// The name that the far side sees; nodes are told apart by their handshakes.
pub(crate) const ORIGIN: &str = "http://peer.meridian";

/// Keeps the stream of one class to one peer, until the peer is stopped.
pub(crate) struct Dialer {
    pub(crate) executor: Executor,
    pub(crate) options: Arc<LinkOptions>,
    pub(crate) profile: Option<Arc<NodeProfile>>,
    pub(crate) sockets: Arc<dyn Sockets>,
    pub(crate) tls: Option<NodeTls>,
    pub(crate) resolver: Arc<Resolver>,
    pub(crate) peer: Arc<PeerLink>,
    /// The name that the peer's certificate must contain.
    pub(crate) name: Option<String>,
    pub(crate) class: Class,
}

/// The streams of a class, once their handshakes are done.
struct Established {
    agreement: Agreement,
    streams: Vec<OpenStream>,
}

/// The fields end in this order: first nothing more is taken, and last the socket is closed.
struct OpenStream {
    attached: Attached,
    answers: BoxStream<'static, Result<LinkDown, LinkProblem>>,
    _connection: Connection,
}

impl Dialer {
    pub(crate) async fn run(self) {
        let seed = self.options.seed ^ u64::from(self.peer.id.0) << 8 ^ self.class.index() as u64;
        let mut backoff = Backoff::new(self.options.backoff_min, self.options.backoff_max, seed);
        let keep = async {
            loop {
                // This also ends a dial, whose address may be the one that fell silent.
                let mut abandoned = self.peer.abandoned.subscribe();
                let (lived, problem) = tokio::select! {
                    biased;
                    Ok(()) = abandoned.changed() => (true, LinkProblem::Silent),
                    ended = self.live() => ended,
                };
                if lived {
                    backoff.reset();
                }
                self.peer.note(problem);
                tokio::select! {
                    () = sleep(backoff.next_delay() * self.peer.slowdown()) => {}
                    () = self.peer.redial_wanted(self.class) => {}
                }
            }
        };
        tokio::select! {
            () = self.peer.stopped() => {}
            () = keep => {}
        }
    }

    /// One stream from its beginning to its end: whether there was one, and what ended it.
    async fn live(&self) -> (bool, LinkProblem) {
        match self.dial().await {
            Err(problem) => (false, problem),
            Ok(established) => (true, self.keep(established).await),
        }
    }

    /// Tries the peer's addresses in order, until one of them answers.
    async fn dial(&self) -> Result<Established, LinkProblem> {
        if self.class == Class::Foreground {
            return self.establish_shards(self.control_agreement().await?).await;
        }
        let mut problem = LinkProblem::NotReached("name resolution found no address".into());
        for address in self.resolver.resolve(self.peer.address()).await? {
            match self.negotiate(&address).await {
                Err(failed @ LinkProblem::NotReached(_)) => problem = failed,
                answered => return answered,
            }
        }
        Err(problem)
    }

    /// Offers the newest protocol version, and then the one that the peer names in its refusal.
    async fn negotiate(&self, address: &str) -> Result<Established, LinkProblem> {
        let protocols = &self.options.handshake.protocols;
        match self.in_time(self.establish(address, *protocols.end())).await {
            Err(LinkProblem::Refused(HandshakeRefusal::OtherProtocol { theirs, .. }))
                if protocols.contains(&theirs) =>
            {
                self.in_time(self.establish(address, theirs)).await
            }
            established => established,
        }
    }

    async fn in_time<T>(
        &self,
        handshake: impl Future<Output = Result<T, LinkProblem>>,
    ) -> Result<T, LinkProblem> {
        // TLS adds one round trip, and a fallback to plaintext two.
        let limit = self.options.dial_timeout * if self.tls.is_some() { 2 } else { 1 };
        let limit = limit + self.peer.slack(&self.options);
        let late = |_| Err(LinkProblem::NotReached(format!("no handshake within {limit:?}")));
        timeout(limit, handshake).await.unwrap_or_else(late)
    }

    async fn establish(&self, address: &str, protocol: u32) -> Result<Established, LinkProblem> {
        let (sender, connection) = self.connect(address).await?;
        let (attached, items) = self.peer.queues(self.class)[0].attach(self.hello(protocol));
        let mut client = LinksClient::with_origin(sender, http::Uri::from_static(ORIGIN))
            .max_decoding_message_size(MAX_ANSWER_BYTES)
            .max_encoding_message_size(self.options.largest_frame());
        let mut request = Request::new(items);
        if let Some(profile) = &self.profile {
            profile.write_to(request.metadata_mut());
        }
        let answers = client.open(request).await.map_err(|status| broken(&status))?;
        let theirs = read_profile(answers.metadata());
        let mut answers = answers.into_inner();
        let incarnation = match answers.message().await.map_err(|status| broken(&status))? {
            Some(LinkDown { item: Some(Item::Welcome(welcome)) }) => self.welcomed(&welcome)?,
            Some(LinkDown { item: Some(Item::Refused(refused)) }) => {
                return Err(LinkProblem::Refused(self.refused(refused, theirs.as_ref())));
            }
            _ => return Err(LinkProblem::Refused(HandshakeRefusal::Malformed)),
        };
        let answers = answers.map_err(|status| broken(&status)).boxed();
        Ok(Established {
            agreement: Agreement { address: address.to_owned(), incarnation, protocol, theirs },
            streams: vec![OpenStream { attached, answers, _connection: connection }],
        })
    }

    /// Waits for the control stream's handshake, without which the peer admits no plain stream.
    async fn control_agreement(&self) -> Result<Agreement, LinkProblem> {
        let mut agreed = self.peer.agreement.subscribe();
        agreed
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|it| it.clone())
            .ok_or_else(LinkProblem::closed)
    }

    /// The peer admits the other shards only after the first.
    async fn establish_shards(&self, agreement: Agreement) -> Result<Established, LinkProblem> {
        let open = |shard| self.in_time(self.open_shard(&agreement, shard));
        let mut streams = vec![open(0).await?];
        streams.extend(try_join_all((1..self.peer.queues(self.class).len()).map(open)).await?);
        Ok(Established { agreement, streams })
    }

    async fn open_shard(
        &self,
        agreed: &Agreement,
        shard: usize,
    ) -> Result<OpenStream, LinkProblem> {
        let (reader, mut writer) = tokio::io::split(self.socket(&agreed.address).await?);
        let number = u32::try_from(shard).unwrap_or(u32::MAX);
        let hello = v1::Hello { shard: number, ..self.hello(agreed.protocol) };
        let (attached, items) = self.peer.queues(self.class)[shard].attach(hello);
        let (sender, mut answers) = mpsc::channel(1);
        // One task drives both directions, because a TLS read takes over a waiting write's wake-up.
        let connection = Connection(self.executor.spawn(async move {
            let write = async {
                writer.write_u8(plain::MARKER).await?;
                plain::write(writer, items).await
            };
            let read = plain::read(reader, MAX_ANSWER_BYTES).map(Ok).forward(sender);
            select(pin!(write), read).await;
        }));
        match answers.next().await {
            Some(LinkDown { item: Some(Item::Welcome(welcome)) })
                if self.welcomed(&welcome)? == agreed.incarnation =>
            {
                Ok(OpenStream {
                    attached,
                    answers: answers.map(Ok).boxed(),
                    _connection: connection,
                })
            }
            _ => Err(LinkProblem::closed()),
        }
    }

    async fn socket(&self, address: &str) -> Result<Box<dyn Socket>, LinkProblem> {
        let (socket, names) = connect_peer(self.tls.as_ref(), &*self.sockets, address).await?;
        check_name(names.as_ref(), self.name.as_deref()).map_err(LinkProblem::tls)?;
        Ok(socket)
    }

    async fn connect(&self, address: &str) -> Result<(Sender, Connection), LinkProblem> {
        let not_reached = |why: &dyn Error| LinkProblem::NotReached(causes(why));
        let socket = self.socket(address).await?;
        let window = self.options.window_bytes;
        let mut builder = http2::Builder::new(self.executor.clone());
        // No HTTP/2 keep-alive: on a slow link its pings time out behind the queued data.
        builder.initial_stream_window_size(window).initial_connection_window_size(window);
        let io = TokioIo::new(socket);
        let (sender, connection) = builder.handshake(io).await.map_err(|why| not_reached(&why))?;
        let task = self.executor.spawn(async move {
            // What broke it is seen by the stream that runs on it.
            let _ = connection.await;
        });
        Ok((Sender(sender), Connection(task)))
    }

    fn hello(&self, protocol: u32) -> v1::Hello {
        let ours = &self.options.handshake;
        v1::Hello {
            protocol,
            cluster: ours.cluster.clone(),
            from: ours.node.0,
            to: self.peer.id.0,
            incarnation: ours.incarnation.0,
            class: self.class.to_wire().into(),
            shard: 0,
        }
    }

    fn welcomed(&self, welcome: &v1::Welcome) -> Result<Incarnation, LinkProblem> {
        let (wanted, found) = (self.peer.id, NodeId(welcome.node));
        if wanted != found {
            return Err(LinkProblem::Refused(HandshakeRefusal::OtherNode { wanted, found }));
        }
        Ok(Incarnation(welcome.incarnation))
    }

    fn refused(
        &self,
        refused: v1::LinkRefused,
        theirs: Option<&v1::LinkProfile>,
    ) -> HandshakeRefusal {
        let ours = &self.options.handshake;
        match refused.reason() {
            Reason::OtherProtocol => {
                let ours = *ours.protocols.end();
                HandshakeRefusal::OtherProtocol { ours, theirs: refused.protocol }
            }
            Reason::OtherCluster => HandshakeRefusal::OtherCluster {
                ours: ours.cluster.clone(),
                theirs: refused.cluster,
            },
            Reason::OtherNode => {
                HandshakeRefusal::OtherNode { wanted: self.peer.id, found: NodeId(refused.node) }
            }
            Reason::OtherConfiguration => {
                match theirs.and_then(|theirs| self.profile.as_ref()?.difference(theirs)) {
                    Some(difference) => HandshakeRefusal::OtherConfiguration { difference },
                    None => HandshakeRefusal::Malformed,
                }
            }
            Reason::DuplicateNode => HandshakeRefusal::DuplicateNode,
            Reason::UnknownPeer => HandshakeRefusal::UnknownPeer,
            Reason::Malformed | Reason::Unspecified => HandshakeRefusal::Malformed,
        }
    }

    /// Keeps the streams until one of them fails.
    async fn keep(&self, Established { agreement, mut streams }: Established) -> LinkProblem {
        let heartbeat = Heartbeat {
            options: &self.options,
            peer: &self.peer,
            class: self.class,
            to: Process::new(agreement.incarnation, agreement.theirs.as_ref()),
        };
        let limit = agreement.theirs.as_ref().map_or(0, |theirs| theirs.max_fragmented_bytes);
        // The control class carries credentials beside text that users choose.
        let compresses = self.options.compresses
            && self.options.is_remote(self.peer.dc())
            && self.class != Class::Control;
        // Messages are taken from before the first ping: once the peer has that, it counts on
        // answers.
        for OpenStream { attached, .. } in &streams {
            attached.allow_fragments(usize::try_from(limit).unwrap_or(usize::MAX));
            if compresses {
                attached.compress();
            }
            attached.open();
        }
        self.peer.speaks(agreement.protocol);
        let _dialed = self.peer.dialed(self.class, agreement.incarnation);
        if self.class == Class::Control {
            self.peer.agreement.send_replace(Some(agreement));
            self.peer.redial(Class::Foreground);
        }
        let pings =
            streams.iter_mut().map(|it| Box::pin(heartbeat.run(&it.attached, &mut it.answers)));
        select_all(pings).await.0
    }
}

/// The requests of one connection.
pub(crate) struct Sender(pub(crate) http2::SendRequest<Body>);

impl Service<http::Request<Body>> for Sender {
    type Response = http::Response<hyper::body::Incoming>;
    type Error = hyper::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, hyper::Error>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), hyper::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        Box::pin(self.0.send_request(request))
    }
}

/// The task that moves a connection's bytes. Dropped, the socket is closed at once: a connection
/// that is silent would not notice a polite end.
pub(crate) struct Connection(pub(crate) JoinHandle<()>);

impl Drop for Connection {
    fn drop(&mut self) {
        self.0.abort();
    }
}

fn broken(status: &Status) -> LinkProblem {
    LinkProblem::Broken(why(status))
}
