//! The event loop of one connection.
//!
//! Replies are written once for each batch of input, which saves a system call per command. A batch
//! that waits for other nodes holds finished replies back for at most [`FLUSH_AFTER`].

use std::future::poll_fn;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::BytesMut;
use meridian_base::poll_set::when_woken;
use meridian_front::ConnectionSlot;
use meridian_types::RequestId;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;
use xxhash_rust::xxh3::xxh3_64;

use super::batcher::Batcher;
use super::buffers::BufferSizes;
use super::executor::{Executor, Task};
use super::linger::linger;
use super::pipeline::{Claim, Envelope, FLUSH_BYTES, KEYS_BESIDE_OTHERS, Pipeline};
use super::read_ahead::ReadAhead;
use super::server::{Port, Registration, Stream};
use crate::codec::args::{Args, RawCommand};
use crate::codec::batch::FrameBatch;
use crate::codec::error::refused;
use crate::codec::frame::{Frame, FrameError, FrameLimits, Parser};
use crate::codec::reply::Reply;
use crate::commands::Action;
use crate::commands::connection::Login;
use crate::commands::db::request::Target;
use crate::commands::notifications::routing;
use crate::commands::plan::{Flags, Plan};
use crate::commands::session::{ReplyMode, Session};
use crate::commands::shared::clients::{Ending, Interrupt};
use crate::commands::shared::subscriber::{Subscriber, messages};
use crate::commands::spec::Spec;

/// A connection starts no command while it expects more than this from the earlier ones.
const PIPELINE_BYTES: usize = 2 << 20;
/// The output at which pub/sub messages wait, so that replies still have room.
const PUSH_BYTES: usize = FLUSH_BYTES / 2;
/// How long finished replies wait for the rest of their batch.
const FLUSH_AFTER: Duration = Duration::from_millis(1);
/// How many commands a connection begins before it lets other tasks run. Long turns delay the
/// node's timers, and admission control takes late timers for overload.
const COMMANDS_PER_TURN: usize = 16;
/// The limits of a command before the login: enough for `HELLO`.
const BEFORE_LOGIN: FrameLimits =
    FrameLimits { args: 16, arg_bytes: 16 << 10, inline_bytes: 32 << 10, command_bytes: 64 << 10 };

pub(crate) async fn serve_client(
    client: Registration,
    mut stream: Stream,
    slot: Arc<ConnectionSlot>,
) {
    let Registration { port, id, peer, closing } = &client;
    let executor = &*port.executor;
    match Session::new(*id, port.in_cluster, &executor.shared) {
        Ok(session) => {
            let mut connection = Connection::new(executor, peer.ip(), &slot, session);
            if let Err(error) = connection.run(&mut stream, port, closing).await {
                tracing::debug!(%peer, "client disconnected: {error}");
            }
            (connection.input, connection.output) = Default::default();
            connection.finish().await;
            if connection.broken {
                port.metrics.malformed.inc();
                linger(&mut stream).await;
            }
        }
        Err(error) => {
            tracing::error!("cannot set up the Redis databases for the connection: {error}")
        }
    }
}

/// A write that wrote nothing will never write anything.
fn progress(written: usize) -> io::Result<()> {
    if written == 0 { Err(io::ErrorKind::WriteZero.into()) } else { Ok(()) }
}

/// A parsed command that may have to wait for earlier ones.
struct Next {
    envelope: Envelope,
    action: Action,
    /// `None` if the command was refused.
    spec: Option<Spec>,
    raw: RawCommand,
}

impl Next {
    fn is_login(&self) -> bool {
        matches!(self.action, Action::Login(_))
    }
}

