//! Runs a value command through Paxos, and builds its reply.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::try_join;
use meridian_command::Transaction;
use meridian_coordinator::leadership::Submission;
use meridian_crdt::{Context, ContextToken, TokenScope};
use meridian_register::KeyState;
use meridian_service::{CallContext, Condition, Mistyped, RequestError, TransactionOutcome};
use meridian_types::Hlc;

use super::SerialOps;
use super::plan::{Step, Write};
use super::programs::{self, ItemsWrite};
use super::queue::{Answer, Work};
use super::retries::{Submitted, existed_unchanged, has_changed};
use super::rows::Snapshot;
use super::state::{Expected, State};
use super::target::{Target, scope_of};
use crate::cluster::TableRef;
use crate::command::{Action, ValueCommand, ValueReply, unexpected_reply};
use crate::coordinate::another_may_accept;
use crate::load::{Budget, Forwarded};
use crate::paxos::DecidedWrite;

impl SerialOps {
    /// Answers a read at rest, which needs no proposer.
    pub(in crate::write) async fn answer_directly(
        self: &Arc<Self>,
        budget: &Budget,
        target: &Target,
        command: &ValueCommand,
        forwarded: Forwarded,
    ) -> Result<Option<ValueReply>, RequestError> {
        // The coordinator of a forwarded request has converted its key, or is doing so with it.
        if target.table.is_typed() && forwarded == Forwarded::No {
            self.convert_typed(budget, target, command.write_id).await?;
        }
        self.check_majority(target)?;
        let can_read = !target.table.is_typed() || self.check_replica(target).is_ok();
        if command.action.writes() || !can_read || forwarded == Forwarded::Yes {
            return Ok(None);
        }
        let (left, function) =
            (budget.left(self.env.now()), self.row_reader.outline_function(&target.table));
        let Some((snapshot, _)) = self.read_at_rest(&left, target, function).await? else {
            return Ok(None);
        };
        self.reply(budget, target, command, Answer::Read(Arc::new(snapshot))).await
    }

    /// Runs a command in a round of this node.
    pub(crate) async fn propose(
        self: &Arc<Self>,
        budget: &Budget,
        table: &Arc<TableRef>,
        command: &ValueCommand,
        submission: Option<Submission>,
    ) -> Result<ValueReply, RequestError> {
        let target = &self.target_of(table, command)?;
        self.replica.check_writable()?;
        let expected = self.expected(budget, target, command).await?;
        let write = self.resolver.edit(table, &command.action).map(|edit| Write {
            id: command.write_id.unwrap_or_else(|| self.env.fresh_write_id()),
            condition: command.condition,
            precondition: command.precondition.clone(),
            expected,
            edit,
            submitted: submission.map(|it| Submitted(it, self.env.wall())),
        });
        loop {
            let work = write.clone().map(Box::new).map_or(Work::Read, Work::Value);
            let answer = self.enqueue(&budget.left(self.env.now()), target, work).await?;
            if let Some(reply) = self.reply(budget, target, command, answer).await? {
                return Ok(reply);
            }
        }
    }

    /// Runs a write of items in a round of this node. A read only completes the last decision.
    pub(in crate::write) async fn propose_program(
        self: &Arc<Self>,
        budget: &Budget,
        (table, transaction): (&Arc<TableRef>, &Transaction),
        submission: Option<Submission>,
    ) -> Result<TransactionOutcome, RequestError> {
        let register = transaction.keys.first().zip(scope_of(transaction.consistency));
        let (partition, scope) = register.ok_or_else(unexpected_reply)?;
        let target = &self.target(Arc::clone(table), partition.clone(), scope)?;
        self.check_majority(target)?;
        let left = || budget.left(self.env.now());
        let work = if !transaction.read_only {
            self.replica.check_writable()?;
            let mut transaction = transaction.clone();
            transaction.consistency = target.quorum();
            let id = transaction.write_id.take().unwrap_or_else(|| self.env.fresh_write_id());
            let submitted = submission.map(|it| Submitted(it, self.env.wall()));
            Work::Items(Box::new(ItemsWrite { id, transaction, submitted }))
        } else if self.read_at_rest(&left(), target, None).await?.is_none() {
            Work::Read
        } else {
            return Ok(programs::replying(Bytes::new()));
        };
        match self.enqueue(&left(), target, work).await? {
            Answer::Items(outcome) => Ok(outcome),
            Answer::Repeated(stamp, _) => Ok(programs::repeated(stamp)),
            Answer::Read(_) => Ok(programs::replying(Bytes::new())),
            Answer::Written(..) => Err(unexpected_reply()),
        }
    }

