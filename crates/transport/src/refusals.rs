//! The handshakes that this node refused recently.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_types::NodeId;
use tokio::time::Instant;

use crate::HandshakeRefusal;

/// A refused process usually exits at once, so its refusal is kept for the operator to see.
const KEPT_FOR: Duration = Duration::from_secs(300);

/// Least time between two log lines about one node whose refusals keep changing.
const LOG_PAUSE: Duration = Duration::from_secs(10);

/// Refusals of further nodes are neither kept nor logged.
const MAX_NODES: usize = 256;

/// The latest refusal of each node ID.
#[derive(Debug, Default)]
pub(crate) struct Refusals(BTreeMap<NodeId, Refused>);

#[derive(Debug)]
struct Refused {
    why: HandshakeRefusal,
    at: Instant,
    logged: (HandshakeRefusal, Instant),
}

impl Refusals {
    /// Records a refusal, and returns whether to log it.
    pub(crate) fn record(&mut self, node: NodeId, why: &HandshakeRefusal, now: Instant) -> bool {
        self.0.retain(|_, refused| now - refused.at < KEPT_FOR);
        let logged = self.0.remove(&node).map(|refused| refused.logged);
        if self.0.len() >= MAX_NODES {
            return false;
        }
        let logged = logged.filter(|(what, at)| what == why || now - *at < LOG_PAUSE);
        let is_news = logged.is_none();
        let logged = logged.unwrap_or_else(|| (why.clone(), now));
        self.0.insert(node, Refused { why: why.clone(), at: now, logged });
        is_news
    }

    /// The node has passed a handshake, so its refusal is out of date.
    pub(crate) fn admitted(&mut self, node: NodeId) {
        self.0.remove(&node);
    }

    pub(crate) fn recent(&self, now: Instant) -> Vec<(NodeId, HandshakeRefusal)> {
        let recent = self.0.iter().filter(|(_, refused)| now - refused.at < KEPT_FOR);
        recent.map(|(node, refused)| (*node, refused.why.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::HandshakeRefusal::{Malformed, UnknownPeer};

    #[test]
    fn a_refusal_is_logged_once_and_expires() {
        let (mut refusals, node, start) = (Refusals::default(), NodeId(2), Instant::now());
        let later = start + LOG_PAUSE;
        assert!(refusals.record(node, &UnknownPeer, start));
        assert!(!refusals.record(node, &Malformed, start));
        assert!(!refusals.record(node, &UnknownPeer, later));
        assert!(refusals.record(node, &Malformed, later));
        assert_eq!(refusals.recent(later), [(node, Malformed)]);
        assert_eq!(refusals.recent(later + KEPT_FOR), []);
    }

    #[test]
    fn the_number_of_nodes_is_bounded() {
        let (mut refusals, now) = (Refusals::default(), Instant::now());
        let logged = (0..1_000).filter(|n| refusals.record(NodeId(*n), &UnknownPeer, now)).count();
        assert_eq!((logged, refusals.recent(now).len()), (MAX_NODES, MAX_NODES));
        assert!(refusals.record(NodeId(999), &UnknownPeer, now + KEPT_FOR));
    }
}
