//! Ends the history of every key on time, whether or not anybody uses the key.
//!
//! The store's due index names the rows. Their writes are old, so one [`Settlement`] of a vnode
//! serves all its rows, and a pass asks the other replicas only if it finds a write beyond that.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures::stream::{self, FuturesUnordered, StreamExt};
use meridian_store::{AgedPage, AgedRow, AgedSearch, Store, StoreError};
use meridian_types::{Millis, Mutation, NodeId, TableId, VnodeId, broken};

use super::settle::Settlement;
use super::{Folder, SETTLE_MS, Task, unless_set_aside};
use crate::cluster::{ClusterView, TableRef};
use crate::env::{Env, Health, Spawner, spawner};

/// The pause between two passes over a table.
const PASS_MS: u64 = 2_500;

/// One replica of each vnode folds. Each of the others waits this much longer than the one before
/// it, and then normally finds nothing to do. Concurrent folds would leave two values again.
const GRACE_MS: u64 = 60_000;

/// How long after its next history a row is tried again, if its values did not fold.
const RETRY_MS: u64 = 600_000;

const SURVEYS_AT_ONCE: usize = 16;

/// What the passes over one table have learned of a vnode.
#[derive(Default)]
struct Surveyed {
    settlement: Settlement,
    /// The earliest time for the next survey.
    next: Millis,
}

type Vnodes = BTreeMap<VnodeId, Surveyed>;

/// Folds the writes that have outlived their table's history.
pub(crate) struct Aging {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) health: Arc<Health>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) folder: Arc<Folder>,
}

impl Aging {
    /// Runs for as long as the node does. Tables do not wait for each other's merge functions.
    pub(crate) async fn run(self: Arc<Self>) {
        let (mut followed, mut running) = (BTreeSet::new(), FuturesUnordered::new());
        let mut is_first = true;
        loop {
            for table in self.store.catalog().tables() {
                // A table may have lost its function while this node was down.
                if (is_first || table.options.merge.is_some()) && followed.insert(table.id) {
                    running.push(self.follow(table.id));
                }
            }
            is_first = false;
            let mut round = Box::pin(self.cluster.pause_routine(PASS_MS));
            loop {
                tokio::select! {
                    biased;
                    Some(table) = running.next() => followed.remove(&table),
                    () = &mut round => break,
                };
            }
        }
    }

    /// Passes over a table until it is dropped or has no merge function.
    async fn follow(self: &Arc<Self>, id: TableId) -> TableId {
        let mut vnodes = Vnodes::new();
        while let Some(table) = self.current(id) {
            match self.pass(&table, &mut vnodes).await {
                Ok(()) if table.def.options.merge.is_none() => break,
                Ok(()) => {}
                Err(error) => self.health.note_storage_error(&error),
            }
            self.cluster.pause_routine(PASS_MS).await;
        }
        id
    }

    fn current(&self, id: TableId) -> Option<Arc<TableRef>> {
        let table = self.cluster.catalog().table(&self.store.table(id)?.name).cloned();
        table.filter(|it| it.def.id == id && !self.env.is_stopping())
    }

    async fn pass(
        self: &Arc<Self>,
        table: &Arc<TableRef>,
        vnodes: &mut Vnodes,
    ) -> Result<(), StoreError> {
        let (id, is_folded) = (table.def.id, self.folder.lattice(table).is_some());
        let noted = self.off_thread(move |this| this.store.set_folded(id, is_folded));
        noted.await.unwrap_or(Ok(()))?;
        let since = self.folder.history(table).since.filter(|_| is_folded);
        let (mut next, mut is_idle) = ((since.is_some() || !is_folded).then(Bytes::new), true);
        while let Some(from) = next {
            let (began, table) = (self.env.now(), Arc::clone(table));
            let shared = Arc::clone(&table);
            let page = self.off_thread(move |this| {
                let delay_ms = &|vnode| this.delay_ms(&shared, vnode);
                this.store.aged_rows(&AgedSearch { table: id, since, from: &from, delay_ms })
            });
            let AgedPage { rows, next: rest } =
                page.await.unwrap_or_else(|_| Ok(<_>::default()))?;
            let mut unsettled = BTreeSet::new();
            for row in &rows {
                let vnode = vnodes.entry(row.name.vnode).or_default();
                let folded = unless_set_aside(&self.store, &row.name, self.fold(row, vnode)).await;
                if folded.transpose()? == Some(false) {
                    unsettled.insert(row.name.vnode);
                }
            }
            (next, is_idle) = (rest, is_idle && rows.is_empty());
            let worked_ms = self.env.now().since(began);
            self.survey(&table, &unsettled, vnodes).await;
            // It takes at most half of a thread.
            self.env.pause(worked_ms.max(1)).await;
        }
        if is_idle {
            vnodes.retain(|_, it| self.env.now() < it.next.plus(GRACE_MS));
        }
        Ok(())
    }

