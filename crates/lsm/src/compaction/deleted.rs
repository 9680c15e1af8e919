//! Pushes tombstones down to the data that they hide, when that frees enough space.
//!
//! Tombstones are small, so they never fill a level or a tier. `jobs/survey.rs` estimates what they
//! hide. Every choice moves tombstones down, drops them, or splits their table so that they can move.

use super::choice::{Action, Choice};
use super::purge;
use super::view::{LevelsView, TableView};
use crate::options::{Compaction, LEVELS};

/// Less dead data than this is not worth a flush or compaction.
pub(crate) const MIN_DEAD_BYTES: u64 = 1 << 20;

/// The most tables of the output level that one merge rewrites. One table of tombstones can span a
/// whole level, and a merge keeps its inputs on disk until it ends.
const MAX_OVERLAP: usize = 16;

/// The number of tables beneath each output of [`Action::Split`].
pub(super) const SPLIT_OVERLAP: usize = MAX_OVERLAP / 2;

/// Whether freeing `dead` bytes justifies rewriting `total`. The ratio is near the write
/// amplification that the strategy accepts for one level or tier.
pub(crate) const fn is_worthwhile(strategy: Compaction, dead: u64, total: u64) -> bool {
    let ratio = match strategy {
        Compaction::Leveled { .. } | Compaction::Hybrid { .. } => 10,
        Compaction::SizeTiered(_) | Compaction::TimeWindow { .. } => 3,
    };
    dead >= MIN_DEAD_BYTES && dead.saturating_mul(ratio) >= total
}

/// Tables that move down together: all of level 0, or one of another level.
struct Candidate<'a> {
    tables: &'a [TableView],
    dead: u64,
    /// The deeper levels that have tables in its key range, with those tables.
    beneath: Vec<(usize, &'a [TableView])>,
    /// The size of `tables` and `beneath`.
    bytes: u64,
}

/// The step that frees the most for each rewritten byte. A tree takes one at a time, and only while
/// it has no other compaction.
pub(crate) fn choose(strategy: Compaction, view: &LevelsView) -> Option<Choice> {
    if !view.claims.is_empty() || purge::is_used_by(strategy) {
        return None;
    }
    let single = (1..LEVELS).flat_map(|at| view.levels[at].chunks(1).map(move |one| (at, one)));
    let groups = single.chain([(0, &view.levels[0][..])]);
    let all: Vec<_> = groups.filter_map(|(at, tables)| Candidate::of(view, at, tables)).collect();
    // Tombstones in several levels may justify together what none of them does alone.
    let total = (0..LEVELS).map(|level| view.bytes(level)).sum();
    let is_tree_due = is_worthwhile(strategy, all.iter().map(|it| it.dead).sum(), total);
    all.iter()
        .filter(|it| is_tree_due || is_worthwhile(strategy, it.dead, it.bytes))
        .max_by_key(|it| (u128::from(it.dead) << 32) / u128::from(it.bytes.max(1)))
        .map(Candidate::step)
}

impl<'a> Candidate<'a> {
    fn of(view: &'a LevelsView, level: usize, tables: &'a [TableView]) -> Option<Self> {
        // A snapshot from before the tombstones keeps the data, so a merge would free nothing.
        let is_free = |it: &&TableView| view.oldest_snapshot.is_none_or(|at| at >= it.max_seqno);
        let dead = tables.iter().filter(is_free).map(|table| table.dead_bytes).sum();
        if dead == 0 {
            return None;
        }
        let smallest = tables.iter().map(|table| &table.smallest).min()?;
        let largest = tables.iter().map(|table| &table.largest).max()?;
        let overlap = |deeper: usize| {
            let all = &view.levels[deeper];
            let first = all.partition_point(|table| table.largest < *smallest);
            let end = all.partition_point(|table| table.smallest <= *largest);
            (first < end).then(|| (deeper, &all[first..end]))
        };
        let beneath: Vec<_> = (level + 1..LEVELS).filter_map(overlap).collect();
        let rewritten = tables.iter().chain(beneath.iter().flat_map(|(_, tables)| *tables));
        let bytes = rewritten.map(|table| table.bytes).sum();
        Some(Self { tables, dead, beneath, bytes })
    }

    fn step(&self) -> Choice {
        let (output, lower, action) = match self.beneath.first() {
            None => (LEVELS - 1, &[][..], Action::Merge),
            // Level 0 cannot hold the pieces of a run.
            Some(&(next, lower)) if lower.len() > MAX_OVERLAP && next > 1 => {
                (next - 1, &[][..], Action::Split)
            }
            Some(&(next, lower)) => (next, lower, Action::Merge),
        };
        let inputs = self.tables.iter().chain(lower).map(|table| table.id).collect();
        Choice { inputs, output, action }
    }
}
