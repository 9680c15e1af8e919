//! Runs a write to one key of a typed table as a transaction.

use meridian_crdt::{ContextToken, TokenScope};
use meridian_evaluator::check_change;
use meridian_service::{
    CallContext, Change, ChangeOutcome, Effect, Outcome, Put, PutOutcome, Request, RequestError,
    Touch, TouchOutcome,
};

use super::TypedWrites;
use crate::api::data::transact::single;
use crate::cluster::TableRef;
use crate::coordinate::MaybeSession;
use crate::load::Forwarded;

impl TypedWrites {
    pub(crate) async fn change(
        &self,
        context: &CallContext,
        mut change: Change,
        forwarded: Forwarded,
        session: MaybeSession<'_>,
    ) -> Result<ChangeOutcome, RequestError> {
        let (level, write_id) = (change.consistency, change.write_id.take());
        self.resolver.typed_table(&change.table, level)?;
        change.kind = check_change(&change, &self.env.options().limits)?;
        let key = (change.table.clone(), change.key.clone());
        let transaction = single(key, Request::Change(change), level, write_id);
        match self.transactions.run_single(context, transaction, forwarded, session).await? {
            Some(Outcome::Changed(changed)) => Ok(changed),
            _ => Err(unexpected_reply()),
        }
    }

    /// Writes or deletes a string. Its causal context is checked, but decides nothing.
    pub(crate) async fn put_value(
        &self,
        context: &CallContext,
        table: &TableRef,
        mut put: Put,
        forwarded: Forwarded,
        session: MaybeSession<'_>,
    ) -> Result<PutOutcome, RequestError> {
        if let Some(token) = put.item.context.take() {
            let scope = TokenScope { table: table.def.id, key: &put.item.key };
            ContextToken::open(self.resolver.token_key(), scope, &token)?;
        }
        let with_context = std::mem::take(&mut put.with_context);
        let next = with_context.then(|| self.resolver.nothing_seen(table, &put.item.key));
        let (level, write_id) = (put.consistency, put.item.write_id.take());
        let key = (put.table.clone(), put.item.key.clone());
        let transaction = single(key, Request::Put(put), level, write_id);
        match self.transactions.run_single(context, transaction, forwarded, session).await? {
            Some(Outcome::Put(written)) => Ok(PutOutcome { context: next, ..written }),
            _ => Err(unexpected_reply()),
        }
    }

    pub(crate) async fn touch_key(
        &self,
        context: &CallContext,
        touch: Touch,
        forwarded: Forwarded,
        session: MaybeSession<'_>,
    ) -> Result<TouchOutcome, RequestError> {
        let (key, level) = ((touch.table.clone(), touch.key.clone()), touch.consistency);
        let transaction = single(key, Request::Touch(touch), level, None);
        match self.transactions.run_single(context, transaction, forwarded, session).await? {
            Some(Outcome::Touched(touched)) => Ok(touched),
            _ => Err(unexpected_reply()),
        }
    }
}

fn unexpected_reply() -> RequestError {
    let why = "the leading replica sent an unexpected reply".to_owned();
    RequestError::Storage { why, effect: Effect::Unknown }
}
