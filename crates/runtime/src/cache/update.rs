//! Brings the entry of one key up to date.

use bytes::Bytes;
use meridian_cache::{Change, Entry, Offered, Policy, Slot, Unavailable};
use meridian_crdt::{Context, Dot, Row};
use meridian_service::{CallContext, RequestError};
use meridian_store::LocalWrite;
use meridian_types::{ConsistencyLevel, Hlc};
use meridian_vfs::at_once;

use super::L2;
use crate::cluster::TableRef;
use crate::load::Budget;

/// How often a refresh tries its compare-and-set before it removes the entry instead.
const ATTEMPTS: usize = 3;

/// The counter in the dot of a queued write, which has none yet. No replica reaches it.
const QUEUED_COUNTER: u64 = 1 << 48;

impl L2 {
    /// Reads a row at `level` and stores it. Returns whether the cache now holds that version or a
    /// newer one. The outer error is that of the read.
    pub(crate) async fn refresh(
        &self,
        budget: &Budget,
        (table, slot): (&TableRef, &Slot),
        key: &Bytes,
        level: ConsistencyLevel,
    ) -> Result<Result<bool, Unavailable>, RequestError> {
        for _ in 0..ATTEMPTS {
            let Ok(before) = slot.lookup(true).await else { return Ok(Err(Unavailable)) };
            let read_at = self.env.wall();
            let (reads, left) = (&self.read_coordinator, budget.left(self.env.now()));
            let read =
                reads.get_row(&left, table, key.clone(), level, true, None)?.answer().await?;
            if self.has_history(table, &read.row) {
                break;
            }
            // Every replica refreshes the key after a write, and the first one suffices.
            if before.entry.as_ref().is_some_and(|it| it.row.entries() == read.row.entries()) {
                return Ok(Ok(true));
            }
            let entry = Entry { row: read.row, reader: read.reader.unwrap_or_default(), read_at };
            match slot.offer(&before, &entry).await {
                Ok(Offered::Conflict) => {}
                offered => return Ok(offered.map(|offered| offered != Offered::Removed)),
            }
        }
        Ok(slot.remove().await.map(|()| false))
    }

    /// Makes the entry follow a change of this replica's row.
    pub(super) async fn follow(
        &self,
        context: &CallContext,
        (table, policy): (&TableRef, &Policy),
        key: &Bytes,
        change: Change,
    ) -> Result<(), Unavailable> {
        let Some(slot) = self.cache.slot(policy, key) else { return Ok(()) };
        let is_long = || {
            let name = self.store.row_key(&table.def, key.clone());
            let read = at_once(|| self.store.read_outline(&name, &|_| true));
            read.and_then(Result::ok).is_some_and(|it| self.has_history(table, &it.version.row))
        };
        let is_stored = change == Change::Write && policy.strategy.stores_writes();
        if is_stored && !(table.def.options.merge.is_some() && is_long()) {
            let (budget, level) =
                (Budget::new(context, self.env.now()), ConsistencyLevel::LocalOne);
            if let Ok(refreshed) = self.refresh(&budget, (table, &slot), key, level).await {
                return refreshed.map(drop);
            }
        }
        slot.remove().await
    }

    /// Updates the entry before a client's write is acknowledged, so that the client reads its own
    /// write. `is_local` says whether this replica has applied it.
    pub(crate) async fn written(
        &self,
        context: &CallContext,
        (table, policy): (&TableRef, &Policy),
        key: &Bytes,
        is_local: bool,
    ) {
        let change = if is_local { Change::Write } else { Change::Repair };
        let followed = self.briefly(context, self.follow(context, (table, policy), key, change));
        // A local write is in the backlog already.
        if followed.await != Some(Ok(())) && !is_local {
            self.remove_later(table, key);
        }
    }

    /// Shows readers of the cache a write that waits in this node's write-behind queue.
    pub(crate) async fn queued(
        &self,
        context: &CallContext,
        (table, policy): (&TableRef, &Policy),
        key: &Bytes,
        (write, stamp): (LocalWrite, Hlc),
    ) {
        let Some(slot) = self.cache.slot(policy, key) else { return };
        let LocalWrite { value, expires, .. } = write;
        let dot = Dot::new(self.store.actor(), QUEUED_COUNTER);
        let row =
            Row::new([meridian_crdt::Entry { dot, stamp, expires, value }], Context::default());
        let entry = Entry { row, reader: Context::default(), read_at: self.env.wall() };
        let store = async {
            for _ in 0..ATTEMPTS {
                if slot.offer(&slot.lookup(true).await?, &entry).await? != Offered::Conflict {
                    return Ok(());
                }
            }
            slot.remove().await
        };
        if self.briefly(context, store).await != Some(Ok(())) {
            self.remove_later(table, key);
        }
    }
}
