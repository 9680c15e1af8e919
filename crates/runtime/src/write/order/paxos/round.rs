//! One Paxos round: read the rows beside the prepare phase, decide a delta, commit it.
//!
//! INVARIANT: a write is decided only if its read covered the previous decision. The rows therefore
//! hold every decision but the last, and a round that does not find the last commits it first.

use std::pin::pin;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::join;
use meridian_coordinator::dedup::Verdict;
use meridian_crdt::Context;
use meridian_register::{Change, KeyError, Next, Operation, Outcome};
use meridian_service::{CallContext, Effect, RequestError, TransactionOutcome};
use meridian_types::{BatchId, Hlc, Millis, RequestId, WriteId};
use parking_lot::Mutex;

use super::merging::merge_into;
use super::plan::{Changed, Plan, Step};
use super::queue::{Answer, Job, Work};
use super::recall::Recall;
use super::retries::{Barred, Submitted, may_have_dropped, remember, unchanged_at};
use super::rows::{Deltas, Snapshot};
use super::state::{Expected, State};
use super::target::Target;
use super::{SerialOps, programs};
use crate::load::Budget;
use crate::paxos::{Bid, DecidedWrite, Needs, SerialError, store_receipts};
use crate::replica::{earlier_reply, reply_lost};
use crate::write::order::vote::{refused, undecided};

/// The pause between two rounds while a transaction that has claimed the key is undecided.
const CLAIM_PAUSE_MS: u64 = 20;

/// The requests of the next round, and what earlier rounds left.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) jobs: Vec<Job>,
    /// Proposed deltas that may or may not be decided. Their dots are held.
    pub(super) unsettled: Vec<Deltas>,
    /// The dots of the last decision that this task committed. The context of a read may lack them
    /// if a later write has replaced them.
    committed: Context,
    /// The last claim that this task has seen end.
    ended_claim: Option<BatchId>,
    /// The key's state after the previous round, if that round answered its requests.
    latest: Option<State>,
    /// The register's value, if the previous round decided it again.
    seen: Option<DecidedWrite>,
}

/// A round's evaluated requests.
struct Proposal {
    snapshot: Arc<Snapshot>,
    /// One per write of a value, in order.
    steps: Vec<Result<Step, RequestError>>,
    /// Those of the first writes of items. The others wait for the next round.
    outcomes: Vec<Result<TransactionOutcome, RequestError>>,
    /// The IDs of all writes.
    ids: Vec<WriteId>,
    submitted: Vec<Submitted>,
    /// The writes that must not run again, and their deltas.
    write: DecidedWrite,
    recall: Recall,
    /// The deltas of the previous decision.
    replaced: Mutex<Deltas>,
}

impl Proposal {
    /// One that writes nothing.
    fn of(snapshot: Snapshot, steps: Vec<Result<Step, RequestError>>) -> Self {
        let snapshot = Arc::new(snapshot);
        let (outcomes, ids, submitted, write, recall, replaced) = Default::default();
        Self { snapshot, steps, outcomes, ids, submitted, write, recall, replaced }
    }
}

/// The change of the register, known once the rows have been read.
#[derive(Clone, Copy)]
struct Propose<'a>(&'a OnceLock<Proposal>);

impl Change for Propose<'_> {
    fn next(&self, current: Option<&Bytes>, revision: u64) -> Next {
        let (Some(proposal), Ok(Some(mut last))) =
            (self.0.get(), DecidedWrite::of(current, revision))
        else {
            return Next::Refuse;
        };
        let (write, now) = (&proposal.write, proposal.snapshot.now);
        if proposal
            .ids
            .iter()
            .any(|id| proposal.recall.verdict(*id, &last, now) != Some(Verdict::New))
            || write.recent.is_empty()
            || !proposal.snapshot.covers(&last)
            || proposal.submitted.iter().any(|it| it.check(&last, now).is_some())
        {
            return Next::Refuse;
        }
        let recent = remember(&last.recent, &write.recent, now);
        // Without deltas of its own, the value stays the key's last write.
        let rest = if write.deltas.is_empty() { last.clone() } else { write.clone() };
        let next = DecidedWrite { recent, fences: std::mem::take(&mut last.fences), ..rest };
        *proposal.replaced.lock() = last.deltas;
        Next::Write(Some(next.to_bytes()))
    }
}

