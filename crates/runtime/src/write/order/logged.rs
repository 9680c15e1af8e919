//! Accepts a write without a replica: at ANY, or for a write-behind table. [`Intents`] delivers it.

use std::sync::Arc;

use meridian_service::RequestError;

use super::Intents;
use crate::cache::L2;
use crate::command::{Resolver, ValueCommand, ValueReply};
use crate::env::Env;
use crate::write::commit::{Task, row_of};
use crate::write::evaluate::RowEvaluator;
use crate::write::scope::Scope;
use crate::write::sibling_caps::SiblingCaps;

/// Turns commands into intents.
pub(crate) struct LoggedWrites {
    pub(crate) env: Arc<Env>,
    pub(crate) intents: Arc<Intents>,
    pub(crate) l2: Arc<L2>,
    pub(crate) resolver: Arc<Resolver>,
    pub(crate) sibling_caps: Arc<SiblingCaps>,
    pub(crate) rows: Arc<RowEvaluator>,
}

impl LoggedWrites {
    /// The write stays durable here, without a dot, until a replica has it.
    pub(in crate::write) async fn write(
        &self,
        scope: Scope<'_>,
        Task { table, vnode, .. }: Task<'_>,
        command: &ValueCommand,
    ) -> Result<ValueReply, RequestError> {
        let edit = self.resolver.row_edit(table, command)?;
        let (reply, write) = self.rows.evaluate(table, (command, edit), None)?;
        let Some(write) = write else { return Ok(reply) };
        self.sibling_caps.cap_pending(table, &command.key, &write)?;
        let stamp =
            self.intents.log_intent(row_of(table, vnode, &command.key), write.clone()).await?;
        if let Some(policy) = table.l2.as_ref().filter(|_| table.is_write_behind()) {
            let call = scope.budget.left(self.env.now());
            self.l2.queued(&call, (table, policy), &command.key, (write, stamp)).await;
        }
        Ok(ValueReply::written(stamp))
    }
}
