//! Puts with a condition on tables that are not typed. They run as transactions, so that one of
//! several concurrent writers in a datacenter wins.

use std::sync::Arc;

use meridian_service::{
    CallContext, Effect, Outcome, Program, Put, Request, RequestError, Results, Transaction,
};

use super::Writes;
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
        let (table, keys) = (put.table.clone(), vec![put.item.key.clone()]);
        let (level, write_id) = (put.consistency, put.item.write_id);
        let program = Program::Requests(vec![Request::Put(put)]);
        let mut transaction = Transaction::new(table, keys, program, level);
        transaction.write_id = write_id;
        let done = self.transactions.run(context, transaction, forwarded, session).await?;
        let outcome = match done.results {
            Some(Results::Outcomes(mut outcomes)) => outcomes.pop(),
            Some(Results::Replies(_)) | None => None,
        };
        outcome.ok_or_else(|| RequestError::Storage {
            why: "the leading replica sent no outcome".to_owned(),
            effect: Effect::Unknown,
        })
    }
}
