//! The rows that wait for a new summary, and the requests that wait for those.
//!
//! A fold or a removal discards a row's summary. If each request for a hot key then read the row,
//! they would starve the task that makes the next summary.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use futures::future::select;
use meridian_types::{Millis, RowKey, TableId};
use tokio::sync::{Notify, Semaphore};

use crate::env::{Env, Striped};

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
    /// By vnode.
    rows: Striped<Rows>,
    queued: AtomicUsize,
    /// While it is zero, requests take no lock.
    awaited: AtomicUsize,
    added: Notify,
}

impl SummaryQueue {
    /// Queues a row. With `awaited_until`, its requests wait for the summary until that time.
    pub(super) fn add(&self, row: &RowKey, needs_value: bool, awaited_until: Option<Millis>) {
        let Rows { queued, awaited } = &mut *self.rows.lock(row.vnode.0);
        let (row, needed) = match queued.get_mut(&(row.table, row.key.clone())) {
            Some(known) => known,
            None if self.queued.load(Ordering::Relaxed) >= MAX_WAITING => return,
            None => {
                self.queued.fetch_add(1, Ordering::Relaxed);
                // The key may be a slice of a large message.
                let key = Bytes::copy_from_slice(&row.key);
                queued.entry((row.table, key.clone())).or_insert((RowKey { key, ..*row }, false))
            }
        };
        *needed |= needs_value;
        if let Some(until) = awaited_until {
            awaited.entry((row.table, row.key.clone())).or_insert_with(|| {
                self.awaited.fetch_add(1, Ordering::Relaxed);
                PendingSummary { ended: Arc::new(Semaphore::new(0)), until }
            });
        }
        self.added.notify_one();
    }

    /// Waits for rows, and takes them all. The caller must [finish](Self::finish) each.
    pub(crate) async fn take(&self) -> Vec<(RowKey, bool)> {
        self.added.notified().await;
        let all = self.rows.each().flat_map(|mut it| std::mem::take(&mut it.queued).into_values());
        all.inspect(|_| _ = self.queued.fetch_sub(1, Ordering::Relaxed)).collect()
    }

    /// Releases the requests that wait for a row, whether or not it has a summary now.
    pub(crate) fn finish(&self, row: &RowKey) {
        let name = (row.table, row.key.clone());
        if let Some(pending) = self.rows.lock(row.vnode.0).awaited.remove(&name) {
            pending.ended.close();
            self.awaited.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// What a request for a row should wait for.
    pub(crate) fn pending(&self, row: &RowKey, env: &Env) -> Option<PendingSummary> {
        self.first_pending(|| row.clone(), <[u8]>::eq, env)
    }

    /// What a request for the rows with a prefix should wait for.
    pub(crate) fn pending_under(
        &self,
        prefix: impl FnOnce() -> RowKey,
        env: &Env,
    ) -> Option<PendingSummary> {
        self.first_pending(prefix, <[u8]>::starts_with, env)
    }

    fn first_pending(
        &self,
        start: impl FnOnce() -> RowKey,
        matches: fn(&[u8], &[u8]) -> bool,
        env: &Env,
    ) -> Option<PendingSummary> {
        let RowKey { table, vnode, key: start, .. } =
            (self.awaited.load(Ordering::Relaxed) > 0).then(start)?;
        let (rows, now) = (self.rows.lock(vnode.0), env.now());
        let later = rows.awaited.range((table, start.clone())..);
        let mut found = later.take_while(|((id, key), _)| *id == table && matches(key, &start));
        found.find_map(|(_, pending)| (now < pending.until).then(|| pending.clone()))
    }
}
