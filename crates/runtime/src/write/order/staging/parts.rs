//! The parts of a transaction across slots, as its coordinator knows them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::future::BoxFuture;
use meridian_command::Transaction;
use meridian_coordinator::leadership::DotRange;
use meridian_coordinator::message::NamedWrite;
use meridian_coordinator::stage::{FinishRequest, StagedPart, Ticket};
use meridian_crdt::Context;
use meridian_evaluator::MAX_REPLY_BYTES;
use meridian_service::{Outcome, RequestError, Results, TransactionOutcome};
use meridian_types::{ConflictPolicy, ConsistencyLevel, NodeId, RowKey, VnodeId, WriteId};
use tokio::sync::{mpsc, oneshot};

use crate::cluster::TableRef;

/// The limits for the deltas of all parts, which are logged in one message. They exceed those of
/// one command, so that every key that can be copied can be moved.
const MAX_DELTAS: usize = 200_000;
const MAX_DELTA_BYTES: usize = 16 << 20;

/// A part before it is staged.
pub(crate) struct PartPlan {
    pub(crate) transaction: Transaction,
    /// The level with whose replicas the leader catches up first.
    pub(crate) read_at: ConsistencyLevel,
    /// What the client's session has seen of the vnode.
    pub(crate) seen: Option<Context>,
}

/// Gets the dots of each staged part, and says whether the transaction may commit. Its errors must
/// have no effect.
pub(crate) type Precondition =
    Box<dyn FnOnce(Vec<Option<DotRange>>) -> BoxFuture<'static, Result<bool, RequestError>> + Send>;

/// What a transaction must pass once all its parts are held. Both checks refer to parts by their
/// positions, and so rule out merging.
pub(crate) struct Gate {
    pub(crate) revisions: Option<mpsc::Sender<Revision>>,
    pub(crate) precondition: Option<Precondition>,
    /// Whether the parts of a vnode may be merged. They then share the limits of one program.
    pub(crate) may_merge: bool,
}

/// The parts to stage instead; `None` accepts the held ones.
type Revised = Result<Option<Vec<PartPlan>>, RequestError>;

/// Offers the outcomes of the held parts to a [`meridian_service::Reviser`].
pub(crate) struct Revision {
    pub(crate) outcomes: Vec<TransactionOutcome>,
    pub(crate) reply: oneshot::Sender<Revised>,
}

impl Revision {
    pub(super) async fn ask(reviser: &mpsc::Sender<Self>, held: &[Held]) -> Revised {
        let (reply, revised) = oneshot::channel();
        let outcomes = held.iter().map(|held| held.part.outcome.clone()).collect();
        // If the request was cancelled, this drops `reply` too.
        drop(reviser.try_send(Self { outcomes, reply }));
        revised.await.unwrap_or(Err(RequestError::Stopping))
    }
}

/// A part that a leader has staged.
pub(super) struct Held {
    pub(super) leader: NodeId,
    pub(super) ticket: Ticket,
    pub(super) table: Arc<TableRef>,
    pub(super) vnode: VnodeId,
    pub(super) write_id: Option<WriteId>,
    /// Whether any leader can finish it.
    pub(super) is_replicated: bool,
    pub(super) part: StagedPart,
}

impl Held {
    pub(super) fn release(&self) -> FinishRequest {
        FinishRequest::release((self.table.def.keyspace, self.vnode), self.ticket)
    }

    /// Its dots, unless it is a delete that found nothing. The delta of that is only a receipt.
    pub(super) fn changes(&self) -> Option<DotRange> {
        let StagedPart { outcome, group, .. } = &self.part;
        let found_nothing = matches!(&outcome.results, Some(Results::Outcomes(all))
            if matches!(&all[..], [Outcome::Put(put)] if put.existed == Some(false)));
        let has_value = group.iter().any(|(_, delta)| delta.entry.value.is_some());
        DotRange::of(group).filter(|_| has_value || !found_nothing)
    }

    pub(super) fn reply_bytes(&self) -> usize {
        match &self.part.outcome.results {
            Some(Results::Replies(replies)) => replies.len(),
            _ => 0,
        }
    }
}

