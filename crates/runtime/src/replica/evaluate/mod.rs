//! Runs transactions on this replica's rows.
//!
//! The pure evaluator runs on a slot transaction of the store, under the vnode lock.

mod batch;
mod bounded;
mod footprint;
mod holds;
mod index_limit;
mod interpreters;
mod items;
mod merged;
mod observed;
mod propose;
mod retry;
mod shares;
mod snapshot;
mod stage;
mod trial;
mod wanted;

use std::sync::Arc;

use meridian_command::Transaction;
use meridian_crdt::{Delta, VnodeClock};
use meridian_evaluator::{Evaluation, Preparation, Settings, Snapshot, Stop, Write, write_one_row};
use meridian_service::{
    Effect, Interpreter, KeyOutcome, KeyVersion, ReadKey, RequestError, Results, TransactionOutcome,
};
use meridian_store::{Commit, SlotKey, SlotWrite, Store};
use meridian_types::{
    ConsistencyLevel, Epoch, Millis, ReadClass, RowKey, TableId, TableName, VnodeId,
};
use meridian_wire::replica::encode_reply;

pub(crate) use self::footprint::{Footprint, keys_of};
use self::holds::KeyHolds;
pub(crate) use self::holds::{Hold, Release, held_unit};
use self::interpreters::Interpreters;
pub(crate) use self::items::open_item_context;
pub(crate) use self::merged::merged_items;
pub(crate) use self::observed::Observed;
pub(crate) use self::retry::{
    earlier_reply, is_final_and_empty, is_repeatable, needs_receipt, reply_lost, saved_reply,
};
use self::shares::ShareRequests;
pub(crate) use self::shares::{ShareRequest, has_settled_datacenters};
use self::snapshot::SlotSnapshot;
pub(crate) use self::trial::trial_of;
pub(crate) use self::wanted::{WantedRows, wanted_by, wanted_by_read};
use super::{EarlierParts, Place, Replica};
use crate::cluster::TableRef;
use crate::env::{Env, invalid};

/// How often one request prepares a collection before it gives up. Each attempt prepares one.
const MAX_PREPARATIONS: usize = 64;

/// A transaction that has run on this replica.
#[derive(Debug)]
pub(crate) struct Evaluated {
    /// The result for the client, without a session token. An error means that this is a retry of
    /// an applied write whose reply this replica does not know; still replicate the group.
    pub(crate) outcome: Result<TransactionOutcome, RequestError>,
    /// The deltas in dot order. Empty if nothing was written.
    pub(crate) group: Vec<(RowKey, Delta)>,
    /// Must settle before the group or the outcome leaves this node. It covers what was read, too.
    pub(crate) commit: Commit,
    /// The vnode's clock when the program ran, with the group's dots.
    pub(crate) clock: Arc<VnodeClock>,
    /// Whether an earlier attempt with the same write ID wrote the group.
    pub(crate) retried: bool,
}

/// A read of one key from one state of this replica.
#[derive(Debug)]
pub(crate) struct LocalRead {
    /// What the rows show. An error, such as a wrong type, is an answer as well.
    pub(crate) outcome: Result<KeyOutcome, RequestError>,
    /// Settles when everything that was read is committed.
    pub(crate) commit: Commit,
    /// The vnode's clock at the time of the read.
    pub(crate) clock: Arc<VnodeClock>,
    /// The rows behind the outcome.
    pub(crate) observed: Observed,
}

/// The result of one attempt to evaluate.
#[derive(Debug)]
pub(crate) enum Attempt<T = Evaluated> {
    Done(T),
    /// Nothing was written. Call [`Evaluator::prepare`], then try again.
    NeedsIndex(Box<Preparation>),
    /// Nothing was written, because a staged part holds a key. Wait, then try again.
    Held(Release),
}

impl<T> Attempt<T> {
    pub(crate) fn map<U>(self, convert: impl FnOnce(T) -> U) -> Attempt<U> {
        match self {
            Self::Done(done) => Attempt::Done(convert(done)),
            Self::NeedsIndex(index) => Attempt::NeedsIndex(index),
            Self::Held(release) => Attempt::Held(release),
        }
    }
}

