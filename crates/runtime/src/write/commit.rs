//! Executes a command on this node: evaluates it, and commits the result by the plan's strategy.

use std::sync::Arc;

use meridian_base::boxed::pin_with;
use meridian_service::{
    KeyVersion, ListOperation, Outcome, Program, Request, RequestError, Results, Transaction,
    TransactionOutcome,
};
use meridian_types::{Epoch, RowKey, VnodeId, WriteId};
use meridian_wire::replica::encode_reply;

use super::drain::Drain;
use super::evaluate::{Mint, RowEvaluator};
use super::folding::Folder;
use super::group::Group;
use super::order::{
    Intents, LeaderRouter, Leadership, Led, Offers, SerialOps, Turn, Work, scope_of, unreplicated,
};
use super::plan::Strategy;
use super::replicate::WriteCoordinator;
use super::scope::Scope;
use super::sibling_caps::SiblingCaps;
use crate::cache::L2;
use crate::cluster::TableRef;
use crate::command::{Reply, Resolver, RowEdit, ValueCommand, ValueReply};
use crate::coordinate::read_level;
use crate::env::Env;
use crate::load::{Load, interruption};
use crate::read::RowReader;
use crate::replica::{Attempt, Evaluated, Evaluator, Replica};

/// A planned command that one node executes.
#[derive(Clone, Copy)]
pub(super) struct Task<'a> {
    pub(super) table: &'a Arc<TableRef>,
    pub(super) vnode: VnodeId,
    pub(super) strategy: &'a Strategy<'a>,
    /// The ID with which a write goes to another node.
    pub(super) write_id: Option<WriteId>,
}

/// Executes tasks.
pub(crate) struct Committer {
    env: Arc<Env>,
    load: Arc<Load>,
    replica: Arc<Replica>,
    typed: Arc<Evaluator>,
    quorum: Arc<WriteCoordinator>,
    offers: Arc<Offers>,
    leaders: Arc<LeaderRouter>,
    leadership: Arc<Leadership>,
    intents: Arc<Intents>,
    l2: Arc<L2>,
    resolver: Arc<Resolver>,
    row_reader: Arc<RowReader>,
    sibling_caps: Arc<SiblingCaps>,
    folder: Arc<Folder>,
    paxos: Arc<SerialOps>,
    rows: Arc<RowEvaluator>,
    drain: Arc<Drain>,
}

impl Committer {
    #[expect(clippy::too_many_arguments, reason = "one argument for each dependency")]
    pub(crate) const fn new(
        env: Arc<Env>,
        load: Arc<Load>,
        replica: Arc<Replica>,
        typed: Arc<Evaluator>,
        quorum: Arc<WriteCoordinator>,
        offers: Arc<Offers>,
        leaders: Arc<LeaderRouter>,
        leadership: Arc<Leadership>,
        intents: Arc<Intents>,
        l2: Arc<L2>,
        resolver: Arc<Resolver>,
        row_reader: Arc<RowReader>,
        sibling_caps: Arc<SiblingCaps>,
        folder: Arc<Folder>,
        paxos: Arc<SerialOps>,
        rows: Arc<RowEvaluator>,
        drain: Arc<Drain>,
    ) -> Self {
        Self {
            env,
            load,
            replica,
            typed,
            quorum,
            offers,
            leaders,
            leadership,
            intents,
            l2,
            resolver,
            row_reader,
            sibling_caps,
            folder,
            paxos,
            rows,
            drain,
        }
    }

    pub(super) async fn execute(
        &self,
        scope: Scope<'_>,
        task: Task<'_>,
    ) -> Result<Reply, RequestError> {
        let _running = self.drain.enter(scope.is_forwarded())?;
        Ok(match task.strategy {
            Strategy::Quorum(command) => Reply::Value(self.by_quorum(scope, task, command).await?),
            Strategy::Log(command) => {
                Reply::Value(Box::pin(self.by_log(scope, task, command)).await?)
            }
            Strategy::Leader { transaction, .. } => {
                if task.table.def.options.merge.is_some() {
                    Box::pin(self.folder.make_room_for_items(transaction)).await;
                }
                Reply::Program(match scope_of(transaction.consistency) {
                    None => self.as_leader(scope, task, transaction).await?,
                    Some(_) => {
                        let work = (task.table, &**transaction);
                        pin_with(|| {
                            self.paxos.propose_program(&scope.budget, work, scope.origin.submission)
                        })
                        .await?
                    }
                })
            }
            Strategy::Paxos(command) => Reply::Value(
                Box::pin(self.paxos.propose(
                    &scope.budget,
                    task.table,
                    command,
                    scope.origin.submission,
                ))
                .await?,
            ),
        })
    }