    /// Reads the rows and the last decision without a ballot. `None` means that a round is needed,
    /// because a write is in flight or the value is separate. `function` is as in
    /// [`Self::snapshot_for`].
    pub(super) async fn read_at_rest(
        self: &Arc<Self>,
        context: &CallContext,
        target: &Target,
        function: Option<u64>,
    ) -> Result<Option<(Snapshot, DecidedWrite)>, RequestError> {
        let register = async { Ok(self.proposer.read_at_rest(context, &target.key).await) };
        let both = try_join(register, self.snapshot_for(context, target, function)).await;
        let (register, mut snapshot) = match both {
            Ok(both) => both,
            Err(error @ RequestError::Timeout { .. }) => return Err(target.relabel(error, false)),
            Err(error) if another_may_accept(&error, false) => return Ok(None),
            Err(error) => return Err(target.relabel(error, false)),
        };
        let Some(KeyState { value, lineage }) = register else { return Ok(None) };
        let last = DecidedWrite::of(value.as_ref(), lineage.length());
        let Some(last) = last.map_err(super::round::corrupt)? else { return Ok(None) };
        if let Some(claim) = last.claim.as_ref().filter(|it| it.has_ended)
            && let Ok(again) = Box::pin(self.snapshot_for(context, target, function)).await
        {
            snapshot = Snapshot { after_claim: Some(claim.batch), ..again };
        }
        Ok(snapshot.covers(&last).then_some((snapshot, last)))
    }

    async fn expected(
        self: &Arc<Self>,
        budget: &Budget,
        target: &Target,
        command: &ValueCommand,
    ) -> Result<Option<Expected>, RequestError> {
        let Some(token) = &command.context else { return Ok(None) };
        match self.resolver.open_context(&target.table, command) {
            Ok(seen) => Ok(seen.map(|seen| match ContextToken::split_version(token) {
                Some((version, _)) => Expected::Version(version, seen),
                None => Expected::Covered(seen),
            })),
            Err(error) => {
                Box::pin(self.expected_copy(budget, target, token)).await?.ok_or(error).map(Some)
            }
        }
    }

    fn seal(&self, target: &Target, (state, version): (&State, u64), context: &Context) -> Bytes {
        let scope = TokenScope { table: target.table.def.id, key: target.name() };
        // Only the check of an absent typed key uses the dots.
        let is_unused = target.table.is_typed() && state.exists();
        let context = if is_unused { &Context::default() } else { context };
        let token = ContextToken::seal(self.resolver.token_key(), scope, context);
        token.with_version(version).into_bytes().into()
    }

    /// `None` means that an outline did not do.
    async fn reply(
        self: &Arc<Self>,
        budget: &Budget,
        target: &Target,
        command: &ValueCommand,
        answer: Answer,
    ) -> Result<Option<ValueReply>, RequestError> {
        let seal = |state: &State, version: Option<u64>, context: &Context| {
            let version = || version.unwrap_or_else(|| state.version());
            command.with_context.then(|| self.seal(target, (state, version()), context))
        };
        let (Step { applied, existed, after }, context) = match answer {
            Answer::Read(snapshot) if snapshot.state.is_collection => {
                return Err(Mistyped::OtherKind.into());
            }
            Answer::Read(snapshot) => {
                let Snapshot { state, row, context, .. } = &*snapshot;
                let (table, rows) = (&target.table, &self.row_reader);
                if row.summary().is_some() {
                    let merged = rows.merge_summarised(table, target.name(), row);
                    let merged = rows.in_time(budget, table, merged).await?;
                    let token = seal(state, state.outline_version, context);
                    return Ok(merged.map(|value| ValueReply::read(vec![value], token)));
                }
                let merged = rows.merge_values(table, target.name(), state.values.clone());
                let values = rows.in_time(budget, table, merged).await??;
                return Ok(Some(ValueReply::read(values, seal(state, None, context))));
            }
            Answer::Items(_) => return Err(unexpected_reply()),
            Answer::Written(step, context) => (step, context),
            Answer::Repeated(stamp, snapshot) => {
                let (after, context) = match snapshot.state.stamp == stamp {
                    true => (snapshot.state.clone(), snapshot.context.clone()),
                    // The write has been replaced, so its context must match no later state.
                    false => (State::replaced(stamp), Context::default()),
                };
                let existed = existed_unchanged(stamp)
                    .unwrap_or(command.condition != Some(Condition::Absent));
                (Step { applied: has_changed(stamp), existed, after }, context)
            }
        };
        let reply = write_reply(command, applied.then_some(after.stamp), existed);
        // The client has not seen what its value was merged with, so it must not replace that.
        let is_blind_put = command.context.is_none()
            && command.precondition.is_none()
            && command.value().is_some();
        let (after, context) = match is_blind_put && existed && target.table.validator().is_some() {
            true => (State::replaced(after.stamp), Context::default()),
            false => (after, context),
        };
        Ok(Some(ValueReply { context: seal(&after, None, &context), ..reply }))
    }
}

/// The reply to a write, which has a timestamp if it was applied. It reports whether the key existed
/// only where a retry could tell that too.
fn write_reply(command: &ValueCommand, stamp: Option<Hlc>, existed: bool) -> ValueReply {
    let reports = command.has_condition() || matches!(command.action, Action::Touch(_));
    let reply = stamp.map(ValueReply::written).unwrap_or_default();
    ValueReply { existed: reports.then_some(existed), ..reply }
}
