//! Counts work against the users' rate limits and fair shares.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::{Duration, Instant};

use meridian_auth::{DEFAULT_USER, Excess, Login, Usage};
use meridian_service::account::Account;
use meridian_service::pool::Holder;
use meridian_service::{RequestError, Service, Transacting, UserObserver};
use meridian_types::Millis;

use super::{Authenticator, Principal, rights};
use crate::Cost;

/// When a later page of a read goes on.
pub(crate) struct PageTurn {
    pub(crate) wait: Duration,
    /// Whether it is read after the wait, or left to the client's next request.
    pub(crate) is_admitted: bool,
}

/// The usage of this node by each user.
pub struct RateLimiter {
    service: Arc<dyn Service>,
    authenticator: Arc<Authenticator>,
    /// Without users there is nothing to limit or share, and requests take no lock.
    has_users: AtomicBool,
    started: Instant,
    usage: Usage,
}

/// Passes each change on to the authenticator, which decodes it for both.
impl UserObserver for RateLimiter {
    fn users_changed(&self, encoded: &str) {
        self.has_users.store(!encoded.is_empty(), Ordering::Relaxed);
        self.authenticator.users_changed(encoded);
        self.usage.retain(|user| user == DEFAULT_USER || self.authenticator.knows(user));
    }

    fn has_password(&self) -> bool {
        self.authenticator.has_password()
    }
}

impl RateLimiter {
    pub(crate) fn new(service: Arc<dyn Service>, authenticator: Arc<Authenticator>) -> Self {
        let (has_users, started) = (AtomicBool::new(false), Instant::now());
        Self { service, authenticator, has_users, started, usage: Usage::default() }
    }

    pub(crate) fn has_users(&self) -> bool {
        self.has_users.load(Ordering::Relaxed)
    }

    /// The caller for a command or HTTP request that makes several requests. The limits decide at
    /// the first one for all of them. Returns `None` if the node has no users.
    pub fn for_command(&self, caller: &Principal) -> Option<Principal> {
        self.has_users().then(|| Principal { admission: Some(Arc::default()), ..caller.clone() })
    }

    /// Admits a request, and counts what is known of its cost. The cost does not matter to the
    /// decision, so any size can pass.
    ///
    /// # Errors
    /// The user has reached a limit, or takes too much of a congested node.
    pub fn admit(&self, caller: &Principal, cost: Cost) -> Result<(), RequestError> {
        if !self.has_users() {
            return Ok(());
        }
        let admission = match &caller.admission {
            Some(shared) => *shared.lock().get_or_insert_with(|| self.decide(caller)),
            None => self.decide(caller),
        };
        admission.map_err(|Excess { name, limit, .. }| RequestError::Overloaded {
            queue: name,
            limit: limit.try_into().unwrap_or(usize::MAX),
        })?;
        self.charge(caller, || cost);
        Ok(())
    }

    /// Counts work that has been done. `cost` is called only if the node has users.
    pub fn charge(&self, caller: &Principal, cost: impl FnOnce() -> Cost) {
        let cost = self.has_users().then(cost);
        if let Some(Cost { keys, bytes }) = cost.filter(|cost| *cost != Cost::default()) {
            self.usage.charge(caller.name(), keys as u64, bytes as u64);
        }
    }

    /// Opens the account of one request, unless the node has no users.
    pub fn open_account(&self, holder: impl FnOnce() -> Holder) -> Option<Account> {
        self.has_users().then(|| Account::new(holder()))
    }

    /// Awaits a call of the service on an account.
    pub(crate) fn on_account<F: Future + Unpin>(
        &self,
        account: Option<&Account>,
        mut call: F,
    ) -> impl Future<Output = F::Output> {
        poll_fn(move |cx| {
            let mut polled = Poll::Pending;
            let mut poll = || polled = Pin::new(&mut call).poll(cx);
            match account {
                Some(account) => self.service.on_account(account, &mut poll),
                None => poll(),
            }
            polled
        })
    }

    /// Awaits a call of the service, and counts what it has cost beyond the part that was `admitted`.
    /// A call that fails pays for its work too.
    pub(crate) async fn metered<T>(
        &self,
        caller: &Principal,
        admitted: Cost,
        call: Transacting<'_, T>,
        reply: impl FnOnce(&T) -> Cost,
    ) -> Result<T, RequestError> {
        let account = self.open_account(|| caller.holder());
        let result = self.on_account(account.as_ref(), call).await;
        if let Some(account) = account {
            let reply = result.as_ref().map(reply).unwrap_or_default();
            self.charge(caller, || reply.outstanding(account.work(), admitted));
        }
        result
    }

    /// Decides about a command that would rather wait, for at most `patience`, than be refused.
    pub(crate) fn page_turn(&self, caller: &Principal, patience: Duration) -> PageTurn {
        let mut turn = PageTurn { wait: Duration::ZERO, is_admitted: true };
        let Some(shared) = &caller.admission else { return turn };
        if let Err(Excess { wait_ms, .. }) = self.decide(caller) {
            let wait = Duration::from_millis(wait_ms);
            turn.wait = wait.min(patience);
            turn.is_admitted =
                wait <= patience && self.usage.reserve(caller.name(), wait_ms, self.now());
        }
        *shared.lock() = turn.is_admitted.then_some(Ok(()));
        turn
    }

    fn now(&self) -> Millis {
        Millis(u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX))
    }

    fn decide(&self, caller: &Principal) -> Result<(), Excess> {
        let wall = || self.service.time().unwrap_or_else(crate::clock::now);
        let caller = rights::current(&self.authenticator, caller, wall);
        let limits = caller.login().map(Login::limits).unwrap_or_default();
        let (is_congested, now) = (self.service.is_congested(), self.now());
        self.usage.admit(caller.name(), limits, is_congested, now)
    }
}
