//! Statistics of the caches, and explicit invalidation and warming of the L2 cache.

use std::sync::Arc;

use bytes::Bytes;
use futures::stream::{self, StreamExt, TryStreamExt};
use meridian_cache::{Policy, Unavailable};
use meridian_service::{CallContext, RequestError, Scan};
use meridian_types::{TableNameError, TableSettings};
use meridian_wire::operations::{
    AlterTableSettingsRequest, CacheLevel, CacheServer, CacheStatsRequest, CacheStatsResponse,
    InvalidateCacheRequest, InvalidateCacheResponse, WarmCacheRequest, WarmCacheResponse,
};
use meridian_wire::records::{from_base64, to_base64};

use super::SettingsAdmin;
use crate::cache::L2;
use crate::cluster::{ClusterView, TableRef};
use crate::coordinate::read_level;
use crate::env::{Env, invalid};
use crate::hints::Hints;
use crate::load::Budget;
use crate::net::operation_failed;
use crate::read::Scans;

const LEVELS: [&str; 4] = ["l1", "merge", "block", "l2"];

/// The keys that one call warms when it scans.
const PAGE_KEYS: usize = 256;

const KEYS_AT_ONCE: usize = 32;

/// The counters of each cache level.
pub(super) fn cache_levels(env: &Env) -> Vec<CacheLevel> {
    let level = |level: &'static str| {
        let metrics = env.metrics().caches().level(level);
        CacheLevel {
            level: level.to_owned(),
            hits: metrics.hits.get(),
            misses: metrics.misses.get(),
            size_bytes: metrics.size_bytes.get().try_into().unwrap_or(0),
        }
    };
    LEVELS.map(level).into()
}

/// Serves `meridian cache`.
pub(crate) struct CacheAdmin {
    pub(crate) env: Arc<Env>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) hints: Arc<Hints>,
    pub(crate) l2: Arc<L2>,
    pub(crate) scans: Arc<Scans>,
    pub(crate) settings: Arc<SettingsAdmin>,
}

impl CacheAdmin {
    pub(crate) async fn stats(
        self: Arc<Self>,
        _context: CallContext,
        _request: CacheStatsRequest,
    ) -> Result<CacheStatsResponse, RequestError> {
        let servers = self.l2.cache.servers().into_iter().map(|server| CacheServer {
            kind: server.backend.name().to_owned(),
            address: server.address,
            up: server.is_up,
            used_bytes: server.used_bytes,
            errors: server.errors,
            last_error: server.last_error,
        });
        let (counts, queue) = (self.l2.cache.counts(), self.hints.log().counters());
        let (invalidations_pending, invalidations_dropped) = self.l2.backlog();
        Ok(CacheStatsResponse {
            node: self.cluster.own_name().to_owned(),
            levels: cache_levels(&self.env),
            servers: servers.collect(),
            unvalidated_hits: self.l2.unvalidated_hits(),
            stored: counts.stored,
            rejected: counts.rejected,
            damaged: counts.damaged,
            invalidated: counts.invalidated,
            invalidations_pending,
            invalidations_dropped,
            queued_writes: queue.intents,
            queued_bytes: queue.intent_bytes,
        })
    }

    pub(crate) async fn invalidate(
        self: Arc<Self>,
        context: CallContext,
        request: InvalidateCacheRequest,
    ) -> Result<InvalidateCacheResponse, RequestError> {
        let (table, policy) = self.cached_table(&request.table)?;
        let keys = self.keys(request.keys, &request.keys_base64, request.all)?;
        if request.all {
            // The version of the settings is part of every entry's name.
            let generation = table.settings.get(TableSettings::L2_GENERATION);
            let generation: u64 = generation.and_then(|it| it.parse().ok()).unwrap_or(0);
            let next = generation.wrapping_add(1).max(self.env.wall().0).to_string();
            let set = [(TableSettings::L2_GENERATION.to_owned(), next)].into();
            let alter = AlterTableSettingsRequest { table: request.table, set, reset: Vec::new() };
            Arc::clone(&self.settings).alter(context, alter).await?;
            return Ok(InvalidateCacheResponse {
                node: self.cluster.own_name().to_owned(),
                keys: 0,
            });
        }
        self.check_servers(&policy)?;
        let slots: Vec<_> = keys.iter().filter_map(|it| self.l2.cache.slot(&policy, it)).collect();
        let removals: Vec<_> = slots.iter().map(meridian_cache::Slot::remove).collect();
        let removed: Vec<_> = stream::iter(removals).buffer_unordered(KEYS_AT_ONCE).collect().await;
        if removed.contains(&Err(Unavailable)) {
            return Err(self.unavailable());
        }
        Ok(InvalidateCacheResponse {
            node: self.cluster.own_name().to_owned(),
            keys: keys.len() as u64,
        })
    }

