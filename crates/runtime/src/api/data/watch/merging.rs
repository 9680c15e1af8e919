//! Identifies how a table's siblings are shown, which can change without a write.

use meridian_store::Store;
use meridian_types::{Millis, ModuleId};
use xxhash_rust::xxh3::xxh3_64;

use crate::cluster::TableRef;

/// The module of the table's merge function by the catalog, if that is a registered function.
pub(super) fn active_module(store: &Store, table: &TableRef, now: Millis) -> Option<ModuleId> {
    let merge = table.def.options.merge.as_ref()?;
    Some(store.catalog().function(&merge.function)?.active.at(now).id)
}

/// A digest of the policy, the merge function's module and its fallback. No other setting affects
/// what readers get of stored rows.
pub(super) fn merge_digest(store: &Store, table: &TableRef, now: Millis) -> u64 {
    let mut bytes = table.def.options.policy_name().into_bytes();
    bytes.extend(table.def.options.merge.as_ref().map(|merge| merge.on_fault as u8));
    bytes.extend(active_module(store, table, now).into_iter().flat_map(|id| id.0));
    xxh3_64(&bytes)
}
