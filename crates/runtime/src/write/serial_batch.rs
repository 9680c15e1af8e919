//! Orders an atomic batch with the serial requests on its keys (`docs/internals/paxos.md`).
//!
//! The batch runs at the matching quorum level. Between staging and logging it claims each key's
//! register, provided that the key is as the client has read it.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use meridian_coordinator::BatchPlan;
use meridian_crdt::ContextToken;
use meridian_service::RequestError;
use meridian_types::BatchId;

use super::order::{Claims, Precondition, SerialOps, Target, refused};
use super::plan::Planner;
use super::route::Dispatcher;
use super::scope::{Origin, Scope};
use crate::command::{Action, Command, ValueCommand};
use crate::env::Env;
use crate::load::Budget;
use crate::paxos::Claim;

/// A key of a batch, and the version that its write expects.
#[derive(Clone)]
pub(super) struct SerialGuard {
    target: Target,
    read: ValueCommand,
    version: u64,
}

/// Claims and frees the keys of batches at the serial levels.
pub(crate) struct SerialBatches {
    pub(crate) env: Arc<Env>,
    pub(crate) claims: Arc<Claims>,
    pub(crate) serial: Arc<SerialOps>,
    pub(crate) planner: Arc<Planner>,
    pub(crate) dispatcher: Arc<Dispatcher>,
}

impl SerialBatches {
    /// Splits a part into its write at the quorum level and its guard.
    pub(super) async fn split(
        &self,
        budget: Budget,
        command: &Command,
    ) -> Result<(Command, SerialGuard), RequestError> {
        let (table, mut write) = self.planner.plan_serial_part(command)?;
        let (context, target) = (write.context.take(), self.serial.target_of(&table, &write)?);
        let read = ValueCommand {
            action: Action::Get,
            with_context: true,
            write_id: None,
            ..write.clone()
        };
        write.level = target.quorum();
        let (mut part, version) = match command {
            Command::Program(part) if !write.action.writes() => {
                (part.clone(), Box::pin(self.version(budget, &read)).await?)
            }
            _ => (write.into_transaction(), version_of(context)),
        };
        let why = "a context dates from before the key's conversion; read the key again";
        let version = version.ok_or_else(|| refused(read.level, why))?;
        part.consistency = target.quorum();
        Ok((Command::Program(part), SerialGuard { target, read, version }))
    }

    /// Each guard comes with the index of its part.
    pub(super) fn precondition(
        self: &Arc<Self>,
        budget: Budget,
        plan: &BatchPlan,
        mut guards: Vec<(usize, SerialGuard)>,
    ) -> Precondition {
        let (this, batch, holders) = (Arc::clone(self), plan.id, plan.candidates.clone());
        // A read waits for another batch's claim, so all batches claim in one order.
        guards.sort_by_key(|(_, guard)| (guard.read.table.clone(), guard.read.key.clone()));
        Box::new(move |parts| {
            Box::pin(async move {
                for (part, guard) in &guards {
                    // Nothing was left to delete.
                    let Some(dots) = parts[*part] else { return Ok(false) };
                    let (coordinator, holders) = (this.env.id(), holders.clone());
                    let claim = Claim { batch, coordinator, holders, dots, has_ended: false };
                    let check = Box::pin(async {
                        Ok(this.version(budget, &guard.read).await? == Some(guard.version))
                    });
                    if !this.claims.place(&budget, (&guard.target, &claim), check).await? {
                        return Ok(false);
                    }
                }
                Ok(true)
            })
        })
    }

    async fn version(
        &self,
        budget: Budget,
        read: &ValueCommand,
    ) -> Result<Option<u64>, RequestError> {
        let read = Command::Value(read.clone());
        let scope = Scope { budget, origin: &Origin::CLIENT, session: None };
        let reply =
            self.dispatcher.dispatch(scope, &mut self.planner.plan(&read, false)?, None).await?;
        Ok(version_of(reply.into_value()?.context))
    }

    /// Frees the keys of a batch that has been committed or aborted.
    pub(super) async fn end(&self, budget: &Budget, batch: BatchId, guards: &[SerialGuard]) {
        join_all(guards.iter().map(|guard| self.claims.end(budget, &guard.target, batch))).await;
    }
}

/// The context of a separate value has no version.
fn version_of(context: Option<Bytes>) -> Option<u64> {
    ContextToken::split_version(&context?).map(|(version, _)| version)
}
