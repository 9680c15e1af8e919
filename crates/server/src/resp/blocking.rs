//! Blocks a connection until a pop succeeds (ADR 0062).
//!
//! The client joins the wait line of each key and runs an ordinary pop whenever it gets a turn.
//! INVARIANT: only the wait for a turn is ever cancelled. A pop runs to its end, and its elements
//! go to the client or back into the key.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::{join_all, select_all};
use meridian_service::{Effect, KeyWait, Mistyped, RequestError, Waiter};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::asking::{Asking, Caller};
use super::clients::Clients;
use super::error::CommandError;
use super::execute::Setting;
use super::keys::{BlockingPop, Taken};
use super::reply::Reply;
use crate::validate::check_keys;

/// The longest pause after turns that yielded nothing.
const MAX_PAUSE: Duration = Duration::from_millis(200);

/// How long a reply waits for the client's places to be given up.
const LEAVE_TIMEOUT: Duration = Duration::from_millis(500);

/// Why a blocked command ends without an element.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    /// The timeout, or `CLIENT UNBLOCK`.
    Timeout,
    /// `CLIENT UNBLOCK ... ERROR`.
    Unblocked,
    /// The connection has no room for more input, and so could not notice a disconnect.
    InputFull,
    /// The node closes the connection, but can still send a reply.
    Dismissed,
    /// The client has closed the connection.
    Disconnected,
}

/// Connects a blocking command with its connection and with `CLIENT UNBLOCK`.
#[derive(Debug, Default)]
pub(super) struct Interrupt {
    ending: watch::Sender<Option<Ending>>,
    is_unanswered: AtomicBool,
}

impl Interrupt {
    pub(super) fn end(&self, ending: Ending) {
        self.ending.send_if_modified(|old| {
            *old != Some(Ending::Disconnected) && old.replace(ending) != Some(ending)
        });
    }

    /// Whether the command has ended without a reply, so that no later command may run.
    pub(super) fn is_unanswered(&self) -> bool {
        self.is_unanswered.load(Ordering::Relaxed)
    }

    fn ending(&self) -> Option<Ending> {
        *self.ending.borrow()
    }

    async fn ended(&self) -> Ending {
        let ending = self.ending.subscribe().wait_for(Option::is_some).await.map(|it| *it);
        ending.ok().flatten().unwrap_or(Ending::Dismissed)
    }

    fn reply(&self, ending: Ending) -> Reply {
        match ending {
            Ending::Timeout => Reply::NullArray,
            Ending::Unblocked => {
                Reply::Error("UNBLOCKED client unblocked via CLIENT UNBLOCK".to_owned())
            }
            Ending::InputFull => Reply::Error(
                "UNBLOCKED too much input is queued behind this blocking command; nothing was popped"
                    .to_owned(),
            ),
            Ending::Dismissed | Ending::Disconnected => {
                self.is_unanswered.store(true, Ordering::Relaxed);
                Reply::Silence
            }
        }
    }
}

/// One blocking command of a connection.
pub(super) struct Blocked<'a> {
    setting: Setting<'a>,
    caller: Caller<'a>,
    pop: &'a BlockingPop,
    deadline: Option<Instant>,
    /// One for each key that was found empty, in the order of the keys.
    waiters: Vec<Box<dyn Waiter>>,
}

