//! Reads the value of a key, in a table of any policy.

use std::sync::Arc;

use bytes::Bytes;
use meridian_base::boxed::pin_with;
use meridian_crdt::Context;
use meridian_service::{ReadValue, RequestError};
use meridian_types::ConsistencyLevel;

use super::rows::RowReader;
use super::typed::{TypedReads, string_read, string_values};
use crate::cache::L2;
use crate::cluster::TableRef;
use crate::command::{Resolver, ValueCommand, ValueReply, confirmed_context};
use crate::coordinate::MaybeSession;
use crate::env::Env;
use crate::load::Budget;

/// Serves reads of single keys below the serial levels.
pub(crate) struct Reads {
    pub(crate) env: Arc<Env>,
    pub(crate) l2: Arc<L2>,
    pub(crate) resolver: Arc<Resolver>,
    pub(crate) rows: Arc<RowReader>,
    pub(crate) typed: Arc<TypedReads>,
}

impl Reads {
    /// A key's values as clients see them: one value if the table has a merge function.
    pub(crate) async fn get(
        &self,
        budget: &Budget,
        table: &Arc<TableRef>,
        get: &ValueCommand,
        session: MaybeSession<'_>,
    ) -> Result<ValueReply, RequestError> {
        let (key, level) = (&get.key, get.level);
        if table.is_typed() {
            let values = pin_with(|| self.stored(budget, (table, key), level, session)).await?;
            let context = self.resolver.reply_context(table, get, &Context::default(), &values);
            return Ok(ValueReply::read(values, context));
        }
        let how = (level, get.with_context);
        let (done, values) = match table.l2.as_ref().filter(|_| session.is_none()) {
            Some(policy) => {
                pin_with(|| async {
                    let (call, function) =
                        (budget.left(self.env.now()), self.rows.outline_function(table));
                    let replicas = self.rows.read_summarised(
                        budget,
                        (table, key),
                        (level, true),
                        None,
                        function,
                    );
                    let done = self.l2.read(&call, (table, policy), (key, level), replicas).await?;
                    self.rows.show(budget, (table, key), how, None, done).await
                })
                .await?
            }
            None => self.rows.read_shown(budget, (table, key), how, session).await?,
        };
        let values = values?;
        // The context covers all siblings, also where one value is shown: a put with it replaces them.
        let seen = done.reader.filter(|_| get.with_context);
        let seen = seen.map(|seen| confirmed_context(table, level, &done.row, seen));
        let context = seen.and_then(|seen| self.resolver.reply_context(table, get, &seen, &values));
        Ok(ValueReply::read(values, context))
    }

    /// Reads a key only for the effect on a session and on the replicas that answer.
    pub(crate) async fn observe(
        &self,
        budget: &Budget,
        (table, key): (&Arc<TableRef>, &Bytes),
        level: ConsistencyLevel,
        session: MaybeSession<'_>,
    ) -> Result<(), RequestError> {
        match self.rows.outline_function(table).filter(|_| !table.is_typed()) {
            None => self.stored(budget, (table, key), level, session).await.map(drop),
            function => self
                .rows
                .read_summarised(budget, (table, key), (level, false), session, function)
                .await
                .map(drop),
        }
    }

    /// A key's values as they were written.
    pub(crate) async fn stored(
        &self,
        budget: &Budget,
        (table, key): (&Arc<TableRef>, &Bytes),
        level: ConsistencyLevel,
        session: MaybeSession<'_>,
    ) -> Result<Vec<ReadValue>, RequestError> {
        if table.is_typed() {
            let read = string_read(table, key, level);
            return self.typed.read(budget, table, &read, session).await.map(string_values);
        }
        let call = budget.left(self.env.now());
        let done = self.rows.read(&call, table, key.clone(), level, false, session).await?;
        Ok(self.resolver.visible_values(&done.row))
    }
}
