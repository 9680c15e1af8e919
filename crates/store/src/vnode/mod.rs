//! Per-vnode state, and the in-memory indexes that writers maintain under the vnode lock.
//!
//! - `locks`: a keyspace's vnodes, each with its lock, clock and state.
//! - `replica_state`: the pure state machine for recovery and read eligibility.
//! - `retirement_fences`: the fences of incarnations that are being retired.
//! - `gc_state`: the bookkeeping for tombstone garbage collection.
//! - `full_sync_progress`: the ranges that running full syncs have already passed.
//! - `clock_history`: earlier vnode clocks, for incremental pulls.
//! - `recent_dots`: the index from recently applied dots to their rows.
//! - `cardinality_cache`: the cached sizes of collections.
//! - `dead_ranges`: the ranges of collections that hold no live element.
//! - `member_index`: the cache of ordered members of sets and sorted sets.
//! - `member_selection`: the members of one set, and selections from them.
//! - `ranked_list`: a sorted list with lookup by rank.
//! - `session_waiters`: session reads that wait for the vnode clock.
//! - `watches`: the versions of watched keys.
//! - `heat`: load counters and the hot-key sketch.

pub(crate) mod cardinality_cache;
mod clock_history;
pub(crate) mod dead_ranges;
pub(crate) mod full_sync_progress;
pub(crate) mod gc_state;
pub(crate) mod heat;
pub(crate) mod locks;
pub(crate) mod member_index;
pub(crate) mod member_selection;
mod ranked_list;
pub(crate) mod recent_dots;
pub(crate) mod replica_state;
pub(crate) mod retirement_fences;
pub(crate) mod session_waiters;
pub(crate) mod watches;
