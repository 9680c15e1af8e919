//! How a table uses the cache, according to its settings.

use std::time::Duration;

use meridian_types::{ConflictPolicy, TableDef, TableSettings, duration};
use xxhash_rust::xxh3::Xxh3;

const DEFAULT_TTL: Duration = Duration::from_mins(10);

/// A kind of cache server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backend {
    /// Redis, or a server that is compatible with it.
    Redis,
    /// Memcached 1.6 or later.
    Memcached,
}

impl Backend {
    /// The name in settings and statistics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Redis => "redis",
            Self::Memcached => "memcached",
        }
    }
}

/// What puts entries into the cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Strategy {
    /// A miss stores the row, and a write removes it.
    ReadThrough,
    /// A miss and a write both store the row.
    WriteThrough,
    /// As write-through, but a write is acknowledged from a durable log of the local datacenter.
    WriteBehind,
    /// Only the application stores rows, and a write removes them.
    CacheAside,
}

impl Strategy {
    /// Whether a read that misses stores the row.
    #[must_use]
    pub fn stores_reads(self) -> bool {
        self != Self::CacheAside
    }

    /// Whether a write stores the row instead of removing it.
    #[must_use]
    pub fn stores_writes(self) -> bool {
        matches!(self, Self::WriteThrough | Self::WriteBehind)
    }
}

/// The L2 settings of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    /// The servers that hold its entries.
    pub backend: Backend,
    /// What stores them.
    pub strategy: Strategy,
    /// How long a server keeps an entry.
    pub ttl: Duration,
    /// The age up to which an entry answers a read at ONE without a replica.
    pub max_stale: Option<Duration>,
    /// How the table orders two versions of a row.
    pub conflicts: ConflictPolicy,
    /// Part of each entry's name. It changes when the table is truncated, recreated or altered.
    pub namespace: u128,
}

impl Policy {
    /// The policy of a table; `None` if the table does not use the cache.
    ///
    /// # Errors
    /// Why the settings do not fit the table, or are unknown to this release.
    pub fn of(table: &TableDef, settings: &TableSettings) -> Result<Option<Self>, String> {
        let unknown = |name: &str| format!("this release does not support the value of `{name}`");
        let backend = match settings.get(TableSettings::L2) {
            None => return Ok(None),
            Some("redis") => Backend::Redis,
            Some("memcached") => Backend::Memcached,
            Some(_) => return Err(unknown(TableSettings::L2)),
        };
        let strategy = match settings.get(TableSettings::L2_STRATEGY) {
            None | Some("read_through") => Strategy::ReadThrough,
            Some("write_through") => Strategy::WriteThrough,
            Some("write_behind") => Strategy::WriteBehind,
            Some("cache_aside") => Strategy::CacheAside,
            Some(_) => return Err(unknown(TableSettings::L2_STRATEGY)),
        };
        let conflicts = table.options.policy;
        if conflicts == ConflictPolicy::Typed {
            return Err(
                "this table is typed, but the L2 cache needs an lww, siblings or merge table"
                    .to_owned(),
            );
        }
        // A queued delete has no causal context, so on other tables it could miss a queued put.
        if strategy == Strategy::WriteBehind && conflicts != ConflictPolicy::Lww {
            return Err("write_behind needs an lww table".to_owned());
        }
        let time = |name| {
            settings.get(name).map(duration::parse).transpose().map_err(|_invalid| unknown(name))
        };
        let ttl = time(TableSettings::L2_TTL)?.unwrap_or(DEFAULT_TTL);
        let max_stale = time(TableSettings::L2_MAX_STALE)?.map(|bound| bound.min(ttl));
        let mut namespace = Xxh3::new();
        namespace.update(table.name.as_str().as_bytes());
        namespace.update(&table.generation.to_be_bytes());
        for version in [table.version, settings.version()] {
            namespace.update(&version.stamp.0.to_be_bytes());
            namespace.update(&version.node.0.to_be_bytes());
        }
        let namespace = namespace.digest128();
        Ok(Some(Self { backend, strategy, ttl, max_stale, conflicts, namespace }))
    }
}
