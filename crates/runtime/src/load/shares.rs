//! The share of a loaded node that hints, repair and migration may use.
//!
//! Requests, hints and repair use separate links but compete for CPU and disk. On an unloaded node
//! each runs at full speed. On a loaded one, hints and repair each get an eighth of the request
//! traffic, because their data is late already and clients are waiting. They always get a minimum,
//! or a busy node would never converge.
//!
//! Migrating a vnode costs CPU on every node involved, whatever its size, and thousands may be
//! queued. Migrations are therefore throttled under any client load: the delay that they cause
//! appears on other nodes, too late to react.
//!
//! This module is pure: time and load are arguments.

use meridian_types::Millis;
use parking_lot::Mutex;

use super::Load;

/// The load, in thousandths, at which hints and repair are throttled.
const LOADED_PERMILLE: u64 = 200;

/// Hints and repair may each transfer the request byte rate divided by this.
const PART: u64 = 8;

/// Their minimum rate in bytes per second: a million small rows an hour.
const LEAST_PER_SECOND: u64 = 64 << 10;

/// A request byte rate below this means that there is no client load.
const ASKED_PER_SECOND: u64 = 1 << 10;

/// Vnode migrations started per second under client load. Each costs a few milliseconds of CPU
/// across all nodes.
const MOVES_PER_SECOND: u64 = 128;

/// How long migrations are throttled before the client load is known. A new node has had no
/// requests yet, and an unthrottled first second would burden all its peers.
const AT_FIRST_MS: u64 = 1_500;

/// The pause in migrations after which that initial throttling applies again.
const QUIET_MS: u64 = 10_000;

/// The cost of one migration, large enough that a few milliseconds earn a fraction of it.
const A_MOVE: u64 = 1_000;

/// The minimum time between two decrees about finished migrations under client load, in
/// milliseconds. Each decree makes all nodes recompute their placements at the same moment.
const DECIDE_EVERY_MS: u64 = 10_000;

/// The longest single pause in milliseconds, well below a puller's page timeout.
const LONGEST_WAIT_MS: u64 = 2_000;

/// A kind of background work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    /// Hints that other nodes deliver.
    Hints,
    /// Rows that this node pulls or serves.
    Repair,
    /// Vnodes that migrate to this node. Each costs [`A_MOVE`], whatever its size.
    Moves,
}

/// The current duty cycle of the background threads.
#[derive(Debug, Default)]
pub(crate) struct Shares(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    loaded: bool,
    asked: bool,
    per_second: u64,
    /// When finished migrations were last decided.
    decided: Millis,
    /// The total request bytes at the last sample, and its time.
    requests: (u64, Millis),
    hints: Bucket,
    repair: Bucket,
    moves: Bucket,
    /// When the first and the latest migration of the current series started.
    moving: Option<(Millis, Millis)>,
}

/// The current allowance: at most one second's worth, and negative after a large page.
#[derive(Debug, Default)]
struct Bucket {
    left: i64,
    at: Millis,
}

impl Shares {
    /// Updates the rates from the load and the total request bytes since startup.
    pub(crate) fn follow(&self, load_permille: u64, request_bytes: u64, now: Millis) {
        let mut state = self.0.lock();
        let (before, at) = std::mem::replace(&mut state.requests, (request_bytes, now));
        let took = now.since(at).max(1);
        let brought = request_bytes.saturating_sub(before).saturating_mul(1_000) / took;
        state.asked = brought >= ASKED_PER_SECOND;
        state.per_second = (brought / PART).max(LEAST_PER_SECOND);
        state.loaded = load_permille >= LOADED_PERMILLE;
    }

    /// Whether finished migrations may be decided now. `all` says that none is left.
    pub(crate) fn may_decide(&self, all: bool, now: Millis) -> bool {
        let mut state = self.0.lock();
        let may = all || !state.asked || state.decided.plus(DECIDE_EVERY_MS) <= now;
        if may {
            state.decided = now;
        }
        may
    }

    /// Whether the node is under client load, directly or through peers.
    pub(crate) fn is_asked(&self) -> bool {
        self.0.lock().asked
    }

    /// Charges work that has already happened. Returns the milliseconds to wait before more.
    pub(crate) fn take(&self, work: Work, amount: u64, now: Millis) -> u64 {
        let state = &mut *self.0.lock();
        let (is_held_back, per_second, bucket) = match work {
            Work::Hints => (state.loaded, state.per_second, &mut state.hints),
            Work::Repair => (state.loaded, state.per_second, &mut state.repair),
            Work::Moves => {
                let is_held_back = state.begins_to_move(now) || state.asked;
                (is_held_back, MOVES_PER_SECOND * A_MOVE, &mut state.moves)
            }
        };
        if !is_held_back {
            return 0;
        }
        bucket.fill(per_second, now);
        bucket.left -= i64::try_from(amount).unwrap_or(i64::MAX);
        let owed = bucket.left.min(0).unsigned_abs();
        (owed.saturating_mul(1_000) / per_second).min(LONGEST_WAIT_MS)
    }
}