impl SerialOps {
    /// Answers the requests that one round settles, and leaves the others in the batch.
    pub(super) async fn round(
        self: &Arc<Self>,
        target: &Target,
        batch: &mut Batch,
        id: RequestId,
        deadline: Millis,
    ) -> Result<(), RequestError> {
        let mut bid = self.bid(target, batch, deadline).await?;
        if let Some(seen) = batch.seen.take() {
            bid.seen = seen;
        }
        let now = self.env.now();
        if now >= deadline {
            return Err(target.timeout(false));
        }
        let timeout = std::time::Duration::from_millis(deadline.since(now));
        let context = CallContext { id, timeout };
        let budget = Budget::new(&context, now);
        let retries = Vec::from_iter(batch.jobs.iter().filter_map(|job| job.unfenced));
        if !retries.is_empty() {
            if !Box::pin(self.claims.fence(&budget, target, &retries)).await? {
                return self.convert_in_round(&budget, target, batch).await;
            }
            batch.jobs.iter_mut().for_each(|job| job.unfenced = None);
            // The next round gets the time that is left.
            return Ok(());
        }
        if batch.jobs.iter().any(|job| self.receipt_of(target, job).is_some()) {
            return Box::pin(self.answer_from_receipts(&context, target, batch)).await;
        }
        let wall = self.env.wall();
        if batch.expects_no_change(wall) && !batch.may_repeat(&bid.seen, wall) {
            return self.answer_at_rest(&context, target, batch).await;
        }
        let cell = OnceLock::new();
        let (proposal, outcome) = self.ballot(&context, target, batch, &mut bid, &cell).await?;
        let deltas = &proposal.write.deltas;
        match outcome {
            Ok(Outcome::Written { .. }) => {
                // Earlier proposals were either committed before this decision or never will be.
                self.settle(target, batch, &proposal.snapshot);
                let replaced = std::mem::take(&mut *proposal.replaced.lock());
                // An answer without deltas depends on the previous ones, which may not be synced.
                let deltas = if deltas.is_empty() { &replaced } else { deltas };
                let committed = self.commit(&budget, target, deltas, bid).await;
                match committed {
                    Ok(()) => batch.committed = deltas.iter().map(|(_, it)| it.entry.dot).collect(),
                    Err(_) => batch.leave_unsettled(proposal),
                }
                committed?;
                store_receipts(&self.replica, &target.key.row, &proposal.write.recent);
                batch.answer(proposal);
                Ok(())
            }
            Ok(
                Outcome::Refused { current: value, revision } | Outcome::Read { value, revision },
            ) => {
                self.release(target, deltas);
                let last = DecidedWrite::of(value.as_ref(), revision).map_err(corrupt)?;
                self.refused(&budget, target, batch, proposal, last).await
            }
            Err(error) => {
                match error {
                    SerialError::Key(KeyError::Unknown { .. } | KeyError::Forgotten) => {
                        batch.leave_unsettled(proposal);
                    }
                    _ => self.release(target, deltas),
                }
                Err(self.serial_error(target, error))
            }
        }
    }

