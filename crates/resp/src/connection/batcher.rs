//! Joins consecutive commands of a pipeline into one task (ADR 0081).
//!
//! Ordered writes become transactions where that pays, so that their order costs no round trips.
//! Reads, and writes that need not wait for each other's replies, become one batch of requests.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use meridian_front::Front;
use meridian_service::{CallContext, Effect, ReadKey, Results};
use meridian_types::ConflictPolicy;

use super::executor::{Executor, Task};
use super::multi::plain::items_of;
use super::ordered_reads::read_in_order;
use super::pipeline::{KEYS_BESIDE_OTHERS, Pipeline};
use crate::codec::args::RawCommand;
use crate::codec::batch::FrameBatch;
use crate::codec::program;
use crate::commands::db::request::{Target, deleted_count};
use crate::commands::db::{SlotId, Support};
use crate::commands::plan::MakeReply;
use crate::commands::prelude::*;
use crate::commands::spec::{Command, find_command};

/// The most commands in a transaction. Other clients of the vnode wait while it is evaluated.
const MAX_COMMANDS: usize = 128;
/// The most reads in a batch of an ordered pipeline, where no other batch runs beside it.
const MAX_READS: usize = 64;
/// The size limit of a batch. It is far below the limits of a transaction, so commands that would
/// succeed one by one also succeed together.
const MAX_BYTES: usize = 32 << 10;
/// Spanning slots costs a second vote and the batchlog, which pays from this many commands on.
const MIN_SPANNING: usize = 8;
/// Concurrent writers share their messages anyway, so each raises that number by this.
const PER_WRITER: usize = 8;
/// Both numbers are this many times higher on an untyped table, whose single writes need no vote.
const PLAIN_FACTOR: usize = 4;
/// One by one, each command of a transaction across slots would have had the request timeout.
const SPANNING_TIMEOUT: Duration = Duration::from_secs(10);

/// Consecutive writes to one slot.
struct Run {
    slot: SlotId,
    commands: Vec<RawCommand>,
    keys: Vec<Bytes>,
    /// An untyped table runs no programs, so there a run is this one write.
    item: Option<PutItem>,
}

enum Contents {
    Requests { requests: Vec<Request>, replies: Vec<MakeReply>, is_ordered: bool },
    // From `spans_from` runs on, they are one transaction. Without it there is only one run.
    Runs { runs: Vec<Run>, spans_from: Option<usize>, is_plain: bool },
}

pub(super) struct Batcher<'a> {
    front: &'a Front,
    contents: Contents,
    /// Only an unordered pipeline needs those of requests.
    keys: Vec<Bytes>,
    writes: bool,
    count: usize,
    most: usize,
    bytes: usize,
}

impl<'a> Batcher<'a> {
    /// Begins a batch with the task's command, if the `next` ones may join it. `is_sequenced` tells
    /// whether the service has lately kept this connection's writes in order by itself.
    pub(super) fn begin(
        executor: &'a Executor,
        (task, next): (&mut Task, &FrameBatch),
        pipeline: &Pipeline<'_>,
        is_sequenced: bool,
    ) -> Option<Self> {
        let (front, writes, is_ordered) =
            (&executor.front, task.plan.writes(), pipeline.is_ordered());
        let may_group = is_ordered && task.plan.has(Flags::GROUPED);
        let (contents, most) = match may_group.then(|| plan_runs(executor, task, next)).flatten() {
            Some(runs) => (runs, MAX_COMMANDS),
            // A write that waits for the disk is not sequenced, but a batch overlaps such waits.
            None if is_ordered
                && writes
                && !is_sequenced
                && !front.sequences_writes(&task.table) =>
            {
                return None;
            }
            None => {
                let room = front.limits().pipeline.saturating_sub(pipeline.len());
                let most = if is_ordered && !writes { MAX_READS } else { KEYS_BESIDE_OTHERS };
                let most = most.min(room).min(next.frames.len() + 1).min(front.max_batch());
                (most > 1 && can_share_admission(front, task)).then_some(())?;
                let (requests, replies) = (Vec::with_capacity(most), Vec::with_capacity(most));
                (Contents::Requests { requests, replies, is_ordered }, most)
            }
        };
        let mut this = Self { front, contents, keys: Vec::new(), writes, count: 0, most, bytes: 0 };
        let target = Target { table: &task.table, level: task.level };
        this.add(target, (&mut task.plan, &task.raw), pipeline).then_some(this)
    }

