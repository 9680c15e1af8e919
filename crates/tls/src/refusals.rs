//! The incoming handshakes that were refused recently.

use std::time::Duration;

use tokio::time::Instant;

const KEPT_FOR: Duration = Duration::from_secs(300);

/// The reasons that are kept for each kind of port. Anyone who reaches a port can add one.
const MAX_REASONS: usize = 8;

/// The other side of a node's connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Remote {
    /// A caller of a client listener.
    Client,
    /// Another node, or any caller of the internode listener.
    Node,
}

/// Each reason with its last occurrence, oldest first.
#[derive(Default)]
pub(crate) struct Refusals(Vec<(Remote, String, Instant)>);

impl Refusals {
    pub(crate) fn record(&mut self, remote: Remote, why: String, now: Instant) {
        self.0.retain(|(of, known, _)| (*of, known) != (remote, &why));
        if self.0.iter().filter(|(of, ..)| *of == remote).count() == MAX_REASONS
            && let Some(oldest) = self.0.iter().position(|(of, ..)| *of == remote)
        {
            self.0.remove(oldest);
        }
        self.0.push((remote, why, now));
    }

    pub(crate) fn recent(&self, now: Instant) -> Vec<(Remote, String)> {
        let recent = self.0.iter().filter(|(.., at)| now - *at < KEPT_FOR);
        recent.map(|(remote, why, _)| (*remote, why.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_are_bounded_for_each_kind_of_port_and_expire() {
        let (mut refusals, now) = (Refusals::default(), Instant::now());
        for number in 0..100 {
            refusals.record(Remote::Node, "expired".to_owned(), now);
            refusals.record(Remote::Client, number.to_string(), now);
        }
        assert_eq!(refusals.recent(now).len(), 1 + MAX_REASONS);
        assert_eq!(refusals.recent(now + KEPT_FOR), []);
    }
}
