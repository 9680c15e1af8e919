//! Runs a change of one key as a transaction.

use meridian_evaluator::check_change;
use meridian_service::{
    CallContext, Change, ChangeOutcome, Outcome, Program, Request, RequestError, Results,
    Transaction,
};

use super::TypedWrites;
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
        let (table, keys) = (change.table.clone(), vec![change.key.clone()]);
        let program = Program::Requests(vec![Request::Change(change)]);
        let mut transaction = Transaction::new(table, keys, program, level);
        transaction.write_id = write_id;
        let outcome = self.transactions.run(context, transaction, forwarded, session).await?;
        if let Some(Results::Outcomes(mut outcomes)) = outcome.results
            && let Some(Outcome::Changed(changed)) = outcomes.pop()
        {
            return Ok(changed);
        }
        let why = "the leading replica sent an unexpected reply".to_owned();
        Err(RequestError::Failed { level, acks: Vec::new(), why, write: true })
    }
}
