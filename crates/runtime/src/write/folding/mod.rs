//! Folds the writes that leave the history of a lattice table: when their time has passed (`aging`),
//! when a row has too many, and before a write to a full row. Until then, summaries spare readers
//! that history.
//!
//! Any replica may fold without coordination (`docs/internals/folding.md`).

mod aging;
mod compact;
mod select;
mod settle;
mod summaries;

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::sync::{Arc, Weak};
use std::task::Poll;

use bytes::Bytes;
use meridian_command::Transaction;
use meridian_coordinator::WritePlan;
use meridian_crdt::summary::Extent;
use meridian_crdt::typed::items::{self, Deleted, Position};
use meridian_crdt::{Context, Delta, DotSet, Fold, Row, RowVersion};
use meridian_service::RequestError;
use meridian_store::Store;
use meridian_types::{
    ConflictPolicy, ConsistencyLevel, Millis, Mutation, RowKey, RowName, TableId, broken, murmur3,
};

pub(crate) use self::aging::Aging;
use self::select::{History, Values};
use self::settle::Settlement;
pub(crate) use self::summaries::Summariser;
use super::group::Group;
use super::replicate::{LocalState, WriteCoordinator};
use super::survey::Surveyor;
use crate::cluster::{ClusterView, TableRef};
use crate::command::Resolver;
use crate::coordinate::Merger;
use crate::env::{Env, STRIPES, Spawner, Striped, spawner};
use crate::read::SiblingObserver;
use crate::replica::{Replica, is_lattice, open_item_context};

/// How long every replica holds a write before a background fold takes it.
const SETTLE_MS: u64 = 10_000;

/// A key that gains more bytes in that time waits only as long as it takes to gain these, but at least
/// [`MIN_SETTLE_MS`]. Its row would otherwise grow until each fold stalled its requests.
const SETTLE_BYTES: usize = 2 << 20;
const MIN_SETTLE_MS: u64 = 1_000;

/// Added at random to each wait, so that replicas rarely fold the same values.
const JITTER_MS: u64 = 4_000;

/// How far a background fold may postpone the expiry of a write.
const BACKGROUND_DELAY_MS: u64 = 1_000;

/// The most keys of one table with a task in a stripe. Others are found again by a later read or write.
const MAX_TASKS: usize = 4_096 / STRIPES;

/// How often a writer plans a fold whose inputs are replaced while it merges them.
const ATTEMPTS: usize = 3;

/// No reply waits for a fold, and a replica that misses it still has its inputs.
const LEVEL: ConsistencyLevel = ConsistencyLevel::One;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Task {
    Background,
    MakeRoom,
}

/// A row as a fold needs it.
struct Loaded {
    stored: RowVersion,
    /// What range tombstones hide of an item, and the parts that have expired.
    deleted: DotSet,
}

/// Replaces siblings by their merged value.
pub(crate) struct Folder {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) writes: Arc<WriteCoordinator>,
    pub(crate) resolver: Arc<Resolver>,
    pub(crate) merger: Arc<Merger>,
    pub(crate) surveyor: Arc<Surveyor>,
    pub(crate) tasks: Striped<BTreeSet<(Task, TableId, Bytes)>>,
}

