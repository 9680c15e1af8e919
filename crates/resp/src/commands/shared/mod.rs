//! The state that all connections of a node share.

pub(crate) mod admission;
pub(crate) mod channels;
pub(crate) mod clients;
pub(crate) mod event_classes;
pub(crate) mod notifier;
mod replica_lags;
pub(crate) mod script_cache;
mod script_memory;
pub(crate) mod slow_log;
pub(crate) mod stats;
pub(crate) mod subscriber;

use std::sync::Arc;

use meridian_auth::{Level, Permission, Resource};
use meridian_front::DoorsOptions;
use meridian_telemetry::ScriptMetrics;
use meridian_types::TableName;

use self::admission::Admission;
use self::channels::Channels;
use self::clients::Clients;
use self::notifier::Notifier;
use self::replica_lags::ReplicaLags;
use self::script_cache::ScriptCache;
use self::script_memory::ScriptMemory;
use self::slow_log::SlowLog;
use self::stats::Stats;
use crate::codec::error::{Result, refused};

/// The number of numbered databases, as in Redis.
pub(crate) const DATABASES: u8 = 16;

/// It has no handle to the service, because the service owns the interpreter, which owns this.
pub(crate) struct Shared {
    pub(crate) options: Arc<DoorsOptions>,
    pub(crate) clients: Clients,
    pub(crate) channels: Arc<Channels>,
    pub(crate) scripts: ScriptCache,
    pub(crate) script_memory: ScriptMemory,
    pub(crate) script_metrics: ScriptMetrics,
    pub(crate) stats: Stats,
    pub(crate) slow: SlowLog,
    pub(crate) across: Admission,
    pub(crate) notifier: Notifier,
    pub(crate) replica_lags: ReplicaLags,
}

impl Shared {
    pub(crate) fn new(options: Arc<DoorsOptions>, script_metrics: ScriptMetrics) -> Self {
        let scripts = ScriptCache::new(script_metrics.clone());
        let (clients, (channels, stats, slow, across, notifier, replica_lags)) =
            (Clients::new(), Default::default());
        Self {
            options,
            clients,
            channels,
            scripts,
            script_memory: ScriptMemory::default(),
            script_metrics,
            stats,
            slow,
            across,
            notifier,
            replica_lags,
        }
    }

    /// The table of a numbered database.
    pub(crate) fn database(&self, index: u8) -> Result<TableName> {
        TableName::new(&self.options.resp_keyspace, &format!("db{index}")).map_err(refused)
    }

    /// Whether commands on a table must label their writes for keyspace notifications.
    #[inline]
    pub(crate) fn labels(&self, table: &TableName) -> bool {
        self.notifier.needs_labels() && self.is_database(table)
    }

    fn is_database(&self, table: &TableName) -> bool {
        let index = table.table().strip_prefix("db").and_then(|it| it.parse::<u8>().ok());
        table.keyspace() == self.options.resp_keyspace && index.is_some_and(|it| it < DATABASES)
    }

    /// Subscribing needs `Read`, and publishing `Write`. Roles treat all channels as one table.
    pub(crate) fn channel_permission(&self, level: Level) -> Permission<'_> {
        Permission::Access(level, Resource::Table(&self.options.resp_keyspace, "channels"))
    }
}
