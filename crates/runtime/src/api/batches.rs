//! Turns the call `Batches/Commit` into an atomic batch.
//!
//! Writes to plain tables are ordinary commands. The other steps on each vnode of a table become one
//! staged part, and the batch commits only if no part reports a failed step.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use meridian_command::steps::Step;
use meridian_command::{Program, Transaction};
use meridian_service::{
    CallContext, DataCall, DataReply, DataResponse, RequestError, Results, Reviser, Transacting,
    TransactionOutcome,
};
use meridian_store::Store;
use meridian_wire::client::{DataOperation, batches};
use meridian_wire::command::step_of;
use meridian_wire::v1::batch_step::Action;
use meridian_wire::v1::{
    AddBoundedRequest, BatchPartReply, BatchStep, BoundedRefusal, CommitBatchRequest,
    CommitBatchResponse,
};
use parking_lot::Mutex;
use prost::Message;

use super::BoundedCounters;
use crate::cluster::ClusterView;
use crate::command::{Command, ValueCommand};
use crate::env::{Env, millis};
use crate::net::operation_failed;
use crate::write::{Batch, Folder, Mode, Origin, RequestPath, scope_of};

/// Runs atomic batches over keys, items and bounded counters.
pub(crate) struct MixedBatches {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) path: Arc<RequestPath>,
    pub(crate) folder: Arc<Folder>,
    pub(crate) counters: Arc<BoundedCounters>,
}

/// The commands of a request.
#[derive(Default)]
struct Divided {
    rows: Vec<ValueCommand>,
    /// Each with the positions of its steps.
    parts: Vec<(Transaction, Vec<u32>)>,
}

/// Aborts a batch in which a step has failed, and keeps the replies of its parts.
#[derive(Default)]
struct Veto(Mutex<Option<Vec<BatchPartReply>>>);

impl Reviser for Veto {
    fn revise(
        &self,
        outcomes: Vec<TransactionOutcome>,
    ) -> Transacting<'_, Option<Vec<meridian_service::Transaction>>> {
        let decode = |outcome: TransactionOutcome| match outcome.results? {
            Results::Replies(reply) => BatchPartReply::decode(reply).ok(),
            _ => None,
        };
        // The staged writes to plain tables come last, and have no step that can fail.
        let has_steps = |it: &TransactionOutcome| !matches!(it.results, Some(Results::Outcomes(_)));
        let replies: Option<Vec<_>> = outcomes.into_iter().filter(has_steps).map(decode).collect();
        // In a retry, a part that only checks may fail on what has happened since.
        let commits = replies.as_ref().is_some_and(|all| {
            all.iter().any(|it| !it.is_new)
                || all.iter().all(|it| it.failed.is_empty() && it.refused.is_empty())
        });
        *self.0.lock() = replies.filter(|_| !commits);
        let aborted = || operation_failed("a part of the batch has failed".to_owned(), false);
        Box::pin(std::future::ready(commits.then_some(None).ok_or_else(aborted)))
    }
}

impl MixedBatches {
    pub(crate) async fn commit(
        &self,
        context: CallContext,
        call: DataCall,
        request: CommitBatchRequest,
    ) -> Result<DataReply, RequestError> {
        if scope_of(call.consistency).is_some() {
            let why = "is for single keys and partitions; use QUORUM, LOCAL_QUORUM or EACH_QUORUM";
            return Err(RequestError::Level { level: call.consistency, why });
        }
        let divided = self.divide(&call, &request.steps)?;
        let deadline = self.env.now().plus(millis(context.timeout));
        for (part, _) in &divided.parts {
            self.folder.prepare_items(deadline, part).await?;
        }
        self.counters
            .until_shared(context, |left| self.attempt(left, &call, &request, &divided))
            .await
    }

    fn divide(&self, call: &DataCall, steps: &[BatchStep]) -> Result<Divided, RequestError> {
        let invalid = |why| RequestError::InvalidArgument { what: "steps", why };
        let (mut divided, mut keys) = (Divided::default(), BTreeSet::new());
        let mut parts: BTreeMap<_, (Vec<u32>, Vec<Step>)> = BTreeMap::new();
        for (position, step) in (0..).zip(steps) {
            let (name, keyspace) = (batches::table_of(step)?, call.table.keyspace());
            let (table, is_item) =
                (self.cluster.known_table(&name)?, matches!(step.action, Some(Action::Item(_))));
            if name.keyspace() != keyspace {
                let why = "an atomic batch must stay within one keyspace";
                return Err(invalid(format!("{name} is not in {keyspace}; {why}")));
            }
            if !is_item && !keys.insert((table.def.id, &step.key)) {
                return Err(invalid(format!("step {position} writes the key of an earlier one")));
            }
            if let Some(Action::Add(_)) = step.action {
                BoundedCounters::check(&table)?;
            }
            if is_item || table.is_typed() {
                let part = parts.entry((name, self.store.vnode_of(&step.key), is_item));
                part.or_default().extend([(position, step_of(step.clone()))]);
            } else {
                let mut item = step_of(step.clone()).key_write(self.env.wall())?;
                item.write_id = call.write_id;
                divided.rows.push(ValueCommand::from_item(name, item, call.consistency));
            }
        }
        for ((table, _, on_items), (positions, steps)) in parts {
            let keys: BTreeSet<Bytes> = steps.iter().map(|step| step.key.clone()).collect();
            let program = Program::Steps { steps: steps.into(), on_items };
            let mut part = Transaction::new(table, Vec::from_iter(keys), program, call.consistency);
            part.write_id = call.write_id;
            divided.parts.push((part, positions));
        }
        Ok(divided)
    }

    /// Also says whether only shares are missing that other datacenters may still give.
    async fn attempt(
        &self,
        context: CallContext,
        call: &DataCall,
        request: &CommitBatchRequest,
        Divided { rows, parts }: &Divided,
    ) -> Result<(DataReply, bool), RequestError> {
        let (veto, mut response) = (Veto::default(), CommitBatchResponse::default());
        let mut batch = Batch::new(Origin { reviser: Some(&veto), ..Origin::CLIENT });
        (batch.session, batch.mode) = (call.session.clone(), Mode::Atomic);
        batch.commands.extend(parts.iter().map(|(part, _)| Command::Program(part.clone())));
        batch.commands.extend(rows.iter().cloned().map(Command::Value));
        let result = Box::pin(self.path.run(context, &mut batch)).await;
        let Some(replies) = veto.0.lock().take() else {
            response.applied = true;
            let (response, session) = (DataResponse::of(response), result?.session);
            return Ok((DataReply { response, session }, false));
        };
        let mut expects_shares = !request.local;
        for (BatchPartReply { failed, refused, .. }, (_, positions)) in
            replies.into_iter().zip(parts)
        {
            expects_shares &= failed.is_empty();
            response.failed.extend(failed.iter().filter_map(|at| positions.get(*at as usize)));
            for (at, counter) in refused {
                let Some(&position) = positions.get(at as usize) else { continue };
                let counter = AddBoundedRequest::decode_response(counter)?;
                let step = &request.steps[position as usize].action;
                expects_shares &= matches!(step, Some(Action::Add(it)) if self.counters.expects_share(&counter, *it));
                if response.refusal() != BoundedRefusal::SoldOut {
                    response.refusal = counter.refusal;
                }
                response.failed.push(position);
            }
        }
        response.failed.sort_unstable();
        let session = self.path.resealed(call.session.as_deref())?;
        Ok((DataReply { response: DataResponse::of(response), session }, expects_shares))
    }
}
