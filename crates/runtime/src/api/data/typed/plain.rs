//! Requests for keys with one value, on a typed table: the value is Redis' string.

use std::sync::Arc;

use meridian_crdt::typed::{Element, Kind, Operation};
use meridian_crdt::{ContextToken, TokenScope};
use meridian_service::{
    CallContext, Change, ChangeOutcome, Expiry, Get, GetOutcome, KeyElement, KeyOutcome, KeyPart,
    Put, PutItem, PutOutcome, ReadKey, ReadValue, RequestError, Shows, Step, Touch, TouchOutcome,
};

use super::TypedWrites;
use crate::api::data::read::Reads;
use crate::api::data::resolve::new_end;
use crate::cluster::TableRef;
use crate::coordinate::MaybeSession;
use crate::load::Forwarded;

impl Reads {
    pub(crate) async fn get_value(
        self: &Arc<Self>,
        context: &CallContext,
        get: Get,
        session: MaybeSession<'_>,
    ) -> Result<GetOutcome, RequestError> {
        let Get { table, key, consistency, with_context } = get;
        let context_of_it = match with_context {
            true => Some(self.resolver.nothing_seen(&*self.cluster.table(&table)?, &key)),
            false => None,
        };
        let part = KeyPart::Members(Kind::Value, Vec::new());
        let read = ReadKey { table, key, field: None, part, consistency };
        let found = self.read_key(context, read, session).await?;
        let expires = found.expires;
        let values = found.elements.into_iter().filter_map(|it| match it.element {
            Element::Value(value) => Some(ReadValue { value, stamp: it.stamp, expires }),
            _ => None,
        });
        Ok(GetOutcome { values: values.collect(), context: context_of_it })
    }

    /// The other way round: a key of a table that is not typed is a value, or nothing.
    pub(super) async fn read_plain(
        self: &Arc<Self>,
        context: &CallContext,
        read: ReadKey,
        session: MaybeSession<'_>,
    ) -> Result<KeyOutcome, RequestError> {
        let ReadKey { table, key, part, consistency, .. } = read;
        let get = Get { table, key, consistency, with_context: false };
        let mut values = Box::pin(self.get(context, get, session)).await?.values;
        if values.len() > 1 {
            return Err(RequestError::Siblings { count: values.len() });
        }
        let Some(ReadValue { value, stamp, expires }) = values.pop() else {
            return Ok(KeyOutcome::default());
        };
        let element = KeyElement { field: None, element: Element::Value(value), stamp };
        let elements = if part == KeyPart::Kind { Vec::new() } else { vec![element] };
        Ok(KeyOutcome { kind: Some(Kind::Value), expires, elements, ..KeyOutcome::default() })
    }
}

impl TypedWrites {
    pub(crate) async fn put_value(
        self: &Arc<Self>,
        context: &CallContext,
        table: &TableRef,
        put: Put,
        forwarded: Forwarded,
        session: MaybeSession<'_>,
    ) -> Result<PutOutcome, RequestError> {
        let Put { table: name, item, condition, consistency, with_context } = put;
        let PutItem { key, value, expiry, context: seen, write_id } = item;
        let scope = TokenScope { table: table.def.id, key: &key };
        seen.map(|token| ContextToken::open(self.resolver.token_key(), scope, &token))
            .transpose()?;
        let next = with_context.then(|| self.resolver.nothing_seen(table, &key));
        let now = self.env.wall();
        let ends = new_end(expiry, table, now);
        let (kind, steps) = match value {
            None => (None, vec![Step::new(Operation::Clear)]),
            Some(value) => {
                let ends = ends.map(|ends| Step::new(Operation::Expire(ends)));
                let set = Step::new(Operation::Set(value));
                (Some(Kind::Value), std::iter::once(set).chain(ends).collect())
            }
        };
        let change = Change {
            table: name,
            key,
            kind,
            replaces: true,
            condition,
            steps,
            pop: None,
            shows: Shows::Nothing,
            consistency,
            write_id,
        };
        let done = self.change(context, change, forwarded, session).await?;
        let existed = Some(done.kind.is_some());
        Ok(PutOutcome { applied: done.applied, existed, context: next, stamp: done.stamp })
    }

    pub(crate) async fn touch_key(
        self: &Arc<Self>,
        context: &CallContext,
        touch: Touch,
        forwarded: Forwarded,
        session: MaybeSession<'_>,
    ) -> Result<TouchOutcome, RequestError> {
        let Touch { table, key, expiry, consistency } = touch;
        let ends = match expiry {
            Expiry::At(at) => Some(at),
            Expiry::Never | Expiry::TableDefault | Expiry::Keep => None,
        };
        let change = Change {
            table,
            key,
            kind: None,
            replaces: false,
            condition: None,
            steps: vec![Step::new(Operation::Expire(ends))],
            pop: None,
            shows: Shows::Nothing,
            consistency,
            write_id: None,
        };
        let ChangeOutcome { steps, .. } = self.change(context, change, forwarded, session).await?;
        let done = steps.into_iter().next().unwrap_or_default();
        Ok(TouchOutcome { existed: done.existed, changed: done.changed })
    }
}
