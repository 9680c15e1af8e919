//! Finds the queued writes of write-behind tables that a later write has superseded.
//!
//! A replica raises the timestamp of a late intent above what it has promised for tombstone
//! collection. The intent would then replace writes that came after it, so it is compared with the
//! row first. A raised timestamp says nothing about when its write was made. It is marked, and
//! supersedes nothing: otherwise it would cancel the later writes of its own queue.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::join_all;
use meridian_cache::Strategy;
use meridian_service::CallContext;
use meridian_store::{HintId, Intent, Store};
use meridian_types::{ConsistencyLevel, Hlc, TableId};

use super::ReadCoordinator;
use crate::cluster::{ClusterView, TableRef};
use crate::env::Env;

/// The logical part of a raised timestamp.
const RAISED: u16 = u16::MAX;

/// What becomes of a queued write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Deliver,
    /// It loses to a later write, and is dropped.
    Superseded,
    /// Its row cannot be read now.
    Undecided,
}

/// Orders the queued writes of write-behind tables among all writes of their rows.
pub(crate) struct WriteBehind {
    env: Arc<Env>,
    store: Store,
    cluster: Arc<ClusterView>,
    read_coordinator: Arc<ReadCoordinator>,
}

impl WriteBehind {
    pub(crate) fn new(
        env: Arc<Env>,
        store: Store,
        cluster: Arc<ClusterView>,
        read_coordinator: Arc<ReadCoordinator>,
    ) -> Self {
        Self { env, store, cluster, read_coordinator }
    }

    /// The table, if it uses write-behind.
    fn table(&self, id: TableId) -> Option<Arc<TableRef>> {
        let table = self.cluster.known_table(&self.store.table(id)?.name).ok()?;
        let strategy = table.l2.as_ref()?.strategy;
        (table.def.id == id && strategy == Strategy::WriteBehind).then_some(table)
    }

    /// The timestamp of an intent for which a replica allows none below `not_below`.
    pub(super) fn stamp(&self, intent: &Intent, not_below: Hlc) -> Hlc {
        match self.table(intent.row.table) {
            Some(_) => intent.stamp.max(Hlc::new(not_below.millis(), RAISED)),
            None => intent.stamp.max(not_below),
        }
    }

    /// The fate of each intent of a page. One that has a dot, or another kind of table, is delivered.
    pub(super) async fn fates(&self, page: &[(HintId, Intent)]) -> Vec<Fate> {
        let mut latest = BTreeMap::new();
        for (_, Intent { row, stamp, .. }) in page.iter().filter(|(_, it)| !is_raised(it.stamp)) {
            let latest = latest.entry((row.table, &row.key)).or_insert(*stamp);
            *latest = (*latest).max(*stamp);
        }
        let mut fates = Vec::new();
        for (_, intent) in page {
            let latest = latest.get(&(intent.row.table, &intent.row.key));
            fates.push(self.fate(intent, latest.is_some_and(|latest| *latest > intent.stamp)));
        }
        join_all(fates).await
    }

    async fn fate(&self, intent: &Intent, has_successor: bool) -> Fate {
        let table = self.table(intent.row.table).filter(|_| intent.dot.is_none());
        let Some(table) = table else { return Fate::Deliver };
        if has_successor {
            return Fate::Superseded;
        }
        let timeout = self.env.options().request_timeout;
        let call = CallContext { id: self.env.fresh_request_id(), timeout };
        let (key, level) = (intent.row.key.clone(), ConsistencyLevel::One);
        let Ok(read) = self.read_coordinator.get_row(&call, &table, key, level, false, None) else {
            return Fate::Undecided;
        };
        let Ok(found) = read.answer().await else { return Fate::Undecided };
        let mut writes = found.row.entries().iter().filter(|entry| !entry.is_renewal());
        match writes.any(|write| write.stamp > intent.stamp && !is_raised(write.stamp)) {
            true => Fate::Superseded,
            false => Fate::Deliver,
        }
    }
}

fn is_raised(stamp: Hlc) -> bool {
    stamp.logical() == RAISED
}
