//! Applies the users' rate limits and fair shares.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use meridian_auth::{DEFAULT_USER, Directory, Excess, Login, Usage};
use meridian_service::{RequestError, Service};
use meridian_types::Millis;
use parking_lot::Mutex;

use super::principal::Principal;
use crate::Cost;

/// When a later page of a read goes on.
pub(crate) struct PageTurn {
    pub(crate) wait: Duration,
    /// Whether it is read after the wait, or left to the client's next request.
    pub(crate) is_admitted: bool,
}

/// The usage of this node by each user.
pub(crate) struct Meters {
    /// Without users there is nothing to limit or share, and requests take no lock.
    has_users: AtomicBool,
    started: Instant,
    usage: Mutex<Usage>,
}

impl Meters {
    pub(super) fn new() -> Self {
        Self { has_users: AtomicBool::new(false), started: Instant::now(), usage: Mutex::default() }
    }

    pub(super) fn follow(&self, directory: &Directory) {
        self.has_users.store(!directory.is_unused(), Ordering::Relaxed);
        self.usage.lock().retain(|user| user == DEFAULT_USER || directory.contains(user));
    }

    /// Admits and counts a request. The cost does not matter to the decision, so any size can pass.
    pub(crate) fn admit(
        &self,
        caller: &Principal,
        service: &dyn Service,
        cost: Cost,
    ) -> Result<(), RequestError> {
        if !self.has_users.load(Ordering::Relaxed) {
            return Ok(());
        }
        let admission = match &caller.admission {
            Some(shared) => *shared.lock().get_or_insert_with(|| self.decide(caller, service)),
            None => self.decide(caller, service),
        };
        admission.map_err(|Excess { name, limit, .. }| RequestError::Overloaded {
            queue: name,
            limit: limit.try_into().unwrap_or(usize::MAX),
        })?;
        self.charge(caller, || cost);
        Ok(())
    }

    pub(crate) fn for_command(&self, caller: &Principal) -> Option<Principal> {
        self.has_users
            .load(Ordering::Relaxed)
            .then(|| Principal { admission: Some(Arc::default()), ..caller.clone() })
    }

    /// Decides about a command that would rather wait, for at most `patience`, than be refused.
    pub(crate) fn page_turn(
        &self,
        caller: &Principal,
        service: &dyn Service,
        patience: Duration,
    ) -> PageTurn {
        let mut turn = PageTurn { wait: Duration::ZERO, is_admitted: true };
        let Some(shared) = &caller.admission else { return turn };
        if let Err(Excess { wait_ms, .. }) = self.decide(caller, service) {
            let wait = Duration::from_millis(wait_ms);
            turn.wait = wait.min(patience);
            turn.is_admitted =
                wait <= patience && self.usage.lock().reserve(caller.name(), wait_ms, self.now());
        }
        *shared.lock() = turn.is_admitted.then_some(Ok(()));
        turn
    }

    fn now(&self) -> Millis {
        Millis(u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX))
    }

    fn decide(&self, caller: &Principal, service: &dyn Service) -> Result<(), Excess> {
        let limits = caller.login().map(Login::limits).unwrap_or_default();
        let (is_congested, now) = (service.is_congested(), self.now());
        self.usage.lock().admit(caller.name(), limits, is_congested, now)
    }

    pub(crate) fn charge(&self, caller: &Principal, cost: impl FnOnce() -> Cost) {
        let cost = self.has_users.load(Ordering::Relaxed).then(cost);
        if let Some(Cost { keys, bytes }) = cost.filter(|cost| *cost != Cost::default()) {
            self.usage.lock().charge(caller.name(), keys as u64, bytes as u64);
        }
    }
}
