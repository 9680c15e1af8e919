//! Groups consecutive writes of a pipeline into one transaction, so that their order costs no round
//! trips (ADR 0081).

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_front::Front;
use meridian_service::{CallContext, Effect};

use super::multi::plain::items_of;
use super::plain_series;
use crate::codec::args::RawCommand;
use crate::codec::batch::FrameBatch;
use crate::codec::program;
use crate::commands::db::{SlotId, Support};
use crate::commands::prelude::*;
use crate::commands::spec::{Command, find_command};

/// The most commands in one series. Other clients of the vnode wait while it is evaluated.
const MAX_COMMANDS: usize = 128;
/// The size limit of a series. It is far below the limits of a transaction, so commands that would
/// succeed one by one also succeed together.
const MAX_BYTES: usize = 32 << 10;
/// A series across slots costs a second vote and the batchlog, which pays from this many commands on.
const MIN_SPANNING: usize = 8;
/// Concurrent writers share their messages anyway, so each raises that number by this.
const PER_WRITER: usize = 8;
/// Both numbers are this many times higher on an untyped table, whose single writes need no vote.
const PLAIN_FACTOR: usize = 4;
/// One by one, each command of a series across slots would have had the request timeout.
const SPANNING_TIMEOUT: Duration = Duration::from_secs(10);

/// Commands on one slot.
struct Run {
    slot: SlotId,
    commands: Vec<RawCommand>,
    keys: Vec<Bytes>,
}

pub(crate) struct Series<'a> {
    front: &'a Front,
    /// The length from which it is one transaction across slots; `None` if it stays in one slot.
    spans_from: Option<usize>,
    runs: Vec<Run>,
    /// An untyped table runs no programs, so there the series is these writes in place of runs.
    items: Option<Vec<PutItem>>,
    count: usize,
    keys: Vec<Bytes>,
    bytes: usize,
}

/// Whether the next `count` commands are writes.
pub(crate) fn are_writes(next: &FrameBatch, count: usize) -> bool {
    let is_write = |name: &&[u8]| find_command(name).is_some_and(Command::writes_keys);
    next.frames.len() >= count && next.names().take(count).take_while(is_write).count() == count
}

