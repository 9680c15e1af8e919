//! The node's checked wall clock. [`meridian_node::clock`] has the rules, and the clock poller feeds them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use meridian_coordinator::message::ReplicaReply;
use meridian_node::clock::{ClockCheck, Offset, Reading, Trust, agree};
use meridian_service::{Aspect, Finding, Severity};
use meridian_types::Millis;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::host::Host;
use super::millis;

/// The time for timestamps, expiry and garbage collection.
pub(crate) struct Clock {
    pub(super) host: Arc<dyn Host>,
    /// The system clock when the node started.
    first_reading: Millis,
    state: Mutex<State>,
    // Copies from `state`, so that requests take no lock.
    offset: AtomicI64,
    follows_system: AtomicBool,
    confirmed: AtomicBool,
    linked: Notify,
    polled: Notify,
}

#[derive(Clone, Copy)]
struct State {
    check: ClockCheck,
    /// How many links have come up, and how many of them before the last finished poll.
    links: u64,
    links_polled: u64,
    /// Where the HLC stood before it was last rewound.
    rewound_from: Millis,
    fault: Option<ClockBehind>,
}

/// Why the node does not know the time.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(crate) enum TimeUnknown {
    #[error("the node is still comparing its clock with its peers")]
    Checking,
    #[error(
        "the node's clock contradicts those of its peers, and too few are reachable to tell which \
         is right"
    )]
    Disputed,
}

pub(crate) fn offset_of(wall: Millis, now: Millis) -> Offset {
    wall.0.wrapping_sub(now.0).cast_signed()
}

pub(crate) fn wall_at(offset: Offset, now: Millis) -> Millis {
    Millis(now.0.saturating_add_signed(offset))
}

impl Clock {
    pub(crate) fn new(host: Arc<dyn Host>) -> Self {
        let check = ClockCheck::new(offset_of(host.wall(), host.now()));
        Self {
            first_reading: host.wall(),
            host,
            state: Mutex::new(State {
                check,
                links: 0,
                links_polled: 0,
                rewound_from: Millis(0),
                fault: None,
            }),
            offset: AtomicI64::new(check.time()),
            follows_system: AtomicBool::new(true),
            confirmed: AtomicBool::new(false),
            linked: Notify::new(),
            polled: Notify::new(),
        }
    }

    /// Compares the two clocks on every call, so that no request sees a step.
    pub(crate) fn time(&self) -> Millis {
        let (system, now) = (self.host.wall(), self.host.now());
        let offset = self.offset.load(Ordering::Relaxed);
        if self.follows_system.load(Ordering::Relaxed) && agree(offset_of(system, now), offset) {
            return system;
        }
        wall_at(offset, now)
    }

    /// Samples the system clock, applies `change` and publishes the resulting time.
    pub(crate) fn update(&self, change: impl FnOnce(&mut ClockCheck)) -> ClockCheck {
        let check = &mut self.state.lock().check;
        let now = self.host.now();
        let system = offset_of(self.host.wall(), now);
        check.sample(system, now);
        change(check);
        self.offset.store(check.time(), Ordering::Relaxed);
        let follows = check.follows_system();
        match (self.follows_system.swap(follows, Ordering::Relaxed), follows) {
            (true, false) => tracing::warn!(
                ahead_ms = system.saturating_sub(check.time()),
                "the system clock is wrong; keeping time by the monotonic clock and the peers"
            ),
            (false, true) => tracing::info!("using the system clock again"),
            _ => {}
        }
        *check
    }

    /// Releases the requests that waited for a poll of the first `links` links.
    pub(crate) fn finish_poll(&self, links: u64) {
        let mut state = self.state.lock();
        state.links_polled = links;
        self.confirmed.store(state.check.trust() == Trust::Confirmed, Ordering::Release);
        drop(state);
        self.polled.notify_waiters();
    }

    /// Holds requests back until the new peer has been polled, unless the time is confirmed.
    pub(crate) fn link_came_up(&self) {
        if !self.is_confirmed() {
            self.state.lock().links += 1;
            self.linked.notify_one();
        }
    }

    /// The number of links that came up while the clock was unconfirmed.
    pub(crate) fn links_seen(&self) -> u64 {
        self.state.lock().links
    }