impl State {
    /// Records a migration. Returns whether it is too early to know the client load.
    fn begins_to_move(&mut self, now: Millis) -> bool {
        let since = self.moving.filter(|(_, last)| now.since(*last) < QUIET_MS);
        let since = since.map_or(now, |(since, _)| since);
        self.moving = Some((since, now));
        now.since(since) < AT_FIRST_MS
    }
}

impl Load {
    /// Charges row bytes to repair, and waits until repair may continue.
    pub(crate) async fn throttle_repair(&self, bytes: u64) {
        self.pause_for(Work::Repair, bytes).await;
    }

    /// Waits until this many more migrations may start.
    pub(crate) async fn throttle_migration(&self, vnodes: usize) {
        self.pause_for(Work::Moves, A_MOVE * vnodes as u64).await;
    }

    async fn pause_for(&self, work: Work, amount: u64) {
        let wait = self.shares.take(work, amount, self.env.now());
        if wait > 0 {
            self.env.pause(wait).await;
        }
    }
}

impl Bucket {
    fn fill(&mut self, per_second: u64, now: Millis) {
        let most = i64::try_from(per_second).unwrap_or(i64::MAX);
        let came = per_second.saturating_mul(now.since(self.at)) / 1_000;
        let came = i64::try_from(came).unwrap_or(i64::MAX);
        // The debt is bounded, so a pause never exceeds a few seconds.
        self.left = self.left.max(-most.saturating_mul(4)).saturating_add(came).min(most);
        self.at = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The bytes that a kind of work transfers in ten seconds, in pages, if it pauses as told.
    fn brought(shares: &Shares, work: Work, page: u64) -> u64 {
        let (mut now, mut bytes) = (Millis(100_000), 0);
        while now < Millis(110_000) {
            bytes += page;
            now = now.plus(shares.take(work, page, now).max(1));
        }
        bytes
    }

    #[test]
    fn a_node_that_is_not_loaded_holds_nobody_back() {
        let shares = Shares::default();
        shares.follow(LOADED_PERMILLE - 1, 1 << 30, Millis(1_000));
        assert_eq!(brought(&shares, Work::Hints, 1 << 20), 10_000 << 20);
    }

    #[test]
    fn on_a_loaded_one_each_gets_an_eighth_of_what_requests_get() {
        let shares = Shares::default();
        shares.follow(0, 0, Millis(98_000));
        shares.follow(500, 16 << 20, Millis(99_000));
        for (work, page) in [(Work::Hints, 10_000), (Work::Repair, 256 << 10)] {
            let per_second = brought(&shares, work, page) / 10;
            let share = 2 << 20;
            assert!((share..share * 12 / 10).contains(&per_second), "{work:?}: {per_second}");
        }
    }

    #[test]
    fn vnodes_move_at_a_walk_as_soon_as_clients_ask() {
        let moved = |request_bytes: u64| {
            let shares = Shares::default();
            shares.follow(0, 0, Millis(98_000));
            shares.follow(0, request_bytes, Millis(99_000));
            brought(&shares, Work::Moves, A_MOVE) / A_MOVE / 10
        };
        let (freely, at_first) = (1_000 * (10_000 - AT_FIRST_MS), MOVES_PER_SECOND * AT_FIRST_MS);
        let nobody_asks = (freely + at_first) / 10_000;
        assert!((nobody_asks..nobody_asks + 20).contains(&moved(ASKED_PER_SECOND - 1)));
        let walk = MOVES_PER_SECOND..MOVES_PER_SECOND * 12 / 10;
        assert!(walk.contains(&moved(ASKED_PER_SECOND)));
    }

    #[test]
    fn who_holds_what_is_decided_seldom_while_clients_ask() {
        let shares = Shares::default();
        let later = Millis(100_000 + DECIDE_EVERY_MS);
        let decides = |now| shares.may_decide(false, now);
        assert!(decides(Millis(100_000)) && decides(Millis(100_001)), "nobody asks");
        shares.follow(0, 0, Millis(99_000));
        shares.follow(0, 1 << 20, Millis(100_000));
        assert!(!decides(Millis(100_002)) && shares.may_decide(true, Millis(100_002)));
        assert!(!decides(later) && decides(later.plus(2)));
    }

    #[test]
    fn nobody_starves_and_no_wait_is_long() {
        let shares = Shares::default();
        shares.follow(1_000, 0, Millis(1_000));
        let per_second = brought(&shares, Work::Hints, 100) / 10;
        assert!((LEAST_PER_SECOND..LEAST_PER_SECOND * 12 / 10).contains(&per_second));
        assert_eq!(shares.take(Work::Repair, 1 << 40, Millis(120_000)), LONGEST_WAIT_MS);
        assert_ne!(shares.take(Work::Repair, 0, Millis(120_001)), 0);
        assert_eq!(shares.take(Work::Repair, 0, Millis(130_000)), 0, "debts are bounded");
    }
}
