//! What hints and repair may take of a node that has enough to do without them.
//!
//! Requests, hints and repair come over links of their own, and meet at the processor and the disk.
//! While a node is not loaded they do not hurt each other, and each goes as fast as it can. On a
//! loaded one hints and repair get a part of what requests get, an eighth each: what they
//! bring is late already, and a client waits now. They never get nothing, or a node that is always
//! loaded would never heal.
//!
//! Vnodes that move are work for the processor of everybody who has a part in it, whatever their size, and
//! thousands of them may wait. So they go at a walk wherever clients ask at all: that these wait shows at other
//! nodes, and when it is too late.
//!
//! Pure: time and load are arguments.

use meridian_types::Millis;
use parking_lot::Mutex;

use super::Load;

/// From this load on, in thousandths, hints and repair are held back.
const LOADED_PERMILLE: u64 = 200;

/// Of the bytes that requests bring in a second, hints and repair may bring one part of so many,
/// each.
const PART: u64 = 8;

/// They may always bring so many bytes in a second: a million small rows in an hour.
const LEAST_PER_SECOND: u64 = 64 << 10;

/// Requests bring fewer bytes in a second than this where no client asks.
const ASKED_PER_SECOND: u64 = 1 << 10;

/// Vnodes that begin to move to a node in a second while clients ask. Each costs some milliseconds of processor
/// time, of all nodes together.
const MOVES_PER_SECOND: u64 = 128;

/// How long vnodes move at that pace before it is known whether clients ask: a node that is new has not been asked yet, and
/// the first second would bring what all others have to answer for.
const AT_FIRST_MS: u64 = 1_500;

/// How long none may have begun to move before that counts anew.
const QUIET_MS: u64 = 10_000;

/// What a vnode that moves counts: so that some milliseconds bring a part of one.
const A_MOVE: u64 = 1_000;

/// How often it is decided at most that vnodes have moved, while clients ask, in milliseconds. Each time every node
/// of the cluster learns anew who holds what, all at the same moment.
const DECIDE_EVERY_MS: u64 = 10_000;

/// What one wait may be at most, in milliseconds: well below what a puller waits for its page.
const LONGEST_WAIT_MS: u64 = 2_000;

/// What comes after requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    /// Hints that other nodes deliver.
    Hints,
    /// Rows that this node pulls, or is asked for.
    Repair,
    /// Vnodes that move here: these are counted, not their bytes, and as so much each ([`A_MOVE`]).
    Moves,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Shares(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    loaded: bool,
    asked: bool,
    per_second: u64,
    /// When it was decided last that vnodes have moved.
    decided: Millis,
    /// Bytes that requests had brought when it was last looked at, and when that was.
    requests: (u64, Millis),
    hints: Bucket,
    repair: Bucket,
    moves: Bucket,
    /// When vnodes began to move, after a quiet time, and when the last one did.
    moving: Option<(Millis, Millis)>,
}

/// What may be brought now: at most that of a second, and less than nothing after a large page.
#[derive(Debug, Default)]
struct Bucket {
    left: i64,
    at: Millis,
}

impl Shares {
    /// Follows the load, and the bytes that requests have brought since the start.
    pub(crate) fn follow(&self, load_permille: u64, request_bytes: u64, now: Millis) {
        let mut state = self.0.lock();
        let (before, at) = std::mem::replace(&mut state.requests, (request_bytes, now));
        let took = now.since(at).max(1);
        let brought = request_bytes.saturating_sub(before).saturating_mul(1_000) / took;
        state.asked = brought >= ASKED_PER_SECOND;
        state.per_second = (brought / PART).max(LEAST_PER_SECOND);
        state.loaded = load_permille >= LOADED_PERMILLE;
    }

    /// Whether it may be decided now that some vnodes have moved. `all` that were to move are among them, or not.
    pub(crate) fn may_decide(&self, all: bool, now: Millis) -> bool {
        let mut state = self.0.lock();
        let may = all || !state.asked || state.decided.plus(DECIDE_EVERY_MS) <= now;
        if may {
            state.decided = now;
        }
        may
    }

    /// Whether clients ask this node, or others for them.
    pub(crate) fn is_asked(&self) -> bool {
        self.0.lock().asked
    }

    /// Takes so much for a work that is done anyway. How long to wait before the next, in
    /// milliseconds.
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
    /// Takes note of a vnode that moves; whether it is too early to say whether clients ask.
    fn begins_to_move(&mut self, now: Millis) -> bool {
        let since = self.moving.filter(|(_, last)| now.since(*last) < QUIET_MS);
        let since = since.map_or(now, |(since, _)| since);
        self.moving = Some((since, now));
        now.since(since) < AT_FIRST_MS
    }
}

impl Load {
    /// Takes bytes of rows for repair, and waits until repair may go on.
    pub(crate) async fn throttle_repair(&self, bytes: u64) {
        self.pause_for(Work::Repair, bytes).await;
    }

    /// Waits until so many more vnodes may begin to move here.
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
        // What is owed from before is bounded: a wait is never longer than some seconds.
        self.left = self.left.max(-most.saturating_mul(4)).saturating_add(came).min(most);
        self.at = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Bytes that a work brings in ten seconds, in pages, waiting as it is told.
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
