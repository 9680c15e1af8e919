//! Changes of a vnode replica's state: after a restart, data loss, a rebuild or a migration.
//!
//! - `startup`: loading and assessing each vnode's state at startup.
//! - `data_loss`: resetting vnodes whose tables or log segments were lost.
//! - `orphans`: entries whose dots the vnode clock no longer contains.
//! - `rebuild`: recording the progress of a rebuild.
//! - `bulk_rebuild`: the same for many vnodes at once.
//! - `ownership`: ownership records, epoch fences and dropping migrated vnodes.

mod bulk_rebuild;
pub(crate) mod data_loss;
pub(crate) mod orphans;
pub(crate) mod ownership;
pub(crate) mod rebuild;
pub(crate) mod startup;
