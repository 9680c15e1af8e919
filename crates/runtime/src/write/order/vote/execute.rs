//! Executes a client's command as the leader of its vnode.

use std::sync::Arc;

use meridian_command::{Program, Transaction};
use meridian_service::{KeyVersion, Outcome, RequestError, Results, TransactionOutcome};
use meridian_types::{ConsistencyLevel, Epoch, Hlc, RowKey, VnodeId};
use meridian_wire::replica::encode_reply;

use super::{Leadership, Led, Turn, Work, unreplicated};
use crate::cluster::TableRef;
use crate::command::{RowEdit, ValueCommand};
use crate::coordinate::read_level;
use crate::load::{Budget, Load};
use crate::read::RowReader;
use crate::replica::{Attempt, Evaluated, Evaluator, PREPARE_AGAIN, Replica, needs_receipt};
use crate::write::commit::Task;
use crate::write::evaluate::{Mint, RowEvaluator};
use crate::write::group::Group;
use crate::write::plan::has_ordered_puts;
use crate::write::scope::Scope;

/// How far ahead a fence is, beyond twice the time that its command has already waited. It must outlast
/// a probe, and until it has passed the blind puts of its key go to the leader.
const LOCAL_FENCE_MS: u64 = 100;
const GLOBAL_FENCE_MS: u64 = 1_000;

/// Runs transactions as the leader of their vnode.
pub(crate) struct LedWrites {
    pub(crate) load: Arc<Load>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) typed: Arc<Evaluator>,
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) row_reader: Arc<RowReader>,
    pub(crate) rows: Arc<RowEvaluator>,
}

impl LedWrites {
    /// Evaluates a transaction at its place in the order, and waits for the level.
    pub(in crate::write) async fn write(
        &self,
        scope: Scope<'_>,
        task: Task<'_>,
        transaction: &Transaction,
    ) -> Result<TransactionOutcome, RequestError> {
        loop {
            match self.attempt(scope, task, transaction).await {
                Err(error) if error == PREPARE_AGAIN => {}
                result => return result,
            }
        }
    }

    /// The fence of a write that depends on a key whose blind puts do not pass the leader.
    fn fence(&self, budget: &Budget, task: Task<'_>, transaction: &Transaction) -> Option<Hlc> {
        let command = task.strategy.command().filter(|it| it.action.writes())?;
        let is_blind = command.is_blind_put() && transaction.watched.is_empty();
        let (env, level) = (&self.rows.env, transaction.consistency);
        let ahead = match level {
            ConsistencyLevel::LocalQuorum => LOCAL_FENCE_MS,
            _ => GLOBAL_FENCE_MS,
        };
        (has_ordered_puts(task.table, level) && !is_blind).then(|| {
            let now = self.rows.store.lowest_stamp(env.wall()).millis();
            Hlc::new(now.plus(ahead + 2 * budget.spent_ms(env.now())), 0)
        })
    }

