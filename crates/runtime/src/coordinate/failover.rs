//! The one loop that finds a replica for a command.

use meridian_service::{Effect, RequestError};
use meridian_types::NodeId;
use smallvec::SmallVec;

use crate::env::Env;
use crate::load::Budget;

/// Nodes in the order in which they are tried.
pub(crate) type Candidates = SmallVec<[NodeId; 4]>;

/// When a command may go to the next candidate.
pub(crate) enum RetryAfter<T> {
    /// Only after a refusal that changed nothing.
    Refusal,
    /// An unanswered attempt has no effect, so each candidate leaves half the time to the others.
    Silence,
    /// Also after an unknown outcome, because the next candidate recognises the write ID. The
    /// outcome stays unknown unless a reply shows that the write was applied.
    Unknown { is_applied: fn(&T) -> bool },
}

/// The nodes that may execute a command, and the rule for moving from one to the next.
pub(crate) struct Failover<T> {
    pub(crate) candidates: Candidates,
    /// Replicas in other datacenters. Only a lagging session justifies that round trip.
    pub(crate) distant: Vec<NodeId>,
    pub(crate) retry: RetryAfter<T>,
}

impl<T> Failover<T> {
    pub(crate) const fn new(candidates: Candidates, retry: RetryAfter<T>) -> Self {
        Self { candidates, distant: Vec::new(), retry }
    }

    /// Tries the candidates in order, until one accepts the command or the time is up.
    pub(crate) async fn run<F: Future<Output = Result<T, RequestError>>>(
        &self,
        env: &Env,
        budget: Budget,
        attempt: impl Fn(NodeId, Budget) -> F,
    ) -> Result<T, RequestError> {
        let (mut refusal, mut unknown) = (RequestError::Stopping, None);
        for (tried, &node) in self.candidates.iter().chain(&self.distant).enumerate() {
            let is_behind = matches!(refusal, RequestError::SessionBehind { .. });
            let is_late = tried > 0 && budget.left(env.now()).timeout.is_zero();
            if is_late || tried >= self.candidates.len() && !is_behind {
                break;
            }
            let (is_local, is_last) = (node == env.id(), tried + 1 >= self.candidates.len());
            let share = match self.retry {
                RetryAfter::Silence if !is_local && !is_last => budget.half(env.now()),
                _ => budget,
            };
            match (attempt(node, share).await, &self.retry) {
                (Ok(reply), RetryAfter::Unknown { is_applied }) if is_applied(&reply) => {
                    return Ok(reply);
                }
                (Err(error), RetryAfter::Unknown { .. }) if error.effect() == Effect::Unknown => {
                    unknown = unknown.or(Some(error));
                }
                // Any other refusal tells the client more.
                (Err(RequestError::Stopping), _) => {}
                (Err(error), _) if another_may_accept(&error, is_local) => refusal = error,
                (result, _) => return unknown.map_or(result, Err),
            }
        }
        Err(unknown.unwrap_or(refusal))
    }
}

/// Whether a replica refused a command without effect, for a reason that may be its own.
///
/// Overload is no such reason: it must reach the client, or it would spread to the other replicas.
pub(crate) fn another_may_accept(error: &RequestError, is_local: bool) -> bool {
    match error {
        // A peer that has just restarted has its local links before those to other datacenters.
        // This node's own verdict stands, so that requests fail at once in a partition.
        RequestError::Unavailable { .. } => !is_local,
        RequestError::Failed { .. }
        | RequestError::Timeout { .. }
        | RequestError::Storage { .. }
        | RequestError::SessionBehind { .. } => error.effect() == Effect::NotApplied,
        _ => false,
    }
}
