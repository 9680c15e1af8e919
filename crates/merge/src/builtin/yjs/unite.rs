//! Removes the overlaps between updates.

use std::cmp::Reverse;

use super::{COLLECTED, Contents, DELETED, Run, Updates};

/// Overlapping content is compared in blocks, so that many differences cannot take quadratic time.
const BLOCK: u64 = 256;

impl Updates<'_> {
    /// Leaves the runs and the deletions sorted and disjoint.
    pub(super) fn unite(&mut self) {
        self.deletions.sort();
        self.deletions.dedup_by(|next, last| {
            let touches = next.client == last.client && next.start <= last.end;
            if touches {
                last.end = last.end.max(next.end);
            }
            touches
        });
        self.runs.sort_by_key(|run| (run.client, run.start));
        let mut disjoint = Vec::new();
        for runs in self.runs.chunk_by(|a, b| a.client == b.client) {
            sweep(runs, &self.contents, &mut disjoint);
        }
        self.runs = disjoint;
    }
}

/// Chooses one version of each element of a client.
fn sweep<'a>(mut waiting: &[Run<'a>], contents: &Contents<'_>, chosen: &mut Vec<Run<'a>>) {
    // The runs that contain `clock`: at most one per sibling.
    let (mut open, mut clock) = (Vec::<&Run<'a>>::new(), 0);
    let mut previous: Option<&Run<'a>> = None;
    loop {
        open.retain(|run| run.end > clock);
        while let [next, rest @ ..] = waiting
            && (open.is_empty() || next.start == clock)
        {
            open.push(next);
            (clock, waiting) = (next.start, rest);
        }
        // The lowest kinds are those whose content a client has garbage-collected. Versions differ
        // otherwise only in a split surrogate pair, or if two writers shared a client id.
        let Some(&winner) = open.iter().max_by_key(|run| {
            let element = run.slice(clock..clock + 1);
            (Reverse(run.kind), element.position, contents.of(&element))
        }) else {
            return;
        };
        let mut end = waiting.first().map_or(winner.end, |next| next.start.min(winner.end));
        for rival in open.iter().filter(|run| run.kind == winner.kind) {
            if !std::ptr::eq(*rival, winner) {
                end = wins_until(winner, rival, (clock, end.min(rival.end)), contents);
            }
        }
        match chosen.last_mut() {
            Some(last) if previous.is_some_and(|run| std::ptr::eq(run, winner)) => last.end = end,
            _ => chosen.push(winner.slice(clock..end)),
        }
        (clock, previous) = (end, Some(winner));
    }
}

/// The clock up to which the winner at `start` is certain not to lose against this rival.
fn wins_until(
    winner: &Run<'_>,
    rival: &Run<'_>,
    (start, end): (u64, u64),
    contents: &Contents<'_>,
) -> u64 {
    if winner.position.right < rival.position.right {
        return start + 1;
    }
    if matches!(winner.kind, COLLECTED | DELETED) {
        return end;
    }
    let end = end.min(start + BLOCK);
    let agree = contents.of(&winner.slice(start..end)) == contents.of(&rival.slice(start..end));
    if agree { end } else { start + 1 }
}