    /// Evaluates the requests into `cell`, and has the acceptors decide.
    async fn ballot<'a>(
        self: &Arc<Self>,
        context: &CallContext,
        target: &Target,
        batch: &Batch,
        bid: &mut Bid,
        cell: &'a OnceLock<Proposal>,
    ) -> Result<(&'a Proposal, Result<Outcome, SerialError>), RequestError> {
        let recall =
            self.recall(context, target, batch.ids().collect(), std::mem::take(&mut bid.seen));
        let (id, change) = (WriteId(self.env.fresh_uuid()), Propose(cell));
        let operation = Operation::Write { id, tried: None, change };
        let is_unconverted = self.modes.is_unconverted(target.table.def.id);
        let needs = if is_unconverted { Needs::All } else { Needs::Majority };
        let mut decide =
            pin!(self.proposer.decide_with(context, &target.key, operation, needs, bid));
        // Sends the prepare messages, so that they travel while the rows are read.
        let early = decide.as_mut().now_or_never();
        let (snapshot, recall) = join(self.snapshot(context, target), recall).await;
        let mut snapshot = snapshot?;
        snapshot.covered.union_with(&batch.committed);
        snapshot.after_claim = batch.ended_claim;
        let proposal = self.evaluate(target, &batch.jobs, snapshot).await?;
        let proposal = cell.get_or_init(|| Proposal { recall, ..proposal });
        let outcome = match early {
            Some(outcome) => outcome,
            None => decide.await,
        };
        Ok((proposal, outcome))
    }

    /// The timestamp with which a job's write was decided before.
    fn receipt_of(&self, target: &Target, job: &Job) -> Option<Hlc> {
        let command = (target.key.row.table, &target.name()[..], job.work.write_id()?);
        Some(earlier_reply(&self.store.recall_command(command, self.env.wall()).0?)?.stamp)
    }

    async fn answer_from_receipts(
        self: &Arc<Self>,
        context: &CallContext,
        target: &Target,
        batch: &mut Batch,
    ) -> Result<(), RequestError> {
        let stamps = Vec::from_iter(batch.jobs.iter().map(|job| self.receipt_of(target, job)));
        batch.jobs.iter_mut().zip(&stamps).for_each(|(job, it)| job.is_proposed |= it.is_some());
        let snapshot = Arc::new(self.snapshot(context, target).await?);
        for (job, stamp) in std::mem::take(&mut batch.jobs).into_iter().zip(stamps) {
            match stamp {
                Some(stamp) => job.answer(Ok(Answer::Repeated(stamp, Arc::clone(&snapshot)))),
                None => batch.jobs.push(job),
            }
        }
        Ok(())
    }

    /// Answers reads and failed conditions without a ballot, which would cost two syncs and send
    /// concurrent reads into the next round. Leaves the requests in the batch if they need one.
    async fn answer_at_rest(
        self: &Arc<Self>,
        context: &CallContext,
        target: &Target,
        batch: &mut Batch,
    ) -> Result<(), RequestError> {
        let Some((snapshot, last)) = self.read_at_rest(context, target, None).await? else {
            return Ok(());
        };
        if !batch.may_repeat(&last, snapshot.now)
            && !batch.refuse_barred(target, &last, snapshot.now)
            && let Some(steps) = batch.refusals(snapshot.state.clone(), snapshot.now)
        {
            batch.answer(&Proposal::of(snapshot, steps));
        }
        Ok(())
    }

    /// Continues after a round that decided the register's previous value again.
    async fn refused(
        self: &Arc<Self>,
        budget: &Budget,
        target: &Target,
        batch: &mut Batch,
        proposal: &Proposal,
        last: Option<DecidedWrite>,
    ) -> Result<(), RequestError> {
        let snapshot = &proposal.snapshot;
        let Some(last) = last else {
            self.settle(target, batch, snapshot);
            return self.convert_in_round(budget, target, batch).await;
        };
        // From here on, an error must not tell the retry of a decided write that it had no effect.
        let verdict = |job: &Job| match job.work.write_id() {
            Some(id) => proposal.recall.verdict(id, &last, snapshot.now),
            None => Some(Verdict::New),
        };
        let is_retry = |job: &Job| verdict(job).is_some_and(|it| it != Verdict::New);
        batch.jobs.iter_mut().for_each(|job| job.is_proposed |= is_retry(job));
        if !snapshot.covers(&last) {
            self.commit(budget, target, &last.deltas, Bid::default()).await?;
            batch.committed = last.dots().collect();
            if let Some(claim) = last.claim.as_ref().filter(|claim| !claim.has_ended) {
                let Some(deltas) = Box::pin(self.claims.outcome(target, claim)).await else {
                    self.env.pause(CLAIM_PAUSE_MS).await;
                    return Ok(());
                };
                self.commit(budget, target, &deltas, Bid::default()).await?;
                Box::pin(self.claims.end(budget, target, claim.batch)).await;
            }
            batch.ended_claim = last.claim.map(|claim| claim.batch);
            return Ok(());
        }
        self.settle(target, batch, snapshot);
        // The answers depend on the last decision, whose own proposer may not have synced it.
        if !last.deltas.is_empty() {
            self.apply_here(target, &last.deltas);
            self.make_durable(target, &last.deltas).await?;
        }
        if batch.jobs.iter().any(|job| verdict(job) != Some(Verdict::New)) {
            for job in batch.jobs.extract_if(.., |job| is_retry(job)) {
                let answer = match verdict(&job) {
                    Some(Verdict::Repeated(stamp)) => {
                        Ok(Answer::Repeated(stamp, Arc::clone(snapshot)))
                    }
                    _ => Err(undecided(
                        target.level(),
                        "too few replicas can tell whether the write is a retry",
                    )),
                };
                job.answer(answer);
            }
            batch.seen = (!batch.jobs.is_empty()).then_some(last);
        } else if !batch.refuse_barred(target, &last, snapshot.now)
            && proposal.write.recent.is_empty()
        {
            batch.answer(proposal);
        }
        Ok(())
    }

    /// Evaluates the writes, and reserves dots if they change anything.
    async fn evaluate(
        &self,
        target: &Target,
        jobs: &[Job],
        snapshot: Snapshot,
    ) -> Result<Proposal, RequestError> {
        let mut plan = Plan::new(snapshot.state.clone(), snapshot.now);
        let mut steps = Vec::new();
        for job in jobs {
            let Some(write) = job.work.value() else { continue };
            let stamp = self.store.tick(self.env.wall());
            let mut write = write.clone();
            if let Some(seen) = write.expected.as_ref().and_then(Expected::absent_at)
                && plan.state.has_no_trace()
                && self.was_written_since(target, seen)?
            {
                write.expected = Some(Expected::Nothing);
            }
            let (stamp, mut merged) = (stamp.map_err(|it| self.store_error(target, &it))?, Ok(()));
            if write.precondition.is_some() {
                let check = self.check_precondition(target, &mut write, &plan.state);
                merged = Box::pin(self.merger.within(&target.table.def, job.deadline, check))
                    .await
                    .flatten();
            } else if let Some(function) = target.table.validator() {
                let (merger, limits) = ((&self.merger, function), &self.env.options().limits);
                let merging = merge_into(&mut write, &plan.state.values, merger, limits);
                let merging = self.merger.within(&target.table.def, job.deadline, merging);
                merged = Box::pin(merging).await.flatten();
            }
            steps.push(merged.and_then(|()| plan.step(&write, stamp)));
        }
        let mut write = DecidedWrite::default();
        if plan.changed != Changed::Nothing {
            write.deltas = self.stage(target, &snapshot, plan.update())?;
        }
        if plan.changed == Changed::Value {
            let stored = write.value_stamp().unwrap_or(plan.state.stamp);
            steps.iter_mut().flatten().for_each(|step| restamp(step, plan.state.stamp, stored));
        }
        let values = jobs.iter().filter_map(|job| job.work.value());
        write.recent = Vec::from_iter(values.zip(&steps).filter_map(|(value, step)| {
            let step = step.as_ref().ok()?;
            let unchanged = value.is_final(step).then(|| unchanged_at(snapshot.now, step.existed));
            Some((value.id, step.applied.then_some(step.after.stamp).or(unchanged)?))
        }));
        let items = Vec::from_iter(jobs.iter().filter_map(|job| job.work.items()));
        let evaluator = (&*self.evaluator, self.epoch_here(target));
        let outcomes = programs::evaluate(evaluator, target, &items, &mut write, snapshot.now);
        let ids = jobs.iter().filter_map(|job| job.work.write_id()).collect();
        let submitted = jobs.iter().filter_map(Job::submitted).collect();
        Ok(Proposal { outcomes, ids, submitted, write, ..Proposal::of(snapshot, steps) })
    }

    /// Frees the dots of earlier rounds. `snapshot` must cover a decision with a higher ballot.
    fn settle(&self, target: &Target, batch: &mut Batch, snapshot: &Snapshot) {
        for deltas in batch.unsettled.drain(..) {
            if deltas.iter().any(|(_, delta)| snapshot.covered.contains(delta.entry.dot)) {
                self.apply_here(target, &deltas);
            }
            self.release(target, &deltas);
        }
    }
}

