//! The state of each vnode, which its lock protects.

pub(crate) mod agenda;
pub(crate) mod cardinality_cache;
pub(crate) mod clock_history;
pub(crate) mod feed;
pub(crate) mod full_sync_progress;
pub(crate) mod gc_state;
pub(crate) mod heat;
pub(crate) mod locks;
pub(crate) mod overwritten;
pub(crate) mod recent_dots;
pub(crate) mod retired;
pub(crate) mod retirement_fences;
pub(crate) mod schedule;
pub(crate) mod session_waiters;
pub(crate) mod watches;