    /// Waits until a link comes up while the clock is unconfirmed.
    pub(crate) async fn next_link(&self) {
        self.linked.notified().await;
    }

    /// The system clock at startup.
    pub(crate) fn first_reading(&self) -> Millis {
        self.first_reading
    }

    /// Records that the node started with a clock too far behind to keep running.
    pub(crate) fn note_behind(&self, behind_ms: u64) {
        self.state.lock().fault = Some(ClockBehind { seconds: behind_ms / 1_000 });
    }

    /// Why the node must stop, if it must.
    pub(crate) fn fault(&self) -> Option<ClockBehind> {
        self.state.lock().fault
    }

    /// Records that the HLC was reset from a time in the future.
    pub(crate) fn note_rewound(&self, from: Millis) {
        self.state.lock().rewound_from = from;
    }

    pub(crate) fn is_confirmed(&self) -> bool {
        self.confirmed.load(Ordering::Acquire)
    }

    /// Waits until the time is good enough to delete data by.
    pub(crate) async fn confirmed(&self) {
        self.wait_for(|| self.is_confirmed().then_some(())).await;
    }

    /// Waits until the time is good enough for a request. A node without links uses its own
    /// clock, unless `expects_peer` says that a link is about to come up.
    pub(crate) async fn usable(
        &self,
        expects_peer: bool,
        timeout: Duration,
    ) -> Result<(), TimeUnknown> {
        let checked = self.wait_for(|| {
            let State { check, links, links_polled, .. } = *self.state.lock();
            let is_current = links_polled == links && (links > 0 || !expects_peer);
            match check.trust() {
                Trust::Confirmed => self.is_confirmed().then_some(Ok(())),
                Trust::Unchecked => is_current.then_some(Ok(())),
                Trust::Disputed => is_current.then_some(Err(TimeUnknown::Disputed)),
            }
        });
        tokio::select! {
            biased;
            result = checked => result,
            () = self.host.pause(millis(timeout)) => Err(TimeUnknown::Checking),
        }
    }

    async fn wait_for<T>(&self, ready: impl Fn() -> Option<T>) -> T {
        loop {
            let polled = self.polled.notified();
            if let Some(value) = ready() {
                return value;
            }
            polled.await;
        }
    }

    /// This node's answer to a peer's poll.
    pub(crate) fn reply(&self) -> ReplicaReply {
        let Reading { vote, confirmed } = self.state.lock().check.reading();
        let wall = |offset| wall_at(offset, self.host.now());
        ReplicaReply::Clock { vote: wall(vote), confirmed: confirmed.map(wall) }
    }

    /// What `doctor` and the health page say about the clock of `node`.
    pub(crate) fn finding(&self, node: &str) -> Option<Finding> {
        let (check, time) = (self.update(|_| {}), self.time());
        let lead_s = self.state.lock().rewound_from.since(time) / 1_000;
        let (severity, what, help) = if check.trust() == Trust::Disputed {
            let what = format!("{node} refuses reads and writes: {}", TimeUnknown::Disputed);
            (Severity::Failure, what, "correct the wrong clock (NTP), or start another node")
        } else if !check.follows_system() {
            let system = self.host.wall();
            let way = if system > time { "ahead" } else { "behind" };
            let seconds = (system.0.abs_diff(time.0) + 500) / 1_000;
            let what = format!("the system clock of {node} is {seconds} s {way} and is ignored");
            (Severity::Warning, what, "correct the clock (NTP); the node needs no restart")
        } else if lead_s > 0 {
            let what = format!("{node} issued timestamps that are up to {lead_s} s in the future");
            (Severity::Notice, what, "the node has recovered; repeat any `lww` puts that were lost")
        } else {
            return None;
        };
        Some(Finding { severity, aspect: Aspect::Node, what, help: help.to_owned() })
    }
}

/// The node began an incarnation while its clock was far behind. Incarnations are ordered by time,
/// so its peers may already have retired this one and would refuse its writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the system clock is {seconds} s behind the cluster's, so the node cannot begin a new \
     incarnation; correct the clock (NTP) and start the node again"
)]
pub struct ClockBehind {
    seconds: u64,
}
