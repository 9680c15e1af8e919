//! Every queue of the control plane, and its bound.

/// Hints to one replica that are under way at once, at most. A receiver that refuses halves its
/// own window; 64 is one frame of the link.
pub const HINT_WINDOW: usize = 64;

/// Replicas that hints are delivered to at once. With [`HINT_WINDOW`] it bounds the hints under
/// way on a node: 1,024.
pub const HINT_TARGETS: usize = 16;

/// Hints that are loaded from the log at a time, for one replica: it is asked with one message which
/// of them it has.
pub const HINT_PAGE: usize = 1_024;

/// How long hints for a node may wait at most because it pulls what it missed, in milliseconds: most
/// of it is there by then, and a pull may fail.
pub const HINTS_WAIT_MS: u64 = 30_000;

/// Delivered hints of one replica that are removed from the log together, at most: a removal is a
/// write, so it is worth batching; a crash before it delivers them again, which changes nothing.
pub const HINT_REMOVALS: usize = 64;

/// How long a hint may be under way before it counts as refused, in milliseconds.
pub const HINT_TIMEOUT_MS: u64 = 10_000;

/// The first and the longest pause after a replica refused a hint, in milliseconds.
pub const HINT_BACKOFF_MS: (u64, u64) = (200, 60_000);

/// How often each keyspace is compared with each peer, in milliseconds, unless there are so many
/// that [`COMPARE_GAP_MS`] stretches it.
pub const COMPARE_INTERVAL_MS: u64 = 3_000;

/// The shortest pause between two comparisons, in milliseconds: a node with many peers and
/// keyspaces makes at most 50 a second.
pub const COMPARE_GAP_MS: u64 = 20;

/// What each step of a node's pacing adds to that pause.
pub(crate) const PACED_GAP_MS: u64 = 150;

/// The least time between two comparisons that tell a peer of gaps. A slow link has new ones all the time.
pub(crate) const GAPS_AGAIN_MS: u64 = 2_000;

/// A comparison for which a client waits skips [`COMPARE_GAP_MS`], at most this often for one peer
/// and keyspace. The wait would otherwise grow with the cluster, beyond the time limit of a failback.
pub(crate) const AWAITED_COMPARE_MS: u64 = 400;

/// A comparison that takes longer than this has met a full link.
pub(crate) const SLOW_COMPARE_MS: u64 = 500;

/// The next one then waits for this many times the excess, and at most as long as when idle.
pub(crate) const SLOW_COMPARE_STRETCH: u64 = 10;

/// How many times as long the interval becomes while nothing differs and nothing is written: what
/// goes wrong unseen in an idle cluster is found a little later.
pub const IDLE_STRETCH: u64 = 5;

/// How long a comparison may take before it is given up, in milliseconds.
pub const COMPARE_TIMEOUT_MS: u64 = 10_000;

/// Pull sessions at once. Each holds a page of rows in memory, and locks one vnode at a time.
pub const PULLS_AT_ONCE: usize = 4;

/// Vnodes whose rows are asked for together: their clocks are some kilobytes.
pub const PULL_BATCH: usize = 64;

/// Vnodes that wait to be pulled. What finds no room is found again by the next comparison.
pub const QUEUED_PULLS: usize = 4_096;

/// Vnodes that may have lost something and are pulled at once, besides those of anti-entropy: a few messages'.
pub const REBUILD_PULLS_AT_ONCE: usize = 4 * PULL_BATCH;

/// How often replicas are asked whether they can prove anything by now, for vnodes that nobody was
/// left for, in milliseconds.
pub const REBUILD_AGAIN_MS: u64 = 5_000;

/// The first and the longest pause after a comparison or a pull failed that makes good what may be
/// lost, in milliseconds.
pub const REBUILD_BACKOFF_MS: (u64, u64) = (100, 10_000);

/// Vnodes whose replicas are asked at once what may be forgotten: an answer of each is a clock and a
/// few promises, so a message stays below some ten kilobytes.
pub const FORGETTING_ROUND: usize = 64;

/// Vnodes whose replicas are asked at once for what they have of ended lives: some ten kilobytes a
/// message, and as many small records where they are fenced.
pub const CLOSING_ROUND: usize = 256;

/// Vnodes that are left alone for a while because a walk left something in them. Of what finds no
/// room it is not remembered, and it is walked through again in the next round.
pub const FORGETTING_RESTING: usize = 16_384;

/// How many intervals a vnode is left alone at most that was walked through for nothing again and
/// again.
pub const FORGETTING_LONGEST_REST: u64 = 8;

/// The most vnodes that are collected at once, each on a thread.
pub const FORGETTING_WALKS: usize = 8;

/// Vnodes that are found at a time to be verified.
pub const VERIFICATION_ROUND: usize = 256;

/// The shortest pause between two parts that are verified, in milliseconds.
pub const VERIFICATION_PAUSE_MS: u64 = 20;

/// How long after a start the first round begins, at most, in milliseconds.
pub const VERIFICATION_FIRST_MS: u64 = 600_000;

/// How long after a start an interrupted round continues, in milliseconds. Links are up by then.
pub const VERIFICATION_RESUME_MS: u64 = 30_000;

/// Vnodes that a node copies or hands over at once because a layout changes, besides its other pulls: a few messages'. So
/// many at most are sealed and not pulled yet: their reads need both lists of owners.
pub const MOVES_AT_ONCE: usize = 4 * PULL_BATCH;

/// Vnodes that a node names in one report as ready: 12 bytes each at most.
pub const READY_AT_ONCE: usize = 4_096;

/// How often nodes are asked how far a change of layouts is, in milliseconds. As often it is decided what has moved: every
/// node of the cluster works out anew then who holds what.
pub const REPORTS_EVERY_MS: u64 = 1_000;

/// How long after a decision they are asked first, in milliseconds, and then after twice as long every time: where there is
/// little to move, all of it has.
pub const REPORTS_SOON_MS: u64 = 50;

/// When the register is asked again to decide what has moved, in milliseconds, if nothing was heard.
pub const DECIDE_AGAIN_MS: u64 = 5_000;

/// When a replica is asked again to be sealed that has not said so, in milliseconds.
pub const SEAL_AGAIN_MS: u64 = 2_000;

/// The first and the longest pause after a node failed to bring, or to take, a vnode that moves, in
/// milliseconds.
pub const MOVES_BACKOFF_MS: (u64, u64) = (200, 30_000);

/// From how many rounds the pace of a change is taken: five minutes.
pub const PACE_SAMPLES: usize = 300;
