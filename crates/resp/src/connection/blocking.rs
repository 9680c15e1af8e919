//! Blocks a connection until a pop succeeds (ADR 0062).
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
use crate::commands::db::Db;
use crate::commands::db::caller::Caller;
use crate::commands::pops::{MultiPop, Taken};
use crate::commands::shared::clients::{Ending, Interrupt};

/// The longest pause after turns that yielded nothing.
const MAX_PAUSE: Duration = Duration::from_millis(200);
/// How long a reply waits for the client's places to be given up.
const LEAVE_TIMEOUT: Duration = Duration::from_millis(500);

/// One blocking command of a connection.
pub(crate) struct Blocked<'a> {
    db: Db<'a>,
    pop: &'a MultiPop,
    interrupt: &'a Arc<Interrupt>,
    deadline: Option<Instant>,
    /// One for each key that was found empty, in the order of the keys.
    waiters: Vec<Box<dyn Waiter>>,
}

impl<'a> Blocked<'a> {
    pub(crate) async fn run(
        db: Db<'a>,
        client: u64,
        pop: &'a MultiPop,
        limit: Option<Duration>,
        interrupt: &'a Arc<Interrupt>,
    ) -> Replied {
        check_keys(db.limits(), &pop.keys().cloned().collect::<Vec<_>>())?;
        let deadline = limit.and_then(|limit| Instant::now().checked_add(limit));
        let mut this = Self { db, pop, interrupt, deadline, waiters: Vec::new() };
        let result = match this.first_attempt().await.transpose() {
            Some(result) => result.map(Ok),
            None => {
                db.shared.clients.change(client, |it| it.blocked = Some(Arc::clone(interrupt)));
                let result = this.wait().await;
                db.shared.clients.change(client, |it| it.blocked = None);
                result
            }
        };
        this.leave().await;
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

    /// Joins the lines in the order of the keys, until one yields elements.
    async fn first_attempt(&mut self) -> Result<Option<Taken>> {
        let (pop, &Caller { front, context, .. }) = (self.pop, self.db.caller()?);
        for key in &pop.sources {
            let wait =
                KeyWait::new(self.db.table.clone(), key.clone(), pop.is_list(), pop.wanted());
            let mut waiter = front
                .waiter(context, wait)
                .ok_or_else(|| refused("this node does not support blocking commands"))?;
            let is_turn = waiter.join().await?;
            self.waiters.push(waiter);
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

    async fn wait(&mut self) -> Result<Result<Taken, Ending>> {
        let (pop, deadline, mut pause) = (self.pop, self.deadline, Duration::ZERO);
        let &Caller { front, principal, .. } = self.db.caller()?;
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
                ending = self.interrupt.ended() => return Ok(Err(ending)),
                denied = front.revoked(principal, permissions::write(self.db.table)) => {
                    return match front.authorize(principal, Permission::Login) {
                        Ok(()) => Err(denied.into()),
                        Err(_) => Ok(Err(Ending::Dismissed)),
                    };
                }
                () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {
                    return Ok(Err(Ending::Timeout));
                }
                key = turn => &pop.sources[key],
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
        let left = join_all(self.waiters.iter_mut().map(|waiter| waiter.leave()));
        drop(timeout(LEAVE_TIMEOUT, left).await);
    }
}

/// Whether a pop has certainly taken nothing, and may succeed later. As in Redis, a waiter ignores
/// a source that has become another type, but not such a destination.
fn may_keep_waiting(pop: &MultiPop, error: &RequestError) -> bool {
    match error {
        RequestError::Mistyped(Mistyped::OtherKind) => !pop.is_move(),
        RequestError::AnswerFull { .. } => false,
        _ => error.is_retryable() && error.effect() == Effect::NotApplied,
    }
}

fn is_slowness(error: &RequestError) -> bool {
    matches!(error, RequestError::Timeout { .. } | RequestError::Overloaded { .. })
}