struct Connection<'a> {
    executor: &'a Executor,
    peer: IpAddr,
    slot: &'a ConnectionSlot,
    session: Session,
    pipeline: Pipeline<'a>,
    parser: Parser,
    limits: FrameLimits,
    input: BytesMut,
    output: BytesMut,
    batch: FrameBatch,
    /// The next command. Nothing more is parsed until it starts, so the session stays as it saw it.
    waiting: Option<Next>,
    /// The running command is a blocking one, and nothing else starts.
    blocked: Option<Arc<Interrupt>>,
    keys: Vec<u64>,
    /// Ids of this connection's requests count up from a random one.
    next_id: u128,
    /// A protocol error, which is reported after the replies before it.
    fault: Option<FrameError>,
    /// When finished replies are written although others are outstanding.
    flush_at: Option<Instant>,
    /// Whether the last write that had to wait was sequenced.
    is_sequenced: bool,
    /// Counts this connection in [`Executor::writers`].
    writer: Option<Arc<()>>,
    reading: bool,
    /// Whether the client broke the protocol.
    broken: bool,
}

impl<'a> Connection<'a> {
    fn new(
        executor: &'a Executor,
        peer: IpAddr,
        slot: &'a ConnectionSlot,
        session: Session,
    ) -> Self {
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
            slot,
            session,
            pipeline: Pipeline::new(executor.order),
            parser: Parser::default(),
            limits,
            input: BytesMut::new(),
            output: BytesMut::new(),
            batch: FrameBatch::default(),
            waiting: None,
            blocked: None,
            keys: Vec::new(),
            next_id: Uuid::now_v7().as_u128(),
            fault: None,
            flush_at: None,
            is_sequenced: false,
            writer: None,
            reading: true,
            broken: false,
        }
    }

    /// Runs until either side closes the connection.
    async fn run(
        &mut self,
        stream: &mut Stream,
        port: &Port,
        closing: &CancellationToken,
    ) -> io::Result<()> {
        let is_logged_in = AtomicBool::new(false);
        let account = port.memory.open(&port.metrics);
        let sizes = &mut BufferSizes::new(&account);
        let stream = ReadAhead::new(stream, self.executor.front.limits(), &is_logged_in, account);
        let (mut reader, mut writer) = tokio::io::split(stream);
        let (mut login_by, patience) = (None, self.executor.front.limits().head_timeout);
        let closed = &mut when_woken(closing.cancelled());
        loop {
            poll_fn(|cx| self.advance(cx)).await;
            // A client that has its confirmation must miss no keyspace notification.
            if self
                .session
                .subscriber
                .as_mut()
                .is_some_and(|it| std::mem::take(&mut it.needs_watches))
            {
                Box::pin(self.executor.shared.notifier.review()).await;
            }
            let queued = self.pipeline.queued_bytes();
            sizes.update(&mut self.input, &mut self.output, queued, &self.session);
            self.interrupt_blocked(closing);
            if self.session.subscriber.as_ref().is_some_and(Subscriber::is_too_slow) {
                port.metrics.slow.inc();
                return Err(io::Error::other("the subscriber reads messages too slowly"));
            }
            let is_logging_in = self.waiting.as_ref().is_some_and(Next::is_login);
            if self.pipeline.is_idle() && self.output.is_empty() && !self.reading && !is_logging_in
            {
                self.broken |= reader.unsplit(writer).close().await?;
                return Ok(());
            }
            is_logged_in.store(self.session.principal.is_some(), Ordering::Relaxed);
            if self.session.principal.is_some() {
                login_by = None;
                self.wait(&mut reader, &mut writer, sizes, closed).await?;
                continue;
            }
            // The deadline also covers a client that keeps sending, or that never reads.
            let deadline = *login_by.get_or_insert_with(|| Instant::now() + patience);
            let wait = self.wait(&mut reader, &mut writer, sizes, closed);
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
        sizes: &mut BufferSizes,
        closed: &mut (impl Future<Output = ()> + Unpin),
    ) -> io::Result<()> {
        if self.pipeline.is_idle() {
            self.flush_at = None;
            let login = self.waiting.take_if(|next| next.is_login());
            if let Some(Next { envelope, action: Action::Login(login), .. }) = login {
                Box::pin(self.log_in(envelope, *login)).await;
                return Ok(());
            }
            if self.session.subscriber.is_none() && !self.output.is_empty() {
                writer.write_all(&self.output).await?;
                // Only a full output has kept commands from starting.
                let has_more = self.output.len() >= FLUSH_BYTES || !self.reading;
                self.output.clear();
                if has_more {
                    return Ok(());
                }
                sizes.update(&mut self.input, &mut self.output, 0, &self.session);
            }
            let Self { input, output, reading, session, .. } = self;
            let may_read = *reading && output.len() < FLUSH_BYTES;
            tokio::select! {
                biased;
                // Input comes first, because messages may never stop.
                read = sizes.read(reader, input), if may_read => *reading = read?,
                written = writer.write_buf(output), if !output.is_empty() => progress(written?)?,
                () = messages(session.subscriber.as_ref()) => {}
                () = closed, if *reading => *reading = false,
            }
            return Ok(());
        }
        if self.output.is_empty() {
            self.flush_at = None;
            if self.pipeline.ends_soon() && self.session.subscriber.is_none() {
                poll_fn(|cx| self.pipeline.poll_ended(cx)).await;
                return Ok(());
            }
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
        let Self { pipeline, input, output, reading, session, .. } = self;
        tokio::select! {
            biased;
            () = poll_fn(|cx| pipeline.poll_ended(cx)) => {}
            written = writer.write_buf(output), if due => progress(written?)?,
            read = sizes.read(reader, input), if may_read => *reading = read?,
            () = async { tokio::time::sleep_until(flush_at.unwrap_or_else(Instant::now)).await },
                if flush_at.is_some() && !due => {}
            () = messages(session.subscriber.as_ref()) => {}
            () = closed, if *reading => *reading = false,
        }
        Ok(())
    }

    fn interrupt_blocked(&self, closing: &CancellationToken) {
        let Some(blocked) = &self.blocked else { return };
        if !self.reading {
            blocked.end(if closing.is_cancelled() {
                Ending::Dismissed
            } else {
                Ending::Disconnected
            });
        } else if self.input.len() >= self.limits.command_bytes {
            blocked.end(Ending::InputFull);
        }
    }

    async fn log_in(&mut self, envelope: Envelope, login: Login) {
        let mut replied = login.run(&self.executor.front, self.peer, &mut self.session).await;
        if self.session.principal.take_if(|user| self.slot.assign(user).is_err()).is_some() {
            replied = Err(refused("max number of clients reached"));
            self.hang_up();
        }
        self.session.register(&self.executor.shared.clients);
        let reply = replied.unwrap_or_else(Reply::from);
        self.pipeline.reply(self.envelope(envelope.silent), reply, &mut self.output);
    }

    /// Applies the client's current rights. It runs whenever the connection wakes, before any
    /// command starts or message is sent.
    fn check_login(&mut self) {
        let Executor { front, shared, .. } = self.executor;
        let Some(principal) = &mut self.session.principal else {
            self.session.principal = front.authenticator().anonymous(self.peer);
            if self.session.principal.is_some() {
                self.session.register(&shared.clients);
            }
            return;
        };
        if !self.executor.may_stay(principal, self.session.subscriber.is_some()) {
            (self.session.principal, self.session.subscriber, self.waiting) = (None, None, None);
            self.hang_up();
        } else if let Some(Next {
            action: action @ (Action::Run(_) | Action::Subscribe(_)),
            spec: Some(spec),
            ..
        }) = &mut self.waiting
            && let Err(denied) = spec.authorize(front, shared, &self.session, Args::Words(&[]))
        {
            *action = Action::Reply(denied.into());
        }
    }

    /// Completes the running commands after a disconnect, so that a write reaches all its replicas.
    /// Their timeouts bound the wait.
    async fn finish(&mut self) {
        self.session.subscriber = None;
        self.blocked.iter().for_each(|blocked| blocked.end(Ending::Disconnected));
        self.pipeline.discard_replies();
        while !self.pipeline.is_idle() {
            poll_fn(|cx| self.pipeline.poll_ended(cx)).await;
        }
    }

    fn is_full(&self) -> bool {
        let (front, replies) = (&self.executor.front, self.pipeline.len());
        replies >= front.limits().pipeline || replies * front.expected_read_bytes() > PIPELINE_BYTES
    }

    /// Collects replies and starts commands, until one must wait or the pipeline or output is full.
    /// `Pending` means that it has yielded before that.
    fn advance(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.check_login();
        self.pipeline.write_replies(&mut self.output);
        if self.reading {
            self.session.write_messages(&self.executor.shared, PUSH_BYTES, &mut self.output);
        }
        if self.pipeline.is_idle() && self.blocked.take().is_some_and(|it| it.is_unanswered()) {
            self.hang_up();
        }
        self.writer.take_if(|_| self.pipeline.is_idle());
        let mut begun = 0;
        while self.blocked.is_none() && self.output.len() < FLUSH_BYTES && !self.is_full() {
            // `RESET` has logged the connection out.
            if self.session.principal.is_none() {
                self.check_login();
            }
            if begun >= COMMANDS_PER_TURN && self.waiting.is_some() {
                // The running commands must progress while the rest of the input is started.
                _ = self.pipeline.poll_ended(cx);
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            if let Some(next) = self.waiting.take() {
                match self.begin(next) {
                    0 => break,
                    commands => begun += commands,
                }
            } else if let Some(frame) = self.batch.frames.pop_front() {
                self.waiting = self.parse(&frame);
            } else if let Some(fault) = self.fault.take() {
                self.broken = true;
                let reply = Reply::Error(format!("ERR {fault}"));
                self.pipeline.reply(self.envelope(false), reply, &mut self.output);
                self.hang_up();
            } else if !self.take_frames() {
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
        self.batch = FrameBatch::default();
        self.input.clear();
        self.parser = Parser::default();
    }

    /// Takes complete commands from the input, and returns whether there is anything to do.
    fn take_frames(&mut self) -> bool {
        if self.input.is_empty() {
            self.batch.release();
            return false;
        }
        let (limits, most) = if self.session.principal.is_some() {
            (self.limits, self.executor.front.limits().pipeline.max(1))
        } else {
            // A command that follows `AUTH` in the same packet must get the normal limits.
            (BEFORE_LOGIN, 1)
        };
        self.fault = self.batch.fill(&mut self.parser, &mut self.input, &limits, most);
        self.executor.shared.stats.add(self.batch.frames.len());
        !self.batch.frames.is_empty() || self.fault.is_some()
    }

    fn parse(&mut self, frame: &Frame) -> Option<Next> {
        let args = self.batch.take_args(frame)?;
        let before = self.session.reply_mode;
        let (spec, action) = match self.executor.admit(&mut self.session, args) {
            Ok(spec) => (Some(spec), self.executor.parse(&mut self.session, spec, args)),
            Err(error) => (None, Err(error)),
        };
        let silent = match before {
            ReplyMode::On => false,
            ReplyMode::Off => self.session.reply_mode == ReplyMode::Off,
            ReplyMode::SkipNext => {
                self.session.reply_mode = ReplyMode::On;
                true
            }
        };
        let envelope = Envelope { protocol: self.session.protocol, silent };
        let action = action.unwrap_or_else(|error| Action::Reply(error.into()));
        Some(Next { envelope, action, spec, raw: args.raw() })
    }

    /// Begins a command with those that can join it, and counts them. It may have to wait instead.
    fn begin(&mut self, next: Next) -> usize {
        let envelope = next.envelope;
        let is_in_order = self.pipeline.adopt(self.session.order.unwrap_or(self.executor.order));
        match next.action {
            Action::Run(plan) if is_in_order && !self.pipeline.must_wait(&plan) => {
                return self.start(envelope, plan, next.raw);
            }
            // A client tells messages from replies by their position.
            Action::Subscribe(subscription) if self.pipeline.is_idle() => {
                let (shared, change) = (&self.executor.shared, (subscription, envelope.protocol));
                if let Err(error) = self.session.subscribe(shared, change, &mut self.output) {
                    self.pipeline.reply(envelope, error.into(), &mut self.output);
                }
            }
            Action::Reply(reply) => self.pipeline.reply(envelope, reply, &mut self.output),
            Action::Quit => {
                self.pipeline.reply(envelope, Reply::OK, &mut self.output);
                self.hang_up();
            }
            _ => {
                self.waiting = Some(next);
                return 0;
            }
        }
        1
    }

    /// Lets the next commands join a task. The first that does not fit waits.
    fn join_next(&mut self, envelope: Envelope, task: &mut Task) {
        let begun =
            Batcher::begin(self.executor, (task, &self.batch), &self.pipeline, self.is_sequenced);
        let Some(mut batcher) = begun else { return };
        let target = Target { table: &task.table, level: task.level };
        while batcher.wants(&self.batch)
            && let Some(frame) = self.batch.frames.pop_front()
        {
            let mut next = self.parse(&frame);
            if let Some(Next { envelope: other, action: Action::Run(plan), raw, .. }) = &mut next
                && *other == envelope
                && batcher.add(target, (plan, raw), &self.pipeline)
            {
                continue;
            }
            self.waiting = next;
            break;
        }
        batcher.finish(task);
    }

    fn start(&mut self, envelope: Envelope, mut plan: Plan, raw: RawCommand) -> usize {
        // No command makes a plan before the login.
        let Some(principal) = self.session.principal.clone() else { return 1 };
        let interrupt = plan.is_blocking().then(Arc::default);
        let (executor, session) = (self.executor, &mut self.session);
        if plan.writes() {
            session.written.note(&session.table, session.level);
            if executor.shared.labels(&session.table) && routing::is_write(&raw) {
                plan.flags = plan.flags | Flags::ATOMIC;
            }
        }
        self.next_id = self.next_id.wrapping_add(1);
        let mut task = Task {
            database: session.database.filter(|_| !plan.has(Flags::BARRIER)),
            plan,
            raw,
            commands: 1,
            client: session.id,
            principal,
            context: executor.front.context(Some(RequestId(Uuid::from_u128(self.next_id))), None),
            table: session.table.clone(),
            level: session.level,
            protocol: envelope.protocol,
            session: session.causal.clone(),
            is_watching: !session.watched.is_empty(),
            faults: session.faults,
            interrupt: interrupt.clone(),
        };
        // Parsing ahead may change the session, so the task has its settings by now.
        if !self.batch.frames.is_empty() {
            self.join_next(envelope, &mut task);
        }
        let (plan, commands) = (&task.plan, task.commands);
        self.keys.clear();
        if !self.pipeline.is_ordered() {
            plan.each_key(|key| {
                if self.keys.len() <= KEYS_BESIDE_OTHERS {
                    self.keys.push(xxh3_64(key));
                }
            });
        }
        let (writes, is_one_write) = (plan.is_exclusive(), plan.has(Flags::ONE_WRITE));
        let publishes = plan.has(Flags::PUBLISHES);
        let mut run = executor.start(task);
        let mut polled = Poll::Pending;
        let cx = &mut Context::from_waker(self.pipeline.next_waker());
        let is_sequenced = executor.front.start_write(&mut || polled = run.as_mut().poll(cx));
        if publishes && !is_sequenced {
            // A message that waits for room holds up all later commands.
            self.keys.resize(KEYS_BESIDE_OTHERS + 1, 0);
        }
        let claim = Claim {
            keys: &self.keys,
            writes,
            is_sequenced: is_sequenced && is_one_write,
            is_applied: publishes && is_sequenced,
            commands,
        };
        match polled {
            Poll::Ready(reply) => self.pipeline.reply(envelope, reply, &mut self.output),
            Poll::Pending => {
                self.pipeline.add(envelope, claim, run);
                self.writer = (writes && !is_sequenced && interrupt.is_none())
                    .then(|| executor.writers.clone());
                self.blocked = interrupt;
                self.is_sequenced = if is_one_write { is_sequenced } else { self.is_sequenced };
            }
        }
        commands
    }
}
