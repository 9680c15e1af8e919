//! Binds a client request to the generation that serves it.

use std::time::Duration;

use meridian_service::{CallContext, RequestError};

use super::gate::Pass;
use super::generation::Generation;
use super::split::Generations;
use crate::env::{Spawner, millis};

/// A request that a generation may serve. A split waits for it.
pub(super) struct Admitted<'a> {
    pub(super) generation: &'a Generation,
    /// Has the remaining time.
    pub(super) context: CallContext,
    generations: &'a Generations,
    _pass: Pass<'a>,
}

impl Generations {
    /// Refuses a request while the node is stopping, holds it during a split, and caps its timeout.
    pub(super) async fn admit(&self, context: CallContext) -> Result<Admitted<'_>, RequestError> {
        let timeout = context.timeout.min(self.env.options().max_timeout);
        let (pass, timeout) = match self.gate.try_enter() {
            Some(pass) => (pass, timeout),
            None => Box::pin(self.await_split(timeout)).await?,
        };
        let generation = self.current();
        if generation.env.is_stopping() {
            return Err(RequestError::Stopping);
        }
        let context = CallContext { timeout, ..context };
        Ok(Admitted { generation, context, generations: self, _pass: pass })
    }

    /// Whether the ring after `splits` splits has been replaced, or is being replaced.
    pub(super) fn is_past(&self, splits: u8) -> bool {
        self.gate.is_closed() || self.store.splits() != splits
    }

    async fn await_split(&self, timeout: Duration) -> Result<(Pass<'_>, Duration), RequestError> {
        let deadline = self.host().now().plus(millis(timeout));
        let pass = self.gate.enter(self.host(), deadline).await;
        let left = Duration::from_millis(deadline.since(self.host().now()));
        let pass = pass.filter(|_| !left.is_zero());
        Ok((pass.ok_or_else(|| self.interrupted(false))?, left))
    }

    fn interrupted(&self, write: bool) -> RequestError {
        let (level, why) = (self.env.options().default_consistency, "the vnodes are being split");
        RequestError::Failed { level, acks: Vec::new(), why: why.to_owned(), write }
    }
}

impl Admitted<'_> {
    /// Corrects the error of a request that outlasted its generation. Its tasks were dropped at an
    /// arbitrary point, so a write may have been applied.
    pub(super) fn finish<T>(
        &self,
        result: Result<T, RequestError>,
        may_write: bool,
    ) -> Result<T, RequestError> {
        match result {
            Err(RequestError::Stopping | RequestError::Storage { .. })
                if self.generation.env.is_stopping()
                    && self.generations.is_past(self.generation.store.splits()) =>
            {
                Err(self.generations.interrupted(may_write))
            }
            result => result,
        }
    }
}
