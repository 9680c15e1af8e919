//! Puts with a condition on tables that are not typed. They run as transactions, so that one of
//! several concurrent writers in a datacenter wins.

use std::sync::Arc;

use meridian_service::{CallContext, Effect, Outcome, Put, Request, RequestError};

use super::Writes;
use crate::api::data::transact::single;
use crate::coordinate::MaybeSession;
use crate::load::Forwarded;

impl Writes {
    pub(super) async fn put_conditionally(
        self: &Arc<Self>,
        context: &CallContext,
        put: Put,
        forwarded: Forwarded,
        session: MaybeSession<'_>,
    ) -> Result<Outcome, RequestError> {
        let key = (put.table.clone(), put.item.key.clone());
        let (level, write_id) = (put.consistency, put.item.write_id);
        let transaction = single(key, Request::Put(put), level, write_id);
        let outcome =
            self.transactions.run_single(context, transaction, forwarded, session).await?;
        outcome.ok_or_else(|| RequestError::Storage {
            why: "the leading replica sent no outcome".to_owned(),
            effect: Effect::Unknown,
        })
    }
}
