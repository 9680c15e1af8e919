//! Says whose siblings may be folded.

use meridian_merge::builtin;
use meridian_store::Store;
use meridian_types::{Strength, TableDef};

use crate::env::Env;

/// Whether a table's merge function is a lattice now.
pub(crate) fn is_lattice(env: &Env, store: &Store, table: &TableDef) -> bool {
    let Some(function) = table.options.merge.as_ref().map(|it| &it.function) else { return false };
    let registered = store.catalog().function(function).map(|it| it.active.at(env.wall()).strength);
    let strength = registered
        .or_else(|| env.options().merge_functions.get(function).map(|own| own.strength))
        .or_else(|| builtin(function).map(|it| it.strength));
    strength == Some(Strength::Lattice)
}
