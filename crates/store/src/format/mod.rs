//! The stored formats of keys, records and merge operands, as `docs/formats/store.md` specifies
//! them.
//!
//! - `key`: the mapping from a ring position to an engine key.
//! - `records`: the store's own records, such as vnode clocks and replica states.
//! - `merge_operators`: the engine's merge operators for rows and records.
//! - `saved_cache`: the header of the caches that outlive a clean shutdown.

pub(crate) mod due;
pub(crate) mod index;
pub(crate) mod index_range;
pub(crate) mod key;
pub(crate) mod merge_operators;
pub(crate) mod past_clock;
pub(crate) mod records;
pub(crate) mod saved_cache;
pub(crate) mod term;
