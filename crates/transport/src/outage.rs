//! Decides which dial failures are logged. A peer that is down fails several dials a second.

use std::time::Duration;

use tokio::time::Instant;
use tracing::Level;

use crate::LinkProblem;

/// Shorter outages are normal while nodes start or restart, and cause no warning.
const WARN_AFTER: Duration = Duration::from_secs(10);

/// Time between two warnings about one outage.
const REPEAT_AFTER: Duration = Duration::from_secs(300);

/// What has been logged about a peer since its link was last up.
#[derive(Debug, Default)]
pub(crate) struct Outage {
    next_warning: Option<Instant>,
    refusal: Option<LinkProblem>,
}

impl Outage {
    /// The level at which to log this failure, if at all.
    pub(crate) fn failed(&mut self, problem: &LinkProblem, now: Instant) -> Option<Level> {
        let is_new_refusal = problem.needs_operator() && self.refusal.as_ref() != Some(problem);
        if is_new_refusal {
            self.refusal = Some(problem.clone());
        }
        let (level, pause) = match self.next_warning {
            _ if is_new_refusal => (Level::WARN, REPEAT_AFTER),
            None => (Level::INFO, WARN_AFTER),
            Some(due) if now >= due => (Level::WARN, REPEAT_AFTER),
            Some(_) => return None,
        };
        self.next_warning = Some(now + pause);
        Some(level)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::HandshakeRefusal;

    /// What is logged, and in which second, over ten minutes with one failure a second.
    fn logged(problem: impl Fn(u64) -> LinkProblem) -> Vec<(u64, Level)> {
        let (mut outage, start) = (Outage::default(), Instant::now());
        let fail = |at| Some((at, outage.failed(&problem(at), start + Duration::from_secs(at))?));
        (0..600).filter_map(fail).collect()
    }

    #[test]
    fn changing_errors_do_not_flood_the_log() {
        let lines = logged(|at| LinkProblem::NotReached(at.to_string()));
        assert_eq!(lines, [(0, Level::INFO), (10, Level::WARN), (310, Level::WARN)]);
    }

    #[test]
    fn a_refusal_is_logged_at_once_but_not_at_each_restart_of_the_peer() {
        let lines = logged(|at| match at % 2 {
            0 => LinkProblem::Silent,
            _ => LinkProblem::Refused(HandshakeRefusal::UnknownPeer),
        });
        assert_eq!(lines, [(0, Level::INFO), (1, Level::WARN), (301, Level::WARN)]);
    }
}
