//! Blocks a connection until a pop, a read of streams or a `WAIT` succeeds (ADR 0062).
//!
//! The client joins the wait line of each key and runs an ordinary pop whenever it gets a turn.
//! INVARIANT: only the wait for a turn is ever cancelled. A pop runs to its end, and its elements
//! go to the client or back into the key.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{join_all, select_all};
use meridian_auth::Permission;
use meridian_front::access::permissions;
use meridian_front::validate::check_keys;
use meridian_service::{Effect, KeyWait, Mistyped, RequestError, Waiter};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::codec::error::{CommandError, Replied, Result, refused};
use crate::codec::reply::Reply;
use crate::commands::across::run_command;
use crate::commands::db::caller::Caller;
use crate::commands::db::{Backend, Db};
use crate::commands::pops::{MultiPop, Taken};
use crate::commands::shared::clients::{Ending, Interrupt};
use crate::commands::streams::read::StreamRead;
use crate::commands::wait::Wait;

/// The longest pause after turns that yielded nothing.
const MAX_PAUSE: Duration = Duration::from_millis(200);
/// How long a reply waits for the client's places to be given up.
const LEAVE_TIMEOUT: Duration = Duration::from_millis(500);

/// One blocking command of a connection.
pub(crate) struct Blocked<'a> {
    db: Db<'a>,
    client: u64,
    interrupt: &'a Arc<Interrupt>,
    deadline: Option<Instant>,
    /// One for each key that was found empty, in the order of the keys.
    waiters: Vec<Box<dyn Waiter>>,
}

impl<'a> Blocked<'a> {
    pub(crate) fn new(
        db: Db<'a>,
        client: u64,
        limit: Option<Duration>,
        interrupt: &'a Arc<Interrupt>,
    ) -> Self {
        let deadline = limit.and_then(|limit| Instant::now().checked_add(limit));
        Self { db, client, interrupt, deadline, waiters: Vec::new() }
    }

    pub(crate) async fn replicas(mut self, wait: &Wait) -> Replied {
        let Self { db, interrupt, deadline, .. } = self;
        let mut waiting = wait.begin(db).await?;
        db.shared.clients.change(self.client, |it| it.blocked = Some(Arc::clone(interrupt)));
        let ending = tokio::select! {
            biased;
            () = waiting.finish(db) => None,
            ending = interrupt.ended() => Some(ending),
            () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => None,
        };
        self.leave().await;
        Ok(match ending {
            Some(Ending::Unblocked) => interrupt.reply(Ending::Unblocked),
            _ => waiting.reply(),
        })
    }

    pub(crate) async fn read(mut self, read: &StreamRead) -> Replied {
        let replied = self.follow(read).await;
        self.leave().await;
        replied
    }

    /// A disconnect undoes nothing: entries that a group has delivered stay pending.
    async fn follow(&mut self, read: &StreamRead) -> Replied {
        let (db, keys) = (self.db, Vec::from_iter(read.keys().cloned()));
        check_keys(db.limits(), &keys)?;
        let command = read.repeatable(db).await?;
        for key in &keys {
            let mut wait = KeyWait::new(db.table.clone(), key.clone(), false, 0);
            wait.is_stream = true;
            self.join(wait).await?;
        }
        let permission =
            if read.writes() { permissions::write(db.table) } else { permissions::read(db.table) };
        let mut has_waited = false;
        loop {
            // An empty attempt is no write that the command would have to complete.
            let caller = db.caller()?.for_next_command();
            let attempt = Db { backend: Backend::Service(&caller), ..db };
            match run_command(attempt, &keys, &command, read.writes()).await {
                Ok(Reply::Encoded(null)) if matches!(&null[..], b"*-1\r\n" | b"_\r\n") => {}
                // As in Redis, a plain reader ignores a key that has become another type.
                Ok(Reply::Encoded(error))
                    if has_waited && !read.writes() && error.starts_with(b"-WRONGTYPE") => {}
                Err(CommandError::Request(error))
                    if (has_waited || is_slowness(&error)) && is_transient(&error) => {}
                replied => return replied,
            }
            if let Err(ending) = self.next_turn(permission, Duration::ZERO).await? {
                return Ok(self.interrupt.reply(ending));
            }
            has_waited = true;
        }
    }

    pub(crate) async fn pop(mut self, pop: &MultiPop) -> Replied {
        let Self { db, interrupt, .. } = self;
        check_keys(db.limits(), &pop.keys().cloned().collect::<Vec<_>>())?;
        let result = match self.first_attempt(pop).await.transpose() {
            Some(result) => result.map(Ok),
            None => self.wait(pop).await,
        };
        self.leave().await;
        // Lets the connection notice a disconnect that arrived during the pop.
        tokio::task::yield_now().await;
        Ok(match result? {
            Ok(taken) if interrupt.ending() == Some(Ending::Disconnected) => {
                if let Err(error) = pop.put_back(db, taken).await {
                    tracing::warn!("cannot return the elements of a disconnected client: {error}");
                }
                interrupt.reply(Ending::Disconnected)
            }
            Ok(taken) => pop.reply(taken),
            Err(ending) => interrupt.reply(ending),
        })
    }