    /// Whether the `next` command may be offered to [`Self::add`].
    pub(super) fn wants(&self, next: &FrameBatch) -> bool {
        self.count < self.most
            && (matches!(self.contents, Contents::Requests { .. }) || are_writes(next, 1))
    }

    /// Adds a command if it fits. Otherwise its plan stays as it is.
    pub(super) fn add(
        &mut self,
        target: Target<'_>,
        (plan, raw): (&mut Plan, &RawCommand),
        pipeline: &Pipeline<'_>,
    ) -> bool {
        let bytes = self.bytes + raw.bytes();
        let is_alike = if self.writes { plan.has(Flags::GROUPED) } else { !plan.writes() };
        if !is_alike || bytes > MAX_BYTES {
            return false;
        }
        match &mut self.contents {
            Contents::Requests { requests, replies, is_ordered } => {
                let Some(key) = key_of_request(target, plan) else { return false };
                if self.writes && self.keys.contains(key) || pipeline.must_wait(plan) {
                    return false;
                }
                self.keys.extend((!*is_ordered).then(|| key.clone()));
                let taken = Plan::keyless(Flags::NONE, async |_, ()| Ok(Reply::Null));
                if let Body::Request(request, reply) = std::mem::replace(plan, taken).body {
                    requests.push(*request);
                    replies.push(reply);
                }
            }
            Contents::Runs { runs, spans_from, is_plain } => {
                let keys = plan.keys();
                let Some((slot, item)) = locate(self.front, (plan, &keys), *is_plain) else {
                    return false;
                };
                let leaves_slot = runs.last().is_some_and(|run| run.slot != slot);
                if self.keys.len() + keys.len() > self.front.limits().data.batch_keys
                    || *is_plain && self.keys.contains(&keys[0])
                    || leaves_slot && spans_from.is_none()
                {
                    return false;
                }
                self.keys.extend_from_slice(&keys);
                if let Some(run) = runs.last_mut().filter(|_| !leaves_slot) {
                    run.commands.push(raw.clone());
                    run.keys.extend(keys);
                } else {
                    runs.push(Run { slot, commands: vec![raw.clone()], keys, item });
                }
            }
        }
        (self.count, self.bytes) = (self.count + 1, bytes);
        true
    }

    /// Gives the task the plan of all commands.
    pub(super) fn finish(self, task: &mut Task) {
        let Self { contents, keys, writes, count, .. } = self;
        task.commands = count;
        task.plan = match contents {
            Contents::Requests { requests, replies, is_ordered } => {
                let flags = Flags::BUNDLE | (Flags::WRITE | Flags::ONE_WRITE).when(writes);
                Plan::on_keys(keys, flags, async move |db, _| {
                    let caller = db.caller()?;
                    let (front, principal) = (caller.front, caller.principal);
                    let call =
                        |all, in_turn| front.call_all(principal, caller.context, all, in_turn);
                    let mut results =
                        match is_ordered && !writes && front.batches_ordered_writes(db.table) {
                            true => Box::pin(read_in_order(&requests, call)).await,
                            false => call(requests, is_ordered).await,
                        };
                    // The executor then knows that it must create the database again.
                    if results.iter().all(|it| matches!(it, Err(RequestError::UnknownTable(_)))) {
                        results.pop().transpose()?;
                    }
                    let reply = |(result, make)| caller.reply_to(db.level, (writes, result), make);
                    Ok(Reply::Each(results.into_iter().zip(replies).map(reply).collect()))
                })
            }
            Contents::Runs { .. } if count == 1 => return,
            Contents::Runs { runs, spans_from, .. } => {
                let flags = Flags::WRITE | Flags::ONE_WRITE.when(runs.len() == 1);
                Plan::on_keys(keys, flags, async move |db, _| {
                    if spans_from.is_some_and(|least| runs.len() >= least) {
                        match Box::pin(run_together(db, &runs)).await {
                            // One unavailable slot must not fail the commands on the others.
                            Err(error) if error.effect() == Effect::NotApplied => {}
                            replies => return replies.map(Reply::Each),
                        }
                    }
                    run_in_turn(db, runs).await.map(Reply::Each)
                })
            }
        };
    }
}

