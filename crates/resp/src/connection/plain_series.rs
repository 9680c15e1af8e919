//! Runs a series of `SET`s and `DEL`s of distinct keys on an LWW or siblings table.

use meridian_service::{CallContext, Outcome, Results};

use crate::commands::db::request::deleted_count;
use crate::commands::prelude::*;

pub(super) async fn run_in_turn(db: Db<'_>, items: Vec<PutItem>) -> Vec<Reply> {
    let mut replies = Vec::with_capacity(items.len());
    for item in items {
        let outcome = db.call(request_of(db, item.clone())).await.map_err(CommandError::from);
        replies.push(outcome.and_then(|it| reply_to(&item, it)).unwrap_or_else(Reply::from));
    }
    replies
}

pub(super) async fn run_together(
    db: Db<'_>,
    context: CallContext,
    items: &[PutItem],
) -> Result<Vec<Reply>> {
    let parts = Vec::from_iter(items.iter().map(|item| {
        // Without a context, a staged put would replace the key's siblings.
        let adding = PutItem { context: Some(Bytes::new()), ..item.clone() };
        db.target().requests(vec![item.key.clone()], vec![request_of(db, adding)])
    }));
    let outcomes = db.caller()?.transact_revising(context, parts, None).await?;
    let replies = items.iter().zip(outcomes).map(|(item, part)| match part.results {
        Some(Results::Outcomes(mut only)) if only.len() == 1 => reply_to(item, only.remove(0)),
        _ => Err(CommandError::UnexpectedOutcome),
    });
    replies.collect()
}

fn request_of(db: Db<'_>, item: PutItem) -> Request {
    match item.value {
        Some(_) => Request::Put(db.target().put(item, None)),
        None => db.target().delete(item.key),
    }
}

fn reply_to(item: &PutItem, outcome: Outcome) -> Result<Reply> {
    if item.value.is_some() { Ok(Reply::OK) } else { deleted_count(outcome).map(Reply::count) }
}
