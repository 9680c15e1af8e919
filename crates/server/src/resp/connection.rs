//! One connection: reads, starts what may start, keeps the answers in order, writes.
//!
//! Answers are written once for each batch that was read, not one by one: with sixteen commands in
//! a pipeline that is the difference between one system call and sixteen. A batch that waits for
//! other nodes does not hold back finished answers for longer than [`FLUSH_AFTER`].

use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::BytesMut;
use meridian_base::boxed::pin_with;
use meridian_types::RequestId;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;
use xxhash_rust::xxh3::xxh3_64;

use super::action::{Action, Work};
use super::batch::Batch;
use super::blocking::{Ending, Interrupt};
use super::clients::Client;
use super::command::{Desk, understand, writes_keys};
use super::execute::{Asked, Executor};
use super::frame::{Frame, FrameError, FrameLimits, Parser};
use super::keys::Place;
use super::linger::linger;
use super::listener::{Listen, Listener};
use super::login::{self, Login};
use super::pipeline::{Claim, Envelope, FLUSH_BYTES, KEYS_BESIDE_OTHERS, Pipeline};
use super::read_ahead::ReadAhead;
use super::reply::Reply;
use super::series::Series;
use super::session::{Answers, Session};
use super::slow::Said;
use super::transaction::Transaction;
use crate::PipelineOrder;
use crate::listener::{Hall, Stream};

/// Bytes that a read has room for at least.
const READ_BYTES: usize = 16 << 10;
/// An empty buffer larger than this is given back while the client is silent.
const KEEP_BYTES: usize = 64 << 10;
/// Bytes of output from which on messages of channels wait, so that they leave room for answers.
const PUSH_BYTES: usize = FLUSH_BYTES / 2;
/// How long finished answers wait for the rest of their batch.
const FLUSH_AFTER: Duration = Duration::from_millis(1);
/// How many commands a connection begins before it lets other tasks run. Long turns delay the
/// node's timers, and admission control takes late timers for overload.
const COMMANDS_PER_TURN: usize = 16;
/// The limits of a command before the login: enough for `HELLO`.
const BEFORE_LOGIN: FrameLimits =
    FrameLimits { args: 16, arg_bytes: 16 << 10, inline_bytes: 32 << 10, command_bytes: 64 << 10 };

/// Serves one client until it leaves, breaks the protocol, or the node stops.
pub(super) async fn serve(
    mut stream: Stream,
    peer: SocketAddr,
    in_cluster: bool,
    executor: Arc<Executor>,
    hall: Hall,
) {
    let leaves = hall.stopping.child_token();
    let client = Client {
        peer,
        here: stream.socket().local_addr().ok(),
        since: Instant::now(),
        listens: false,
        blocked: None,
        leaves: leaves.clone(),
        principal: None,
        name: String::new(),
        library: String::new(),
        library_version: String::new(),
        database: "0".to_owned(),
        protocol: 2,
    };
    let id = executor.clients.enter(client);
    match Session::new(id, in_cluster, &executor.front.options) {
        Ok(session) => {
            let mut connection = Connection::new(&executor, peer.ip(), session);
            if let Err(error) = connection.talk(&mut stream, &hall, &leaves).await {
                tracing::debug!(%peer, "client disconnected: {error}");
            }
            connection.finish().await;
            if connection.broken {
                hall.metrics.malformed.inc();
                linger(&mut stream).await;
            }
        }
        Err(error) => {
            tracing::error!("cannot set up the Redis databases for the connection: {error}")
        }
    }
    executor.clients.leave(id);
}

/// A write that wrote nothing will never write anything.
fn progress(written: usize) -> io::Result<()> {
    if written == 0 { Err(io::ErrorKind::WriteZero.into()) } else { Ok(()) }
}

/// Ends when there are messages of channels to write, or too many.
async fn messages(listener: Option<&Listener>) {
    match listener {
        Some(listener) => listener.changed().await,
        None => std::future::pending().await,
    }
}

/// Work that is understood, with all that it took from the session.
struct Order {
    envelope: Envelope,
    asked: Asked,
}