/// A program that has run and whose deltas are not stored yet.
struct Uncommitted {
    /// `None` if a watched key had changed.
    results: Option<Results>,
    writes: Vec<SlotWrite>,
    /// Whether each of the transaction's keys exists afterwards, if versions were requested.
    exist: Vec<bool>,
}

/// Evaluates transactions and reads on typed tables.
pub(crate) struct Evaluator {
    env: Arc<Env>,
    store: Store,
    replica: Arc<Replica>,
    holds: Arc<KeyHolds>,
    interpreters: Arc<Interpreters>,
    /// What the bounded counters that were decremented here want of other datacenters.
    pub(crate) share_requests: ShareRequests,
}

impl Evaluator {
    pub(crate) fn new(env: Arc<Env>, store: Store, replica: Arc<Replica>) -> Self {
        let interpreters = Arc::new(Interpreters::new(&replica));
        let partitioner = replica.cluster.topology().partitioner();
        let holds =
            Arc::new(KeyHolds::new(Arc::clone(&env), partitioner, Arc::clone(&interpreters)));
        Self { env, store, replica, holds, interpreters, share_requests: ShareRequests::default() }
    }

    /// The keys that staged parts hold.
    pub(crate) const fn holds(&self) -> &Arc<KeyHolds> {
        &self.holds
    }

    /// The staged parts that a read-only transaction must wait for, if any.
    pub(crate) fn parts_before(
        &self,
        place: Place,
        (table, read): (TableId, &Transaction),
        class: ReadClass,
    ) -> Option<EarlierParts> {
        let unapplied = &self.replica.unapplied;
        let footprint = unapplied.has_any().then(|| self.holds.footprint(table, read))?;
        unapplied.among(place..=place, class, |hold| footprint.conflicts_with(hold))
    }

    /// Installs the interpreter for [`meridian_service::Program::Commands`].
    pub(crate) fn set_interpreter(&self, interpreter: Arc<dyn Interpreter>) {
        self.interpreters.set_listener(interpreter);
    }

    /// Runs a transaction and stores its deltas in one WAL batch. An error has written nothing,
    /// unless it says otherwise. `epoch` is the layout that the caller planned with. If the transaction
    /// `overtakes` undecided ones, its increments cannot continue their totals.
    pub(crate) fn evaluate(
        &self,
        (table, vnode): (&TableRef, VnodeId),
        transaction: &Transaction,
        epoch: Option<Epoch>,
        overtakes: bool,
    ) -> Result<Attempt, RequestError> {
        let Some(first) = transaction.keys.first() else {
            return Err(invalid("keys", "a transaction needs at least one key"));
        };
        let (level, now) = (transaction.consistency, self.env.wall());
        self.with_snapshot(table, (vnode, level), epoch, now, |snapshot| {
            if !transaction.read_only
                && let Some(release) = self.holds.blocker(table, transaction)
            {
                return Ok(Attempt::Held(release));
            }
            if let Some(retried) = retry::earlier_attempt(snapshot, transaction)? {
                return Ok(Attempt::Done(retried));
            }
            let mut settings = self.settings((table, &transaction.table), level, now);
            settings.read_only = transaction.read_only;
            settings.lane = overtakes.into();
            let uncommitted = self.run(snapshot, settings, transaction)?;
            commit(snapshot, transaction, first, uncommitted)
                .map(Attempt::Done)
                .map_err(Stop::Aborted)
        })
    }

    /// Reads a key from one state of this replica. Keys expire by `now`.
    pub(crate) fn read(
        &self,
        table: &TableRef,
        read: &ReadKey,
        now: Millis,
    ) -> Result<Attempt<LocalRead>, RequestError> {
        self.read_observed((table, self.store.vnode_of(&read.key)), read, now, None)
    }