/// Whether the next `count` commands are writes.
fn are_writes(next: &FrameBatch, count: usize) -> bool {
    let is_write = |name: &&[u8]| find_command(name).is_some_and(Command::writes_keys);
    next.frames.len() >= count && next.names().take(count).take_while(is_write).count() == count
}

/// Decides whether an ordered write and the `next` ones become transactions.
fn plan_runs(executor: &Executor, task: &Task, next: &FrameBatch) -> Option<Contents> {
    let (front, next_key, mut shares_slot) = (&executor.front, next.next_word(1)?, None);
    task.plan.each_key(|key| {
        _ = shares_slot.get_or_insert_with(|| front.slot_of(key) == front.slot_of(next_key))
    });
    let may_span =
        task.level == ConsistencyLevel::LocalQuorum && front.batches_ordered_writes(&task.table);
    (may_span || shares_slot?).then_some(())?;
    let least = MIN_SPANNING + PER_WRITER * (Arc::strong_count(&executor.writers) - 1);
    let (least, is_plain) = match Support::of(front, &task.table, task.level) {
        Support::Programs => (least.min(MAX_COMMANDS), false),
        Support::Versions => (least * PLAIN_FACTOR, true),
        Support::Serial | Support::Requests => return None,
    };
    let spans = may_span && least <= MAX_COMMANDS && are_writes(next, least - 1);
    let runs = Contents::Runs { runs: Vec::new(), spans_from: spans.then_some(least), is_plain };
    (spans || shares_slot? && !is_plain).then_some(runs)
}

/// The [`Run::slot`] and [`Run::item`] of a write, if it can be in a run.
fn locate(
    front: &Front,
    (plan, keys): (&Plan, &[Bytes]),
    is_plain: bool,
) -> Option<(SlotId, Option<PutItem>)> {
    keys.iter().try_for_each(|key| front.limits().data.check_key(key)).ok()?;
    let (first, others) = keys.split_first()?;
    if is_plain {
        let [item] = <[PutItem; 1]>::try_from(items_of(plan)?).ok()?;
        return item.context.is_none().then(|| (SlotId::Key(first.clone()), Some(item)));
    }
    let slot = SlotId::of(front, first);
    others.iter().all(|key| SlotId::of(front, key) == slot).then_some((slot, None))
}

fn can_share_admission(front: &Front, task: &Task) -> bool {
    task.plan.as_request().is_some()
        && task.session.is_none()
        && !task.is_watching
        && !matches!(task.level, ConsistencyLevel::Serial | ConsistencyLevel::LocalSerial)
        // Large reads reserve memory one by one.
        && (task.plan.writes() || front.expected_read_bytes() == 0)
        // A failed merge is reported with the reply of its command.
        && front.policy_of(&task.table).is_some_and(|it| it != ConflictPolicy::Siblings)
}

