//! Merges siblings for events, and identifies how that is done, which can change without a write.

use std::sync::Arc;

use meridian_service::{MergeFailure, ReadValue};
use meridian_store::Store;
use meridian_types::ModuleId;
use xxhash_rust::xxh3::xxh3_64;

use crate::cluster::TableRef;
use crate::env::{Env, with_merge_report};
use crate::read::RowReader;

/// Merges values in place. A faulty merge function must not block other keys, so the siblings stay
/// if it has no fallback. They also stay in a delta, where the fallback would drop writes for good.
pub(super) async fn merge(
    rows: &Arc<RowReader>,
    (table, key): (&TableRef, &[u8]),
    values: &mut Vec<ReadValue>,
    is_delta: bool,
) -> Option<MergeFailure> {
    if values.len() < 2 {
        return None;
    }
    let (merged, fault) = with_merge_report(rows.merge_values(table, key, values.clone())).await;
    if let Ok(merged) = merged
        && !(is_delta && fault.is_some())
    {
        *values = merged;
    }
    fault
}

/// The module of the table's merge function by the catalog, if that is a registered function.
pub(super) fn active_module(store: &Store, table: &TableRef) -> Option<ModuleId> {
    let merge = table.def.options.merge.as_ref()?;
    Some(store.catalog().function(&merge.function)?.active.module.id)
}

/// Whether the embedding program supplies the table's merge function without a version. Any restart
/// may then have changed it.
pub(super) fn is_unversioned(env: &Env, table: &TableRef) -> bool {
    let merge = table.def.options.merge.as_ref();
    let own = merge.and_then(|merge| env.options().merge_functions.get(&merge.function));
    own.is_some_and(|own| own.version.is_none())
}

/// A digest of the policy, the merge function's module or version, and its fallback. No other
/// setting affects what readers get of stored rows.
pub(super) fn merge_digest(env: &Env, store: &Store, table: &TableRef) -> u64 {
    let merge = table.def.options.merge.as_ref();
    let mut bytes = table.def.options.policy_name().into_bytes();
    bytes.extend(merge.map(|merge| merge.on_fault as u8));
    bytes.extend(active_module(store, table).into_iter().flat_map(|id| id.0));
    if let Some(own) = merge.and_then(|merge| env.options().merge_functions.get(&merge.function)) {
        bytes.push(own.version.is_some().into());
        bytes.extend(own.version.iter().flat_map(|version| version.bytes()));
    }
    xxh3_64(&bytes)
}