    /// Joins a key's line, and returns whether it is the client's turn.
    async fn join(&mut self, mut wait: KeyWait) -> Result<bool> {
        let &Caller { front, principal, context, .. } = self.db.caller()?;
        wait.holder = principal.holder();
        let mut waiter = front
            .waiter(context, wait)
            .ok_or_else(|| refused("this node does not support blocking commands"))?;
        let is_turn = waiter.join().await?;
        self.waiters.push(waiter);
        Ok(is_turn)
    }

    /// Joins the lines in the order of the keys, until one yields elements.
    async fn first_attempt(&mut self, pop: &MultiPop) -> Result<Option<Taken>> {
        for key in &pop.sources {
            let wait =
                KeyWait::new(self.db.table.clone(), key.clone(), pop.is_list(), pop.wanted());
            let is_turn = self.join(wait).await?;
            if !is_turn || self.interrupt.ending() == Some(Ending::Disconnected) {
                continue;
            }
            match pop.take_reversibly(self.db, key).await {
                Ok(None) => {}
                // Workers treat an error as fatal, and the client has asked to wait.
                Err(CommandError::Request(error))
                    if is_slowness(&error) && may_keep_waiting(pop, &error) => {}
                result => return result,
            }
        }
        Ok(None)
    }

    /// Waits for the client's turn at one of its keys, and returns the index of that key.
    async fn next_turn(
        &mut self,
        permission: Permission<'_>,
        pause: Duration,
    ) -> Result<Result<usize, Ending>> {
        let (&Caller { front, principal, .. }, deadline) = (self.db.caller()?, self.deadline);
        self.db.caller()?.rights().forget_refusal();
        self.db
            .shared
            .clients
            .change(self.client, |it| it.blocked = Some(Arc::clone(self.interrupt)));
        let turn = async {
            if !pause.is_zero() {
                sleep(pause).await;
            }
            let (_, key, _) = select_all(self.waiters.iter_mut().map(|it| it.turn())).await;
            // Lets the connection notice a disconnect that arrived together with the turn.
            tokio::task::yield_now().await;
            key
        };
        tokio::select! {
            biased;
            ending = self.interrupt.ended() => Ok(Err(ending)),
            denied = front.revoked(principal, permission) => {
                match front.authorize(principal, Permission::Login) {
                    Ok(()) => Err(denied.into()),
                    Err(_) => Ok(Err(Ending::Dismissed)),
                }
            }
            () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {
                Ok(Err(Ending::Timeout))
            }
            key = turn => Ok(Ok(key)),
        }
    }

    async fn wait(&mut self, pop: &MultiPop) -> Result<Result<Taken, Ending>> {
        let mut pause = Duration::ZERO;
        loop {
            let key = match self.next_turn(permissions::write(self.db.table), pause).await? {
                Ok(key) => &pop.sources[key],
                Err(ending) => return Ok(Err(ending)),
            };
            match pop.take_reversibly(self.db, key).await {
                Ok(Some(taken)) => return Ok(Ok(taken)),
                Ok(None) => {}
                Err(CommandError::Request(error)) if may_keep_waiting(pop, &error) => {}
                Err(error) => return Err(error),
            }
            pause = (pause * 2 + Duration::from_millis(1)).min(MAX_PAUSE);
        }
    }

    /// The reply waits for this, so that the client's next command is not behind its own places.
    async fn leave(&mut self) {
        self.db.shared.clients.change(self.client, |it| it.blocked = None);
        let left = join_all(self.waiters.iter_mut().map(|waiter| waiter.leave()));
        drop(timeout(LEAVE_TIMEOUT, left).await);
    }
}

/// Whether a pop has certainly taken nothing, and may succeed later. As in Redis, a waiter ignores
/// a source that has become another type, but not such a destination.
fn may_keep_waiting(pop: &MultiPop, error: &RequestError) -> bool {
    match error {
        RequestError::Mistyped(Mistyped::OtherKind) => !pop.is_move(),
        _ => is_transient(error),
    }
}

fn is_transient(error: &RequestError) -> bool {
    !matches!(error, RequestError::AnswerFull { .. })
        && error.is_retryable()
        && error.effect() == Effect::NotApplied
}

fn is_slowness(error: &RequestError) -> bool {
    matches!(error, RequestError::Timeout { .. } | RequestError::Overloaded { .. })
}
