//! Deletes of single keys.
//!
//! The replica that mints a tombstone may have missed a write, so it first reads the key at the
//! delete's level. On a siblings table that read supplies the context if the client gave none. On an
//! LWW table it makes the tombstone newer than the value, whatever the clocks say.

use std::sync::Arc;

use bytes::Bytes;
use futures::stream::{self, StreamExt};
use meridian_coordinator::{BatchWrite, GetDone};
use meridian_crdt::Context;
use meridian_service::{
    CallContext, Condition, Delete, Expiry, Outcome, Put, PutItem, PutOutcome, Request,
    RequestError,
};
use meridian_store::WriteContext;
use meridian_types::{ConflictPolicy, ConsistencyLevel, Hlc};

use super::Writes;
use super::cached::{check_level, is_write_behind};
use crate::api::data::many::KEYS_AT_ONCE;
use crate::api::data::resolve::ResolvedWrite;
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
        if scope_of(delete.consistency).is_some() {
            check_level(&*self.cluster.table(&delete.table)?, delete.consistency)?;
            let delete = Request::Delete(delete);
            return self.reads.serve_serial(context, delete, forwarded, session).await;
        }
        let Delete { table, key, context: seen, write_id, consistency, report_existed } = delete;
        let (mut reports, mut seemed_to_exist, mut context) = (false, None, *context);
        if report_existed {
            let known = self.cluster.table(&table)?;
            if is_write_behind(&known) {
                let budget = Budget::new(&context, self.env.now());
                seemed_to_exist = Some(Box::pin(self.seems_to_exist(&context, &table, &key)).await);
                context = budget.left(self.env.now());
            } else {
                // On a typed table every write reports whether the key existed.
                reports = !known.is_typed();
            }
        }
        let item = PutItem { key, value: None, expiry: Expiry::Never, context: seen, write_id };
        let condition = reports.then_some(Condition::Present);
        let put = Put { table, item, condition, consistency, with_context: false };
        match self.put(&context, put, forwarded, session).await? {
            Outcome::Put(done) => {
                let existed = done.existed.filter(|_| report_existed).or(seemed_to_exist);
                Ok(Outcome::Put(PutOutcome { applied: true, existed, ..done }))
            }
            other => Ok(other),
        }
    }

    /// Makes a delete that this replica mints remove what a read at `level` would return.
    pub(super) async fn cover_delete(
        &self,
        context: &CallContext,
        table: &TableRef,
        ResolvedWrite { key, write }: &mut ResolvedWrite,
        level: ConsistencyLevel,
    ) -> Result<(), RequestError> {
        let is_lww = table.def.options.policy == ConflictPolicy::Lww;
        if !is_lww && write.context != WriteContext::WhatIsHere {
            return Ok(());
        }
        let Some(read) = self.read_before(context, table, key, level).await? else { return Ok(()) };
        // The read need not have asked this replica, which may also have writes that it missed.
        let name = self.store.row_key(&table.def, key.clone());
        let failed = |error| {
            let why = format!("{}; nothing was written", self.replica.refusal(&error));
            RequestError::Failed { level, acks: Vec::new(), why, write: false }
        };
        let own = self.store.read(&name).map_err(failed)?;
        if !is_lww {
            let mut seen = read.reader.unwrap_or_default();
            seen.union_with(&own.row.reader_context(&own.clock));
            write.context = WriteContext::Seen(seen);
        } else if read.row.entries().iter().any(|entry| !own.clock.contains(entry.dot)) {
            self.store.join(&name, &read.row, &Context::default()).map_err(failed)?;
        }
        Ok(())
    }

    /// As [`Self::cover_delete`], for an atomic batch. Returns the lowest timestamp with which its
    /// deletes on LWW tables win.
    pub(crate) async fn cover_deletes(
        &self,
        context: &CallContext,
        tables: &[Arc<TableRef>],
        writes: &mut [BatchWrite],
        level: ConsistencyLevel,
    ) -> Result<Hlc, RequestError> {
        let (budget, mut reads) = (&Budget::new(context, self.env.now()), Vec::new());
        for (table, write) in tables.iter().zip(writes) {
            let is_lww = table.def.options.policy == ConflictPolicy::Lww;
            if write.over_what_is_here || is_lww && write.value.is_none() {
                reads.push(async move {
                    let left = budget.left(self.env.now());
                    let read = self.read_before(&left, table, &write.row.key, level).await?;
                    let Some(GetDone { row, reader, .. }) = read else { return Ok(None) };
                    if !is_lww {
                        write.context.union_with(&reader.unwrap_or_default());
                    }
                    let stamps = row.entries().iter().map(|entry| entry.stamp.next());
                    Ok::<_, RequestError>(stamps.max().filter(|_| is_lww))
                });
            }
        }
        let (mut reads, mut floor) = (stream::iter(reads).buffered(KEYS_AT_ONCE), Hlc::ZERO);
        while let Some(stamp) = reads.next().await.transpose()? {
            floor = floor.max(stamp.unwrap_or_default());
        }
        Ok(floor)
    }

    /// There is no read at ANY, which must not depend on a replica.
    async fn read_before(
        &self,
        context: &CallContext,
        table: &TableRef,
        key: &Bytes,
        level: ConsistencyLevel,
    ) -> Result<Option<GetDone>, RequestError> {
        if level == ConsistencyLevel::Any {
            return Ok(None);
        }
        self.reads.get_row(context, table, key, level, true, None).await.map(Some)
    }
}
