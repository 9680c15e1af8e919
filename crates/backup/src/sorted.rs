//! The schema of a table with sort keys, as a restore or an import needs it.

use std::collections::BTreeMap;

use meridian_types::{ConflictPolicy, TableName, TableOptions, TableSettings};
use meridian_wire::operations::CreateSortedTableRequest;

/// The policy of the items, if a table with these settings has sort keys.
#[must_use]
pub fn item_policy(settings: &BTreeMap<String, String>) -> Option<ConflictPolicy> {
    settings.get(TableSettings::SORT_KEY)?.parse().ok()
}

/// Creates such a table unless it exists. `policy` takes the place of that in `options`.
#[must_use]
pub fn create_request(
    name: &TableName,
    options: TableOptions,
    policy: ConflictPolicy,
) -> CreateSortedTableRequest {
    let options = TableOptions { policy, ..options };
    CreateSortedTableRequest {
        table: name.to_string(),
        policy: Some(options.policy_name()),
        on_merge_fault: options.merge.map(|merge| merge.on_fault.name().to_owned()),
        default_ttl_ms: options.default_ttl_ms,
        compression: Some(options.compression.name().to_owned()),
        compaction: Some(options.compaction.name().to_owned()),
        if_not_exists: true,
    }
}