/// What may have to wait for the commands before it.
#[expect(
    clippy::large_enum_variant,
    reason = "nearly all is work, and a box for each command would cost more than the room"
)]
enum Next {
    Work(Order),
    /// Messages are told from answers by their place: all answers before them are written first.
    Listen(Envelope, Listen),
    /// Nothing else starts until the credentials are checked.
    Login(Envelope, Box<Login>),
    Reply(Envelope, Reply),
    Quit(Envelope),
}

struct Connection<'a> {
    executor: &'a Executor,
    peer: IpAddr,
    session: Session,
    /// The commands behind a `MULTI`.
    transaction: Option<Transaction>,
    listener: Option<Listener>,
    pipeline: Pipeline<'a>,
    parser: Parser,
    limits: FrameLimits,
    input: BytesMut,
    output: BytesMut,
    batch: Batch,
    /// Waits for a command before it.
    waiting: Option<Next>,
    /// The running command is a blocking one, and nothing else starts.
    blocked: Option<Arc<Interrupt>>,
    keys: Vec<u64>,
    /// Ids of this connection's requests count up from a random one.
    next_id: u128,
    /// What could not be understood; answered after everything before it.
    fault: Option<FrameError>,
    /// When finished answers are written although others are outstanding.
    flush_at: Option<Instant>,
    /// Whether more may come in.
    reading: bool,
    /// Whether the client broke the protocol.
    broken: bool,
}

impl<'a> Connection<'a> {
    fn new(executor: &'a Executor, peer: IpAddr, session: Session) -> Self {
        let limits = executor.front.limits();
        let limits = FrameLimits {
            args: limits.data.batch_keys * 2 + 8,
            arg_bytes: limits.data.value_bytes,
            inline_bytes: limits.inline_bytes,
            command_bytes: limits.request_bytes,
        };
        Self {
            executor,
            peer,
            session,
            transaction: None,
            listener: None,
            pipeline: Pipeline::new(executor.order),
            parser: Parser::default(),
            limits,
            input: BytesMut::new(),
            output: BytesMut::new(),
            batch: Batch::default(),
            waiting: None,
            blocked: None,
            keys: Vec::new(),
            next_id: Uuid::now_v7().as_u128(),
            fault: None,
            flush_at: None,
            reading: true,
            broken: false,
        }
    }

    /// Until the client leaves, or is told to.
    async fn talk(
        &mut self,
        stream: &mut Stream,
        hall: &Hall,
        leaves: &CancellationToken,
    ) -> io::Result<()> {
        let is_logged_in = AtomicBool::new(false);
        let stream = ReadAhead::new(stream, self.executor.front.limits(), &is_logged_in);
        let (mut reader, mut writer) = tokio::io::split(stream);
        let (mut login_by, patience) = (None, self.executor.front.limits().head_timeout);
        loop {
            poll_fn(|cx| self.advance(cx)).await;
            self.make_room();
            self.interrupt_blocked(leaves);
            if self.listener.as_ref().is_some_and(Listener::is_too_slow) {
                hall.metrics.slow.inc();
                return Err(io::Error::other("the subscriber reads messages too slowly"));
            }
            let is_logging_in = matches!(self.waiting, Some(Next::Login(..)));
            if self.pipeline.is_idle() && self.output.is_empty() && !self.reading && !is_logging_in
            {
                self.broken |= reader.unsplit(writer).close().await?;
                return Ok(());
            }
            is_logged_in.store(self.session.principal.is_some(), Ordering::Relaxed);
            if self.session.principal.is_some() {
                login_by = None;
                self.wait(&mut reader, &mut writer, leaves).await?;
                continue;
            }
            // The deadline also covers a client that keeps sending, or that never reads.
            let deadline = *login_by.get_or_insert_with(|| Instant::now() + patience);
            let wait = self.wait(&mut reader, &mut writer, leaves);
            let waited = Box::pin(tokio::time::timeout_at(deadline, wait)).await;
            match waited {
                Ok(waited) if self.session.principal.is_some() || Instant::now() < deadline => {
                    waited?
                }
                _ => return Err(io::Error::other("the client did not log in in time")),
            }
        }
    }

