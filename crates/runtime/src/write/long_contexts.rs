//! Bounds the context that passes from put to put while `put_contexts` cannot shorten it.
//!
//! A long context lists its client's old values, which an unreachable replica may still hold. A
//! tombstone takes over that list, and the client goes on from its latest put. The tombstone removes
//! nothing that the put has not removed. It is the [prerequisite](Context::prerequisite) of the client's
//! later puts, so no replica shows one of those beside the old values.

use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::Context;
use meridian_service::{Outcome, Results};
use meridian_types::ConflictPolicy;

use super::commit::Task;
use super::order::DirectWrites;
use super::plan::Strategy;
use super::scope::{Origin, Scope};
use crate::command::{Action, Reply, Resolver, ValueCommand};

/// A longer token is replaced.
const MAX_TOKEN_BYTES: usize = 1_024;

/// A token with fewer gaps is long because of its many actors, and does not grow with each put.
const MIN_GAPS: usize = 64;

/// Moves long contexts from replies into tombstones.
pub(crate) struct LongContexts {
    pub(crate) resolver: Arc<Resolver>,
    pub(crate) direct: Arc<DirectWrites>,
}

impl LongContexts {
    /// The context in the reply to a write, if it is too long.
    pub(super) fn of(reply: &mut Reply) -> Option<&mut Bytes> {
        let token = match reply {
            Reply::Value(reply) if reply.applied => &mut reply.context,
            Reply::Program(outcome) => match outcome.results.as_mut()? {
                Results::Outcomes(all) => match &mut all[..] {
                    [Outcome::Put(put)] if put.applied => &mut put.context,
                    _ => return None,
                },
                _ => return None,
            },
            _ => return None,
        };
        token.as_mut().filter(|it| it.len() > MAX_TOKEN_BYTES)
    }

    /// Returns a short token to replace `long`, once a tombstone has reached the write's level.
    /// The write has succeeded in any case, and after a failure the next one tries again.
    pub(super) async fn replace(
        &self,
        scope: Scope<'_>,
        task: Task<'_>,
        long: Bytes,
    ) -> Option<Bytes> {
        let (Strategy::Quorum(write) | Strategy::Leader { command: Some(write), .. }) =
            task.strategy
        else {
            return None;
        };
        let table = task.table;
        if table.def.options.policy != ConflictPolicy::Siblings || task.strategy.is_serial() {
            return None;
        }
        let action = Action::Delete { reports_existed: false };
        let mut tombstone =
            ValueCommand::new(write.table.clone(), write.key.clone(), write.level, action);
        tombstone.context = Some(long);
        let returned = self.resolver.open_context(table, &tombstone).ok()??;
        let given = self.resolver.open_context(table, write).ok()??;
        if given.gaps() < MIN_GAPS {
            return None;
        }
        tombstone.context.clone_from(&write.context);
        let origin = Origin { may_repeat: false, attempt: None, ..*scope.origin };
        let scope = Scope { origin: &origin, ..scope };
        let dot = self.direct.write(scope, task, &tombstone).await.ok()?.1?;
        let short = Context::from(returned.dots().difference(given.dots())).after(Some(dot));
        Some(self.resolver.seal(table, &write.key, &short))
    }
}
