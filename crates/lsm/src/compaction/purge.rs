//! Frees the space of deleted and overwritten data under time-window compaction.
//!
//! Pushing tombstones down would merge all windows into one run. A purge instead takes one table,
//! and leaves out what [`super::shadows`] proves to be needless. A window that has expired writes
//! nothing, and its file is dropped. The estimates (`jobs/samples.rs`) only choose the table.

use super::choice::{Action, Choice};
use super::deleted::is_worthwhile;
use super::view::{LevelsView, TableView};
use crate::options::Compaction;

/// No table is rewritten to free less of it, even while the better ones are busy.
const MIN_PERCENT: u8 = 33;

/// A table that seems wholly purgeable. Others wait until much of the tree is, because a window
/// that is expiring would otherwise be rewritten just before it could be dropped.
pub(crate) fn choose(strategy: Compaction, view: &LevelsView) -> Option<Choice> {
    if !is_used_by(strategy) {
        return None;
    }
    let tables = || view.levels.iter().flatten();
    let total = tables().map(TableView::bytes_with_blobs).sum();
    let is_tree_due = is_worthwhile(strategy, tables().map(purgeable_bytes).sum(), total);
    let is_due = |table: &TableView| {
        table.purgeable_percent == 100 || is_tree_due && table.purgeable_percent >= MIN_PERCENT
    };
    let levels = view.levels.iter().enumerate();
    levels
        .flat_map(|(level, tables)| tables.iter().map(move |table| (level, table)))
        .filter(|(_, table)| is_due(table))
        .map(|(output, table)| {
            let choice = Choice { inputs: vec![table.id], output, action: Action::Purge };
            (table.purgeable_percent, choice)
        })
        .filter(|(_, choice)| view.allows(choice))
        // The last of equals is the oldest, whose removal frees the tombstones of the others.
        .max_by_key(|(percent, _)| *percent)
        .map(|(_, choice)| choice)
}

/// The other strategies merge old data with new, and push tombstones down ([`super::deleted`]).
pub(crate) const fn is_used_by(strategy: Compaction) -> bool {
    matches!(strategy, Compaction::TimeWindow { .. })
}

fn purgeable_bytes(table: &TableView) -> u64 {
    table.bytes_with_blobs() * u64::from(table.purgeable_percent) / 100
}