impl Folder {
    /// The table's merge function, if it is a lattice.
    pub(super) fn lattice<'t>(&self, table: &'t TableRef) -> Option<&'t str> {
        let function = &table.def.options.merge.as_ref()?.function;
        is_lattice(&self.env, &self.store, &table.def).then_some(function)
    }

    /// What a table keeps now. Its history starts again with each change of its definition or
    /// its function, so that a wrong version folds nothing by age before it can be rolled back.
    fn history(&self, table: &TableRef) -> History {
        let (catalog, merge) = (self.store.catalog(), table.def.options.merge.as_ref());
        let active =
            merge.and_then(|it| catalog.function(&it.function)).map(|it| it.active.version);
        let changed = table.def.version.max(active.unwrap_or_default()).stamp.millis();
        let history_ms = table.settings.history_ms(&table.def.options);
        let since = Millis(self.env.wall().0.saturating_sub(history_ms));
        History {
            since: (changed <= since).then_some(since),
            bytes: usize::try_from(table.settings.history_bytes()).unwrap_or(usize::MAX),
            overhead: select::WRITE_OVERHEAD,
        }
    }

    /// Whether a row of a lattice, or its outline, shows that it needs no fold before a write.
    pub(super) async fn has_room(self: &Arc<Self>, table: &TableRef, name: &RowKey) -> bool {
        if self.lattice(table).is_none() {
            return false;
        }
        let Ok(extent) = self.replica.read_to_measure(name).await.map(|row| row.extent()) else {
            return false;
        };
        self.is_far_from_full(table, &name.key, extent)
    }

    /// As [`Self::has_room`], for a row that has been measured.
    pub(super) fn is_far_from_full(
        self: &Arc<Self>,
        table: &TableRef,
        key: &[u8],
        extent: Extent,
    ) -> bool {
        Arc::clone(self).note_siblings(table, key, extent);
        !self.history(table).may_be_full(extent)
    }

    /// The current definition of a row's table, if this node can fold the row.
    fn table_of(&self, name: &RowKey) -> Option<Arc<TableRef>> {
        let def = self.store.table(name.table).filter(|def| def.options.merge.is_some())?;
        let table = Arc::clone(self.cluster.catalog().table(&def.name)?);
        let is_replica = table.keyspace.placement.replicas(name.vnode).contains(self.env.id());
        let is_current = table.def.id == name.table && !self.env.is_stopping();
        (is_replica && is_current && self.lattice(&table).is_some()).then_some(table)
    }

    /// Whether the caller may start this task. It must call [`Self::end`] afterwards.
    fn begin(&self, task: Task, name: &RowKey) -> bool {
        if self.table_of(name).is_none() {
            return false;
        }
        let mut tasks = self.tasks.lock(murmur3::x64_128(&name.key));
        // Waiting background tasks must not keep a full row from being folded.
        let limit = if task == Task::Background { MAX_TASKS / 2 } else { MAX_TASKS };
        let new = (task, name.table, name.key.clone());
        // A table's own tasks count twice, so that one with a slow function leaves room for others.
        let own = || tasks.iter().filter(|(_, table, _)| *table == name.table).count();
        !tasks.contains(&new) && tasks.len() + own() < 2 * limit && tasks.insert(new)
    }

    fn end(&self, task: Task, name: RowKey) {
        self.tasks.lock(murmur3::x64_128(&name.key)).remove(&(task, name.table, name.key));
    }

    /// Checks a row for a logged write, whose coordinator may not be a replica.
    pub(crate) fn note_logged_write(self: &Arc<Self>, name: &RowKey) {
        if self.begin(Task::MakeRoom, name) {
            let name = name.clone();
            self.spawn(|this| async move {
                let nothing = Context::default();
                unless_set_aside(&this.store, &name, this.make_room(&name, &nothing)).await;
                this.end(Task::MakeRoom, name);
            });
        }
    }

    /// The rows of a lattice to which a transaction adds items' values, with what each write replaces.
    pub(crate) fn written_items(&self, transaction: &Transaction) -> Vec<(RowKey, Context)> {
        let table = self.cluster.catalog().table(&transaction.table).cloned();
        let Some(table) = table.filter(|it| self.lattice(it).is_some()) else { return Vec::new() };
        // The evaluation reports invalid writes.
        let writes = transaction.program.written_items().into_iter();
        let puts = writes.filter(|(_, it)| it.value().is_some() && it.if_version.is_none());
        let rows = puts.filter_map(|(partition, put)| {
            let item = (table.def.id, &partition[..], &put.sort_key[..]);
            let replaced = put
                .context
                .as_ref()
                .map(|it| open_item_context(self.resolver.token_key(), item, it));
            let name = items::row_name(table.item_policy?, partition, &put.sort_key);
            Some((
                self.store.row_key(&table.def, name),
                replaced.transpose().ok()?.unwrap_or_default(),
            ))
        });
        rows.collect()
    }

    /// Waits for the summaries that are being made of a transaction's items, and folds the full ones.
    pub(crate) async fn prepare_items(
        self: &Arc<Self>,
        deadline: Millis,
        transaction: &Transaction,
    ) -> Result<(), RequestError> {
        let Some(table) = self.cluster.catalog().table(&transaction.table).cloned() else {
            return Ok(());
        };
        for partition in &transaction.keys {
            let prefix = || self.store.row_key(&table.def, RowName::join(partition, b""));
            if let Some(pending) = self.replica.summaries.pending_under(prefix, &self.env) {
                pending.wait(&self.env).await;
            }
        }
        for (name, replaced) in self.written_items(transaction) {
            if !self.has_room(&table, &name).await {
                self.merger.within(&table.def, deadline, self.make_room(&name, &replaced)).await?;
            }
        }
        Ok(())
    }

    fn load(&self, table: &TableRef, name: &RowKey) -> Option<(Loaded, Values)> {
        let (stored, mut deleted) = (self.store.read(name).ok()?, DotSet::default());
        if table.item_policy.is_some() && stored.row.entries().len() > 1 {
            deleted = hidden_of_item(&self.store, name)?;
        }
        if !stored.row.parts_ended_by(self.env.wall()).is_empty() {
            // A longer renewal may still be on its way.
            let closed = self.surveyor.exchanged_until(table).0.saturating_sub(SETTLE_MS);
            deleted.union_with(&stored.row.parts_ended_by(Millis(closed)));
        }
        let values = Values::of(&stored.row, &deleted, self.env.wall());
        Some((Loaded { stored, deleted }, values))
    }

    /// The reference is weak so that a waiting task does not keep a stopped node's store open.
    async fn fold_until_quiet(folder: Weak<Self>, name: RowKey) {
        let (mut settlement, mut is_due) = (Settlement::default(), true);
        while let Some(this) = folder.upgrade() {
            // The task ends after its pause, or every read of a large row could start another.
            if !is_due {
                return this.end(Task::Background, name);
            }
            let mut delay = SETTLE_MS + this.env.random() % JITTER_MS;
            let pass = this.fold_settled(&name, &mut settlement, &mut delay);
            is_due = unless_set_aside(&this.store, &name, pass).await.flatten().is_some();
            let wait = this.env.sleep(this.env.now().plus(delay));
            drop(this);
            wait.await;
        }
    }

    /// Runs one background pass, and may shorten the `delay` before the next. `None` means that
    /// another would be useless.
    async fn fold_settled(
        self: &Arc<Self>,
        name: &RowKey,
        settlement: &mut Settlement,
        delay: &mut u64,
    ) -> Option<()> {
        let table = self.table_of(name)?;
        // Writes that only age are left to `aging`, which folds a busy key less often.
        let by_size = History { since: None, ..self.history(&table) };
        self.load(&table, name)?.1.leaving(&by_size, None)?;
        let clock = self.store.clock(table.keyspace.def.id, name.vnode);
        let survey = self.surveyor.survey(&table, name.vnode, clock.dots()).await;
        // Writers do not wait for this fold. The store discards it if they fold an input first.
        let _one_at_a_time = self.merger.lock_folds(self.lattice(&table)?).await;
        let (mut row, before) = self.load(&table, name)?;
        let (now, replicas) = (self.env.wall(), table.keyspace.placement.replicas(name.vnode));
        let history = self.history(&table);
        // One replica is enough to hurry, and nothing settles while another is unreachable.
        let hurries = survey.is_some() && replicas.all().iter().min() == Some(&self.env.id());
        let pause = before.time_to_gain(SETTLE_BYTES, &history, now).filter(|_| hurries);
        let settled = settlement.advance(survey, row.stored.clock.dots());
        let leaving =
            before.leaving(&history, (!broken(Mutation::FoldUnsettled)).then_some(settled));
        let is_current =
            self.fold((&table, name), &mut row, leaving.as_slice(), Task::Background).await;
        // The merge may fail, or the deadlines may be too far apart.
        let is_unchanged = || self.load(&table, name).is_none_or(|it| it.1.dots() == before.dots());
        let is_stuck = is_current && leaving == before.leaving(&history, None) && is_unchanged();
        let pause = pause.filter(|it| *it < SETTLE_MS);
        (!is_stuck).then(|| *delay = pause.map_or(*delay, |it| it.max(MIN_SETTLE_MS)))
    }

    /// Folds the older values of a full row, except those that the next write replaces. Returns the
    /// resulting row, or `None` if this node cannot fold it.
    pub(super) async fn make_room(
        self: &Arc<Self>,
        name: &RowKey,
        replaced: &Context,
    ) -> Option<Row> {
        let table = self.table_of(name)?;
        let (mut exclusive, mut attempts) = (None, 0);
        loop {
            let (mut row, values) = self.load(&table, name)?;
            Arc::clone(self).note_siblings(&table, &name.key, row.stored.row.extent());
            let history = self.history(&table);
            let chosen =
                values.overflow(replaced, &history, || self.surveyor.exchanged_until(&table));
            if chosen.is_empty() || attempts == ATTEMPTS {
                return Some(row.stored.row);
            }
            if exclusive.is_none() {
                // Another writer may fold the row meanwhile, so it is read again.
                exclusive = Some(self.merger.lock_row(name.table, &name.key).await);
            } else if self.fold((&table, name), &mut row, &chosen, Task::MakeRoom).await {
                return Some(row.stored.row);
            } else {
                attempts += 1;
            }
        }
    }

    /// Folds each chosen group, also in `stored`. Returns false if that version was outdated.
    async fn fold(
        self: &Arc<Self>,
        (table, name): (&TableRef, &RowKey),
        Loaded { stored, deleted }: &mut Loaded,
        chosen: &[Context],
        task: Task,
    ) -> bool {
        let max_delay_ms = if task == Task::Background { BACKGROUND_DELAY_MS } else { u64::MAX };
        let folds =
            chosen.iter().flat_map(|it| stored.plan_folds(it, max_delay_ms, self.env.wall()));
        let folds = Vec::from_iter(folds.map(|fold| fold.hiding(deleted)));
        for fold in folds {
            match self.write(table, name, fold, task).await {
                Ok(deltas) if deltas.is_empty() => return false,
                Ok(deltas) => {
                    for delta in deltas {
                        stored.row.apply_keeping_context(ConflictPolicy::Siblings, delta);
                    }
                }
                // The siblings stay, and reads report a failing merge.
                Err(error) => {
                    tracing::debug!(table = %table.def.name, %error, "cannot fold siblings");
                }
            }
        }
        true
    }

    /// Merges, stores and starts to replicate one fold. An outdated fold has no deltas.
    async fn write(
        self: &Arc<Self>,
        table: &TableRef,
        name: &RowKey,
        fold: Fold,
        task: Task,
    ) -> Result<Vec<Delta>, RequestError> {
        let Some(function) = self.lattice(table) else { return Ok(Vec::new()) };
        let not_merged = |why| RequestError::NotMerged { function: function.to_owned(), why };
        let active = || self.store.catalog().function(function).map(|it| it.active.clone());
        let version = active();
        let merged = match <[Bytes; 1]>::try_from(fold.values()) {
            Ok([only]) => Ok(only),
            Err(values) => self.merger.merge(function, values).await,
        };
        let mut merged = merged.map_err(|fault| not_merged(fault.to_string()))?;
        // Another version may have been promoted meanwhile, and made this value.
        if self.lattice(table).is_none() || active() != version {
            return Ok(Vec::new());
        }
        let fold = fold.made_by(version.map(|it| it.module.id));
        let limits = &self.env.options().limits;
        // Compaction is slow, so a writer waits for it only if the fold would otherwise fail.
        if task == Task::Background || limits.check_value(merged.len()).is_err() {
            merged = self.compact((table, &name.key), function, merged).await;
        }
        limits.check_value(merged.len())?;
        let (dc, replicas) = (self.env.dc(), table.keyspace.placement.replicas(name.vnode));
        let alive = |node| self.cluster.is_alive(node);
        let plan =
            WritePlan::new(LEVEL, dc, self.env.id(), replicas, alive, self.cluster.topology())?;
        let minted =
            self.store.mint_fold(name, (&fold, merged), plan.epochs.of(dc), self.env.wall());
        let (deltas, commit) = minted.map_err(|error| self.replica.request_error(&error, LEVEL))?;
        let writes = deltas.iter().map(|delta| (name.clone(), delta.clone())).collect();
        let group = Group { writes, write_id: None };
        if let Some(group) = group.deltas() {
            // Nobody waits for the result. Hints and repair deliver the fold where this fails.
            self.writes.replicate(&self.env.new_call(), group, LocalState::Stored { plan, commit });
        }
        Ok(deltas)
    }
}