/// The key of a command that is one short request to `target`.
fn key_of_request<'p>(target: Target<'_>, plan: &'p Plan) -> Option<&'p Bytes> {
    let (table, key, level) = match plan.as_request()? {
        Request::Get(it) => (&it.table, &it.key, it.consistency),
        Request::ReadKey(it) if is_short(it) => (&it.table, &it.key, it.consistency),
        Request::Put(it) => (&it.table, &it.item.key, it.consistency),
        Request::Change(it) if it.pop.is_none() => (&it.table, &it.key, it.consistency),
        _ => return None,
    };
    let runs_alone = plan.has(Flags::ATOMIC | Flags::EXCLUSIVE | Flags::BARRIER);
    (!runs_alone && (table, level) == (target.table, target.level)).then_some(key)
}

/// Whether a read returns at most one element or field.
fn is_short(read: &ReadKey) -> bool {
    match &read.part {
        KeyPart::Members(_, names) => names.len() <= 1,
        part => matches!(part, KeyPart::Kind | KeyPart::Count),
    }
}

async fn run_in_turn(db: Db<'_>, runs: Vec<Run>) -> Result<Vec<Reply>> {
    let mut replies = Vec::new();
    for Run { commands, keys, item, .. } in runs {
        let replied = if let Some(item) = item {
            let outcome = Box::pin(db.call(request_of(db, item.clone()))).await;
            outcome.map_err(CommandError::from).and_then(|it| Ok(vec![reply_to(&item, it)?]))
        } else {
            db.run_commands(keys, &commands, true).await
        };
        match replied {
            Ok(more) => replies.extend(more),
            // The executor then knows that it must create the database again.
            Err(error @ CommandError::Request(RequestError::UnknownTable(_)))
                if replies.is_empty() =>
            {
                return Err(error);
            }
            Err(error) => replies.resize(replies.len() + commands.len(), error.into()),
        }
    }
    Ok(replies)
}

async fn run_together(db: Db<'_>, runs: &[Run]) -> Result<Vec<Reply>> {
    let mut by_slot = BTreeMap::<&SlotId, Vec<&Run>>::new();
    runs.iter().for_each(|run| by_slot.entry(&run.slot).or_default().push(run));
    let parts = Vec::from_iter(by_slot.values().map(|runs| {
        let keys = runs.iter().flat_map(|run| run.keys.iter().cloned()).collect();
        if let Some(item) = &runs[0].item {
            // Without a context, a staged put would replace the key's siblings.
            let adding = PutItem { context: Some(Bytes::new()), ..item.clone() };
            return db.target().requests(keys, vec![request_of(db, adding)]);
        }
        let program = db.program_of(runs.iter().flat_map(|run| &run.commands));
        db.target().transaction(keys, program.finish())
    }));
    let context = CallContext { timeout: SPANNING_TIMEOUT, ..db.caller()?.context };
    let outcomes = db.caller()?.transact_revising(context, parts, None).await?;
    let mut outputs = BTreeMap::new();
    for ((slot, runs), mut outcome) in by_slot.into_iter().zip(outcomes) {
        let replies = match (&runs[0].item, &mut outcome.results) {
            (Some(item), Some(Results::Outcomes(only))) if only.len() == 1 => {
                vec![reply_to(item, only.remove(0))?]
            }
            _ => program::output(outcome)?.into_iter().flatten().map(Reply::Encoded).collect(),
        };
        outputs.insert(slot, replies.into_iter());
    }
    let slots = runs.iter().flat_map(|run| std::iter::repeat_n(&run.slot, run.commands.len()));
    let replies: Option<_> = slots.map(|slot| outputs.get_mut(slot)?.next()).collect();
    replies.ok_or(CommandError::UnexpectedOutcome)
}

fn request_of(db: Db<'_>, item: PutItem) -> Request {
    match item.value {
        Some(_) => Request::Put(db.target().put(item, None)),
        None => db.target().delete(item.key),
    }
}

fn reply_to(item: &PutItem, outcome: Outcome) -> Result<Reply> {
    if item.value.is_some() { Ok(Reply::OK) } else { deleted_count(outcome).map(Reply::count) }
}