    /// Waits for one event: input, room for output, a finished command or a checked login.
    async fn wait(
        &mut self,
        reader: &mut (impl AsyncRead + Unpin),
        writer: &mut (impl AsyncWrite + Unpin),
        leaves: &CancellationToken,
    ) -> io::Result<()> {
        if self.pipeline.is_idle() {
            self.flush_at = None;
            let login = self.waiting.take_if(|next| matches!(next, Next::Login(..)));
            if let Some(Next::Login(envelope, login)) = login {
                Box::pin(self.log_in(envelope, *login)).await;
                return Ok(());
            }
            if self.listener.is_none() && !self.output.is_empty() {
                writer.write_all(&self.output).await?;
                self.output.clear();
                return Ok(());
            }
            let Self { input, output, reading, listener, .. } = self;
            let may_read = *reading && output.len() < FLUSH_BYTES;
            tokio::select! {
                biased;
                // First: messages may come without end.
                read = reader.read_buf(input), if may_read => *reading = read? > 0,
                written = writer.write_buf(output), if !output.is_empty() => progress(written?)?,
                () = messages(listener.as_ref()) => {}
                () = leaves.cancelled(), if *reading => *reading = false,
            }
            return Ok(());
        }
        if self.output.is_empty() {
            self.flush_at = None;
        } else {
            self.flush_at.get_or_insert_with(|| Instant::now() + FLUSH_AFTER);
        }
        let (full, flush_at) = (self.output.len() >= FLUSH_BYTES, self.flush_at);
        let due = full || flush_at.is_some_and(|at| at <= Instant::now());
        // A blocked connection keeps reading, so that it notices a disconnect.
        let wants_input = match self.blocked {
            Some(_) => self.input.len() < self.limits.command_bytes,
            None => self.waiting.is_none() && !self.is_full(),
        };
        let may_read = self.reading && wants_input && !full;
        let Self { pipeline, input, output, reading, listener, .. } = self;
        tokio::select! {
            biased;
            () = poll_fn(|cx| pipeline.poll_ended(cx)) => {}
            written = writer.write_buf(output), if due => progress(written?)?,
            read = reader.read_buf(input), if may_read => *reading = read? > 0,
            () = async { tokio::time::sleep_until(flush_at.unwrap_or_else(Instant::now)).await },
                if flush_at.is_some() && !due => {}
            () = messages(listener.as_ref()) => {}
            () = leaves.cancelled(), if *reading => *reading = false,
        }
        Ok(())
    }

    fn interrupt_blocked(&self, leaves: &CancellationToken) {
        let Some(blocked) = &self.blocked else { return };
        if !self.reading {
            blocked.end(if leaves.is_cancelled() {
                Ending::Dismissed
            } else {
                Ending::Disconnected
            });
        } else if self.input.len() >= self.limits.command_bytes {
            blocked.end(Ending::InputFull);
        }
    }

    async fn log_in(&mut self, envelope: Envelope, login: Login) {
        let replied = login.run(&self.executor.front, self.peer, &mut self.session).await;
        self.executor.clients.update(&self.session);
        let reply = replied.unwrap_or_else(Reply::from);
        self.pipeline.answer(self.envelope(envelope.silent), reply, &mut self.output);
    }

    /// Admits the client if the node needs no login, and disconnects it after a revocation.
    fn check_login(&mut self) {
        let Executor { front, clients, .. } = self.executor;
        let Some(principal) = &mut self.session.principal else {
            self.session.principal = front.authenticator().anonymous(self.peer);
            if self.session.principal.is_some() {
                clients.update(&self.session);
            }
            return;
        };
        if !login::renew(front, principal, self.listener.is_some()) {
            (self.session.principal, self.listener, self.waiting) = (None, None, None);
            self.hang_up();
        }
    }

    /// Lets what runs come to its end although nobody reads the answers: a write that was begun
    /// goes on to all its replicas. Takes as long as the requests' timeouts at most.
    async fn finish(&mut self) {
        self.listener = None;
        self.blocked.iter().for_each(|blocked| blocked.end(Ending::Disconnected));
        while !self.pipeline.is_idle() {
            poll_fn(|cx| self.pipeline.poll_ended(cx)).await;
        }
    }

    fn is_full(&self) -> bool {
        self.pipeline.len() >= self.executor.front.limits().pipeline
    }