/// The parts that were held before a revision, by the index of their successors, and whether these
/// are the same. An index beyond the last part means that there is no successor.
pub(super) type Earlier = BTreeMap<usize, (Held, bool)>;

pub(super) fn carry_over(before: Vec<PartPlan>, held: Vec<Held>, after: &[PartPlan]) -> Earlier {
    let name = |plan: &PartPlan| (plan.transaction.table.clone(), plan.transaction.keys.clone());
    let successors: BTreeMap<_, usize> = after.iter().map(name).zip(0..).collect();
    let carry =
        |((plan, held), beyond): ((PartPlan, Held), usize)| match successors.get(&name(&plan)) {
            Some(&at) => (at, (held, after[at].transaction == plan.transaction)),
            None => (beyond, (held, false)),
        };
    before.into_iter().zip(held).zip(after.len()..).map(carry).collect()
}

/// The deltas of a part as a batch logs them. The write ID marks the start of the group.
pub(super) fn named_writes<'a>(
    (plan, held): (&PartPlan, &'a Held),
) -> impl Iterator<Item = NamedWrite> + use<'a> {
    let mut write_id = plan.transaction.write_id;
    let group = held.part.group.iter().cloned();
    group.map(move |(row, delta)| NamedWrite { row, delta, write_id: write_id.take() })
}

/// Gives the new writes to LWW keys one timestamp, so that of two transactions in different
/// datacenters the same one wins each key. A move keeps its own, which follows the version that it read.
pub(super) fn share_stamp(plans: &[PartPlan], held: &mut [Held]) {
    let parts = plans.iter().zip(held).filter(|(plan, it)| {
        it.is_replicated
            && it.table.def.options.policy == ConflictPolicy::Lww
            && plan.transaction.watched.is_empty()
            && it.part.group.iter().any(|(_, delta)| !it.part.clock.contains(delta.entry.dot))
    });
    let parts = Vec::from_iter(parts.map(|(_, it)| &mut it.part));
    let deltas = parts.iter().flat_map(|it| &it.group);
    let stamp = deltas.map(|(_, delta)| delta.entry.stamp).max().unwrap_or_default();
    for StagedPart { outcome, group, .. } in parts {
        group.iter_mut().for_each(|(_, delta)| delta.entry.stamp = stamp);
        if let Some(Results::Outcomes(all)) = &mut outcome.results
            && let [Outcome::Put(put)] = &mut all[..]
            && put.applied
        {
            (put.stamp, outcome.stamp) = (stamp, stamp);
        }
    }
}

/// Checks what a transaction is about to commit. A part that is missing, or lies in another vnode
/// than its hold, would leave it half applied.
pub(super) fn assert_committable(plans: &[PartPlan], held: &[Held]) {
    assert_eq!(plans.len(), held.len(), "a part is not held");
    for Held { table, vnode, part, .. } in held {
        assert!(part.outcome.results.is_some(), "a watched key has changed");
        let is_held = |row: &RowKey| (row.table, row.vnode) == (table.def.id, *vnode);
        assert!(part.group.iter().all(|(row, _)| is_held(row)), "a part writes beyond its hold");
    }
}

/// Adds to the size of the replies, and fails if it exceeds the limit.
pub(super) fn check_replies(total: &AtomicUsize, bytes: usize) -> Result<(), RequestError> {
    if total.fetch_add(bytes, Ordering::Relaxed) + bytes > MAX_REPLY_BYTES {
        return Err(RequestError::AnswerFull { limit: MAX_REPLY_BYTES });
    }
    Ok(())
}

/// Whether some parts with one write ID were applied before, and the leaders of others have forgotten
/// it. Those would apply twice.
pub(super) fn is_partly_forgotten(held: &[Held]) -> bool {
    let mut was_applied = BTreeMap::new();
    held.iter().any(|Held { write_id, part, .. }| {
        let applied = part.group.first().map(|(_, delta)| part.clock.contains(delta.entry.dot));
        write_id.zip(applied).is_some_and(|(id, it)| was_applied.insert(id, it) == Some(!it))
    })
}

pub(super) fn check_size(held: &[Held]) -> Result<(), RequestError> {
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
