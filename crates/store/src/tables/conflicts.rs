//! A table's part in tracking concurrent writes.

use std::sync::Arc;

use meridian_types::{ConflictPolicy, TableDef, TableSettings};

use crate::engine::counters::Count;

pub(crate) struct TableConflicts {
    /// The policy of the table's keys or items.
    pub(crate) policy: ConflictPolicy,
    /// How long discarded writes are kept; zero if they are not.
    pub(crate) keep_ms: u64,
    /// The concurrent writes that this node has counted since it started.
    pub(crate) count: Arc<Count>,
}

impl TableConflicts {
    pub(super) fn new(def: &TableDef, settings: &TableSettings, before: Option<&Self>) -> Self {
        let policy = settings.item_policy().unwrap_or(def.options.policy);
        let keep = settings.keep_discarded().filter(|_| policy == ConflictPolicy::Lww);
        let keep_ms = keep.map_or(0, |it| u64::try_from(it.as_millis()).unwrap_or(u64::MAX));
        Self { policy, keep_ms, count: before.map(|it| it.count.clone()).unwrap_or_default() }
    }

    pub(crate) const fn keeps(&self) -> bool {
        self.keep_ms > 0
    }
}
