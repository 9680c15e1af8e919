//! Makes the cache follow every change of this replica's rows, whatever brought it: a client,
//! replication, a hint or repair.
//!
//! Every replica does so for itself. One that applies a write late thereby also corrects an entry
//! that a reader has filled from it in the meantime.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::join;
use futures::stream::{self, StreamExt};
use meridian_cache::{Backlog, Change, Changes};
use meridian_store::{ChangeSource, RowObserver};
use meridian_types::TableId;
use parking_lot::Mutex;
use tokio::sync::Notify;
use xxhash_rust::xxh3::xxh3_64;

use super::L2;
use crate::cluster::TableRef;
use crate::env::{STRIPES, Striped};

/// The memory of each of the two backlogs.
const BACKLOG_BYTES: usize = 8 << 20;

const KEYS_AT_ONCE: usize = 64;

const RETRY_EVERY_MS: u64 = 500;

/// One stripe of the keys that have just changed.
struct Fresh(Backlog);

impl Default for Fresh {
    fn default() -> Self {
        Self(Backlog::new(BACKLOG_BYTES / STRIPES))
    }
}

/// The keys whose entries may be out of date.
pub(super) struct ChangedKeys {
    fresh: Striped<Fresh>,
    /// The keys of unavailable servers wait apart, so that they cannot crowd out the others.
    failed: Mutex<Backlog>,
    added: Notify,
}

impl ChangedKeys {
    pub(super) fn new() -> Self {
        let failed = Mutex::new(Backlog::new(BACKLOG_BYTES));
        Self { fresh: Striped::default(), failed, added: Notify::new() }
    }
}

impl RowObserver for ChangedKeys {
    fn row_changed(&self, table: TableId, key: Bytes, source: ChangeSource) {
        let change = match source {
            ChangeSource::Write => Change::Write,
            ChangeSource::Repair => Change::Repair,
        };
        self.fresh.lock(xxh3_64(&key)).0.add(table, key, change);
        self.added.notify_one();
    }
}

impl L2 {
    /// The invalidations that wait, and those that were dropped from a full backlog.
    pub(crate) fn backlog(&self) -> (u64, u64) {
        let count = |backlog: &Backlog| (backlog.pending() as u64, backlog.dropped());
        let failed = count(&self.changed.failed.lock());
        let fresh = self.changed.fresh.each().map(|it| count(&it.0));
        fresh.fold(failed, |sum, more| (sum.0 + more.0, sum.1 + more.1))
    }

    pub(super) fn remove_later(&self, table: &TableRef, key: &[u8]) {
        // The copy does not keep the request's buffer alive.
        self.changed.row_changed(table.def.id, Bytes::copy_from_slice(key), ChangeSource::Repair);
    }

    /// Works through the changed keys, for the node's lifetime.
    pub(crate) async fn invalidate(self: Arc<Self>) {
        let fresh = async {
            loop {
                self.changed.added.notified().await;
                let changes = self.changed.fresh.each().flat_map(|mut it| it.0.take()).collect();
                self.follow_all(changes).await;
            }
        };
        let failed = async {
            loop {
                self.env.pause(RETRY_EVERY_MS).await;
                let changes = self.changed.failed.lock().take();
                self.follow_all(changes).await;
            }
        };
        let ((), ()) = join(fresh, failed).await;
    }

    async fn follow_all(&self, changes: Changes) {
        let follow = |((id, key), change): ((TableId, Bytes), Change)| async move {
            // The entries of a table that was dropped or truncated are never looked up again.
            let table = self.store.table(id).and_then(|it| self.cluster.known_table(&it.name).ok());
            let Some(table) = table.filter(|table| table.def.id == id) else { return };
            let Some(policy) = &table.l2 else { return };
            let context = self.env.new_call();
            if self.follow(&context, (&table, policy), &key, change).await.is_err() {
                self.changed.failed.lock().add(id, key, change);
            }
            // A command to a server that is down fails without waiting, so this must yield.
            tokio::task::coop::consume_budget().await;
        };
        stream::iter(changes).for_each_concurrent(KEYS_AT_ONCE, follow).await;
    }
}
