//! The one retry rule, and the one loop that finds a replica for a command.
//!
//! **A command is tried again only if its attempt is known to have had no effect, or has been made
//! harmless.** A strategy supplies only how it settles an attempt whose outcome is unknown:
//!
//! | Attempt | Settled by |
//! |---|---|
//! | A read | Nothing: it has no effect |
//! | A part that only its leader holds | An abort, after which it has had no effect |
//! | A plain write with witnesses | A withdrawal, which completes it or makes it void |
//! | An ordered or serial write, or a replicated hold | The next attempt, which fences it or finds its write ID |
//! | A write that met a change of owners | The next attempt, which finds its write ID |
//!
//! Any other unknown outcome ends the command. Once an attempt may have applied, no later refusal
//! reaches the client.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

use meridian_service::{Effect, RequestError};
use meridian_types::{ConsistencyLevel, DcId, Hlc, Millis, NodeId};
use smallvec::SmallVec;

use crate::cluster::{ClusterView, TableRef};
use crate::env::Env;
use crate::load::Budget;
use crate::replica::is_ordered;

/// The pauses before a command returns to its first candidate, in milliseconds: at most ten.
const FAILOVER_PAUSES_MS: Range<u64> = 1..1_024;

/// Nodes in the order in which they are tried.
pub(crate) type Candidates = SmallVec<NodeId, 4>;

/// The submissions of a command that may have taken effect, and that the next one must fence.
#[derive(Clone, Copy)]
pub(crate) struct Doubt {
    pub(crate) since: Millis,
    pub(crate) dc: DcId,
    pub(crate) last: Hlc,
}

/// One attempt at a command.
pub(crate) struct ReplicaAttempt<'a> {
    pub(crate) node: NodeId,
    /// The table with the layout from which the node was chosen.
    pub(crate) table: Cow<'a, Arc<TableRef>>,
    /// Whether the node is the last of the candidates.
    pub(crate) is_last: bool,
    pub(crate) doubt: Option<Doubt>,
}

impl ReplicaAttempt<'_> {
    /// The time for an attempt that has no effect if it goes unanswered. A peer leaves half of it to
    /// the other candidates.
    pub(crate) fn share_of(&self, budget: Budget, env: &Env) -> Budget {
        if self.is_last || self.node == env.id() { budget } else { budget.half(env.now()) }
    }
}

/// A failed attempt, after its strategy has settled it.
pub(crate) struct Settled {
    pub(crate) error: RequestError,
    /// Set if the outcome is unknown, and the next attempt will make this one harmless.
    pub(crate) doubt: Option<Doubt>,
}

impl From<RequestError> for Settled {
    fn from(error: RequestError) -> Self {
        Self { error, doubt: None }
    }
}

/// Applies the rule between two rounds of attempts, and remembers what they may have done.
pub(crate) struct RetryRule {
    budget: Budget,
    /// The next pause, which doubles, and the one at which the command gives up.
    pauses_ms: Range<u64>,
    unknown: Option<RequestError>,
    /// Whether a replica has already reported other owners.
    is_redirected: bool,
}

impl RetryRule {
    /// For a command that waits for new owners or lagging replicas for as long as it has time.
    pub(crate) const fn new(budget: Budget) -> Self {
        Self { budget, pauses_ms: 5..u64::MAX, unknown: None, is_redirected: false }
    }

    /// Whether the next attempt would still have half of the command's time.
    pub(crate) fn is_early(&self, now: Millis) -> bool {
        self.budget.spent_ms(now) + 2 * self.pauses_ms.start < self.budget.deadline().since(now)
    }

