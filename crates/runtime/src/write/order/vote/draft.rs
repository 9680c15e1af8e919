//! Turns the jobs at the head of a vnode's queue into its next proposal.

use std::collections::VecDeque;
use std::mem::discriminant;
use std::sync::Arc;

use meridian_command::Transaction;
use meridian_coordinator::dedup::{Report, Verdict};
use meridian_coordinator::leadership::{DotRange, Earlier, Ledger, PendingGroup, SlotHold};
use meridian_coordinator::stage::FinishRequest;
use meridian_crdt::Delta;
use meridian_evaluator::results_bytes;
use meridian_service::{RequestError, Results, TransactionOutcome};
use meridian_store::{StagedFor, Store};
use meridian_types::{ConflictPolicy, Mutation, Partitioner, RowKey, RowName, WriteId, broken};

use super::job::{EarlierAttempts, Job, Work, command_of, refused};
use crate::env::Env;
use crate::replica::{
    Attempt, Evaluated, Evaluator, Footprint, Voter, keys_of, needs_receipt, reply_lost,
};

/// The most commands in one proposal.
const MAX_BATCH: usize = 64;

/// The size of the largest reply that travels with its group.
const MAX_REPLY_BYTES: usize = 16 << 20;

/// The most holds in one vnode. Further parts wait.
const MAX_HOLDS: usize = 1_024;

/// The most keys that a vnode's holds list, since every proposal carries them. Further parts hold
/// whole slots.
const MAX_HELD_KEYS: usize = 4_096;

/// The largest value of a part that shares its proposal.
const SMALL_PART_BYTES: usize = 4 << 10;

type Drafted = Result<Attempt<Vec<Evaluated>>, RequestError>;

/// A proposal in the making, on a vnode without a pending vote.
pub(super) struct Draft<'a, 'lock> {
    pub(super) env: &'a Env,
    pub(super) store: &'a Store,
    pub(super) evaluator: &'a Evaluator,
    pub(super) partitioner: Partitioner,
    pub(super) voter: &'a mut Voter<'lock>,
    pub(super) ledger: Ledger,
    pub(super) groups: Vec<PendingGroup>,
}

impl Draft<'_, '_> {
    /// Evaluates `job` and some of the jobs that follow it. Anything but results concerns only `job`.
    pub(super) fn add(&mut self, job: &Job, queue: &VecDeque<Job>) -> Drafted {
        let Work::Command { transaction, row, .. } = &*job.work else {
            return self.add_parts(job, queue);
        };
        if let Some(submission) = &job.submission {
            if self.ledger.is_fenced(submission) {
                return Err(refused(transaction.consistency, "a retry has overtaken the command"));
            }
            self.ledger.fence(submission);
        }
        if let Some(outcome) = self.earlier_outcome(job, transaction) {
            let done = Evaluated { retried: true, ..self.answer(job, outcome) };
            // The receipt of an attempt that changed nothing may be on a minority only.
            self.include(job, &done, transaction);
            return Ok(Attempt::Done(vec![done]));
        }
        if let Some(held) = self.blocker(job, transaction, None) {
            return Ok(held);
        }
        let mut batch = vec![transaction];
        let attempt = if let Some(evaluate) = row {
            Attempt::Done(vec![evaluate(transaction, job.permit.epoch)?])
        } else {
            for next in queue.iter().take(if transaction.with_versions { 0 } else { MAX_BATCH - 1 })
            {
                let Some(next) = self.companion(job, next, &batch) else { break };
                batch.push(next);
            }
            self.evaluator.propose(&job.table, (transaction, &batch[1..]), job.permit.epoch)?
        };
        if let Attempt::Done(all) = &attempt {
            all.iter()
                .zip(batch)
                .for_each(|(done, transaction)| self.include(job, done, transaction));
        }
        Ok(attempt)
    }

    /// Each plain key is a part of its own, so many parts of a transaction may share a vnode.
    fn add_parts(&mut self, job: &Job, queue: &VecDeque<Job>) -> Drafted {
        let mut attempt = self.add_part(job)?;
        let (Attempt::Done(all), Some(first)) = (&mut attempt, small_part(job)) else {
            return Ok(attempt);
        };
        let mut names = vec![first];
        for next in queue.iter().take(MAX_BATCH - 1) {
            // A repeated request must see the committed effect of the first.
            let name = small_part(next).filter(|it| !names.contains(it));
            // A hold that ends here no longer shields its key, whose write is not applied yet.
            let fits = discriminant(&*next.work) == discriminant(&*job.work)
                && (next.permit.term, next.permit.epoch) == (job.permit.term, job.permit.epoch);
            let Some(name) = name.filter(|_| fits) else { break };
            let Ok(Attempt::Done(done)) = self.add_part(next) else { break };
            names.push(name);
            all.extend(done);
        }
        Ok(attempt)
    }

