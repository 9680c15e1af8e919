//! Executes a command on this node, by handing it to the ordering that its plan names.

use std::sync::Arc;

use bytes::Bytes;
use meridian_base::boxed::pin_with;
use meridian_service::RequestError;
use meridian_types::{DcId, RowKey, VnodeId, WriteId};

use super::drain::Drain;
use super::folding::Folder;
use super::long_contexts::LongContexts;
use super::order::{DirectWrites, LedWrites, LoggedWrites, SerialOps, scope_of};
use super::partial_contexts::PartialContexts;
use super::plan::Strategy;
use super::scope::Scope;
use crate::cluster::TableRef;
use crate::command::Reply;

/// A planned command that one node executes.
#[derive(Clone, Copy)]
pub(super) struct Task<'a> {
    pub(super) table: &'a Arc<TableRef>,
    pub(super) vnode: VnodeId,
    pub(super) strategy: &'a Strategy<'a>,
    /// The ID with which a write goes to another node.
    pub(super) write_id: Option<WriteId>,
    /// The only datacenter that may order it, once that is known.
    pub(super) home: Option<DcId>,
}

/// Hands each task to its ordering.
pub(crate) struct Committer {
    pub(crate) drain: Arc<Drain>,
    pub(crate) folder: Arc<Folder>,
    pub(crate) partial: Arc<PartialContexts>,
    pub(crate) long: Arc<LongContexts>,
    pub(crate) direct: Arc<DirectWrites>,
    pub(crate) logged: Arc<LoggedWrites>,
    pub(crate) led: Arc<LedWrites>,
    pub(crate) paxos: Arc<SerialOps>,
}

impl Committer {
    pub(super) async fn execute(
        &self,
        scope: Scope<'_>,
        task: Task<'_>,
    ) -> Result<Reply, RequestError> {
        let _running = self.drain.enter(scope.is_forwarded())?;
        let mut reports = Vec::new();
        if task.table.def.options.merge.is_some()
            && let writes = self.partial.of_strategy(task.table, task.strategy)
            && !writes.is_empty()
        {
            reports = Box::pin(self.partial.check(&scope.budget, &writes)).await?;
        }
        let mut reply = match task.strategy {
            Strategy::Quorum(command) => {
                Reply::Value(self.direct.write(scope, task, command).await?.0)
            }
            Strategy::Log(command) => {
                Reply::Value(Box::pin(self.logged.write(scope, task, command)).await?)
            }
            Strategy::Leader { transaction, .. } => {
                if task.table.def.options.merge.is_some() {
                    Box::pin(self.folder.prepare_items(scope.budget.deadline(), transaction))
                        .await?;
                }
                Reply::Program(match scope_of(transaction.consistency) {
                    None => self.led.write(scope, task, transaction).await?,
                    Some(_) => {
                        let work = (task.table, &**transaction);
                        pin_with(|| {
                            self.paxos.propose_program(&scope.budget, work, scope.origin.submission)
                        })
                        .await?
                    }
                })
            }
            Strategy::Paxos(command) => Reply::Value(
                Box::pin(self.paxos.propose(
                    &scope.budget,
                    task.table,
                    command,
                    scope.origin.submission,
                ))
                .await?,
            ),
        };
        if !reports.is_empty() && reply.has_written() {
            self.partial.report(reports);
        }
        if let Some(token) = LongContexts::of(&mut reply)
            && let Some(short) = Box::pin(self.long.replace(scope, task, token.clone())).await
        {
            *token = short;
        }
        Ok(reply)
    }
}

pub(super) fn row_of(table: &TableRef, vnode: VnodeId, key: &Bytes) -> RowKey {
    RowKey { keyspace: table.def.keyspace, table: table.def.id, vnode, key: key.clone() }
}
