//! Rate limits on rows between nodes, so that catching up after a long outage does not starve
//! requests on the link. A node under client load pauses before it pulls or serves more rows.
//! Within a datacenter, an idle node is unlimited.

use std::collections::BTreeMap;

use meridian_types::{Millis, NodeId};
use parking_lot::Mutex;

/// Row bytes per second for a peer in the same datacenter.
pub(crate) const NEAR_BYTES_A_SECOND: u64 = 8 << 20;

/// Row bytes per second for a peer in another datacenter, where links are narrow and metered.
pub(crate) const FAR_BYTES_A_SECOND: u64 = 2 << 20;

/// For each peer, the time until which its allowance is used up. All sessions with a peer share it.
#[derive(Debug, Default)]
pub(crate) struct RateLimit(Mutex<BTreeMap<NodeId, Micros>>);

/// Monotonic microseconds; one row uses less than a millisecond of allowance.
type Micros = u64;

/// The limits of both directions.
#[derive(Debug, Default)]
pub(crate) struct RateLimits {
    /// Rows pulled from peers.
    pub(crate) incoming: RateLimit,
    /// Rows served to peers.
    pub(crate) outgoing: RateLimit,
}

impl RateLimit {
    /// Charges transferred bytes to a peer.
    pub(crate) fn came(&self, peer: NodeId, bytes: u64, bytes_a_second: u64, now: Millis) {
        let takes = bytes.saturating_mul(1_000_000) / bytes_a_second.max(1);
        let mut peers = self.0.lock();
        let paid = peers.entry(peer).or_default();
        *paid = (*paid).max(now.0.saturating_mul(1_000)).saturating_add(takes);
    }

    /// The milliseconds to wait before the next transfer.
    pub(crate) fn pause(&self, peer: NodeId, now: Millis) -> u64 {
        let paid = self.0.lock().get(&peer).copied().unwrap_or_default();
        paid.saturating_sub(now.0.saturating_mul(1_000)) / 1_000
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_came_is_waited_for_and_quiet_times_save_nothing_up() {
        let (pace, peer) = (RateLimit::default(), NodeId(1));
        let came = |now: u64| pace.came(peer, 1 << 20, NEAR_BYTES_A_SECOND, Millis(now));
        assert_eq!(pace.pause(peer, Millis(1_000)), 0);
        came(1_000);
        assert_eq!(pace.pause(peer, Millis(1_000)), 125);
        came(1_000);
        assert_eq!(pace.pause(peer, Millis(1_100)), 150);
        assert_eq!(pace.pause(peer, Millis(2_000)), 0);
        came(60_000);
        assert_eq!(pace.pause(peer, Millis(60_000)), 125);
        assert_eq!(pace.pause(NodeId(2), Millis(60_000)), 0);
    }

    #[test]
    fn many_small_pages_cost_as_much_as_a_large_one() {
        let (pace, peer) = (RateLimit::default(), NodeId(1));
        for _ in 0..1_024 {
            pace.came(peer, 1_024, NEAR_BYTES_A_SECOND, Millis(5));
        }
        assert!((120..=125).contains(&pace.pause(peer, Millis(5))));
    }
}
