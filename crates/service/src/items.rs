//! How a transaction reaches the items of a table with sort keys.

use bytes::Bytes;
use meridian_crdt::Context;
use meridian_crdt::typed::items::SortRange;
use meridian_types::ConflictPolicy;

use crate::{Expiry, ReadValue, WriteCondition};

/// One read or one batch of writes.
#[derive(Clone, Debug)]
pub struct ItemAccess {
    /// The partition key.
    pub partition: Bytes,
    /// The policy of each item.
    pub policy: ConflictPolicy,
    /// Whether replicas fold the siblings of an item, so that it may have more.
    pub is_folded: bool,
    /// Whether the delete of a range must write to each of its items.
    pub deletes_each_item: bool,
    /// What to do.
    pub operation: ItemOperation,
}

/// See [`ItemAccess`].
#[derive(Clone, Debug)]
pub enum ItemOperation {
    /// Reads a page.
    Read(ItemRead),
    /// Applies all writes in order, or none if a condition does not hold beforehand.
    Write(Vec<ItemWrite>),
}

/// The read of a page.
#[derive(Clone, Debug, Default)]
pub struct ItemRead {
    /// The sort keys.
    pub range: SortRange,
    /// If not empty, only these of them, which are ascending.
    pub sort_keys: Vec<Bytes>,
    /// Whether the items are only counted.
    pub count_only: bool,
    /// Whether to start at the highest one.
    pub reverse: bool,
    /// The maximum number of items.
    pub limit: usize,
    /// Whether to return causal contexts.
    pub with_context: bool,
    /// The version of the table's lattice, if a value that it has merged may stand for siblings.
    pub function: Option<u64>,
}

/// One write of a batch.
#[derive(Clone, Debug)]
pub struct ItemWrite {
    /// The item.
    pub sort_key: Bytes,
    /// What to do.
    pub action: ItemAction,
    /// What it replaces on a siblings table.
    pub context: Option<Context>,
    /// Whether the item must exist.
    pub condition: WriteCondition,
    /// The version that the item must have.
    pub if_version: Option<u64>,
}

/// See [`ItemWrite`].
#[derive(Clone, Debug)]
pub enum ItemAction {
    /// Only checks the conditions.
    Check,
    /// Writes a value.
    Put(Bytes, Expiry),
    /// As `Put`, without the cap on siblings, which concurrent writes in a backup can exceed.
    Restore(Bytes, Expiry),
    /// Changes the deadline of its values.
    Touch(Expiry),
    /// Deletes the item.
    Delete,
    /// Deletes other items.
    DeleteRange(SortRange),
}

/// An item before a merge function has resolved its siblings.
#[derive(Clone, Debug)]
pub struct StoredItem {
    /// Its sort key.
    pub sort_key: Bytes,
    /// At least one value.
    pub values: Vec<ReadValue>,
    /// Identifies the writes of these values.
    pub version: u64,
    /// Set if it was requested.
    pub context: Option<Context>,
}

/// The result of an [`ItemAccess`].
#[derive(Clone, Debug, Default)]
pub struct ItemOutcome {
    /// The items that were read.
    pub items: Vec<StoredItem>,
    /// The number of items that were only counted.
    pub count: u64,
    /// The last sort key that a read passed, unless it reached the end of its range.
    pub last: Option<Bytes>,
    /// The positions of the writes whose conditions did not hold.
    pub failed: Vec<u32>,
}