    /// Room for the next read; buffers that were needed once only are given back.
    fn make_room(&mut self) {
        if self.output.is_empty() && self.output.capacity() > FLUSH_BYTES {
            self.output = BytesMut::new();
        }
        if self.input.is_empty() && self.input.capacity() > KEEP_BYTES {
            self.input = BytesMut::new();
        }
        if self.input.capacity() - self.input.len() < READ_BYTES / 4 {
            self.input.reserve(READ_BYTES);
        }
    }

    /// Collects finished answers and starts commands until one has to wait, or until there are as
    /// many, or as much to write, as there may be. `Pending` means that it has yielded before that.
    fn advance(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.check_login();
        self.pipeline.write_answers(&mut self.output);
        if let Some(listener) = self.listener.as_ref().filter(|_| self.reading) {
            listener.write(self.session.protocol, PUSH_BYTES, &mut self.output);
        }
        if self.pipeline.is_idle() && self.blocked.take().is_some_and(|it| it.is_unanswered()) {
            self.hang_up();
        }
        let mut begun = 0;
        while self.blocked.is_none() && self.output.len() < FLUSH_BYTES && !self.is_full() {
            if begun == COMMANDS_PER_TURN && self.waiting.is_some() {
                // The running commands must progress while the rest of the input is started.
                _ = self.pipeline.poll_ended(cx);
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            if let Some(next) = self.waiting.take() {
                if !self.begin(cx, next) {
                    break;
                }
                begun += 1;
            } else if let Some(frame) = self.batch.frames.pop_front() {
                self.waiting = self.understand(&frame);
                // `RESET` has logged the connection out.
                if self.session.principal.is_none() {
                    self.check_login();
                }
            } else if let Some(fault) = self.fault.take() {
                self.broken = true;
                let reply = Reply::Error(format!("ERR {fault}"));
                self.pipeline.answer(self.envelope(false), reply, &mut self.output);
                self.hang_up();
            } else if !self.parse() {
                break;
            }
        }
        Poll::Ready(())
    }

    fn envelope(&self, silent: bool) -> Envelope {
        Envelope { protocol: self.session.protocol, silent }
    }

    /// Takes nothing more from the client.
    fn hang_up(&mut self) {
        self.reading = false;
        self.batch = Batch::default();
        self.input.clear();
        self.parser = Parser::default();
    }

    /// Cuts whole commands off the input; whether there is something to do.
    fn parse(&mut self) -> bool {
        let (limits, most) = if self.session.principal.is_some() {
            (self.limits, self.executor.front.limits().pipeline.max(1))
        } else {
            // What follows `AUTH` in the same packet is read with the limits of those inside.
            (BEFORE_LOGIN, 1)
        };
        self.fault = self.batch.fill(&mut self.parser, &mut self.input, &limits, most);
        self.executor.tally.add(self.batch.frames.len());
        !self.batch.frames.is_empty() || self.fault.is_some()
    }

    fn understand(&mut self, frame: &Frame) -> Option<Next> {
        let args = self.batch.take_args(frame)?;
        let before = self.session.answers;
        let action = understand(
            &mut Desk {
                session: &mut self.session,
                options: &self.executor.front.options,
                clients: &self.executor.clients,
                channels: &self.executor.channels,
                listener: &mut self.listener,
                slow: &self.executor.slow,
                now: &|| self.executor.front.now(),
                transaction: &mut self.transaction,
            },
            args,
        );
        let silent = match before {
            Answers::On => false,
            Answers::Off => self.session.answers == Answers::Off,
            Answers::SkipNext => {
                self.session.answers = Answers::On;
                true
            }
        };
        let envelope = Envelope { protocol: self.session.protocol, silent };
        Some(match action {
            Ok(Action::Run(work)) => {
                let said = args.said();
                Next::Work(self.order(envelope, work, said)?)
            }
            Ok(Action::Login(login)) => Next::Login(envelope, login),
            Ok(Action::Listen(listen)) => Next::Listen(envelope, listen),
            Ok(Action::Reply(reply)) => Next::Reply(envelope, reply),
            Ok(Action::Quit) => Next::Quit(envelope),
            Err(error) => Next::Reply(envelope, error.into()),
        })
    }

    fn order(&mut self, envelope: Envelope, work: Work, said: Said) -> Option<Order> {
        // No command makes work before the login.
        let principal = self.session.principal.clone()?;
        self.next_id = self.next_id.wrapping_add(1);
        let id = RequestId(Uuid::from_u128(self.next_id));
        let context = self.executor.front.context(Some(id), None);
        let database = self.session.database.filter(|_| !work.follows_all());
        let session = self.session.kept.clone();
        if work.writes() {
            self.session.written.note(&self.session.table, self.session.level);
        }
        let asked = Asked {
            principal,
            context,
            database,
            session,
            is_watching: !self.session.watched.is_empty(),
            place: Place::of(&self.session.table, self.session.level),
            protocol: envelope.protocol,
            work,
            faults: self.session.faults,
            said: (self.session.id, said),
        };
        Some(Order { envelope, asked })
    }

    /// Begins a command, or returns `false` and leaves it waiting for an earlier one.
    fn begin(&mut self, cx: &mut Context<'_>, next: Next) -> bool {
        match next {
            Next::Work(mut order) if !self.pipeline.must_wait(&order.asked.work) => {
                self.add_following_writes(&mut order);
                self.start(cx, order);
            }
            Next::Listen(envelope, listen) if self.pipeline.is_idle() => {
                self.listen(envelope, listen);
            }
            Next::Reply(envelope, reply) => self.pipeline.answer(envelope, reply, &mut self.output),
            Next::Quit(envelope) => {
                self.pipeline.answer(envelope, Reply::OK, &mut self.output);
                self.hang_up();
            }
            next => {
                self.waiting = Some(next);
                return false;
            }
        }
        true
    }

    /// Lets the next writes to the same slot share this write's round trip.
    fn add_following_writes(&mut self, order: &mut Order) {
        let (executor, asked) = (self.executor, &mut order.asked);
        if executor.order != PipelineOrder::Ordered
            || !asked.work.fits_series()
            || !self.is_write_next()
        {
            return;
        }
        let Some(mut series) = Series::begin(&executor.front, asked) else { return };
        let mut following = Vec::new();
        while self.is_write_next()
            && let Some(frame) = self.batch.frames.pop_front()
        {
            // A write cannot change the connection's table, level or session.
            match self.understand(&frame) {
                Some(Next::Work(next))
                    if next.envelope == order.envelope && series.add(&next.asked) =>
                {
                    following.push(next.asked.work);
                }
                next => {
                    self.waiting = next;
                    break;
                }
            }
        }
        series.finish(&mut asked.work, following);
    }

    fn is_write_next(&self) -> bool {
        self.batch.next_name().is_some_and(writes_keys)
    }

    fn listen(&mut self, envelope: Envelope, listen: Listen) {
        let (id, channels) = (self.session.id, &self.executor.channels);
        let listener = self.listener.get_or_insert_with(|| Listener::new(id, channels));
        let changed = listener.change(listen, envelope.protocol, &mut self.output);
        if listener.is_done() {
            self.listener = None;
        }
        let listens = self.listener.is_some();
        self.executor.clients.change(id, |client| client.listens = listens);
        if let Err(error) = changed {
            self.pipeline.answer(envelope, error.into(), &mut self.output);
        }
    }

    fn start(&mut self, cx: &mut Context<'_>, order: Order) {
        let Order { envelope, asked } = order;
        self.keys.clear();
        asked.work.each_key(|key| {
            if self.keys.len() <= KEYS_BESIDE_OTHERS {
                self.keys.push(xxh3_64(key));
            }
        });
        let (writes, is_one_write) = (asked.work.is_exclusive(), asked.work.is_one_write());
        let interrupt = asked.work.blocking().map(|pop| Arc::clone(&pop.interrupt));
        let executor = self.executor;
        let (mut run, mut polled) = (pin_with(|| executor.run(asked)), Poll::Pending);
        let is_sequenced = executor.front.start_write(&mut || polled = run.as_mut().poll(cx));
        let claim = Claim { keys: &self.keys, writes, is_sequenced: is_sequenced && is_one_write };
        match polled {
            Poll::Ready(reply) => self.pipeline.answer(envelope, reply, &mut self.output),
            Poll::Pending => {
                self.pipeline.add(envelope, claim, run);
                self.blocked = interrupt;
            }
        }
    }
}
