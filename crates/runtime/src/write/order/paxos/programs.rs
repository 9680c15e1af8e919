//! Evaluates the writes to a partition in the rounds of its register.

use bytes::Bytes;
use meridian_command::Transaction;
use meridian_service::{RequestError, Results, TransactionOutcome};
use meridian_types::{Epoch, Hlc, Millis, WriteId};
use meridian_wire::v1::WriteItemsResponse;
use prost::Message;

use super::retries::{Submitted, has_changed, unchanged_at};
use super::target::Target;
use super::typed::without_index;
use crate::paxos::DecidedWrite;
use crate::replica::{Evaluator, is_final_and_empty, is_repeatable};

/// A client's write of items.
pub(super) struct ItemsWrite {
    pub(super) id: WriteId,
    /// At the quorum level and without the ID, which only the register remembers.
    pub(super) transaction: Transaction,
    pub(super) submitted: Option<Submitted>,
}

/// Runs as many of the writes as fit one proposal, adds them to it, and returns their outcomes.
pub(super) fn evaluate(
    (evaluator, epoch): (&Evaluator, Epoch),
    target: &Target,
    writes: &[&ItemsWrite],
    proposal: &mut DecidedWrite,
    now: Millis,
) -> Vec<Result<TransactionOutcome, RequestError>> {
    let transactions = Vec::from_iter(writes.iter().map(|it| &it.transaction));
    let Some((first, others)) = transactions.split_first() else { return Vec::new() };
    let attempt = evaluator.propose(&target.table, (first, others), epoch);
    let evaluated = match attempt.and_then(|it| without_index(target, it)) {
        Ok(evaluated) => evaluated,
        Err(error) => return vec![Err(error)],
    };
    let outcomes = evaluated.into_iter().zip(writes).map(|(done, write)| {
        let unchanged = || {
            let is_final = is_final_and_empty(&write.transaction, done.outcome.as_ref().ok()?);
            (is_final && is_repeatable(Some(write.id))).then(|| unchanged_at(now, false))
        };
        let stamp = done.group.last().map(|(_, delta)| delta.entry.stamp).or_else(unchanged);
        proposal.recent.extend(stamp.map(|stamp| (write.id, stamp)));
        proposal.deltas.extend(done.group.into_iter().map(|(row, delta)| (row.key, delta)));
        done.outcome
    });
    outcomes.collect()
}

/// The outcome of a write whose earlier attempt was applied.
pub(super) fn repeated(stamp: Hlc) -> TransactionOutcome {
    let response = WriteItemsResponse { applied: true, ..Default::default() };
    let stamp = if has_changed(stamp) { stamp } else { Hlc::ZERO };
    TransactionOutcome { stamp, ..replying(response.encode_to_vec().into()) }
}

pub(super) fn replying(reply: Bytes) -> TransactionOutcome {
    TransactionOutcome { results: Some(Results::Replies(reply)), ..TransactionOutcome::default() }
}
