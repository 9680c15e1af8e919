//! The rows that wait for a new summary, and the requests that wait for those.
//!
//! A fold or a removal discards a row's summary. If each request for a hot key then read the row,
//! they would starve the task that makes the next summary.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures::future::select;
use meridian_types::{Millis, RowKey, TableId};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};

use crate::env::Env;

/// The most rows that wait. Others are found again by a later read.
const MAX_WAITING: usize = 1_024;

type Name = (TableId, Bytes);

/// A summary that is worth waiting for.
#[derive(Clone)]
pub(crate) struct PendingSummary {
    /// It has no permits, and is closed after the attempt.
    ended: Arc<Semaphore>,
    /// Requests read the row from then on, because the task may be busy with other rows.
    until: Millis,
}

impl PendingSummary {
    pub(crate) async fn wait(self, env: &Env) {
        select(std::pin::pin!(self.ended.acquire()), env.sleep(self.until)).await;
    }
}

#[derive(Default)]
struct Rows {
    /// Each with whether readers need its merged value.
    queued: BTreeMap<Name, (RowKey, bool)>,
    /// INVARIANT: each of these rows is queued, or has been taken and not finished.
    awaited: BTreeMap<Name, PendingSummary>,
}

/// Hands rows to the task that summarises them.
#[derive(Default)]
pub(crate) struct SummaryQueue {
    rows: Mutex<Rows>,
    /// Changes under that lock. It spares other requests the lock.
    has_awaited: AtomicBool,
    added: Notify,
}

impl SummaryQueue {
    /// Queues a row. With `awaited_until`, its requests wait for the summary until that time.
    pub(super) fn add(&self, row: &RowKey, needs_value: bool, awaited_until: Option<Millis>) {
        // The key may be a slice of a large message.
        let key = Bytes::copy_from_slice(&row.key);
        let (mut rows, name) = (self.rows.lock(), (row.table, key.clone()));
        if rows.queued.len() >= MAX_WAITING && !rows.queued.contains_key(&name) {
            return;
        }
        if let Some(until) = awaited_until {
            let pending = || PendingSummary { ended: Arc::new(Semaphore::new(0)), until };
            rows.awaited.entry(name.clone()).or_insert_with(pending);
            self.has_awaited.store(true, Ordering::Relaxed);
        }
        rows.queued.entry(name).or_insert((RowKey { key, ..*row }, false)).1 |= needs_value;
        self.added.notify_one();
    }

    /// Waits for rows, and takes them all. The caller must [finish](Self::finish) each.
    pub(crate) async fn take(&self) -> Vec<(RowKey, bool)> {
        self.added.notified().await;
        std::mem::take(&mut self.rows.lock().queued).into_values().collect()
    }

    /// Releases the requests that wait for a row, whether or not it has a summary now.
    pub(crate) fn finish(&self, row: &RowKey) {
        let mut rows = self.rows.lock();
        if let Some(pending) = rows.awaited.remove(&(row.table, row.key.clone())) {
            pending.ended.close();
            self.has_awaited.store(!rows.awaited.is_empty(), Ordering::Relaxed);
        }
    }

    /// What a request for a row should wait for.
    pub(crate) fn pending(&self, row: &RowKey, env: &Env) -> Option<PendingSummary> {
        self.first_pending(row.table, || row.key.clone(), <[u8]>::eq, env)
    }

    /// What a request for the rows with a prefix should wait for.
    pub(crate) fn pending_under(
        &self,
        table: TableId,
        prefix: impl FnOnce() -> Bytes,
        env: &Env,
    ) -> Option<PendingSummary> {
        self.first_pending(table, prefix, <[u8]>::starts_with, env)
    }

    fn first_pending(
        &self,
        table: TableId,
        start: impl FnOnce() -> Bytes,
        matches: fn(&[u8], &[u8]) -> bool,
        env: &Env,
    ) -> Option<PendingSummary> {
        let start = self.has_awaited.load(Ordering::Relaxed).then(start)?;
        let (rows, now) = (self.rows.lock(), env.now());
        let later = rows.awaited.range((table, start.clone())..);
        let mut found = later.take_while(|((id, key), _)| *id == table && matches(key, &start));
        found.find_map(|(_, pending)| (now < pending.until).then(|| pending.clone()))
    }
}
