//! The disk reads of requests: they run on the blocking pool, so that those of many keys overlap.
//!
//! A request first tries the caches. A read without effects that misses is repeated by
//! [`DiskReads::run`]. A command that reads under a lock has [`DiskReads::prefetch`] load its rows
//! before it takes the lock. That changes no result: the command reads them again, and waits for
//! the disk itself if one was not foreseen or has left the cache.
//!
//! A file system in memory never misses, so a simulation starts no task here.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::future::{Either, select};
use futures::{StreamExt, stream};
use meridian_coordinator::message::Refusal;
use meridian_service::pool::{Holder, Permit, Pool};
use meridian_store::{Store, WantedRow};
use meridian_types::Millis;
use tokio::sync::oneshot;

use crate::env::{Aborted, Env, Spawner, account, spawner};

/// The most reads in flight on a node. Each takes a thread and holds one row.
const MAX_READS: usize = 64;

/// The most rows of one prefetch. More would push each other out of a small cache.
const MAX_ROWS: usize = 1_024;

/// The memory of the prefetches and of the messages that wait for them, in KiB.
const MAX_WAITING_KIB: usize = 32 << 10;
/// What a prefetch costs besides its message, and a row besides that.
const PREFETCH_BYTES: usize = 4 << 10;
const ROW_BYTES: usize = 256;

/// Rows that are being loaded. Dropping it cancels the reads that have not begun.
pub(crate) struct Prefetch(oneshot::Receiver<()>);

impl Prefetch {
    pub(crate) async fn wait(self) {
        // The sender is dropped when the rows are loaded, or the node stops.
        let _closed = self.0.await;
    }

    pub(crate) async fn wait_until(self, env: &Env, until: Millis) {
        select(self.0, env.sleep(until)).await;
    }
}

/// Limits and runs the disk reads of this node's requests and those of its peers.
pub(crate) struct DiskReads {
    env: Arc<Env>,
    store: Store,
    /// The user with the fewest reads in flight goes first.
    turns: Pool,
    memory: Pool,
    fetches: AtomicU64,
}

impl DiskReads {
    pub(super) fn new(env: Arc<Env>, store: Store) -> Self {
        let turns = Pool::with_reserve("disk reads", MAX_READS, 0);
        let memory = Pool::new("KiB that wait for the disk", MAX_WAITING_KIB);
        Self { env, store, turns, memory, fetches: AtomicU64::new(0) }
    }

    /// Runs a read that waits for the disk, unless it gets no turn before `until`.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        until: Millis,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Refusal> {
        let turn = pin!(self.turns.claim(holder(), 1));
        let turn = match select(turn, self.env.sleep(until)).await {
            Either::Left((turn, _)) if self.env.now() < until => turn,
            _ => return Err(Refusal::DeadlinePassed),
        };
        self.start(turn, read).await.map_err(|_closed| Refusal::Storage(Aborted.to_string()))
    }

    fn start<T: Send + 'static>(
        &self,
        turn: Permit,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let (sender, receiver) = oneshot::channel();
        // A throttled job would keep its turn from clients.
        self.block_in_front(move || {
            let result = read();
            drop(turn);
            // The caller may have stopped waiting.
            drop(sender.send(result));
        });
        receiver
    }

    /// Starts to load those of `rows` that are not cached. `held_bytes` is the size of the message
    /// that waits for them, unless admission has counted it. `None` means that there is nothing to
    /// wait for: all are cached, or too much waits already.
    pub(crate) fn prefetch(
        self: &Arc<Self>,
        rows: &[WantedRow],
        held_bytes: impl FnOnce() -> usize,
    ) -> Option<Prefetch> {
        if rows.is_empty() {
            return None;
        }
        let missing = self.store.load_at_once(&rows[..rows.len().min(MAX_ROWS)]);
        if missing.is_empty() { None } else { self.fetch(missing, held_bytes()) }
    }

    /// As [`Self::prefetch`], for rows of which a read has just missed some.
    pub(crate) fn fetch(
        self: &Arc<Self>,
        mut rows: Vec<WantedRow>,
        held_bytes: usize,
    ) -> Option<Prefetch> {
        rows.truncate(MAX_ROWS);
        let kib = (PREFETCH_BYTES + ROW_BYTES * rows.len() + held_bytes) >> 10;
        let memory = self.memory.try_claim(holder(), kib).ok()?;
        self.fetches.fetch_add(1, Ordering::Relaxed);
        let (mut done, receiver) = oneshot::channel();
        self.spawn(move |this| async move {
            let _memory = memory;
            select(pin!(this.load_by_key(rows)), pin!(done.closed())).await;
        });
        Some(Prefetch(receiver))
    }

    /// Changes whenever a prefetch has found a row that is not cached.
    pub(crate) fn fetches(&self) -> u64 {
        self.fetches.load(Ordering::Relaxed)
    }

    /// Loads one row of each key first, because its block often holds the key's other rows.
    async fn load_by_key(&self, mut rows: Vec<WantedRow>) {
        rows.sort_unstable();
        rows.dedup();
        let (mut firsts, mut others) = (Vec::<WantedRow>::new(), Vec::new());
        for row in rows {
            match firsts.last().is_some_and(|first| first.shares_key(&row)) {
                true => others.push(row),
                false => firsts.push(row),
            }
        }
        self.load_together(firsts).await;
        self.load_together(self.store.load_at_once(&others)).await;
    }

    async fn load_together(&self, rows: Vec<WantedRow>) {
        let load = |row: WantedRow| async move {
            let turn = self.turns.claim(holder(), 1).await;
            let store = self.store.clone();
            let _aborted = self.start(turn, move || store.load(&row)).await;
        };
        stream::iter(rows).for_each_concurrent(MAX_READS, load).await;
    }
}

fn holder() -> Holder {
    account::holder().unwrap_or(Holder::NODE)
}

spawner!(DiskReads);
