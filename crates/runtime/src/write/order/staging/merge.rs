//! Merges the parts of one vnode, so that they share a probe, a hold and two votes.
//!
//! Only neighbours in slot order merge. A coordinator that waits for a part therefore still holds
//! only lower slots, however other coordinators have merged theirs.

use std::sync::Arc;

use bytes::Bytes;
use meridian_command::Program;
use meridian_coordinator::stage::StagedPart;
use meridian_service::{Results, TransactionOutcome};
use meridian_store::Store;

use super::PartPlan;
use crate::replica::{Evaluator, merged_items};

/// The limits of a merged part. It locks its vnode while it runs, and has one program's budget.
const MAX_PARTS: usize = 32;
const MAX_BYTES: usize = 64 << 10;

/// Returns the merged parts, and the number of `parts` in each.
pub(super) fn merge(
    parts: Vec<PartPlan>,
    store: &Store,
    evaluator: &Evaluator,
) -> (Vec<PartPlan>, Vec<usize>) {
    let vnode_of = |part: &PartPlan| part.transaction.keys.first().map(|key| store.vnode_of(key));
    let mut parts = parts.into_iter().peekable();
    let merged = std::iter::from_fn(|| {
        let mut first = parts.next()?;
        let (vnode, all) = (vnode_of(&first), &mut first.transaction);
        let Some(program) = evaluator.mergeable(&all.program) else { return Some((first, 1)) };
        let (mut programs, mut bytes) = (vec![program], all.bytes());
        while programs.len() < MAX_PARTS
            && let Some(next) = parts.peek().filter(|it| vnode_of(it) == vnode)
            && next.transaction.table == all.table
            && bytes + next.transaction.bytes() <= MAX_BYTES
            && let Some(program) = evaluator.mergeable(&next.transaction.program)
            && let Some(PartPlan { transaction: next, .. }) = parts.next()
        {
            bytes += next.bytes();
            programs.push(program);
            all.keys.extend(next.keys);
            all.watched.extend(next.watched);
            all.read_only &= next.read_only;
        }
        let count = programs.len();
        if count > 1 {
            all.program = Program::Merged(programs);
        }
        Some((first, count))
    });
    merged.unzip()
}

/// Reverses [`merge`] for a committed part. The first of the `count` parts gets all deltas.
pub(super) fn split(mut part: StagedPart, count: usize) -> Vec<StagedPart> {
    let (Some(Results::Replies(outputs)), 2..) = (&part.outcome.results, count) else {
        return vec![part];
    };
    // A missing output must not shift the replies of later parts.
    let outputs = merged_items(outputs).chain(std::iter::repeat(Bytes::new()));
    let parts = outputs.take(count).map(|output| {
        let (results, stamp) = (Some(Results::Replies(output)), part.outcome.stamp);
        let outcome = TransactionOutcome { results, stamp, ..TransactionOutcome::default() };
        StagedPart {
            outcome,
            group: std::mem::take(&mut part.group),
            clock: Arc::clone(&part.clock),
        }
    });
    parts.collect()
}
