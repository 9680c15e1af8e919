//! Typed keys, each of which is stored as a head row followed by its element rows.

pub(crate) mod cache_build;
mod generation;
mod lookup;
mod skip_dead;
pub(crate) mod slot;
mod slot_caches;
