//! Says whose siblings may be folded.

use meridian_merge::builtin;
use meridian_store::Store;
use meridian_types::{Strength, TableDef};

use crate::env::Env;

/// Whether a table's merge function is a lattice now.
pub(crate) fn is_lattice(env: &Env, store: &Store, table: &TableDef) -> bool {
    table.options.merge.as_ref().is_some_and(|it| is_lattice_function(env, store, &it.function))
}

pub(crate) fn is_lattice_function(env: &Env, store: &Store, function: &str) -> bool {
    let registered = store.catalog().function(function).map(|it| it.active.module.strength);
    let strength = registered
        .or_else(|| env.options().merge_functions.get(function).map(|own| own.strength))
        .or_else(|| builtin(function).map(|it| it.strength));
    strength == Some(Strength::Lattice)
}
