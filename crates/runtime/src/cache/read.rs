//! Reads of tables that use the L2 cache.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::future::{Either, pending, select};
use meridian_cache::{Entry, Lookup, Policy, Slot};
use meridian_coordinator::GetDone;
use meridian_crdt::Row;
use meridian_service::{CallContext, RequestError};
use meridian_types::ConsistencyLevel;

use super::L2;
use crate::cluster::TableRef;
use crate::env::{NodeOptions, Spawner, millis};
use crate::load::Budget;
use crate::replica::{has_long_history, is_lattice};

/// What a fill costs beside its values.
const FILL_OVERHEAD_BYTES: usize = 1 << 10;

enum Source {
    /// The replicas have confirmed the cached row.
    Cache(Entry),
    Replicas(GetDone),
}

impl L2 {
    /// Reads a row with its context. The result is the same as without the cache, except at ONE and
    /// `LOCAL_ONE` on a table that allows stale reads. `replicas` reads without the cache, and may
    /// yield an outline.
    pub(crate) async fn read(
        self: &Arc<Self>,
        context: &CallContext,
        (table, policy): (&TableRef, &Policy),
        (key, level): (&Bytes, ConsistencyLevel),
        replicas: impl Future<Output = Result<GetDone, RequestError>>,
    ) -> Result<GetDone, RequestError> {
        self.env.options().limits.check_key(key)?;
        let budget = Budget::new(context, self.env.now());
        let Some(slot) = self.cache.slot(policy, key) else {
            return replicas.await;
        };
        let lookup = self.briefly(context, slot.lookup(policy.strategy.stores_reads())).await;
        let lookup = lookup.and_then(Result::ok).unwrap_or_default();
        let read_at = self.env.wall();
        let done = |Entry { row, reader, .. }| GetDone {
            row,
            reader: Some(reader),
            policy: policy.conflicts,
            differed: false,
            needs_rows: false,
        };
        let is_fresh = |entry: &Entry| policy.max_stale.map(|max| entry.is_within(max, read_at));
        let is_one = matches!(level, ConsistencyLevel::One | ConsistencyLevel::LocalOne);
        let source = match &lookup.entry {
            Some(entry) if is_one && is_fresh(entry) == Some(true) => {
                self.metrics.hits.inc();
                self.unvalidated_hits.fetch_add(1, Ordering::Relaxed);
                return Ok(done(entry.clone()));
            }
            Some(entry) => self.validate(&budget, (table, key), level, entry, replicas).await,
            None => replicas.await.map(Source::Replicas),
        };
        if let Ok(Source::Cache(entry)) = &source {
            self.metrics.hits.inc();
            if is_fresh(entry) == Some(false) {
                self.fill(slot, lookup, Entry { read_at, ..entry.clone() });
            }
        } else {
            self.metrics.misses.inc();
            if let Ok(Source::Replicas(read)) = &source {
                if policy.strategy.stores_reads() && !self.has_history(table, &read.row) {
                    let reader = read.reader.clone().unwrap_or_default();
                    self.fill(slot, lookup, Entry { row: read.row.clone(), reader, read_at });
                } else if lookup.entry.is_some_and(|it| it.row.digest() != read.row.digest()) {
                    self.remove_later(table, key);
                }
            }
        }
        Ok(match source? {
            Source::Cache(entry) => done(entry),
            Source::Replicas(read) => read,
        })
    }

    /// Whether a row is not cached, because its replicas' summaries are cheaper to read.
    pub(super) fn has_history(&self, table: &TableRef, row: &Row) -> bool {
        let is_summarised =
            || row.summary().is_some() || is_lattice(&self.env, &self.store, &table.def);
        has_long_history(row, self.env.wall()) && is_summarised()
    }

    /// Asks the level's replicas for their digests. If one differs, fails or is slow, an ordinary
    /// read takes over, which can repair and hedge.
    async fn validate(
        &self,
        budget: &Budget,
        (table, key): (&TableRef, &Bytes),
        level: ConsistencyLevel,
        entry: &Entry,
        replicas: impl Future<Output = Result<GetDone, RequestError>>,
    ) -> Result<Source, RequestError> {
        let left = budget.left(self.env.now());
        let confirm = self.read_coordinator.all_hold(&left, table, key, level, entry.row.digest());
        let mut confirm = pin!(confirm);
        let patience = self.env.options().hedge_after.unwrap_or(NodeOptions::HEDGE_AFTER);
        let slow = self.env.sleep(self.env.now().plus(millis(patience.min(left.timeout / 4))));
        let mut read = pin!(replicas);
        match select(confirm.as_mut(), slow).await {
            Either::Left((true, _)) => {}
            Either::Left((false, _)) => return read.await.map(Source::Replicas),
            Either::Right(_) => {
                let confirmed = async {
                    if !confirm.await {
                        pending::<()>().await;
                    }
                };
                if let Either::Right((read, _)) = select(pin!(confirmed), read.as_mut()).await {
                    return read.map(Source::Replicas);
                }
            }
        }
        Ok(Source::Cache(entry.clone()))
    }

    /// Stores a row without delaying its reader. A fill that fails or finds no room is dropped.
    fn fill(self: &Arc<Self>, slot: Slot, before: Lookup, entry: Entry) {
        let bytes = u32::try_from(entry.value_bytes() + FILL_OVERHEAD_BYTES).unwrap_or(u32::MAX);
        let Ok(permit) = Arc::clone(&self.fills).try_acquire_many_owned(bytes) else { return };
        self.spawn(|_| async move {
            let _outcome = slot.offer(&before, &entry).await;
            drop(permit);
        });
    }
}
