//! Leveled compaction (O'Neil et al. 1996): the level that is fullest, measured against its target,
//! gives to the one below. The targets follow from the size of the last level upwards (Dong et al.,
//! "Optimizing Space Amplification in RocksDB", 2017), so that all levels above it together hold
//! about a tenth of it.

use super::choice::{Action, Choice};
use super::view::{LevelsView, TableView};
use crate::options::LEVELS;

/// Score of a level that should not be in use, in thousandths: it is emptied, mostly by moves, but
/// behind a level that is half over its target.
const UNUSED_SCORE: u128 = 1500;

/// The least target of a level, in percent of a batch from level 0: two batches fit although their
/// sizes vary. More would save little writing, and cost space.
const MIN_TARGET_PERCENT: u64 = 250;

/// The sizes that the levels should have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Targets {
    /// The first level in use below level 0.
    pub(crate) base: usize,
    /// Its target in bytes, but for `least`; each level below it has `factor` times the one above.
    pub(crate) base_bytes: u64,
    factor: u64,
    /// No level has a lower target.
    least: u64,
}

impl Targets {
    /// Level 0 brings down `flushes` tables at a time. A level must hold several such batches, or
    /// it passes each one on at once and only adds a rewrite.
    pub(crate) fn new(view: &LevelsView, most_bytes: u64, factor: u64, flushes: usize) -> Self {
        let batch = view.flush_bytes.saturating_mul(flushes as u64);
        let least = batch.saturating_mul(MIN_TARGET_PERCENT) / 100;
        let most = most_bytes.max(least);
        let largest = (1..LEVELS).map(|level| view.bytes(level)).max().unwrap_or(0);
        let (mut base, mut base_bytes) = (LEVELS - 1, largest);
        while base > 1 && base_bytes > most {
            base -= 1;
            base_bytes /= factor;
        }
        Self { base, base_bytes: base_bytes.max(most / factor).max(1), factor, least }
    }

    /// The target of a level in use.
    fn of(&self, level: usize) -> u64 {
        let grow = |bytes: u64, _| bytes.saturating_mul(self.factor);
        (self.base..level).fold(self.base_bytes, grow).max(self.least)
    }

    /// Where the tables of `level` go: no level with tables is passed by.
    fn below(&self, view: &LevelsView, level: usize) -> usize {
        let first = level + 1;
        if first > self.base {
            return first;
        }
        (first..self.base).find(|below| !view.levels[*below].is_empty()).unwrap_or(self.base)
    }

    /// The bytes that count against a level's target. Merging backfills frees nothing, so they wait
    /// for the merges that writes cause, unless they outgrow the last level.
    fn load(&self, view: &LevelsView, level: usize) -> u64 {
        let backfills = view.levels[level].iter().filter(|it| it.is_backfill).map(|it| it.bytes);
        view.bytes(level) - backfills.sum::<u64>().min(view.bytes(LEVELS - 1).max(self.base_bytes))
    }

    fn score(&self, view: &LevelsView, level: usize) -> u128 {
        let bytes = self.load(view, level);
        if level < self.base {
            return if bytes > 0 { UNUSED_SCORE } else { 0 };
        }
        if level == LEVELS - 1 {
            return 0;
        }
        let score = u128::from(bytes) * 1000 / u128::from(self.of(level));
        // A level exactly at its target is full, not too full.
        if score == 1000 { 999 } else { score }
    }

    /// Bytes to rewrite until every level is at its target: nothing once no level gives any, which
    /// one that is over by less than a thousandth does not.
    pub(crate) fn excess(&self, view: &LevelsView) -> u64 {
        let of = |level: usize| {
            if self.score(view, level) < 1000 {
                return 0;
            }
            let target = if level < self.base { 0 } else { self.of(level) };
            self.load(view, level).saturating_sub(target).saturating_mul(1 + self.factor)
        };
        (1..LEVELS - 1).map(of).fold(0, u64::saturating_add)
    }
}

/// `young`: the score of level 0 and how many of its oldest tables go down.
pub(crate) fn choose(
    view: &LevelsView,
    targets: &Targets,
    young: impl Fn(&LevelsView) -> (u128, usize),
) -> Option<Choice> {
    let (young_score, tables) = young(view);
    let below = (1..LEVELS - 1).map(|level| (targets.score(view, level), level));
    let mut full: Vec<(u128, usize)> = std::iter::once((young_score, 0))
        .chain(below)
        .filter(|(score, _)| *score >= 1000)
        .collect();
    full.sort_by_key(|(score, level)| (std::cmp::Reverse(*score), *level));
    full.into_iter().find_map(|(_, level)| match level {
        0 => from_level_0(view, tables, targets.below(view, 0)),
        level => from_level(view, level, targets.below(view, level)),
    })
}

/// The oldest tables of level 0, with what they overlap where they go.
fn from_level_0(view: &LevelsView, tables: usize, output: usize) -> Option<Choice> {
    let all = &view.levels[0];
    let upper = &all[all.len().saturating_sub(tables)..];
    let smallest = upper.iter().map(|table| &table.smallest).min()?;
    let largest = upper.iter().map(|table| &table.largest).max()?;
    let lower: Vec<&TableView> = view.overlapping(output, smallest, largest).collect();
    let apart = |at: usize, table: &TableView| {
        upper[at + 1..].iter().all(|other| !other.overlaps(&table.smallest, &table.largest))
    };
    let moves = lower.is_empty() && upper.iter().enumerate().all(|(at, table)| apart(at, table));
    let inputs = upper.iter().chain(lower).map(|table| table.id).collect();
    let action = if moves { Action::Move } else { Action::Merge };
    let choice = Choice { inputs, output, action };
    view.allows(&choice).then_some(choice)
}

/// The table that costs the least rewriting below for each byte that it brings down.
fn from_level(view: &LevelsView, level: usize, output: usize) -> Option<Choice> {
    let cost = |table: &TableView| {
        let below = view.overlapping(output, &table.smallest, &table.largest);
        let bytes: u64 = below.map(|table| table.bytes).sum();
        u128::from(bytes) * 1000 / u128::from(table.bytes.max(1))
    };
    let mut tables: Vec<&TableView> =
        view.levels[level].iter().filter(|table| !table.busy).collect();
    tables.sort_by_cached_key(|table| cost(table));
    tables.into_iter().find_map(|table| {
        let below = Vec::from_iter(view.overlapping(output, &table.smallest, &table.largest));
        let mut inputs = vec![table.id];
        if let (Some(first), Some(last)) = (below.first(), below.last()) {
            // Backfills can be small, and each would rewrite the same tables.
            let is_within =
                |it: &&TableView| first.smallest <= it.smallest && it.largest <= last.largest;
            let others = view.levels[level].iter().filter(|it| it.is_backfill && it.id != table.id);
            inputs.extend(others.filter(is_within).map(|it| it.id));
        }
        inputs.extend(below.iter().map(|table| table.id));
        let action = if inputs.len() == 1 { Action::Move } else { Action::Merge };
        let choice = Choice { inputs, output, action };
        view.allows(&choice).then_some(choice)
    })
}