impl Batch {
    pub(super) fn ids(&self) -> impl Iterator<Item = WriteId> {
        self.jobs.iter().filter_map(|job| job.work.write_id())
    }

    /// Whether the register lists one of the writes, or may have dropped one.
    fn may_repeat(&self, last: &DecidedWrite, now: Millis) -> bool {
        self.ids().any(|id| last.stamp_of(id).is_some() || may_have_dropped(last, id, now))
    }

    /// Answers the writes that must not run, and returns whether there were any.
    fn refuse_barred(&mut self, target: &Target, last: &DecidedWrite, now: Millis) -> bool {
        let (check, before) = (|job: &Job| job.submitted()?.check(last, now), self.jobs.len());
        for job in self.jobs.extract_if(.., |job| check(job).is_some()) {
            let error = if job.is_proposed || check(&job) == Some(Barred::Forgotten) {
                reply_lost(target.level())
            } else {
                refused(
                    target.level(),
                    "a retry has overtaken the write, or the nodes' clocks differ",
                )
            };
            job.answer(Err(error));
        }
        self.jobs.len() < before
    }

    /// Whether the previous round's result suggests that no request changes the key. It suggests
    /// that once, so a ballot follows a wrong guess.
    fn expects_no_change(&mut self, now: Millis) -> bool {
        let latest = self.latest.take().filter(|_| self.unsettled.is_empty());
        self.jobs.iter().all(|job| job.work.items().is_none())
            && latest.is_some_and(|state| self.refusals(state, now).is_some())
    }

