//! The coordinator of a transaction across slots: stages the parts, logs them and commits them.
//!
//! Parts are sorted, and the coordinator waits for a held key only while it holds no later part, so
//! transactions cannot deadlock.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::stream::{self, StreamExt};
use meridian_coordinator::BatchDone;
use meridian_coordinator::message::{NamedWrite, Refusal, ReplicaReply, ReplicaRequest};
use meridian_coordinator::stage::{StageRequest, StagedPart, Ticket};
use meridian_crdt::Context;
use meridian_evaluator::MAX_REPLY_BYTES;
use meridian_service::{CallContext, Effect, RequestError, Results, Transaction};
use meridian_store::Store;
use meridian_transport::{Class, together};
use meridian_types::{ConsistencyLevel, NodeId};
use meridian_wire::replica::PeerBody;
use tokio::sync::oneshot;

use super::{Stager, not_applied, unknown};
use crate::cluster::ClusterView;
use crate::coordinate::{BatchCoordinator, BatchRequest, Failover, Leadership, RetryAfter};
use crate::env::{Env, Host, Spawner, millis};
use crate::load::{Budget, Load};
use crate::net::{MAX_FORWARDED, Rpc, encode};

/// The number of parts that are staged or committed at once.
const PARTS_AT_ONCE: usize = 256;

/// The limits for the deltas of all parts, which are logged in one message.
const MAX_DELTAS: usize = 50_000;
const MAX_DELTA_BYTES: usize = 16 << 20;

/// The pause before a part is staged again after its owners have changed, in milliseconds.
const OWNERS_PAUSE_MS: u64 = 10;

/// A part before it is staged.
pub(crate) struct PartPlan {
    pub(crate) transaction: Transaction,
    /// The level with whose replicas the leader catches up first.
    pub(crate) read_at: ConsistencyLevel,
    /// What the client's session has seen of the vnode.
    pub(crate) seen: Option<Context>,
}

/// The committed parts and the plain writes; `None` if a watched key had changed.
type Committed = Option<(Vec<StagedPart>, BatchDone)>;

/// A part that a leader has staged.
struct Held {
    leader: NodeId,
    ticket: Ticket,
    part: StagedPart,
}

impl Held {
    fn reply_bytes(&self) -> usize {
        match &self.part.outcome.results {
            Some(Results::Replies(replies)) => replies.len(),
            _ => 0,
        }
    }
}

/// Runs transactions across slots.
pub(crate) struct StagedBatches {
    env: Arc<Env>,
    store: Store,
    cluster: Arc<ClusterView>,
    rpc: Arc<Rpc>,
    load: Arc<Load>,
    leadership: Arc<Leadership>,
    batches: Arc<BatchCoordinator>,
    stager: Arc<Stager>,
}

impl StagedBatches {
    #[expect(clippy::too_many_arguments, reason = "one argument for each dependency")]
    pub(crate) fn new(
        env: Arc<Env>,
        store: Store,
        cluster: Arc<ClusterView>,
        rpc: Arc<Rpc>,
        load: Arc<Load>,
        leadership: Arc<Leadership>,
        batches: Arc<BatchCoordinator>,
        stager: Arc<Stager>,
    ) -> Self {
        Self { env, store, cluster, rpc, load, leadership, batches, stager }
    }

    /// Runs a transaction in its own task, so that it releases its keys if the client disconnects.
    ///
    /// `parts` are sorted by table and slot. `batch` logs their deltas with its own plain writes.
    pub(crate) async fn run(
        self: &Arc<Self>,
        parts: Vec<PartPlan>,
        batch: BatchRequest,
    ) -> Result<Committed, RequestError> {
        let (level, (reply, answer)) = (batch.level, oneshot::channel());
        self.spawn(move |this| async move { drop(reply.send(this.drive(parts, batch).await)) });
        answer.await.unwrap_or_else(|_ended| Err(unknown(level, "the node stopped")))
    }

    async fn drive(
        &self,
        parts: Vec<PartPlan>,
        mut batch: BatchRequest,
    ) -> Result<Committed, RequestError> {
        let (budget, level) = (Budget::new(&batch.call, self.env.now()), batch.level);
        let mut held = Vec::with_capacity(parts.len());
        let ready = self.stage_all(&budget, &batch, &parts, &mut held).await;
        let ready = ready.and_then(|is_unchanged| check_size(&held).map(|()| is_unchanged));
        if ready != Ok(true) {
            self.abort(&held);
            return ready.map(|_| None);
        }
        let mut done = BatchDone { writes: Vec::new() };
        // One group is atomic without a log.
        let writers = held.iter().filter(|held| !held.part.group.is_empty()).count();
        if writers > 1 || !batch.plan.writes.is_empty() {
            batch.call = budget.left(self.env.now());
            batch.staged = parts.iter().zip(&held).flat_map(named_writes).collect();
            done = self.log(batch, &held).await?;
        }
        let (writers, readers): (Vec<&Held>, Vec<&Held>) =
            held.iter().partition(|held| !held.part.group.is_empty());
        let commits: Vec<_> =
            writers.into_iter().map(|it| self.commit(&budget, it, level)).collect();
        let results = all(commits).await;
        self.abort(readers);
        if let Some(error) = results.into_iter().find_map(Result::err) {
            return Err(if error.effect() == Effect::NotApplied {
                unknown(level, error)
            } else {
                error
            });
        }
        Ok(Some((held.into_iter().map(|held| held.part).collect(), done)))
    }