    /// How long to leave a vnode's rows to other replicas. Nothing settles while one is unreachable.
    fn delay_ms(&self, table: &TableRef, vnode: VnodeId) -> Option<u64> {
        let (me, replicas) = (self.env.id(), table.keyspace.placement.replicas(vnode));
        if !replicas.contains(me) {
            return Some(0);
        }
        let rank = replicas.all().iter().filter(|node| **node < me).count();
        let turn = (rank + vnode.0 as usize) % replicas.all().len();
        let is_reachable = |node: &NodeId| *node == me || self.cluster.is_alive(*node);
        replicas.all().iter().all(is_reachable).then_some(turn as u64 * GRACE_MS)
    }

    /// Folds the aged writes of a row. Returns false if some of them have not settled.
    async fn fold(&self, aged: &AgedRow, vnode: &Surveyed) -> Result<bool, StoreError> {
        let (folder, name) = (&self.folder, &aged.name);
        let later = Some(self.env.wall().plus(RETRY_MS));
        let pass_for_now = || {
            let clock = self.store.clock(name.keyspace, name.vnode);
            self.store.pass_aged_row(aged, &clock, later).map(|()| true)
        };
        let Some(table) = folder.table_of(name) else { return pass_for_now() };
        let Some(function) = folder.lattice(&table) else { return Ok(true) };
        let _one_at_a_time = folder.merger.lock_folds(function).await;
        let Some((mut row, values)) = folder.load(&table, name) else { return pass_for_now() };
        let mut history = folder.history(&table);
        history.since = history.since.min(Some(aged.since));
        let Some(all) = values.leaving(&history, None) else {
            // A change of the table has just restarted its history.
            if history.since.is_some() {
                self.store.pass_aged_row(aged, &row.stored.clock, None)?;
            }
            return Ok(true);
        };
        let settled = (!broken(Mutation::FoldUnsettled)).then(|| vnode.settlement.settled());
        let leaving = values.leaving(&history, settled);
        let is_current =
            folder.fold((&table, name), &mut row, leaving.as_slice(), Task::Background).await;
        if leaving != Some(all) {
            return Ok(false);
        }
        // The merge may fail, or the deadlines may be too far apart.
        let is_unchanged = folder.load(&table, name).is_none_or(|it| it.1.dots() == values.dots());
        if is_current && is_unchanged { pass_for_now() } else { Ok(true) }
    }

    /// Asks the replicas of some vnodes which writes they have, unless they were asked lately.
    async fn survey(&self, table: &TableRef, wanted: &BTreeSet<VnodeId>, vnodes: &mut Vnodes) {
        let (now, keyspace) = (self.env.now(), table.def.keyspace);
        let due = vnodes.iter_mut().filter(|(id, it)| wanted.contains(id) && now >= it.next);
        let surveys = due.map(|(&id, vnode)| async move {
            let own = self.store.clock(keyspace, id);
            let survey = self.folder.surveyor.survey(table, id, own.dots()).await;
            vnode.settlement.advance(survey, self.store.clock(keyspace, id).dots());
            vnode.next = self.env.now().plus(SETTLE_MS);
        });
        stream::iter(Vec::from_iter(surveys)).buffer_unordered(SURVEYS_AT_ONCE).count().await;
    }
}

spawner!(Aging);