impl<'a> Blocked<'a> {
    pub(super) async fn run(
        setting: Setting<'a>,
        (clients, client): (&Clients, u64),
        pop: &'a BlockingPop,
    ) -> Result<Reply, CommandError> {
        let Asking::Service(caller) = *setting.by else { return Err(CommandError::OtherOutcome) };
        let mut keys = Vec::new();
        pop.each_key(|key| keys.push(key.clone()));
        check_keys(caller.front.limits(), &keys)?;
        let deadline = pop.timeout.and_then(|timeout| Instant::now().checked_add(timeout));
        let mut this = Self { setting, caller, pop, deadline, waiters: Vec::new() };
        let began = Instant::now();
        let result = match this.first_attempt().await.transpose() {
            // A client may close its side after the command and still read a prompt reply.
            Some(result) if began.elapsed() < caller.context.timeout => {
                this.leave().await;
                return result.map(|taken| pop.reply(taken));
            }
            Some(result) => result.map(Ok),
            None => {
                clients.change(client, |client| client.blocked = Some(Arc::clone(&pop.interrupt)));
                this.wait().await
            }
        };
        this.leave().await;
        clients.change(client, |client| client.blocked = None);
        Ok(match result? {
            Ok(taken) if pop.interrupt.ending() == Some(Ending::Disconnected) => {
                if let Err(error) = pop.put_back(setting.by, taken).await {
                    tracing::warn!("cannot return the elements of a disconnected client: {error}");
                }
                pop.interrupt.reply(Ending::Disconnected)
            }
            Ok(taken) => pop.reply(taken),
            Err(ending) => pop.interrupt.reply(ending),
        })
    }

    /// Joins the lines in the order of the keys, until one yields elements.
    async fn first_attempt(&mut self) -> Result<Option<Taken>, CommandError> {
        let (pop, Caller { front, context, .. }) = (self.pop, self.caller);
        for key in &pop.keys {
            let wait =
                KeyWait::new(pop.place.table.clone(), key.clone(), pop.is_list(), pop.wanted());
            let mut waiter = front.waiter(context, wait).ok_or_else(|| {
                CommandError::Refused("this node does not support blocking commands".to_owned())
            })?;
            let is_turn = waiter.join().await?;
            self.waiters.push(waiter);
            if !is_turn {
                continue;
            }
            match pop.take(self.setting.by, key).await {
                Ok(None) => {}
                // Workers treat an error as fatal, and the client has asked to wait.
                Err(CommandError::Request(error))
                    if is_slowness(&error) && may_keep_waiting(pop, &error) => {}
                result => return result,
            }
        }
        Ok(None)
    }

    async fn wait(&mut self) -> Result<Result<Taken, Ending>, CommandError> {
        let (pop, deadline, mut pause) = (self.pop, self.deadline, Duration::ZERO);
        loop {
            let turn = async {
                if !pause.is_zero() {
                    sleep(pause).await;
                }
                let (_, key, _) = select_all(self.waiters.iter_mut().map(|it| it.turn())).await;
                // Lets the connection notice a disconnect that arrived together with the turn.
                tokio::task::yield_now().await;
                key
            };
            let key = tokio::select! {
                biased;
                ending = pop.interrupt.ended() => return Ok(Err(ending)),
                () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {
                    return Ok(Err(Ending::Timeout));
                }
                key = turn => &pop.keys[key],
            };
            // The client's roles may have changed while it waited.
            let (caller, mut principal) = (self.caller, self.caller.principal.clone());
            if !caller.front.authenticator().renew(&mut principal, || caller.front.now()) {
                return Ok(Err(Ending::Dismissed));
            }
            let by = Asking::Service(Caller { principal: &principal, ..caller });
            match pop.take(&by, key).await {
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
        let left = join_all(self.waiters.iter_mut().map(|waiter| waiter.leave()));
        drop(timeout(LEAVE_TIMEOUT, left).await);
    }
}

/// Whether a pop has certainly taken nothing, and may succeed later. As in Redis, a waiter ignores
/// a source that has become another type, but not such a destination.
fn may_keep_waiting(pop: &BlockingPop, error: &RequestError) -> bool {
    match error {
        RequestError::Mistyped(Mistyped::OtherKind) => !pop.is_move(),
        RequestError::AnswerFull { .. } => false,
        _ => error.is_retryable() && error.effect() == Effect::NotApplied,
    }
}

fn is_slowness(error: &RequestError) -> bool {
    matches!(error, RequestError::Timeout { .. } | RequestError::Overloaded { .. })
}