    async fn attempt(
        &self,
        Scope { budget, origin, session }: Scope<'_>,
        task @ Task { table, vnode, strategy, .. }: Task<'_>,
        transaction: &Transaction,
    ) -> Result<TransactionOutcome, RequestError> {
        let (keyspace, level) = (table.def.keyspace, transaction.consistency);
        let (command, mut edit) = (strategy.command().filter(|_| !table.is_typed()), None);
        if let Some(command) = command {
            edit = self.rows.edit_of(&budget, table, command).await?;
        }
        let fence = self.fence(&budget, task, transaction);
        if let Some(edit) = &mut edit {
            edit.not_after = fence;
        }
        // A version must come from the replica that will check it.
        if !transaction.read_only || transaction.with_versions || !transaction.watched.is_empty() {
            self.replica.check_writable()?;
        }
        let work = || self.work((table, vnode), transaction, (command, &edit));
        let evaluate = |epoch, overtakes| match table.is_typed() {
            true => self.typed.evaluate((table, vnode), transaction, Some(epoch), overtakes),
            false => {
                let hold = self.typed.holds().blocker(table, transaction);
                if let Some(release) = hold.filter(|_| !transaction.read_only) {
                    return Ok(Attempt::Held(release));
                }
                if command.is_some_and(|it| it.value().is_none())
                    && let Some(earlier) = self.typed.earlier_without_writes(table, transaction)
                {
                    return Ok(Attempt::Done(earlier));
                }
                let command = (command, edit.clone());
                self.rows
                    .run_as_leader(table, transaction, command, Mint::Stored(epoch))
                    .map(Attempt::Done)
            }
        };
        let seen = session.and_then(|session| session.need(keyspace, vnode, level).dots);
        let read_at = origin.read_at.unwrap_or(read_level(level));
        let turn = Turn {
            read_at,
            transaction: Some(transaction),
            seen: seen.as_ref(),
            submission: origin.submission,
            fence,
            ..Turn::new(table, vnode, level)
        };
        let Led { permit, evaluated, replication } =
            self.leadership.lead(&budget, &turn, work, evaluate).await?;
        let Evaluated { mut outcome, group, commit, clock, retried } = evaluated;
        let group = Group { writes: group, write_id: transaction.write_id };
        let session = session.map(|session| (session, Arc::clone(&clock)));
        if group.writes.is_empty() {
            let confirmed =
                self.leadership.confirm(&budget, table, &permit, (&commit, &clock)).await;
            confirmed.map_err(|error| if retried { unreplicated(level, &error) } else { error })?;
            if let Ok(outcome) = &outcome
                && !retried
                && !permit.is_voted()
            {
                self.note_unchanged((table, vnode), transaction, outcome);
            }
        } else {
            // The vnode's next write would have to copy a shared clock.
            drop(clock);
            self.load.note_stored(table);
            self.leadership.replicate(&budget, &permit, &group, (commit, replication)).await?;
        }
        if let Some((session, clock)) = session {
            session.note_transaction((keyspace, vnode), &group.writes, &clock, level);
        }
        if let (Some(command), Ok(outcome)) = (command, &mut outcome) {
            self.merge_found(&budget, table, command, outcome).await?;
        }
        outcome
    }

    /// Merges the values of a get. That may take long, so it happens outside the vnode's lock.
    async fn merge_found(
        &self,
        budget: &Budget,
        table: &TableRef,
        command: &ValueCommand,
        outcome: &mut TransactionOutcome,
    ) -> Result<(), RequestError> {
        if let Some(Results::Outcomes(outcomes)) = &mut outcome.results
            && let [Outcome::Got(got)] = &mut outcomes[..]
        {
            let stored = std::mem::take(&mut got.values);
            let merged = self.row_reader.merge_values(table, &command.key, stored);
            got.values = self.row_reader.in_time(budget, table, merged).await??;
        }
        Ok(())
    }

    /// Stores the receipt of a command that changed nothing. A vote would have done that.
    fn note_unchanged(
        &self,
        (table, vnode): (&TableRef, VnodeId),
        transaction: &Transaction,
        outcome: &TransactionOutcome,
    ) {
        if needs_receipt(transaction, outcome)
            && let Some((id, key)) = transaction.write_id.zip(transaction.keys.first().cloned())
        {
            let row = RowKey { keyspace: table.def.keyspace, table: table.def.id, vnode, key };
            self.replica.store_receipt((&row, id), (None, &encode_reply(outcome.clone())));
        }
    }

    /// A transaction in the form in which it can wait for a vote.
    fn work(
        &self,
        (table, vnode): (&Arc<TableRef>, VnodeId),
        transaction: &Transaction,
        (command, edit): (Option<&ValueCommand>, &Option<RowEdit>),
    ) -> Work {
        let row = (!table.is_typed()).then(|| {
            let (rows, table, command, edit) =
                (self.rows.clone(), table.clone(), command.cloned(), edit.clone());
            Box::new(move |transaction: &Transaction, epoch| {
                rows.run_as_leader(
                    &table,
                    transaction,
                    (command.as_ref(), edit.clone()),
                    Mint::Proposed(epoch),
                )
            }) as _
        });
        let versions = transaction.with_versions.then(|| {
            let (rows, typed, table) = (self.rows.clone(), self.typed.clone(), table.clone());
            let mut read = transaction.clone();
            (read.program, read.read_only) = (Program::Keys(Vec::new()), true);
            Box::new(move || {
                let done = match table.is_typed() {
                    true => typed.evaluate((&table, vnode), &read, None, false),
                    false => rows
                        .run_as_leader(&table, &read, (None, None), Mint::Stored(Epoch(0)))
                        .map(Attempt::Done),
                };
                match done {
                    Ok(Attempt::Done(Evaluated { outcome: Ok(outcome), .. })) => outcome.versions,
                    // The write is stored, so a failure only leaves the client outdated versions.
                    _ => vec![KeyVersion(0); read.keys.len()],
                }
            }) as _
        });
        Work::Command { transaction: transaction.clone(), row, versions }
    }
}
