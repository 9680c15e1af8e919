//! Schemas of the `meridian-types` values that appear in bodies. That crate is part of the SDK, and
//! does not depend on `schemars`.
#![allow(dead_code, reason = "only the schemas of these types are used")]

use schemars::JsonSchema;

/// The options of a table.
#[derive(JsonSchema)]
#[schemars(deny_unknown_fields)]
pub(in crate::rest) struct TableOptions {
    #[schemars(default)]
    policy: Policy,
    /// The TTL of values that are written without an expiry.
    default_ttl_ms: Option<u64>,
    #[schemars(default)]
    compression: Compression,
    #[schemars(default)]
    compaction: Compaction,
    merge: Option<TableMerge>,
}

/// The options to change. `null` removes the default TTL or the merge function.
#[derive(JsonSchema)]
#[schemars(deny_unknown_fields)]
pub(in crate::rest) struct TableEdits {
    default_ttl_ms: Option<u64>,
    #[schemars(default)]
    compression: Compression,
    #[schemars(default)]
    compaction: Compaction,
    merge: Option<TableMerge>,
}

/// The merge function that resolves a table's siblings on read.
#[derive(JsonSchema)]
#[schemars(deny_unknown_fields)]
struct TableMerge {
    function: String,
    #[schemars(default)]
    on_fault: OnMergeFault,
}

/// How concurrent writes are resolved.
#[derive(Default, JsonSchema)]
#[schemars(rename_all = "snake_case")]
enum Policy {
    #[default]
    Siblings,
    Lww,
    Typed,
}

#[derive(Default, JsonSchema)]
#[schemars(rename_all = "snake_case")]
enum Compression {
    None,
    #[default]
    Lz4,
    Snappy,
    Zstd,
}

#[derive(Default, JsonSchema)]
#[schemars(rename_all = "snake_case")]
enum Compaction {
    #[default]
    Leveled,
    SizeTiered,
    TimeWindow,
    Hybrid,
}

/// What a read returns if the merge function fails.
#[derive(Default, JsonSchema)]
#[schemars(rename_all = "snake_case")]
enum OnMergeFault {
    #[default]
    Siblings,
    Lww,
    Error,
}

/// The laws that a merge function obeys.
#[derive(JsonSchema)]
#[schemars(rename_all = "snake_case")]
pub(in crate::rest) enum Strength {
    Resolver,
    Lattice,
}