    /// As [`Self::read`], and adds the rows to `observed`.
    pub(crate) fn read_observed(
        &self,
        (table, vnode): (&TableRef, VnodeId),
        read: &ReadKey,
        now: Millis,
        observed: Option<Observed>,
    ) -> Result<Attempt<LocalRead>, RequestError> {
        self.with_snapshot(table, (vnode, read.consistency), None, now, |snapshot| {
            let settings = self.settings((table, &read.table), read.consistency, now);
            snapshot.observed = observed.map(Into::into);
            let outcome = match Evaluation::new(snapshot, settings).read(read) {
                Ok(outcome) => Ok(outcome),
                Err(Stop::Failed(error)) => Err(error),
                Err(stop) => return Err(stop),
            };
            let observed = snapshot.observed.take().unwrap_or_default().into_inner();
            let slot = &mut *snapshot.slot;
            slot.count_read(&read.key);
            Ok(Attempt::Done(LocalRead {
                outcome,
                commit: slot.last_commit(false),
                clock: slot.clock().clone(),
                observed,
            }))
        })
    }

    /// Counts or indexes a large collection on the blocking pool. `attempts` is the number of
    /// preparations that the request has already made.
    pub(crate) async fn prepare(
        &self,
        table: &TableRef,
        preparation: Box<Preparation>,
        attempts: usize,
    ) -> Result<(), RequestError> {
        if attempts >= MAX_PREPARATIONS {
            let queue = "sets whose members are taken at the same time";
            return Err(RequestError::Overloaded { queue, limit: MAX_PREPARATIONS });
        }
        let Preparation { key, kind, selection, .. } = *preparation;
        let arranged = self.replica.arrange(&table.def, &key, kind, selection).await;
        arranged
            .map_err(|it| RequestError::Storage { why: it.to_string(), effect: Effect::NotApplied })
    }

    /// Locks a vnode for the duration of `body`.
    fn with_snapshot<T>(
        &self,
        table: &TableRef,
        (vnode, level): (VnodeId, ConsistencyLevel),
        epoch: Option<Epoch>,
        now: Millis,
        body: impl FnOnce(&mut SlotSnapshot<'_, '_>) -> Result<Attempt<T>, Stop>,
    ) -> Result<Attempt<T>, RequestError> {
        let place = (table.def.id, vnode);
        let done = self.store.with_slot(place, epoch, now, |slot| {
            body(&mut SlotSnapshot {
                slot,
                evaluator: self,
                table,
                level,
                observed: None,
                read_entries: None,
            })
        });
        match done.map_err(|error| self.replica.request_error(&error, level))? {
            Ok(attempt) => Ok(attempt),
            Err(Stop::Needs(preparation)) => Ok(Attempt::NeedsIndex(preparation)),
            Err(stop) => Err(stop.into_error()),
        }
    }

    fn settings<'a>(
        &self,
        (table, name): (&TableRef, &'a TableName),
        level: ConsistencyLevel,
        now: Millis,
    ) -> Settings<'a> {
        let mut settings = Settings::new(name, now);
        settings.is_unconfirmed = ReadClass::of(level) == ReadClass::One;
        settings.is_ordered = is_ordered(level);
        settings.limits = self.env.options().limits;
        let uncached_rows = self.env.options().store.counted_anew;
        settings.uncached_rows = usize::try_from(uncached_rows).unwrap_or(usize::MAX);
        settings.default_expiry = table.def.options.default_end(now);
        settings
    }

    /// Checks the watched keys and runs the program, without storing anything.
    fn run(
        &self,
        snapshot: &mut SlotSnapshot<'_, '_>,
        settings: Settings<'_>,
        transaction: &Transaction,
    ) -> Result<Uncommitted, Stop> {
        let is_unchanged = is_unchanged(snapshot, settings, transaction)?;
        if is_unchanged
            && !transaction.with_versions
            && let Some(commands) = transaction.program.key_commands()
            && let Some((results, writes)) = write_one_row(snapshot, &settings, commands)
        {
            return Ok(Uncommitted {
                results: Some(results),
                writes: writes_of(writes),
                exist: Vec::new(),
            });
        }
        let mut evaluation = Evaluation::new(snapshot, settings);
        evaluation.set_account(transaction.account.clone());
        let run = || self.interpreters.run(&mut evaluation, &transaction.program);
        let results = is_unchanged.then(run).transpose()?;
        let versioned = transaction.keys.iter().filter(|_| transaction.with_versions);
        let exist = versioned.map(|key| evaluation.exists(key)).collect::<Result<_, _>>()?;
        Ok(Uncommitted { results, writes: writes_of(evaluation.finish()), exist })
    }
}

