//! Applies the users' rate limits and fair shares.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use meridian_auth::{DEFAULT_USER, Directory, Excess, Login, Usage};
use meridian_service::{RequestError, Service};
use meridian_types::Millis;
use parking_lot::Mutex;

use super::principal::Principal;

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

    /// Admits and counts a request. Each of its keys counts as one.
    pub(crate) fn admit(
        &self,
        caller: &Principal,
        service: &dyn Service,
        (keys, bytes): (usize, usize),
    ) -> Result<(), RequestError> {
        if !self.has_users.load(Ordering::Relaxed) {
            return Ok(());
        }
        let admission = caller.admission.unwrap_or_else(|| self.decide(caller, service));
        admission.map_err(|Excess { name, limit, .. }| RequestError::Overloaded {
            queue: name,
            limit: limit.try_into().unwrap_or(usize::MAX),
        })?;
        self.usage.lock().charge(caller.name(), keys.max(1) as u64, bytes as u64);
        Ok(())
    }

    pub(crate) fn for_command(
        &self,
        caller: &Principal,
        service: &dyn Service,
    ) -> Option<Principal> {
        self.has_users
            .load(Ordering::Relaxed)
            .then(|| Principal { admission: Some(self.decide(caller, service)), ..caller.clone() })
    }

    fn decide(&self, caller: &Principal, service: &dyn Service) -> Result<(), Excess> {
        let now = Millis(u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX));
        let limits = caller.login().map(Login::limits).unwrap_or_default();
        let is_congested = service.is_congested();
        self.usage.lock().admit(caller.name(), limits, is_congested, now)
    }

    /// Counts the data in a reply.
    pub(crate) fn replied(&self, caller: &Principal, bytes: impl FnOnce() -> usize) {
        if let Some(bytes @ 1..) = self.has_users.load(Ordering::Relaxed).then(bytes) {
            self.usage.lock().charge(caller.name(), 0, bytes as u64);
        }
    }
}
