//! Detects a replica that has stopped, seconds before the failure detector does.
//!
//! An overloaded replica still sends messages; a paused one sends none. Hedging around the second
//! kind adds no load, so it needs no [budget](crate::HedgeBudget).

use std::sync::atomic::{AtomicU64, Ordering};

use meridian_types::Millis;

/// When a peer last sent a message, and whether a read has waited for it in vain since.
#[derive(Debug, Default)]
pub struct PeerSilence {
    heard_at: AtomicU64,
    linked_at: AtomicU64,
    lost_at: AtomicU64,
    /// Since when a reply has been awaited in silence; 0 if the peer is not stalled.
    stalled_since: AtomicU64,
}

impl PeerSilence {
    /// Records any message from the peer.
    pub fn heard(&self, now: Millis) {
        self.heard_at.store(now.0, Ordering::Relaxed);
        self.stalled_since.store(0, Ordering::Relaxed);
    }

    /// Records that a read has waited `waited_ms` for the peer. Returns whether the peer is stalled.
    ///
    /// Only the second half of the wait must be silent: messages that the peer sent before it
    /// stopped can still arrive during the first.
    pub fn overdue(&self, now: Millis, waited_ms: u64) -> bool {
        let heard_at = Millis(self.heard_at.load(Ordering::Relaxed));
        let is_silent = now.since(heard_at) >= waited_ms / 2;
        if is_silent {
            let since = now.0.saturating_sub(waited_ms).max(heard_at.0).max(1);
            let earliest = |known| (known == 0 || since < known).then_some(since);
            _ = self.stalled_since.try_update(Ordering::Relaxed, Ordering::Relaxed, earliest);
        }
        is_silent
    }

    /// The time since the peer's last message.
    #[must_use]
    pub fn lasted_ms(&self, now: Millis) -> u64 {
        now.since(Millis(self.heard_at.load(Ordering::Relaxed)))
    }

    /// Records that a link to the peer has come up.
    pub fn linked(&self, now: Millis) {
        self.linked_at.store(now.0, Ordering::Relaxed);
    }

    /// Whether the peer may have restarted after this time.
    #[must_use]
    pub fn has_relinked_after(&self, time: Millis) -> bool {
        self.linked_at.load(Ordering::Relaxed) > time.0
    }

    /// Records that the peer counts as down from now on.
    pub fn lost(&self, now: Millis) {
        self.lost_at.store(now.0, Ordering::Relaxed);
    }

    /// Whether a peer that is down may still have counted as alive at this time.
    #[must_use]
    pub fn was_lost_since(&self, time: Millis) -> bool {
        self.lost_at.load(Ordering::Relaxed) >= time.0
    }

    /// Whether reads should ask other replicas first.
    #[must_use]
    pub fn is_stalled(&self) -> bool {
        self.stalled_since().is_some()
    }

    /// Since when a reply of a stalled peer has been awaited without any message from it.
    #[must_use]
    pub fn stalled_since(&self) -> Option<Millis> {
        Some(self.stalled_since.load(Ordering::Relaxed)).filter(|it| *it != 0).map(Millis)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_is_stalled_from_a_silent_wait_until_its_next_message() {
        let peer = PeerSilence::default();
        peer.heard(Millis(1_150));
        assert!(!peer.overdue(Millis(1_200), 200) && !peer.is_stalled(), "it is only slow");
        assert!(peer.overdue(Millis(1_250), 200) && peer.is_stalled());
        peer.overdue(Millis(2_000), 200);
        assert_eq!(peer.stalled_since(), Some(Millis(1_150)));
        peer.heard(Millis(5_000));
        assert!(!peer.is_stalled());
    }
}
