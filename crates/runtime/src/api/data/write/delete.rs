//! Deletes of single keys.
//!
//! On a siblings table a delete removes only what its context covers. One without a context gets
//! that of a read at its level, because the replica that mints it may have missed a write.

use std::sync::Arc;

use bytes::Bytes;
use futures::stream::{self, StreamExt};
use meridian_coordinator::BatchWrite;
use meridian_crdt::Context;
use meridian_service::{
    CallContext, Delete, Expiry, Outcome, Put, PutItem, PutOutcome, RequestError,
};
use meridian_store::WriteContext;
use meridian_types::ConsistencyLevel;

use super::Writes;
use crate::api::data::many::KEYS_AT_ONCE;
use crate::api::data::serial::scope_of;
use crate::cluster::TableRef;
use crate::coordinate::MaybeSession;
use crate::load::{Budget, Forwarded};

impl Writes {
    pub(crate) async fn delete(
        self: &Arc<Self>,
        context: &CallContext,
        delete: Delete,
        forwarded: Forwarded,
        session: MaybeSession<'_>,
    ) -> Result<Outcome, RequestError> {
        if let Some(scope) = scope_of(delete.consistency) {
            return Box::pin(self.serial.serial_delete(context, delete, scope))
                .await
                .map(Outcome::Put);
        }
        let Delete { table, key, context: mut seen, write_id, consistency, report_existed } =
            delete;
        let report_first = report_existed && !self.cluster.table(&table)?.is_typed();
        let existed = if report_first {
            let before = self.value_before(context, &table, &key, consistency, session).await?;
            if before.values.is_empty() {
                // Deleting a missing key is not worth a tombstone on every replica.
                let nothing = PutOutcome { applied: true, existed: Some(false), ..<_>::default() };
                return Ok(Outcome::Put(nothing));
            }
            seen = seen.or(before.context);
            Some(true)
        } else {
            None
        };
        let item = PutItem { key, value: None, expiry: Expiry::Never, context: seen, write_id };
        let put = Put { table, item, condition: None, consistency, with_context: false };
        match self.put(context, put, forwarded, session).await? {
            // On a typed table the change itself reports whether the key existed.
            Outcome::Put(done) if report_existed && !report_first => Ok(Outcome::Put(done)),
            Outcome::Put(done) => Ok(Outcome::Put(PutOutcome { existed, ..done })),
            other => Ok(other),
        }
    }

    /// The context of a delete without one that this replica mints.
    pub(super) async fn context_of_delete(
        &self,
        context: &CallContext,
        table: &TableRef,
        key: &Bytes,
        level: ConsistencyLevel,
    ) -> Result<WriteContext, RequestError> {
        let Some(mut seen) = self.seen_by_read(context, table, key, level).await? else {
            return Ok(WriteContext::WhatIsHere);
        };
        // The read need not have asked this replica, which has the session's writes. The write
        // itself reports an unreadable row.
        if let Ok(own) = self.store.read(&self.store.row_key(&table.def, key.clone())) {
            seen.union_with(&own.row.reader_context(&own.clock));
        }
        Ok(WriteContext::Seen(seen))
    }

    /// Extends the contexts of those deletes in an atomic batch that came without one.
    pub(crate) async fn cover_deletes(
        &self,
        context: &CallContext,
        tables: &[Arc<TableRef>],
        writes: &mut [BatchWrite],
        level: ConsistencyLevel,
    ) -> Result<(), RequestError> {
        let (budget, mut reads) = (&Budget::new(context, self.env.now()), Vec::new());
        for (table, write) in tables.iter().zip(writes) {
            if write.over_what_is_here {
                reads.push(async move {
                    let left = budget.left(self.env.now());
                    let seen = self.seen_by_read(&left, table, &write.row.key, level).await?;
                    write.context.union_with(&seen.unwrap_or_default());
                    Ok::<(), RequestError>(())
                });
            }
        }
        let mut reads = stream::iter(reads).buffered(KEYS_AT_ONCE);
        while reads.next().await.transpose()?.is_some() {}
        Ok(())
    }

    /// What a read at `level` covers. There is no read at ANY, which must not depend on a replica.
    async fn seen_by_read(
        &self,
        context: &CallContext,
        table: &TableRef,
        key: &Bytes,
        level: ConsistencyLevel,
    ) -> Result<Option<Context>, RequestError> {
        if level == ConsistencyLevel::Any {
            return Ok(None);
        }
        Ok(self.reads.get_row(context, table, key, level, true, None).await?.reader)
    }
}
