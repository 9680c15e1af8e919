//! Shortens the contexts that puts return. `crates/crdt/src/shorten.rs` explains why that is safe.
//!
//! The local row is enough while only other keys are written in between. If other clients overwrite
//! the same key, a background task asks all replicas, and a later put applies its result. No put waits.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use meridian_crdt::{Context, Dot, DotSet, RowVersion, Shortening};
use meridian_store::Store;
use meridian_types::{ConflictPolicy, Millis, ReadClass, RowKey, TableName};
use xxhash_rust::xxh3::xxh3_64;

use super::survey::{Survey, Surveyor};
use crate::cluster::{ClusterView, TableRef};
use crate::env::{Env, Spawner, Striped, spawner};

/// A context with more gaps is compared with the local row.
const MAX_GAPS: usize = 16;

/// A context that is left with more gaps starts a task.
const MAX_CONTENDED_GAPS: usize = 32;

/// The most tasks and results in a stripe.
const MAX_TASKS: usize = 64;

/// A result that no put has taken for this long gives way to a new task.
const KEEP_MS: u64 = 5_000;

/// The time between a task without a result and the same client's next one.
const RETRY_MS: u64 = 1_000;

/// The pauses between the checks of one condition. A task ends without a result after the last.
const PAUSES_MS: [u64; 10] = [0, 20, 40, 60, 60, 80, 160, 320, 1_000, 4_000];

/// The shortening of one client's context.
pub(crate) struct Task {
    row: RowKey,
    /// The put that started it. The client's later contexts cover this dot.
    put: Dot,
    started: Millis,
    /// `None` within means that a replica is down or behind.
    result: OnceLock<Option<Shortening>>,
}

/// Computes the context that a put returns.
pub(crate) struct PutContexts {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) surveyor: Arc<Surveyor>,
    /// The oldest comes first.
    pub(crate) tasks: Striped<VecDeque<Arc<Task>>>,
}

impl PutContexts {
    /// Shortens `seen`, which is the context of a write together with its dot `put`.
    pub(crate) fn shorten(
        self: &Arc<Self>,
        table: &TableRef,
        key: &Bytes,
        put: Dot,
        seen: &mut Context,
    ) {
        if table.def.options.policy != ConflictPolicy::Siblings || is_short(seen, MAX_GAPS) {
            return;
        }
        // A task must not keep the request's buffer.
        let row = self.store.row_key(&table.def, Bytes::copy_from_slice(key));
        let Some(version) = self.read(&row) else { return };
        version.close_gaps(seen);
        if is_short(seen, MAX_CONTENDED_GAPS) {
            return;
        }
        let (mut tasks, now) = (self.tasks.lock(xxh3_64(key)), self.env.now());
        if let Some(at) = tasks.iter().position(|it| it.row == row && seen.contains(it.put)) {
            let Some(result) = tasks[at].result.get() else { return };
            result.iter().for_each(|shortening| shortening.apply(&version.row, seen));
            tasks.remove(at);
        }
        if tasks.len() >= MAX_TASKS
            && tasks
                .front()
                .is_some_and(|it| it.result.get().is_some() && now.since(it.started) > KEEP_MS)
        {
            tasks.pop_front();
        }
        let replicas = table.keyspace.placement.replicas(row.vnode);
        if is_short(seen, MAX_CONTENDED_GAPS)
            || tasks.len() >= MAX_TASKS
            || !replicas.all().iter().all(|node| self.cluster.is_alive(*node))
        {
            return;
        }
        let task = Arc::new(Task { row, put, started: now, result: OnceLock::new() });
        tasks.push_back(Arc::clone(&task));
        drop(tasks);
        let (table, seen) = (table.def.name.clone(), seen.clone());
        self.spawn(move |this| async move {
            let result = this.confirm(&table, &task.row, &seen).await;
            if result.is_none() {
                this.env.pause(RETRY_MS).await;
            }
            task.result.get_or_init(|| result);
        });
    }

    /// The local row, unless this replica's clock may have dots of rows that it has lost.
    fn read(&self, row: &RowKey) -> Option<RowVersion> {
        let is_intact = || self.store.standing(row.keyspace, row.vnode).answers(ReadClass::One);
        is_intact().then(|| self.store.read(row).ok()).flatten().filter(|_| is_intact())
    }

    /// The three steps that [`RowVersion::shortening`] requires.
    async fn confirm(&self, name: &TableName, row: &RowKey, seen: &Context) -> Option<Shortening> {
        let incarnations = || self.surveyor.incarnations(&*self.table(name, row)?, row.vnode);
        let before = incarnations()?;
        let Survey { anywhere, .. } = self.wait_for_all(name, row, seen.dots()).await?;
        let (shortening, clock) = self
            .wait_here(row, &anywhere)
            .await
            .map(|version| (version.shortening(seen), version.clock))?;
        self.wait_until_durable(name, row, clock.dots()).await?;
        // The first step did not wait for the disks, so a crash since then may have undone it.
        (incarnations()? == before).then_some(shortening)
    }

    /// The row's table with its present replicas.
    fn table(&self, name: &TableName, row: &RowKey) -> Option<Arc<TableRef>> {
        self.cluster.known_table(name).ok().filter(|it| it.def.id == row.table)
    }

    /// The first survey in which every replica has some dots.
    async fn wait_for_all(&self, name: &TableName, row: &RowKey, dots: &DotSet) -> Option<Survey> {
        for pause in PAUSES_MS {
            self.env.pause(pause).await;
            let (table, own) = (self.table(name, row)?, self.store.clock(row.keyspace, row.vnode));
            let survey = self.surveyor.survey(&table, row.vnode, own.dots()).await?;
            if dots.is_subset(&survey.everywhere) {
                return Some(survey);
            }
        }
        None
    }

    /// Waits until every replica has synced some dots.
    async fn wait_until_durable(
        &self,
        name: &TableName,
        row: &RowKey,
        dots: &DotSet,
    ) -> Option<()> {
        for pause in PAUSES_MS {
            self.env.pause(pause).await;
            let table = self.table(name, row)?;
            if self.surveyor.is_durable(&table, row.vnode, dots).await? {
                return Some(());
            }
        }
        None
    }

    /// The local row, once this replica has some dots.
    async fn wait_here(&self, row: &RowKey, dots: &DotSet) -> Option<RowVersion> {
        for pause in PAUSES_MS {
            self.env.pause(pause).await;
            if dots.is_subset(self.store.clock(row.keyspace, row.vnode).dots()) {
                return self.read(row).filter(|it| dots.is_subset(it.clock.dots()));
            }
        }
        None
    }
}

spawner!(PutContexts);

/// A prerequisite stands for many gaps, and is dropped by the same check.
fn is_short(seen: &Context, max_gaps: usize) -> bool {
    seen.gaps() <= max_gaps && seen.prerequisite().is_none()
}
