//! Reads of single keys.

use std::sync::Arc;

use bytes::Bytes;
use meridian_base::boxed::pin_with;
use meridian_coordinator::GetDone;
use meridian_service::{CallContext, Get, GetOutcome, RequestError};
use meridian_store::Store;
use meridian_types::{ConflictPolicy, ConsistencyLevel, ReadClass};

use super::resolve::Resolver;
use super::rows::RowReader;
use super::serial::{SerialOps, scope_of};
use crate::cache::L2;
use crate::cluster::{ClusterView, TableRef};
use crate::coordinate::{MaybeSession, ReadCoordinator, SnapshotReads};
use crate::env::Env;
use crate::net::Rpc;
use crate::replica::Replica;

/// Which values of a row an answer has.
#[derive(Clone, Copy)]
enum Shown {
    /// As clients see them: one value if the table has a merge function.
    Merged,
    /// Each as it was written.
    Stored,
}

/// Serves reads of single keys, plain and typed.
pub(crate) struct Reads {
    pub(super) env: Arc<Env>,
    pub(super) store: Store,
    pub(super) cluster: Arc<ClusterView>,
    pub(super) rpc: Arc<Rpc>,
    pub(super) replica: Arc<Replica>,
    pub(super) read_coordinator: Arc<ReadCoordinator>,
    pub(super) snapshots: Arc<SnapshotReads>,
    pub(super) resolver: Arc<Resolver>,
    pub(super) row_reader: Arc<RowReader>,
    pub(super) serial: Arc<SerialOps>,
    l2: Arc<L2>,
}

impl Reads {
    #[expect(clippy::too_many_arguments, reason = "one argument for each dependency")]
    pub(crate) fn new(
        env: Arc<Env>,
        store: Store,
        cluster: Arc<ClusterView>,
        rpc: Arc<Rpc>,
        replica: Arc<Replica>,
        read_coordinator: Arc<ReadCoordinator>,
        snapshots: Arc<SnapshotReads>,
        resolver: Arc<Resolver>,
        row_reader: Arc<RowReader>,
        serial: Arc<SerialOps>,
        l2: Arc<L2>,
    ) -> Self {
        Self {
            env,
            store,
            cluster,
            rpc,
            replica,
            read_coordinator,
            snapshots,
            resolver,
            row_reader,
            serial,
            l2,
        }
    }

    pub(crate) async fn get(
        self: &Arc<Self>,
        context: &CallContext,
        get: Get,
        session: MaybeSession<'_>,
    ) -> Result<GetOutcome, RequestError> {
        self.get_as(context, get, session, Shown::Merged).await
    }

    /// As [`Self::get`], but with every value as it was written, for the node's own decisions.
    pub(super) async fn get_stored(
        self: &Arc<Self>,
        context: &CallContext,
        get: Get,
        session: MaybeSession<'_>,
    ) -> Result<GetOutcome, RequestError> {
        self.get_as(context, get, session, Shown::Stored).await
    }

    async fn get_as(
        self: &Arc<Self>,
        context: &CallContext,
        get: Get,
        session: MaybeSession<'_>,
        shown: Shown,
    ) -> Result<GetOutcome, RequestError> {
        if scope_of(get.consistency).is_some() {
            return self.serial_get(context, get, session).await;
        }
        let table = self.cluster.table(&get.table)?;
        if table.is_typed() {
            return pin_with(|| self.get_value(context, &table, get, session)).await;
        }
        let Get { table: _, key, consistency, with_context } = get;
        let done = match (&table.l2, shown, session) {
            (Some(policy), Shown::Merged, None) => {
                Box::pin(self.l2.read(context, (&table, policy), &key, consistency)).await?
            }
            _ => self.get_row(context, &table, &key, consistency, with_context, session).await?,
        };
        let GetDone { row, reader, .. } = &done;
        // The context covers all siblings, also where one value is shown: a put with it replaces them.
        let context = reader.as_ref().filter(|_| with_context);
        // No other replica has confirmed what a single one lacks, so its clock must not cover that.
        let is_unconfirmed = ReadClass::of(consistency) == ReadClass::One
            && table.def.options.policy == ConflictPolicy::Siblings;
        let lineage = context.filter(|_| is_unconfirmed).and_then(|seen| row.lineage(seen));
        let context = lineage.as_ref().or(context).map(|it| self.resolver.seal(&table, &key, it));
        let values = match shown {
            Shown::Merged => self.row_reader.shown_values(&table, &key, row).await?,
            Shown::Stored => self.resolver.visible_values(row),
        };
        Ok(GetOutcome { values, context })
    }

    /// Reads the row of a key of a table that is not typed.
    pub(super) async fn get_row(
        &self,
        context: &CallContext,
        table: &TableRef,
        key: &Bytes,
        level: ConsistencyLevel,
        with_context: bool,
        session: MaybeSession<'_>,
    ) -> Result<GetDone, RequestError> {
        self.env.options().limits.check_key(key)?;
        let key = key.clone();
        match session {
            None => {
                let reads = &self.read_coordinator;
                reads.get_row(context, table, key, level, with_context, None)?.answer().await
            }
            Some(session) => {
                Box::pin(self.row_reader.read_in_session(context, table, key, level, session)).await
            }
        }
    }
}
