//! Requests for keys with one value, on a typed table: the value is Redis' string.

use std::sync::Arc;

use meridian_crdt::typed::{Element, Kind};
use meridian_service::{
    CallContext, Get, GetOutcome, KeyElement, KeyOutcome, KeyPart, ReadKey, ReadValue, RequestError,
};

use crate::api::data::read::Reads;
use crate::cluster::TableRef;
use crate::coordinate::MaybeSession;

impl Reads {
    pub(crate) async fn get_value(
        self: &Arc<Self>,
        context: &CallContext,
        typed: &Arc<TableRef>,
        get: Get,
        session: MaybeSession<'_>,
    ) -> Result<GetOutcome, RequestError> {
        let Get { table, key, consistency, with_context } = get;
        let context_of_it = with_context.then(|| self.resolver.nothing_seen(typed, &key));
        let part = KeyPart::Members(Kind::Value, Vec::new());
        let read = ReadKey { table, key, field: None, part, consistency };
        let found = self.read_typed(context, typed, read, session).await?;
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
