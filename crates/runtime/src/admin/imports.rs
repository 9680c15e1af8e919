//! Records in the catalog that a table with a registered merge function has received an import.
//!
//! A restore or an import stores values as new writes, so no row shows which version made them. The
//! list of keys that a rollback does not restore reads the record, and calls none of them clean.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use meridian_coordinator::majority::Datacenters;
use meridian_service::{CallContext, RequestError};
use meridian_store::Store;
use meridian_types::{Catalog, Millis, TableName, TableSettings};
use meridian_wire::operations::{ImportRowsRequest, ImportRowsResponse};
use meridian_wire::replica::FOLD_MARKS_SINCE;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::Schema;
use crate::backup::Importer;
use crate::cluster::ClusterView;
use crate::env::{Env, Spawner, spawner};
use crate::load::Budget;

const RETRY_MS: u64 = 5_000;

/// Records imports before it passes them on.
pub(crate) struct ImportAdmin {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) schema: Arc<Schema>,
    pub(crate) importer: Arc<Importer>,
    /// The tables that have a task.
    pub(crate) recording: Mutex<BTreeSet<TableName>>,
}

impl ImportAdmin {
    /// An import waits only for the first attempt, because it must work in a partition.
    pub(crate) async fn rows(
        self: Arc<Self>,
        context: CallContext,
        request: ImportRowsRequest,
    ) -> Result<ImportRowsResponse, RequestError> {
        let budget = Budget::new(&context, self.env.now());
        if let Ok(table) = request.table.parse::<TableName>()
            && let Some(at) = unrecorded(&self.store.catalog(), &table, self.env.wall())
            && self.recording.lock().insert(table.clone())
        {
            let first = budget.half(self.env.now()).left(self.env.now());
            let (attempted, attempt) = oneshot::channel();
            self.spawn(|this| {
                Self::keep_trying(Arc::downgrade(&this), (table, at), first, attempted)
            });
            _ = attempt.await;
        }
        Arc::clone(&self.importer).rows(budget.left(self.env.now()), request).await
    }

    /// The reference is weak so that a waiting task does not keep a stopped node's store open.
    async fn keep_trying(
        admin: Weak<Self>,
        (table, at): (TableName, Millis),
        first: CallContext,
        attempted: oneshot::Sender<()>,
    ) {
        let mut first = Some((first, attempted));
        while let Some(this) = admin.upgrade() {
            let (call, attempted) = first.take().unzip();
            if this.record(&call.unwrap_or_else(|| this.env.new_call()), &table, at).await {
                this.recording.lock().remove(&table);
                return;
            }
            let pause = this.env.sleep(this.env.now().plus(RETRY_MS));
            drop((this, attempted));
            pause.await;
        }
    }

    /// Returns whether the catalog has the record.
    async fn record(&self, call: &CallContext, table: &TableName, at: Millis) -> bool {
        // An earlier release would refuse the setting when it restores a backup of the table.
        if !self.cluster.all_speak(FOLD_MARKS_SINCE) {
            return false;
        }
        let define = |catalog: &mut Catalog, version| {
            if let Some(at) = unrecorded(catalog, table, at) {
                let set = [(TableSettings::IMPORTED_MS.to_owned(), at.0.to_string())].into();
                catalog.alter_table_settings(table, &set, &[], version);
            }
            Ok(None)
        };
        self.schema.define(call, false, Datacenters::Most, define).await.is_ok()
    }
}

/// The time to record for an import, unless the table has a record that covers the active version.
fn unrecorded(catalog: &Catalog, table: &TableName, now: Millis) -> Option<Millis> {
    let merge = catalog.table(table)?.options.merge.as_ref()?;
    let activated = catalog.function(&merge.function)?.active.version.stamp.millis();
    (catalog.table_settings(table).imported() < Some(activated)).then_some(now.max(activated))
}

spawner!(ImportAdmin);
