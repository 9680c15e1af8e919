//! Typed keys, each of which is stored as a head row followed by its element rows.
//!
//! - `slot`: the transaction on which the evaluator runs.
//! - `slot_caches`: its access to the cardinality cache and the member index.
//! - `staging`: reserved dots for its deltas, if they are logged before they are stored.
//! - `operations`: writes and paged reads.
//! - `lookup`: the local state of a key, for the replica that leads a change.
//! - `skip_cleared`: iteration that skips cleared elements.
//! - `skip_dead`: iteration that skips removed elements.
//! - `cardinality`: counting elements and updating the cardinality cache.
//! - `boundaries`: keeping the increments that a clear or an `EXPIRE` observed apart from others.
//! - `counter_history`: the totals that those boundaries are restored from.
//! - `changes`: the rows of a key that recent dots wrote.
//! - `index_build`: building a key's member index from its rows.
//! - `generation`: the elements that survive when an expired key is written again.
//! - `persisted_counts`: the cardinality cache across a clean shutdown.
//! - `persisted_indexes`: the member indexes of lists across a clean shutdown.

mod boundaries;
pub(crate) mod cardinality;
mod changes;
pub(crate) mod counter_history;
mod expired;
mod generation;
mod index_build;
pub(crate) mod lookup;
pub(crate) mod operations;
pub(crate) mod persisted_counts;
mod persisted_indexes;
pub(crate) mod skip_cleared;
mod skip_dead;
pub(crate) mod slot;
mod slot_caches;
pub(crate) mod staging;
