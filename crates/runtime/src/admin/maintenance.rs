//! Pings, flushes and compactions that an operator requests.

use std::sync::Arc;

use meridian_service::{CallContext, Effect, RequestError};
use meridian_store::{Store, StoreError};
use meridian_types::{TableId, TableNameError};
use meridian_wire::operations::{
    CompactRequest, CompactResponse, FlushRequest, FlushResponse, PingRequest, PingResponse,
};

use crate::cluster::ClusterView;
use crate::env::{Env, Health, Permits, Spawner, invalid, spawner};

/// A manual compaction needs free space for a copy of its table, so they do not overlap.
const MAX_COMPACTIONS: usize = 1;

/// Runs manual flushes and compactions on this node.
pub(crate) struct Maintenance {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) health: Arc<Health>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) compactions: Permits<MAX_COMPACTIONS>,
}

impl Maintenance {
    pub(crate) async fn ping(
        self: Arc<Self>,
        _context: CallContext,
        _request: PingRequest,
    ) -> Result<PingResponse, RequestError> {
        Ok(PingResponse { node: self.cluster.own_name().to_owned() })
    }

    pub(crate) async fn flush(
        self: Arc<Self>,
        _context: CallContext,
        _request: FlushRequest,
    ) -> Result<FlushResponse, RequestError> {
        self.on_disk(|this| {
            this.store.flush()?;
            let disk_bytes = this.store.stats().tables.iter().map(|table| table.disk_bytes).sum();
            Ok(FlushResponse { node: this.cluster.own_name().to_owned(), disk_bytes })
        })
        .await
    }

    pub(crate) async fn compact(
        self: Arc<Self>,
        _context: CallContext,
        request: CompactRequest,
    ) -> Result<CompactResponse, RequestError> {
        let name = request.table.parse().map_err(|why: TableNameError| invalid("table", why))?;
        let table = self.cluster.known_table(&name)?.def.id;
        let Ok(_permit) = self.compactions.try_acquire() else {
            let (queue, limit) = ("manual compaction", MAX_COMPACTIONS);
            return Err(RequestError::Overloaded { queue, limit });
        };
        self.on_disk(move |this| {
            this.store.flush()?;
            let disk_bytes_before = this.disk_bytes(table);
            this.store.compact(table)?;
            let disk_bytes = this.disk_bytes(table);
            Ok(CompactResponse {
                node: this.cluster.own_name().to_owned(),
                disk_bytes_before,
                disk_bytes,
            })
        })
        .await
    }

    /// Runs `work` on a blocking thread. A failed flush or compaction leaves the data as it was.
    async fn on_disk<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Arc<Self>) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, RequestError> {
        let failed = |why| RequestError::Storage { why, effect: Effect::NotApplied };
        let result = self.off_thread(work).await.map_err(|aborted| failed(aborted.to_string()))?;
        result.map_err(|error| {
            // Other errors, such as a table that was just dropped, do not make the node unhealthy.
            if error.is_corruption() || error.is_for_want_of_room() {
                self.health.note_storage_error(&error);
            }
            failed(error.to_string())
        })
    }

    fn disk_bytes(&self, id: TableId) -> u64 {
        let tables = self.store.stats().tables;
        tables.iter().find(|table| table.table == id).map_or(0, |table| table.disk_bytes)
    }
}

spawner!(Maintenance);