    async fn by_quorum(
        &self,
        scope: Scope<'_>,
        Task { table, vnode, .. }: Task<'_>,
        command: &ValueCommand,
    ) -> Result<ValueReply, RequestError> {
        let (keyspace, level) = (table.def.keyspace, command.level);
        if let Some(seen) = scope.session.and_then(|it| it.need(keyspace, vnode, level).dots) {
            Box::pin(self.replica.require_seen((keyspace, vnode), &seen, level)).await?;
        }
        let edit = self.rows.edit_of(table, command).await?;
        let mut found = None;
        if RowEvaluator::must_read(table, command) {
            found = Some(Box::pin(self.rows.read_for_minting(scope, table, command)).await?);
        }
        let (mut reply, write) = self.rows.evaluate(table, (command, edit), found.as_ref())?;
        // Concurrent deletes could all claim to have removed the value.
        reply.existed.take_if(|_| !command.action.reads_expiry());
        let Some(write) = write else { return Ok(reply) };
        let (budget, row) = (&scope.budget, row_of(table, vnode, command));
        let mut claim = None;
        if let Some(id) = command.write_id {
            let name = (id, command.key.clone());
            claim = Some(self.offers.claim((budget, level), name, command.bytes()).await?);
        }
        let mut own = None;
        if scope.origin.may_repeat && scope.origin.attempt.is_none() {
            own = self.leaders.write_attempt((table, vnode, level), self.env.id());
        }
        interruption::check(&self.env, budget, level)?;
        let put = if let Some(attempt) =
            scope.origin.attempt.or(own.as_ref()).and_then(|it| Some((it, claim.take()?)))
        {
            pin_with(|| self.offers.put_row(budget, (table, row), (write, level), attempt)).await?
        } else {
            self.quorum.put_row(&budget.left(self.env.now()), table, row, write, level)?
        };
        drop(claim);
        let written = put.written(level).await?;
        if let Some(session) = scope.session {
            session.note_written(keyspace, vnode, written.done.dot, level);
        }
        let context = self.rows.written_context(table, command, written.done.dot, written.context);
        Ok(ValueReply { context, stamp: written.done.stamp, ..reply })
    }

    /// The write stays durable here, without a dot, until a replica has it.
    async fn by_log(
        &self,
        scope: Scope<'_>,
        Task { table, vnode, .. }: Task<'_>,
        command: &ValueCommand,
    ) -> Result<ValueReply, RequestError> {
        let edit = self.resolver.row_edit(table, command)?;
        let (reply, write) = self.rows.evaluate(table, (command, edit), None)?;
        let Some(write) = write else { return Ok(reply) };
        self.sibling_caps.cap_pending(table, &command.key, &write)?;
        let stamp = self.intents.log_intent(row_of(table, vnode, command), write.clone()).await?;
        if let Some(policy) = table.l2.as_ref().filter(|_| table.is_write_behind()) {
            let call = scope.budget.left(self.env.now());
            self.l2.queued(&call, (table, policy), &command.key, (write, stamp)).await;
        }
        Ok(ValueReply::written(stamp))
    }

    async fn as_leader(
        &self,
        Scope { budget, origin, session }: Scope<'_>,
        Task { table, vnode, strategy, .. }: Task<'_>,
        transaction: &Transaction,
    ) -> Result<TransactionOutcome, RequestError> {
        let (keyspace, level) = (table.def.keyspace, transaction.consistency);
        let (command, mut edit) = (strategy.command().filter(|_| !table.is_typed()), None);
        if let Some(command) = command {
            edit = self.rows.edit_of(table, command).await?;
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
            {
                self.note_empty_removal((table, vnode), transaction, outcome);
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
        // A merge function may take long, so it runs outside the vnode's lock.
        if let (Some(command), Ok(outcome)) = (command, &mut outcome)
            && let Some(Results::Outcomes(outcomes)) = &mut outcome.results
            && let [Outcome::Got(got)] = &mut outcomes[..]
        {
            let stored = std::mem::take(&mut got.values);
            got.values = self.row_reader.merge_values(table, &command.key, stored).await?;
        }
        outcome
    }

    /// A removal that found nothing has no group to carry its ID, but a repeat could find newer data.
    fn note_empty_removal(
        &self,
        (table, vnode): (&TableRef, VnodeId),
        transaction: &Transaction,
        outcome: &TransactionOutcome,
    ) {
        if let Some(id) = transaction.write_id.filter(|id| !id.is_internal())
            && let Some(key) = transaction.keys.first().cloned()
            && is_final(transaction, outcome)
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
            (read.program, read.read_only) = (Program::Requests(Vec::new()), true);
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

/// Whether a command that wrote nothing must not run again. Clients repeat a false condition or an
/// empty pop until it succeeds, and may keep their ID for that.
fn is_final(transaction: &Transaction, outcome: &TransactionOutcome) -> bool {
    match (&transaction.program, &outcome.results) {
        (Program::Requests(requests), Some(Results::Outcomes(outcomes))) => {
            match (&requests[..], &outcomes[..]) {
                ([Request::Delete(_)], _) => true,
                ([Request::Put(put)], _) => put.condition.is_none(),
                ([Request::Change(change)], [Outcome::Changed(done)]) => {
                    change.pop.is_none()
                        && done.applied
                        && done.steps.iter().all(|step| step.applied)
                }
                _ => false,
            }
        }
        (Program::List(list), Some(_)) => {
            matches!(list.operation, ListOperation::Remove { .. } | ListOperation::Trim { .. })
        }
        _ => false,
    }
}

pub(super) fn row_of(table: &TableRef, vnode: VnodeId, command: &ValueCommand) -> RowKey {
    RowKey { keyspace: table.def.keyspace, table: table.def.id, vnode, key: command.key.clone() }
}
