//! Moves old entries out of the first levels, so that a backfill fits above their tombstones.

use super::choice::{Action, Choice};
use super::view::{LevelsView, TableView};
use crate::key::Seqno;
use crate::options::LEVELS;

/// The first level that leaves room above it. Level 0 takes no backfills: each would be a run.
pub(crate) const SUNK_LEVEL: usize = 2;

/// Tiered strategies can keep most of a tree in level 0, which is not worth rewriting.
const MAX_BYTES: u64 = 1 << 30;

/// Takes all entries up to `through` to [`SUNK_LEVEL`] or deeper, and rewrites as little as it can.
pub(crate) fn choose(view: &LevelsView, through: Seqno) -> Option<Choice> {
    let is_old = |table: &&TableView| table.min_seqno <= through;
    let mut tables = Vec::from_iter(view.levels[0].iter().filter(is_old).chain(&view.levels[1]));
    if !tables.iter().any(is_old) || tables.iter().map(|it| it.bytes).sum::<u64>() > MAX_BYTES {
        return None;
    }
    let in_use = (SUNK_LEVEL..LEVELS).find(|level| !view.levels[*level].is_empty());
    let output = (in_use.unwrap_or(LEVELS) - 1).max(SUNK_LEVEL);
    let smallest = tables.iter().map(|table| &table.smallest).min()?;
    let largest = tables.iter().map(|table| &table.largest).max()?;
    tables.extend(view.overlapping(output, smallest, largest));
    let action = if tables.len() == 1 { Action::Move } else { Action::Merge };
    let choice = Choice { inputs: tables.iter().map(|table| table.id).collect(), output, action };
    view.allows(&choice).then_some(choice)
}