    /// Logs the batch and applies its plain writes. If the batch may be logged although this fails,
    /// the leaders and the batchlog nodes complete it.
    async fn log(&self, batch: BatchRequest, held: &[Held]) -> Result<BatchDone, RequestError> {
        let dots: Vec<_> = batch.staged.iter().map(|write| write.delta.entry.dot).collect();
        let (level, logged) = (batch.level, self.batches.run_batch(batch).await);
        let mut done = logged.inspect_err(|error| {
            if error.effect() == Effect::NotApplied {
                self.abort(held);
            }
        })?;
        let plain = done.writes.split_off(dots.len().min(done.writes.len()));
        if !done.writes.iter().map(|(dot, _)| dot).eq(&dots) {
            return Err(unknown(level, "the batchlog has an earlier attempt with these write IDs"));
        }
        Ok(BatchDone { writes: plain })
    }

    /// Stages the parts into `held`. Returns false if a watched key has changed.
    async fn stage_all(
        &self,
        budget: &Budget,
        batch: &BatchRequest,
        parts: &[PartPlan],
        held: &mut Vec<Held>,
    ) -> Result<bool, RequestError> {
        let mut may_wait = false;
        while held.len() < parts.len() {
            self.load.check_time(&budget.left(self.env.now()), batch.level)?;
            let next = parts[held.len()..].iter().take(if may_wait { 1 } else { PARTS_AT_ONCE });
            let replied = &AtomicUsize::new(held.iter().map(Held::reply_bytes).sum());
            let stage = |part| async move {
                check_replies(replied, 0)?;
                let staged = self.stage(budget, batch, part, may_wait).await?;
                let bytes = staged.as_ref().map_or(0, Held::reply_bytes);
                check_replies(replied, bytes).inspect_err(|_| self.abort(&staged))?;
                Ok::<_, RequestError>(staged)
            };
            let next: Vec<_> = next.map(stage).collect();
            let (mut later, mut failure, start) = (Vec::new(), None, held.len());
            may_wait = false;
            for result in all(next).await {
                match result {
                    Ok(Some(part)) if may_wait || failure.is_some() => later.push(part),
                    Ok(Some(part)) => held.push(part),
                    Ok(None) => may_wait = true,
                    Err(error) => failure = failure.or(Some(error)),
                }
            }
            self.abort(&later);
            if let Some(error) = failure {
                return Err(error);
            }
            if held[start..].iter().any(|held| held.part.outcome.results.is_none()) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Stages a part on the first replica that can lead it. Returns `None` if a key is held.
    async fn stage(
        &self,
        budget: &Budget,
        batch: &BatchRequest,
        plan: &PartPlan,
        may_wait: bool,
    ) -> Result<Option<Held>, RequestError> {
        let (transaction, level) = (&plan.transaction, batch.level);
        let vnode = self.store.vnode_of(transaction.keys.first().map_or(&[][..], |key| key));
        let attempt = |leader, share: Budget| async move {
            let left = budget.left(self.env.now());
            self.load.check_time(&left, level)?;
            let ticket = Ticket(self.env.fresh_uuid().as_u128());
            let request = StageRequest {
                ticket,
                batch: batch.plan.id,
                holders: batch.plan.candidates.clone(),
                transaction: transaction.clone(),
                read_at: plan.read_at,
                seen: plan.seen.clone(),
                may_wait,
                hold_ms: millis(left.timeout),
            };
            let part = self.stage_at(leader, share.left(self.env.now()), request).await?;
            Ok(part.map(|part| Held { leader, ticket, part }))
        };
        loop {
            let table = self.cluster.table(&transaction.table)?;
            let leaders = self.leadership.candidates(&table, vnode, level)?;
            // An unanswered attempt is aborted.
            let failover = Failover::new(leaders, RetryAfter::Silence);
            match failover.run(&self.env, *budget, attempt).await {
                Err(RequestError::OwnersChanged { .. }) => self.env.pause(OWNERS_PAUSE_MS).await,
                result => return result,
            }
        }
    }

    async fn stage_at(
        &self,
        leader: NodeId,
        call: CallContext,
        request: StageRequest,
    ) -> Result<Option<StagedPart>, RequestError> {
        let (ticket, level) = (request.ticket, request.transaction.consistency);
        if leader == self.env.id() {
            let announced = self.stager.announce(ticket).ok_or(RequestError::Stopping)?;
            return Box::pin(self.stager.stage(call, leader, request, announced)).await;
        }
        self.rpc.check_room()?;
        let why = match self.ask(leader, call, ReplicaRequest::Stage(Box::new(request))).await {
            Ok(ReplicaReply::Staged(result)) => return *result,
            Ok(ReplicaReply::Refused(Refusal::Overloaded)) => {
                let queue = "requests handed on";
                return Err(RequestError::Overloaded { queue, limit: MAX_FORWARDED });
            }
            Ok(ReplicaReply::Refused(refusal)) => refusal.to_string(),
            Ok(_) => "unexpected reply".to_owned(),
            Err(why) => why,
        };
        self.send_abort(leader, vec![ticket]);
        Err(not_applied(level, format!("{}: {why}", self.cluster.name_of(leader))))
    }

    async fn commit(
        &self,
        budget: &Budget,
        held: &Held,
        level: ConsistencyLevel,
    ) -> Result<(), RequestError> {
        let call = budget.left(self.env.now());
        if held.leader == self.env.id() {
            let claimed = self.stager.claim(held.ticket).ok_or(RequestError::Stopping)?;
            return Box::pin(self.stager.commit(call, claimed)).await;
        }
        let why = match self.ask(held.leader, call, ReplicaRequest::CommitStaged(held.ticket)).await
        {
            Ok(ReplicaReply::Transacted(result)) => return result.map(drop),
            Ok(ReplicaReply::Refused(refusal)) => refusal.to_string(),
            Ok(_) => "unexpected reply".to_owned(),
            Err(why) => why,
        };
        Err(unknown(level, format!("{}: {why}", self.cluster.name_of(held.leader))))
    }

    async fn ask(
        &self,
        node: NodeId,
        call: CallContext,
        request: ReplicaRequest,
    ) -> Result<ReplicaReply, String> {
        let (body, timeout) = (PeerBody::Request(request), millis(call.timeout));
        match self.rpc.ask(node, Class::Foreground, Some(call.id), body, timeout).await {
            Ok(PeerBody::Reply(reply)) => Ok(reply),
            Ok(_) => Err("unexpected reply".to_owned()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Releases parts that have no deltas in any batchlog.
    fn abort<'a>(&self, parts: impl IntoIterator<Item = &'a Held>) {
        let mut by_leader: BTreeMap<NodeId, Vec<Ticket>> = BTreeMap::new();
        for held in parts {
            by_leader.entry(held.leader).or_default().push(held.ticket);
        }
        by_leader.into_iter().for_each(|(leader, tickets)| self.send_abort(leader, tickets));
    }

    fn send_abort(&self, leader: NodeId, tickets: Vec<Ticket>) {
        if leader == self.env.id() {
            return self.stager.abort(&tickets);
        }
        let body = PeerBody::Request(ReplicaRequest::AbortStaged(tickets));
        // If the message is lost, the holds end by themselves.
        let _ = self.rpc.send(leader, Class::Foreground, encode(self.rpc.next_call(), None, body));
    }
}

impl Spawner for StagedBatches {
    fn host(&self) -> &dyn Host {
        self.env.host().as_ref()
    }
}

/// Runs steps concurrently, and sends their messages together.
async fn all<F: Future>(steps: Vec<F>) -> Vec<F::Output> {
    let mut all = std::pin::pin!(stream::iter(steps).buffered(PARTS_AT_ONCE).collect());
    std::future::poll_fn(|context| together(|| all.as_mut().poll(context))).await
}

/// The deltas of a part as a batch logs them. The write ID marks the start of the group.
fn named_writes<'a>(
    (plan, held): (&PartPlan, &'a Held),
) -> impl Iterator<Item = NamedWrite> + use<'a> {
    let mut write_id = plan.transaction.write_id;
    let group = held.part.group.iter().cloned();
    group.map(move |(row, delta)| NamedWrite { row, delta, write_id: write_id.take() })
}

/// Adds to the size of the replies, and fails if it exceeds the limit.
fn check_replies(total: &AtomicUsize, bytes: usize) -> Result<(), RequestError> {
    if total.fetch_add(bytes, Ordering::Relaxed) + bytes > MAX_REPLY_BYTES {
        return Err(RequestError::AnswerFull { limit: MAX_REPLY_BYTES });
    }
    Ok(())
}

fn check_size(held: &[Held]) -> Result<(), RequestError> {
    let deltas = || held.iter().flat_map(|held| &held.part.group);
    let bytes = deltas().map(|(row, delta)| {
        row.key.len() + delta.entry.value.as_ref().map_or(0, bytes::Bytes::len)
    });
    if deltas().count() <= MAX_DELTAS && bytes.sum::<usize>() <= MAX_DELTA_BYTES {
        return Ok(());
    }
    let why = format!(
        "a transaction across slots can write at most {MAX_DELTAS} elements and {MAX_DELTA_BYTES} \
         bytes; nothing was written"
    );
    Err(RequestError::InvalidArgument { what: "transaction", why })
}
