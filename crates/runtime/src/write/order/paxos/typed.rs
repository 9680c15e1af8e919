//! Reads and stages the strings of typed tables on behalf of a Paxos round. Both run on this
//! replica, once it has caught up with a quorum.

use std::sync::Arc;

use meridian_command::{KeyCommand, Program, Transaction};
use meridian_crdt::Row;
use meridian_service::{CallContext, KeyOutcome, RequestError};

use super::SerialOps;
use super::rows::{Deltas, Snapshot};
use super::state::State;
use super::target::Target;
use crate::load::Budget;
use crate::read::{string_read, string_values};
use crate::replica::{Attempt, LocalRead, Update};
use crate::write::order::vote::{Ordering, Turn};

impl SerialOps {
    pub(super) async fn typed_snapshot(
        self: &Arc<Self>,
        context: &CallContext,
        target: &Target,
    ) -> Result<Snapshot, RequestError> {
        self.check_replica(target)?;
        let (budget, level) = (Budget::new(context, self.env.now()), target.quorum());
        let (table, vnode) = (&*target.table, target.key.row.vnode);
        let read = string_read(table, target.name(), level);
        let program = Program::Keys(vec![KeyCommand::Read(read.clone())]);
        let checked = Transaction::new(read.table.clone(), vec![read.key.clone()], program, level);
        let turn = Turn { transaction: Some(&checked), ..Turn::new(&target.table, vnode, level) };
        let turn = self.leadership.prepare(&budget, &turn, Ordering::Unordered).await?;
        let now = self.env.wall();
        let (outcome, (clock, commit)) = if table.item_policy.is_some() {
            // A partition has no value of its own; programs read its items.
            (
                Ok(KeyOutcome::default()),
                self.store.clock_with_commit(table.def.keyspace, vnode).unwrap_or_default(),
            )
        } else {
            let LocalRead { outcome, commit, clock, .. } =
                without_index(target, self.evaluator.read(table, &read, now)?)?;
            (outcome, (clock, commit))
        };
        self.leadership.confirm(&budget, table, &turn, (&commit, &clock)).await?;
        let state = match outcome.map(string_values) {
            Ok(values) => {
                let stamp = values.first().map(|value| value.stamp).unwrap_or_default();
                State { values, stamp, ..State::default() }
            }
            Err(RequestError::Mistyped(_)) => State::collection(),
            Err(error) => return Err(error),
        };
        let (row, context) = (Row::default(), clock.to_context());
        Ok(Snapshot { state, now, row, covered: context.clone(), context, after_claim: None })
    }

    pub(super) fn stage_typed(
        &self,
        target: &Target,
        update: Update,
    ) -> Result<Deltas, RequestError> {
        let transaction = target.command(update, target.quorum()).into_transaction();
        let attempt =
            self.evaluator.propose(&target.table, (&transaction, &[]), self.epoch_here(target))?;
        let deltas = without_index(target, attempt)?.into_iter().flat_map(|done| done.group);
        Ok(deltas.map(|(row, delta)| (row.key, delta)).collect())
    }
}

/// No request on a whole key needs an index of its members.
pub(super) fn without_index<T>(target: &Target, attempt: Attempt<T>) -> Result<T, RequestError> {
    match attempt {
        Attempt::Done(done) => Ok(done),
        Attempt::NeedsIndex(_) => Err(RequestError::Level {
            level: target.level(),
            why: "is not supported on collections",
        }),
        Attempt::Held(_) => {
            Err(RequestError::Overloaded { queue: "atomic batches on one key", limit: 1 })
        }
    }
}