/// Whether any two acknowledged writes at this level share a replica.
pub(crate) const fn is_ordered(level: ConsistencyLevel) -> bool {
    use ConsistencyLevel::{All, EachQuorum, LocalQuorum, Quorum};
    matches!(level, LocalQuorum | EachQuorum | Quorum | All)
}

/// Whether the watched keys still have their versions.
fn is_unchanged(
    snapshot: &mut SlotSnapshot<'_, '_>,
    settings: Settings<'_>,
    transaction: &Transaction,
) -> Result<bool, Stop> {
    let mut is_unchanged = true;
    for (key, expected) in &transaction.watched {
        let exists = Evaluation::new(snapshot, settings).exists(key)?;
        is_unchanged &= snapshot.version(key, exists).map_err(Stop::Failed)? == *expected;
    }
    Ok(is_unchanged)
}

fn writes_of(writes: Vec<Write<SlotKey>>) -> Vec<SlotWrite> {
    let write = |Write { key, name, delta, stored, .. }| SlotWrite { key, name, delta, stored };
    writes.into_iter().map(write).collect()
}

/// A program that has run, with deltas that are not stored yet.
fn unstored(
    snapshot: &SlotSnapshot<'_, '_>,
    results: Option<Results>,
    group: Vec<(RowKey, Delta)>,
) -> Evaluated {
    let stamp = group.iter().map(|(_, delta)| delta.entry.stamp).max().unwrap_or_default();
    let outcome = Ok(TransactionOutcome { results, stamp, ..TransactionOutcome::default() });
    let (commit, clock) = (snapshot.slot.last_commit(false), snapshot.slot.clock().clone());
    Evaluated { outcome, group, commit, clock, retried: false }
}

/// Stores the deltas of a program, and remembers them for retries. `first` is its first key.
fn commit(
    snapshot: &mut SlotSnapshot<'_, '_>,
    transaction: &Transaction,
    first: &[u8],
    Uncommitted { results, writes, exist }: Uncommitted,
) -> Result<Evaluated, RequestError> {
    let stamp = writes.iter().map(|it| it.delta.entry.stamp).max().unwrap_or_default();
    let mut outcome = TransactionOutcome { results, stamp, ..TransactionOutcome::default() };
    let group = match transaction.write_id.filter(|id| !id.is_internal()) {
        Some(id) => {
            // The keys get their versions only with the commit, so a retry gets outdated ones.
            let versions = vec![KeyVersion(0); exist.len()];
            let reply = encode_reply(TransactionOutcome { versions, ..outcome.clone() });
            let first = snapshot.locate(first)?;
            snapshot.slot.commit_with_receipt(writes, (id, &first), &reply)
        }
        None => snapshot.slot.commit(writes),
    };
    let group = group.map_err(|error| snapshot.error(&error))?;
    // These keys were located before the commit, so this cannot fail.
    let versions = transaction.keys.iter().zip(exist);
    let versions = versions.map(|(key, exists)| snapshot.version(key, exists));
    outcome.versions = versions.collect::<Result<_, _>>()?;
    match transaction.write_id {
        _ if group.is_empty() => snapshot.slot.count_read(first),
        Some(id) => {
            let (first, reply) = (snapshot.locate(first)?, saved_reply(&outcome));
            snapshot.slot.remember((id, &first), &group, reply);
        }
        None => {}
    }
    let slot = &*snapshot.slot;
    let (commit, clock) = (slot.last_commit(!group.is_empty()), slot.clock().clone());
    Ok(Evaluated { outcome: Ok(outcome), group, commit, clock, retried: false })
}