    fn add_part(&mut self, job: &Job) -> Drafted {
        match &*job.work {
            Work::Stage(transaction, hold) => self.stage(job, transaction, hold),
            Work::Finish(request) => Ok(Attempt::Done(vec![self.finish(job, request)])),
            Work::Command { transaction, .. } => {
                Err(refused(transaction.consistency, "it is not a part"))
            }
        }
    }

    fn include(&mut self, job: &Job, done: &Evaluated, transaction: &Transaction) {
        let is_unchanged = done.outcome.as_ref().is_ok_and(|it| needs_receipt(transaction, it));
        match DotRange::of(&done.group).filter(|_| !done.retried) {
            Some(dots) => self.voter.proposes(dots),
            None if is_unchanged && done.group.is_empty() => {}
            None => return,
        }
        let is_small = |results| results_bytes(results) <= MAX_REPLY_BYTES;
        let reply =
            done.outcome.as_ref().ok().filter(|it| it.results.as_ref().is_some_and(is_small));
        self.groups.push(PendingGroup {
            writes: done.group.clone(),
            write_id: transaction.write_id,
            table: done.group.is_empty().then_some(job.table.def.id),
            key: transaction.keys.first().cloned().unwrap_or_default(),
            reply: reply.filter(|_| !transaction.with_versions).cloned(),
        });
    }