    /// The results of the writes, if none of them changes this state or must be remembered.
    fn refusals(&self, state: State, now: Millis) -> Option<Vec<Result<Step, RequestError>>> {
        let mut plan = Plan::new(state, now);
        let writes = self.jobs.iter().filter_map(|job| job.work.value());
        let steps = writes.map(|write| match plan.step(write, Hlc::ZERO) {
            _ if write.precondition.is_some() => None,
            Ok(step) if write.is_final(&step) => None,
            step => Some(step),
        });
        steps.collect::<Option<_>>().filter(|_| plan.changed == Changed::Nothing)
    }

    fn leave_unsettled(&mut self, proposal: &Proposal) {
        self.unsettled.push(proposal.write.deltas.clone());
        for job in &mut self.jobs {
            job.is_proposed |=
                job.work.write_id().and_then(|id| proposal.write.stamp_of(id)).is_some();
        }
    }

    /// Answers every request of a round that is committed. Reads come before its writes.
    fn answer(&mut self, proposal: &Proposal) {
        let mut steps = proposal.steps.iter().cloned();
        let after = proposal.steps.iter().flatten().last().map(|step| &step.after);
        let stored = after.map(|state| state.stamp);
        self.latest = Some(after.unwrap_or(&proposal.snapshot.state).clone());
        let mut outcomes = proposal.outcomes.iter().cloned();
        for job in std::mem::take(&mut self.jobs) {
            if let Work::Items(_) = job.work {
                match outcomes.next() {
                    Some(outcome) => job.answer(outcome.map(Answer::Items)),
                    None => self.jobs.push(job),
                }
                continue;
            }
            let step = job.work.value().and_then(|_| steps.next());
            let written = |step: Step| {
                let mut context = proposal.snapshot.context.clone();
                if Some(step.after.stamp) == stored {
                    proposal.write.dots().for_each(|dot| context.insert(dot));
                }
                Answer::Written(step, context)
            };
            let read = || Ok(Answer::Read(Arc::clone(&proposal.snapshot)));
            job.answer(step.map_or_else(read, |step| step.map(written)));
        }
    }
}

/// Replaces the provisional timestamp of a round's last write with the stored one.
fn restamp(step: &mut Step, provisional: Hlc, stored: Hlc) {
    if step.after.stamp == provisional {
        step.after.stamp = stored;
        step.after.values.iter_mut().for_each(|value| value.stamp = stored);
    }
}

pub(super) fn corrupt(damage: impl std::fmt::Display) -> RequestError {
    let why = format!("corrupt Paxos value: {damage}");
    RequestError::Storage { why, effect: Effect::NotApplied }
}