    /// Pauses before the next attempt, or returns the command's final error. The failed attempt
    /// `is_harmless` if the next one would fence or recognise it.
    pub(crate) async fn after(
        &mut self,
        env: &Env,
        error: RequestError,
        (is_transient, is_harmless): (bool, bool),
    ) -> Result<(), RequestError> {
        let (pause, is_unknown) = (self.pauses_ms.start, error.effect() == Effect::Unknown);
        let has_time =
            !self.pauses_ms.is_empty() && self.budget.deadline().since(env.now()) > pause;
        if is_unknown && !is_harmless || !is_transient || !has_time {
            return Err(self.unknown.take().filter(|_| !is_unknown).unwrap_or(error));
        }
        // The refusal of a sealed vnode is all that a read needs to include its new owner.
        if matches!(error, RequestError::OwnersChanged { write: false, .. })
            && !std::mem::replace(&mut self.is_redirected, true)
        {
            return Ok(());
        }
        if is_unknown {
            self.unknown = Some(error);
        }
        self.pauses_ms.start *= 2;
        env.pause(pause).await;
        Ok(())
    }
}

/// Tries the nodes of a command's `route` until one gives its outcome, or [`RetryRule`] ends it.
pub(crate) async fn fail_over<'a, T, E: Into<Settled>, F: Future<Output = Result<T, E>>>(
    (env, cluster): (&Env, &ClusterView),
    (budget, table, level): (Budget, &'a Arc<TableRef>, ConsistencyLevel),
    route: impl Fn(&Arc<TableRef>) -> Result<Candidates, RequestError>,
    attempt: impl Fn(ReplicaAttempt<'a>) -> F,
) -> Result<T, RequestError> {
    let mut retry = RetryRule { pauses_ms: FAILOVER_PAUSES_MS, ..RetryRule::new(budget) };
    let (mut table, mut doubt) = (Cow::Borrowed(table), None);
    loop {
        let (candidates, mut last) = match route(&table) {
            Ok(route) => (route, Settled::from(RequestError::Stopping)),
            Err(error) => (Candidates::new(), Settled::from(error)),
        };
        for (tried, &node) in candidates.iter().enumerate() {
            if tried > 0 && budget.left(env.now()).timeout.is_zero() {
                break;
            }
            let is_last = tried + 1 == candidates.len();
            let failed = match attempt(ReplicaAttempt {
                node,
                table: table.clone(),
                is_last,
                doubt,
            })
            .await
            {
                Ok(reply) => return Ok(reply),
                Err(failed) => failed.into(),
            };
            if tells_more(&failed.error, &last.error, node == env.id()) {
                last = failed;
                if !another_may_accept(&last.error, node == env.id()) {
                    break;
                }
            }
        }
        let (mut error, is_harmless) = (last.error, last.doubt.is_some());
        doubt = last.doubt.or(doubt);
        // Without an attempt in doubt, the caller can plan anew or report a true refusal.
        let is_transient = is_harmless || doubt.is_some() && may_pass(&error);
        // The first error names the cause. But only the last proposer can still decide a serial write.
        if is_harmless && is_ordered(level) {
            error = retry.unknown.take().unwrap_or(error);
        }
        retry.after(env, error, (is_transient, is_harmless)).await?;
        let latest = cluster.catalog().find_table(|it| it.id == table.def.id).cloned();
        table = latest.map_or(table, Cow::Owned);
    }
}

/// Whether the client should get a candidate's refusal instead of an `earlier` one.
fn tells_more(refusal: &RequestError, earlier: &RequestError, is_local: bool) -> bool {
    match refusal {
        RequestError::Stopping => false,
        // A peer that has just restarted counts too few live replicas.
        RequestError::Unavailable { rebuilding, .. } if !is_local && rebuilding.is_empty() => {
            *earlier == RequestError::Stopping
        }
        _ => true,
    }
}

const fn may_pass(refusal: &RequestError) -> bool {
    use RequestError::{Failed, Overloaded, OwnersChanged};
    matches!(refusal, OwnersChanged { .. } | Failed { .. } | Overloaded { .. })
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peers_count_of_live_replicas_does_not_replace_an_earlier_refusal() {
        let level = ConsistencyLevel::Quorum;
        let timeout = RequestError::Timeout { level, acks: Vec::new(), write: false };
        let few = RequestError::Unavailable { level, missing: Vec::new(), rebuilding: Vec::new() };
        assert!(!tells_more(&few, &timeout, false));
        assert!(tells_more(&few, &timeout, true));
        assert!(tells_more(&few, &RequestError::Stopping, false));
        assert!(tells_more(&timeout, &few, false));
    }
}
