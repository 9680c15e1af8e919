//! Tells a restarted peer from a second process that uses the same node ID.
//!
//! The incumbent is the process that answers on the control stream dialed to the peer's address.
//! When another process claims the ID, its handshake waits until the incumbent either answers a
//! ping sent after the claim (both run, so the claim is refused) or loses its stream (a restart).
//! An open connection or received bytes would prove nothing: both can outlive a crashed machine.

use meridian_types::Incarnation;
use meridian_wire::v1;
use tokio::sync::{Notify, watch};

/// One run of a node. A copied data directory has the same incarnation, and an older peer sends no
/// process ID, so both are needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Process(Incarnation, Option<u64>);

impl Process {
    pub(crate) fn new(incarnation: Incarnation, profile: Option<&v1::LinkProfile>) -> Self {
        Self(incarnation, profile.map(|profile| profile.process))
    }
}

/// The numbers of the latest ping and pong on the stream to a process.
#[derive(Clone, Copy)]
pub(crate) struct Pings {
    pub(crate) to: Process,
    pub(crate) sent: u64,
    pub(crate) answered: u64,
}

/// The process that currently holds a peer's ID.
#[derive(Default)]
pub(crate) struct Incumbent {
    /// The channel closes when the control stream ends.
    pings: parking_lot::Mutex<Option<watch::Receiver<Pings>>>,
    probe: Notify,
}

impl Incumbent {
    /// Follows the pings of a newly established control stream.
    pub(crate) fn follow(&self, pings: watch::Receiver<Pings>) {
        *self.pings.lock() = Some(pings);
    }

    /// Completes when a handshake is waiting for a ping to be sent.
    pub(crate) async fn probe_wanted(&self) {
        self.probe.notified().await;
    }

    /// Whether a process other than `claimant` holds the ID and is still running.
    pub(crate) async fn conflicts_with(&self, claimant: Process) -> bool {
        let Some(mut pings) = self.pings.lock().clone() else { return false };
        let before = *pings.borrow();
        if before.to == claimant {
            return false;
        }
        self.probe.notify_one();
        pings.wait_for(|now| now.answered > before.sent).await.is_ok()
    }
}