    /// The transaction of `next`, if it can share a proposal with `first` and `batch`.
    fn companion<'j>(
        &mut self,
        first: &Job,
        next: &'j Job,
        batch: &[&Transaction],
    ) -> Option<&'j Transaction> {
        let Work::Command { transaction, row: None, versions: None } = &*next.work else {
            return None;
        };
        let is_new = !next.is_retry()
            && next.submission.is_none_or(|it| !self.ledger.is_fenced(&it))
            && batch.iter().all(|it| it.write_id.is_none() || it.write_id != transaction.write_id)
            && self.verdict(next, transaction) == Verdict::New;
        let fits = Arc::ptr_eq(&first.table, &next.table)
            && first.permit.term == next.permit.term
            && !next.budget.is_interrupted(|| self.env.resumed())
            && transaction.watched.is_empty();
        (is_new && fits && self.blocker(next, transaction, None).is_none()).then_some(transaction)
    }

    /// Adds what this replica has learned since the probe to the voters' reports.
    fn verdict(&self, job: &Job, transaction: &Transaction) -> Verdict<Arc<TransactionOutcome>> {
        let EarlierAttempts { mut lookup, mut pending } = job.permit.earlier.clone();
        let (me, (keyspace, vnode)) = (self.env.id(), job.permit.place);
        match self.voter.report(command_of(&job.table, transaction)).earlier {
            Some(Earlier::Replied(outcome)) => lookup.record(me, Report::Stored(Arc::new(outcome))),
            Some(Earlier::Unanswered) => lookup.record(me, Report::Open),
            Some(Earlier::Pending(dot)) => pending.push(dot),
            None => {}
        }
        // This leader has decided every earlier vote, so an attempt whose dot it lacks is void.
        if pending.into_iter().any(|dot| self.store.clock(keyspace, vnode).contains(dot)) {
            lookup.record(me, Report::Open);
        }
        lookup.into_verdict()
    }

    /// The answer to a command that must not run again.
    fn earlier_outcome(
        &self,
        job: &Job,
        transaction: &Transaction,
    ) -> Option<Result<TransactionOutcome, RequestError>> {
        // The evaluator answers a client's retry if this replica has the first attempt's deltas.
        let is_known_here =
            || self.voter.report(command_of(&job.table, transaction)).earlier.is_some();
        match self.verdict(job, transaction) {
            Verdict::New => None,
            Verdict::Repeated(outcome) => Some(Ok(Arc::unwrap_or_clone(outcome))),
            Verdict::Unknown if !job.is_retry() && is_known_here() => None,
            Verdict::Unknown => Some(Err(reply_lost(transaction.consistency))),
        }
    }

    /// Whether a replicated hold is in the way. `part` is the footprint of a part to be staged.
    fn is_held(&self, job: &Job, transaction: &Transaction, part: Option<&Footprint>) -> bool {
        let (holds, table) = (&self.ledger.holds, job.table.def.id);
        if holds.is_empty() || broken(Mutation::IgnoreSlotHolds) {
            return false;
        }
        // Two plain parts of a transaction may share a slot, even if their holds list no keys.
        if !job.table.is_typed() {
            let mut tokens = keys_of(transaction).map(|key| self.partitioner.token(key));
            return tokens.any(|token| {
                holds.iter().any(|it| it.table == table && it.tokens.contains(&token))
            });
        }
        let conflicts = |own: &Footprint| holds.iter().any(|hold| own.conflicts_with(hold));
        match part {
            Some(part) => conflicts(part),
            None => conflicts(&self.evaluator.holds().footprint(table, transaction)),
        }
    }

    fn blocker(
        &mut self,
        job: &Job,
        transaction: &Transaction,
        part: Option<&Footprint>,
    ) -> Option<Attempt<Vec<Evaluated>>> {
        if self.is_held(job, transaction, part) {
            self.evaluator.holds().note_waiting(&job.table, transaction);
            return Some(Attempt::Held(self.voter.release()));
        }
        self.evaluator.holds().blocker(&job.table, transaction).map(Attempt::Held)
    }

    fn stage(&mut self, job: &Job, transaction: &Transaction, hold: &SlotHold) -> Drafted {
        // The coordinator has given up any earlier attempt to stage this part.
        let is_earlier = |it: &SlotHold| it.batch == hold.batch && it.ticket < hold.ticket;
        let is_replaced = |it: &mut SlotHold| {
            is_earlier(it) && (it.table, &it.tokens) == (hold.table, &hold.tokens)
        };
        let (keyspace, vnode) = job.permit.place;
        let unused = self.ledger.holds.extract_if(.., is_replaced).filter_map(|it| it.dots);
        for dot in unused.flat_map(DotRange::dots).filter(|dot| dot.actor == self.store.actor()) {
            // A dot that stays reserved is given up later, after an inquiry.
            drop(self.store.release_dot(keyspace, vnode, dot));
        }
        let footprint = self.evaluator.holds().footprint_of_part(&job.table, transaction);
        if let Some(held) = self.blocker(job, transaction, Some(&footprint)) {
            return Ok(held);
        }
        if self.ledger.holds.len() >= MAX_HOLDS {
            return Ok(Attempt::Held(self.voter.release()));
        }
        self.earlier_outcome(job, transaction).transpose()?;
        let owner =
            StagedFor { batch: hold.batch, coordinator: hold.coordinator, holders: &hold.holders };
        let attempt =
            self.evaluator.stage(&job.table, transaction, (job.permit.epoch, owner), 0)?;
        if let Attempt::Done(Evaluated { outcome: Ok(_), group, retried, .. }) = &attempt {
            let dots = DotRange::of(group).filter(|_| !retried);
            let listed: usize = self.ledger.holds.iter().map(|it| it.keys.len()).sum();
            let mut keys = Vec::new();
            if !footprint.has_whole_slots && listed + footprint.tokens.len() <= MAX_HELD_KEYS {
                keys.extend(footprint.tokens.iter().map(|token| token.high()));
            }
            debug_assert!(
                hold.tokens.is_sorted() && keys.is_sorted(),
                "holds are searched by bisection"
            );
            self.ledger.holds.push(SlotHold { dots, keys, ..hold.clone() });
        }
        Ok(attempt.map(|done| vec![done]))
    }

    /// The outcome has results if the hold still stood or its part takes effect.
    fn finish(&mut self, job: &Job, request: &FinishRequest) -> Evaluated {
        let FinishRequest { keyspace, vnode, ticket, writes, write_id, is_logged, .. } = request;
        let is_applied = |(_, delta): &(RowKey, Delta)| {
            self.store.clock(*keyspace, *vnode).contains(delta.entry.dot)
        };
        let stands =
            self.ledger.release(*ticket) || *is_logged || writes.first().is_some_and(is_applied);
        let results = stands.then(|| Results::Outcomes(Vec::new()));
        let mut done =
            self.answer(job, Ok(TransactionOutcome { results, ..TransactionOutcome::default() }));
        if let Some((row, _)) = writes.first().filter(|_| stands) {
            let is_typed = self
                .store
                .table(row.table)
                .is_some_and(|it| it.options.policy == ConflictPolicy::Typed);
            let key =
                RowName::split(&row.key).filter(|_| is_typed).map_or(row.key.clone(), |it| it.0);
            self.groups.push(PendingGroup {
                writes: writes.clone(),
                write_id: *write_id,
                table: None,
                key,
                reply: None,
            });
            done.group.clone_from(writes);
        }
        done
    }

    fn answer(&self, job: &Job, outcome: Result<TransactionOutcome, RequestError>) -> Evaluated {
        let (keyspace, vnode) = job.permit.place;
        let (clock, commit) = self.store.clock_with_commit(keyspace, vnode).unwrap_or_default();
        Evaluated { outcome, group: Vec::new(), commit, clock, retried: false }
    }
}

/// The write ID of a part that is cheap enough to share a proposal.
fn small_part(job: &Job) -> Option<WriteId> {
    match &*job.work {
        Work::Stage(transaction, _) if !job.table.is_typed() => transaction.write_id,
        Work::Finish(FinishRequest { writes, write_id, .. }) => {
            let [(_, delta)] = &writes[..] else { return None };
            write_id.filter(|_| {
                delta.entry.value.as_ref().is_none_or(|it| it.len() <= SMALL_PART_BYTES)
            })
        }
        _ => None,
    }
}
