//! Keeps a write from getting its timestamp after a pause of the process, unless its sender still
//! waits. A client may have repeated it in another datacenter meanwhile, and then overwritten it.

use std::sync::Weak;

use meridian_service::RequestError;
use meridian_types::{ConsistencyLevel, Hlc, Millis};

use super::Budget;
use crate::env::{Env, failure};

/// How long a node needs after a pause to read what has waited in its sockets.
const BACKLOG_MS: u64 = 500;

/// A coordinator recognises its replica's refusal by this text.
const REASON: &str = "the node was paused; the request had no effect";

tokio::task_local! {
    static CALLER: Weak<()>;
}

/// Serves a request whose client waits for as long as `caller` lives.
pub(crate) fn with_caller<F: Future>(
    caller: Weak<()>,
    request: F,
) -> impl Future<Output = F::Output> {
    CALLER.scope(caller, request)
}

/// A request may have waited in a socket during any pause that ended after this time.
fn arrived(budget: &Budget) -> Millis {
    Millis(budget.began().0.saturating_sub(BACKLOG_MS))
}

/// The budget of a forwarded write, which its coordinator sends again if it is refused. `sent` exposes
/// one that has waited in a coordinator which resumed later than this node.
pub(crate) fn of_forwarded(env: &Env, budget: Budget, sent: Option<Hlc>) -> Budget {
    let age_ms = sent.map_or(0, |it| env.wall().since(it.millis()));
    budget.wanted_at(arrived(&budget).min(Millis(budget.began().0.saturating_sub(age_ms))))
}

/// The budget of a write that its client may repeat. After a pause, it first waits for a cancellation.
pub(crate) async fn of_repeatable(env: &Env, budget: Budget) -> Budget {
    let received = budget.wanted_at(arrived(&budget));
    let Some(resumed) = env.resumed().filter(|it| received.is_interrupted(|| Some(*it))) else {
        return received;
    };
    let until = resumed.plus(BACKLOG_MS).min(budget.half(env.now()).deadline());
    env.sleep(until).await;
    let has_left = CALLER.try_with(|it| it.strong_count() == 0).unwrap_or(false);
    if has_left { received } else { budget.wanted_at(until) }
}

/// Refuses the next step of a write that a pause has interrupted.
pub(crate) fn check(
    env: &Env,
    budget: &Budget,
    level: ConsistencyLevel,
) -> Result<(), RequestError> {
    if budget.is_interrupted(|| env.resumed()) {
        return Err(failure(level, REASON, false));
    }
    Ok(())
}

/// Whether a replica refused a write because of its own pause, and this node may send it again.
pub(crate) fn may_resend(env: &Env, budget: &Budget, error: &RequestError) -> bool {
    matches!(error, RequestError::Failed { why, .. } if why == REASON)
        && !budget.is_interrupted(|| env.resumed())
}