/// Runs background work on one row, unless the row is set aside. A panic sets it aside, and one in
/// a job that the work has started does not stop the node either.
async fn unless_set_aside<T>(
    store: &Store,
    name: &RowKey,
    work: impl Future<Output = T>,
) -> Option<T> {
    let (mut work, task) = (Box::pin(work), meridian_telemetry::Task::isolated("row upkeep"));
    poll_fn(|context| {
        let step = store.unless_set_aside(name, || task.enter(|| work.as_mut().poll(context)));
        step.map_or(Poll::Ready(None), |step| step.map(Some))
    })
    .await
}

/// What this replica's range tombstones hide of an item.
fn hidden_of_item(store: &Store, name: &RowKey) -> Option<DotSet> {
    let (partition, sort_key) = items::split_name(&name.key)?;
    let first = RowKey { key: RowName::join(&partition, &Position::Deleted.encoded()), ..*name };
    Some(Deleted::of(&store.read(&first).ok()?.row).ok()?.at(&sort_key))
}

impl SiblingObserver for Folder {
    /// Schedules background folds for a row whose writes exceed the history's bytes.
    fn note_siblings(self: Arc<Self>, table: &TableRef, key: &[u8], extent: Extent) {
        if !self.history(table).may_overflow(extent) {
            return;
        }
        let name = self.store.row_key(&table.def, Bytes::copy_from_slice(key));
        if self.begin(Task::Background, &name) {
            self.spawn(|this| Self::fold_until_quiet(Arc::downgrade(&this), name));
        }
    }
}

spawner!(Folder);
