//! Turns the call `Indexes/Query` into a command.

use std::ops::Bound;

use meridian_service::{CallContext, DataCall, DataReply, DataResponse, RequestError};
use meridian_store::{IndexBound, IndexTerm};
use meridian_wire::v1::QueryIndexRequest;

use crate::command::{Command, IndexQuery, Reply};
use crate::env::invalid;
use crate::net::operation_failed;
use crate::write::{Batch, Origin, RequestPath};

const DEFAULT_LIMIT: usize = 100;

/// The maximum size of a bound's JSON text.
const MAX_BOUND_BYTES: usize = 64 << 10;

pub(crate) async fn query_index(
    path: &RequestPath,
    context: CallContext,
    call: DataCall,
    request: QueryIndexRequest,
) -> Result<DataReply, RequestError> {
    let bounds = bounds_of(&request)?;
    let mut batch = Batch::new(Origin::CLIENT);
    batch.session = call.session;
    batch.commands.push(Command::Query(Box::new(IndexQuery {
        table: call.table,
        index: request.index,
        bounds,
        cursor: request.cursor,
        limit: if request.limit == 0 { DEFAULT_LIMIT } else { request.limit as usize },
        level: call.consistency,
        with_context: request.with_context,
    })));
    let mut replies = Box::pin(path.run(context, &mut batch)).await?;
    let Reply::Matches(page) = replies.take_only()? else {
        return Err(operation_failed("the query returned no page".to_owned(), false));
    };
    Ok(DataReply { response: DataResponse::of(page), session: replies.session })
}

fn bounds_of(request: &QueryIndexRequest) -> Result<(IndexBound, IndexBound), RequestError> {
    let term = |what, json: &String| {
        let why = "use a string, number or boolean as JSON of at most 64 KiB, such as `\"ann\"` or `42`, \
             or an array of them";
        let json = Some(json).filter(|json| json.len() <= MAX_BOUND_BYTES);
        json.and_then(|json| IndexTerm::parse_bound(json)).ok_or_else(|| invalid(what, why))
    };
    let bound =
        |(open, excluded), (closed, included)| match (request.eq.as_ref(), excluded, included) {
            (None, None, None) => Ok(Bound::Unbounded),
            (Some(json), None, None) => term("eq", json).map(Bound::Included),
            (None, Some(json), None) => term(open, json).map(Bound::Excluded),
            (None, None, Some(json)) => term(closed, json).map(Bound::Included),
            _ => Err(invalid("bounds", "use `eq` alone, or at most one lower and one upper bound")),
        };
    let lower = bound(("gt", request.gt.as_ref()), ("gte", request.gte.as_ref()))?;
    let upper = bound(("lt", request.lt.as_ref()), ("lte", request.lte.as_ref()))?;
    Ok((lower, upper))
}
