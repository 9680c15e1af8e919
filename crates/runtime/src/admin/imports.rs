//! Records in the catalog that a table with a registered merge function has received an import.
//!
//! A restore or an import stores values as new writes, so no row shows which version made them. The
//! list of keys that a rollback does not restore reads the record, and calls none of them clean.
//! Until the catalog has it, the node keeps it in its metadata.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_coordinator::majority::Datacenters;
use meridian_service::{CallContext, Effect, RequestError};
use meridian_store::{Store, StoreError};
use meridian_types::{Catalog, Millis, TableName, TableSettings};
use meridian_wire::operations::{ImportRowsRequest, ImportRowsResponse};
use tokio::sync::{Mutex, Notify};

use super::Schema;
use crate::backup::Importer;
use crate::env::{Env, Spawner, spawner};
use crate::load::Budget;

const RETRY_MS: u64 = 5_000;

/// The time of each table's import that the catalog lacks.
type Owed = BTreeMap<TableName, Millis>;

/// Records imports before it passes them on.
pub(crate) struct ImportAdmin {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) schema: Arc<Schema>,
    pub(crate) importer: Arc<Importer>,
    /// Held while the node's record is changed.
    pub(crate) changing: Mutex<()>,
    pub(crate) attempted: Notify,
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
        {
            let (name, _retry) = (table.clone(), Retry(&self.attempted));
            if self.change(move |owed| _ = owed.entry(name).or_insert(at)).await? {
                self.settle(&budget.half(self.env.now()).left(self.env.now()), table, at).await;
            }
        }
        Arc::clone(&self.importer).rows(budget.left(self.env.now()), request).await
    }

    /// Repeats the attempts that have failed, also those from before a restart.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            let owed = self.off_thread(|this| load(&this.store)).await;
            if matches!(&owed, Ok(Ok(owed)) if owed.is_empty()) {
                self.attempted.notified().await;
            }
            self.env.pause(RETRY_MS).await;
            for (table, at) in owed.into_iter().flatten().flatten() {
                self.settle(&self.env.new_call(), table, at).await;
            }
        }
    }

    async fn settle(self: &Arc<Self>, call: &CallContext, table: TableName, at: Millis) {
        if self.record(call, &table, at).await {
            // After a failure, the next attempt finds that the catalog has it.
            _ = self.change(move |owed| _ = owed.remove(&table)).await;
        }
    }

    /// Changes the node's record durably. Returns whether it is different now.
    async fn change(
        self: &Arc<Self>,
        change: impl FnOnce(&mut Owed) + Send + 'static,
    ) -> Result<bool, RequestError> {
        let _alone = self.changing.lock().await;
        let changed = self.off_thread(move |this| {
            let before = load(&this.store)?;
            let mut owed = before.clone();
            change(&mut owed);
            let lines = owed.iter().map(|(table, at)| format!("{} {table}\n", at.0));
            let save = || this.store.record_imports(String::from_iter(lines).as_bytes());
            (owed != before).then(save).transpose().map(|saved| saved.is_some())
        });
        let failed = |why| RequestError::Storage { why, effect: Effect::NotApplied };
        changed.await.map_err(|it| failed(it.to_string()))?.map_err(|it| failed(it.to_string()))
    }

    /// Returns whether the catalog has the record.
    async fn record(&self, call: &CallContext, table: &TableName, at: Millis) -> bool {
        if unrecorded(&self.store.catalog(), table, at).is_none() {
            return true;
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

/// Wakes the background task after a first attempt, also if its request is cancelled.
struct Retry<'a>(&'a Notify);

impl Drop for Retry<'_> {
    fn drop(&mut self) {
        self.0.notify_one();
    }
}

fn load(store: &Store) -> Result<Owed, StoreError> {
    let parse = |line: &str| {
        let (at, table) = line.split_once(' ')?;
        Some((table.parse().ok()?, Millis(at.parse().ok()?)))
    };
    Ok(String::from_utf8_lossy(&store.imports_record()?).lines().filter_map(parse).collect())
}

/// The time to record for an import, unless the table has a record that covers the active version.
fn unrecorded(catalog: &Catalog, table: &TableName, now: Millis) -> Option<Millis> {
    let merge = catalog.table(table)?.options.merge.as_ref()?;
    let activated = catalog.function(&merge.function)?.active.version.stamp.millis();
    (catalog.table_settings(table).imported() < Some(activated)).then_some(now.max(activated))
}

spawner!(ImportAdmin);