    pub(crate) async fn warm(
        self: Arc<Self>,
        context: CallContext,
        request: WarmCacheRequest,
    ) -> Result<WarmCacheResponse, RequestError> {
        let (table, policy) = self.cached_table(&request.table)?;
        self.check_servers(&policy)?;
        let mut keys = self.keys(request.keys, &request.keys_base64, request.all)?;
        if !request.all && (!request.prefix.is_empty() || !request.cursor.is_empty()) {
            return Err(invalid("keys", "`prefix` and `cursor` need `all`"));
        }
        let level = match request.consistency.as_str() {
            "" => read_level(self.env.options().default_consistency),
            name => name.parse().map_err(|why| invalid("consistency", format!("{why}")))?,
        };
        let (budget, mut cursor) = (Budget::new(&context, self.env.now()), String::new());
        if request.all {
            let bad_cursor = || invalid("cursor", "it is not from an earlier reply");
            let start = from_base64(&request.cursor).ok_or_else(bad_cursor)?;
            let scan = Scan {
                table: table.def.name.clone(),
                cursor: (!start.is_empty()).then_some(start),
                limit: PAGE_KEYS.min(self.env.options().limits.page_rows),
                prefix: request.prefix.into(),
                with_values: false,
                consistency: level,
            };
            let page = Box::pin(self.scans.scan(&budget, &table, &scan, None)).await?;
            keys = page.rows.into_iter().map(|row| row.key).collect();
            cursor = page.next.map(|next| to_base64(&next)).unwrap_or_default();
        }
        let mut refreshes = Vec::new();
        for key in &keys {
            refreshes.push(async {
                let slot = self.l2.cache.slot(&policy, key).ok_or_else(|| self.unavailable())?;
                let refreshed = self.l2.refresh(&budget, (&table, &slot), key, level).await?;
                refreshed.map_err(|Unavailable| self.unavailable())
            });
        }
        let held: Vec<bool> =
            stream::iter(refreshes).buffer_unordered(KEYS_AT_ONCE).try_collect().await?;
        let stored = held.iter().filter(|is_held| **is_held).count() as u64;
        let skipped = held.len() as u64 - stored;
        Ok(WarmCacheResponse { node: self.cluster.own_name().to_owned(), stored, skipped, cursor })
    }

    fn cached_table(&self, name: &str) -> Result<(Arc<TableRef>, Policy), RequestError> {
        let name = name.parse().map_err(|why: TableNameError| invalid("table", why))?;
        let table = self.cluster.table(&name)?;
        let why = || match table.is_typed() {
            true => format!("{name} has no L2 cache, because it is a typed table"),
            false => format!("{name} has no L2 cache; set `l2` with `meridian table alter --set`"),
        };
        let policy = table.l2.ok_or_else(|| invalid("table", why()))?;
        Ok((table, policy))
    }

    fn check_servers(&self, policy: &Policy) -> Result<(), RequestError> {
        if self.l2.cache.supports(policy.backend) {
            return Ok(());
        }
        let (node, kind) = (self.cluster.own_name().to_owned(), policy.backend.name());
        Err(invalid("node", format!("{node} has no {kind} server; set `l2.{kind}` for it")))
    }

    /// The keys of a request. An empty list never stands for the whole table.
    fn keys(
        &self,
        text: Vec<String>,
        base64: &[String],
        all: bool,
    ) -> Result<Vec<Bytes>, RequestError> {
        let (count, limits) = (text.len() + base64.len(), &self.env.options().limits);
        if all == (count > 0) || count > limits.batch_keys {
            return Err(invalid("keys", format!("give 1 to {} keys, or `all`", limits.batch_keys)));
        }
        let mut keys: Vec<Bytes> = text.into_iter().map(Bytes::from).collect();
        for key in base64 {
            let bad = || invalid("keys", "a key in `keys_base64` is not base64");
            keys.push(from_base64(key).ok_or_else(bad)?);
        }
        keys.iter().try_for_each(|key| limits.check_key(key))?;
        Ok(keys)
    }

    fn unavailable(&self) -> RequestError {
        let node = self.cluster.own_name().to_owned();
        let why = format!(
            "{node} could not use a cache server for some keys; see `meridian cache stats`, then retry"
        );
        operation_failed(why, false)
    }
}