impl<'a> Series<'a> {
    /// Begins a series with this command, if the `next` ones may join it. `writers` is the number of
    /// other connections that wait for a write.
    pub(crate) fn begin(
        (front, session): (&'a Front, &Session),
        (plan, raw): (&Plan, &RawCommand),
        next: &FrameBatch,
        writers: usize,
    ) -> Option<Self> {
        let (next_key, mut shares_slot) = (next.next_word(1)?, None);
        plan.each_key(|key| {
            _ = shares_slot.get_or_insert_with(|| front.slot_of(key) == front.slot_of(next_key))
        });
        let may_span = session.level == ConsistencyLevel::LocalQuorum
            && front.batches_ordered_writes(&session.table);
        if !may_span && !shares_slot? {
            return None;
        }
        let least = MIN_SPANNING + PER_WRITER * writers;
        let (least, items) = match Support::of(front, &session.table, session.level) {
            Support::Programs => (least.min(MAX_COMMANDS), None),
            Support::Versions => (least * PLAIN_FACTOR, Some(Vec::new())),
            Support::Serial | Support::Requests => return None,
        };
        let spans_from =
            (may_span && least <= MAX_COMMANDS && are_writes(next, least - 1)).then_some(least);
        let is_possible = spans_from.is_some() || shares_slot? && items.is_none();
        let mut series = Self {
            front,
            spans_from,
            runs: Vec::new(),
            items,
            count: 0,
            keys: Vec::new(),
            bytes: 0,
        };
        (is_possible && series.add(plan, raw)).then_some(series)
    }

    /// Adds the next command if it fits.
    pub(crate) fn add(&mut self, plan: &Plan, raw: &RawCommand) -> bool {
        let bytes = self.bytes + raw.bytes();
        let fits = plan.has(Flags::GROUPED)
            && self.count < MAX_COMMANDS
            && bytes <= MAX_BYTES
            && if self.items.is_some() {
                self.add_item(plan).is_some()
            } else {
                self.add_to_run(plan, raw)
            };
        if fits {
            (self.count, self.bytes) = (self.count + 1, bytes);
        }
        fits
    }

    fn add_item(&mut self, plan: &Plan) -> Option<()> {
        let ([item], items) =
            (<[PutItem; 1]>::try_from(items_of(plan)?).ok()?, self.items.as_mut()?);
        (item.context.is_none() && !self.keys.contains(&item.key)).then(|| {
            self.keys.push(item.key.clone());
            items.push(item);
        })
    }

    fn add_to_run(&mut self, plan: &Plan, raw: &RawCommand) -> bool {
        let limits = &self.front.limits().data;
        let (before, mut slot, mut fits) = (self.keys.len(), None, true);
        plan.each_key(|key| {
            let own = SlotId::of(self.front, key);
            fits &= limits.check_key(key).is_ok() && *slot.get_or_insert(own.clone()) == own;
            self.keys.push(key.clone());
        });
        let keys = &self.keys[before..];
        match (slot.filter(|_| fits && self.keys.len() <= limits.batch_keys), self.runs.last_mut())
        {
            (Some(slot), Some(run)) if run.slot == slot => {
                run.commands.push(raw.clone());
                run.keys.extend_from_slice(keys);
            }
            (Some(slot), last) if last.is_none() || self.spans_from.is_some() => {
                self.runs.push(Run { slot, commands: vec![raw.clone()], keys: keys.to_vec() });
            }
            _ => {
                self.keys.truncate(before);
                return false;
            }
        }
        true
    }

    /// Replaces the plan of the first command with that of the series, and counts its commands.
    pub(crate) fn finish(self, first: &mut Plan) -> usize {
        let Self { spans_from, runs, items, count, keys, .. } = self;
        if count > 1 {
            let flags = Flags::WRITE | Flags::ONE_WRITE.when(runs.len() == 1);
            *first = Plan::on_keys(keys, flags, async move |db, _| {
                let parts = items.as_ref().map_or(runs.len(), Vec::len);
                if spans_from.is_some_and(|least| parts >= least) {
                    let context = CallContext { timeout: SPANNING_TIMEOUT, ..db.caller()?.context };
                    let result = match &items {
                        Some(items) => {
                            Box::pin(plain_series::run_together(db, context, items)).await
                        }
                        None => Box::pin(run_together(db, context, &runs)).await,
                    };
                    match result {
                        // One unavailable slot must not fail the commands on the others.
                        Err(error) if error.effect() == Effect::NotApplied => {}
                        replies => return replies.map(Reply::Each),
                    }
                }
                match items {
                    Some(items) => {
                        Ok(Reply::Each(Box::pin(plain_series::run_in_turn(db, items)).await))
                    }
                    None => run_in_turn(db, runs).await.map(Reply::Each),
                }
            });
        }
        count
    }
}

async fn run_in_turn(db: Db<'_>, runs: Vec<Run>) -> Result<Vec<Reply>> {
    let mut replies = Vec::new();
    for Run { commands, keys, .. } in runs {
        match db.run_commands(keys, &commands, true).await {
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

async fn run_together(db: Db<'_>, context: CallContext, runs: &[Run]) -> Result<Vec<Reply>> {
    let mut by_slot = BTreeMap::<&SlotId, Vec<&Run>>::new();
    runs.iter().for_each(|run| by_slot.entry(&run.slot).or_default().push(run));
    let parts = by_slot.values().map(|runs| {
        let keys = runs.iter().flat_map(|run| run.keys.iter().cloned()).collect();
        db.target()
            .transaction(keys, db.program_of(runs.iter().flat_map(|run| &run.commands)).finish())
    });
    let (parts, caller) = (Vec::from_iter(parts), db.caller()?);
    let outcomes = caller.transact_revising(context, parts, None).await?;
    let (mut outputs, mut replies) = (BTreeMap::new(), Vec::new());
    for (slot, outcome) in by_slot.into_keys().zip(outcomes) {
        outputs.insert(slot, program::output(outcome)?.unwrap_or_default().into_iter());
    }
    for slot in runs.iter().flat_map(|run| std::iter::repeat_n(&run.slot, run.commands.len())) {
        let reply = outputs.get_mut(slot).and_then(Iterator::next);
        replies.push(Reply::Encoded(reply.ok_or(CommandError::UnexpectedOutcome)?));
    }
    Ok(replies)
}
