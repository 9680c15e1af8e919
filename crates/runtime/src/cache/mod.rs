//! The L2 cache: decides when an entry may answer a read, and keeps entries in step with rows.
//!
//! Owns the connections to the cache servers and the backlog of changed keys.
//!
//! Calls `env`, `cluster`, `load`, `replica` and `coordinate`.

mod invalidate;
mod read;
mod update;

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::future::{Either, join, select};
use meridian_cache::{Cache, CacheOptions};
use meridian_service::CallContext;
use meridian_store::Store;
use meridian_telemetry::CacheMetrics;
use tokio::sync::Semaphore;

use crate::cluster::ClusterView;
use crate::coordinate::ReadCoordinator;
use crate::env::{Env, millis, spawner};
use invalidate::ChangedKeys;

/// The size of the rows that wait to be stored after their reads were answered.
const FILL_BYTES: usize = 32 << 20;

/// How often the size metric is updated.
const MEASURE_EVERY_MS: u64 = 1_000;

/// The L2 cache of this node's datacenter.
pub(crate) struct L2 {
    env: Arc<Env>,
    store: Store,
    cluster: Arc<ClusterView>,
    read_coordinator: Arc<ReadCoordinator>,
    pub(crate) cache: Cache,
    changed: Arc<ChangedKeys>,
    fills: Arc<Semaphore>,
    metrics: CacheMetrics,
    unvalidated_hits: AtomicU64,
}

impl L2 {
    pub(crate) fn new(
        env: Arc<Env>,
        store: Store,
        cluster: Arc<ClusterView>,
        read_coordinator: Arc<ReadCoordinator>,
        options: &CacheOptions,
    ) -> Self {
        // Each datacenter has its own entries, even on a server that two of them share.
        let scope = format!("{}/{}", env.options().cluster, env.dc().0);
        // A simulated node has no servers, and its random sequence must not change.
        let seed = if options.redis.is_empty() { 0 } else { env.random() };
        let cache = Cache::new(options, &env.options().secret, &scope, seed);
        let changed = Arc::new(ChangedKeys::new());
        if cache.has_servers() {
            store.observe_cached_rows(changed.clone());
        }
        Self {
            metrics: env.metrics().caches().level("l2"),
            fills: Arc::new(Semaphore::new(FILL_BYTES)),
            unvalidated_hits: AtomicU64::default(),
            env,
            store,
            cluster,
            read_coordinator,
            cache,
            changed,
        }
    }

    /// The hits that no replica confirmed.
    pub(crate) fn unvalidated_hits(&self) -> u64 {
        self.unvalidated_hits.load(Ordering::Relaxed)
    }

    /// Keeps the servers connected and their size measured, for the node's lifetime.
    pub(crate) async fn monitor(self: Arc<Self>) {
        let measure = async {
            loop {
                let bytes: u64 = self.cache.servers().iter().map(|server| server.used_bytes).sum();
                self.metrics.size_bytes.set(bytes.try_into().unwrap_or(i64::MAX));
                self.env.pause(MEASURE_EVERY_MS).await;
            }
        };
        let ((), ()) = join(self.cache.monitor(), measure).await;
    }

    /// Gives `work` a quarter of the request's time, so that a slow server cannot fail the request.
    async fn briefly<T>(&self, context: &CallContext, work: impl Future<Output = T>) -> Option<T> {
        let late = self.env.sleep(self.env.now().plus(millis(context.timeout) / 4));
        match select(pin!(work), late).await {
            Either::Left((result, _)) => Some(result),
            Either::Right(_) => None,
        }
    }
}

spawner!(L2);
