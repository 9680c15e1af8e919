//! Transactions across slots, and the writes of an atomic batch to typed tables.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use meridian_coordinator::BatchDone;
use meridian_service::{
    CallContext, Outcome, Program, Put, PutOutcome, Request, RequestError, Results, TableWrite,
    Transaction, TransactionOutcome,
};
use meridian_types::{ConsistencyLevel, KeyspaceId, Partitioner, TableId, VnodeId, WriteId};

use super::batch::{MultiKey, check_expiry, written_twice};
use crate::coordinate::{BatchRequest, MaybeSession, Need, PartPlan, batch_deadline, read_level};

/// The longest that a transaction across slots may take, and so hold its keys.
const MAX_DURATION: Duration = Duration::from_secs(10);

/// The writes of an atomic batch to typed tables, as one transaction per table and vnode.
#[derive(Default)]
pub(super) struct TypedParts {
    pub(super) parts: Vec<Transaction>,
    /// For each write of the batch, its part and its position there; `None` for a plain write.
    pub(super) places: Vec<Option<(usize, usize)>>,
}

/// A checked part.
struct Located {
    /// The table and slot, by which parts are staged in order.
    rank: (TableId, u128),
    vnode: (KeyspaceId, VnodeId),
    /// The position in the request.
    at: usize,
}

impl MultiKey {
    /// Runs transactions on different slots of typed tables, all or none.
    pub(crate) async fn transact_all(
        self: &Arc<Self>,
        context: &CallContext,
        mut parts: Vec<Transaction>,
        session: MaybeSession<'_>,
    ) -> Result<Vec<TransactionOutcome>, RequestError> {
        self.resolver.check_count(parts.len())?;
        let Some(first) = parts.first_mut() else { return Ok(Vec::new()) };
        let id = *first.write_id.get_or_insert_with(|| WriteId(self.env.fresh_uuid()));
        let batch = self.batch_request(context, first.consistency, id, (Vec::new(), Vec::new()))?;
        Ok(self.run_parts(batch, parts, session).await?.0)
    }

    /// Takes the writes to typed tables out of an atomic batch.
    pub(super) fn take_typed(
        &self,
        writes: &mut Vec<TableWrite>,
        level: ConsistencyLevel,
    ) -> Result<TypedParts, RequestError> {
        let (mut typed, mut known) = (TypedParts::default(), BTreeMap::new());
        for TableWrite { table: name, item } in std::mem::take(writes) {
            let table = self.resolver.check_write(&name, &item)?;
            if !table.is_typed() {
                typed.places.push(None);
                writes.push(TableWrite { table: name, item });
                continue;
            }
            check_expiry(&item)?;
            let at =
                *known.entry((table.def.id, self.store.vnode_of(&item.key))).or_insert_with(|| {
                    let program = Program::Requests(Vec::new());
                    let mut part = Transaction::new(name.clone(), Vec::new(), program, level);
                    part.write_id = item.write_id;
                    typed.parts.push(part);
                    typed.parts.len() - 1
                });
            let part = &mut typed.parts[at];
            typed.places.push(Some((at, part.keys.len())));
            part.keys.push(item.key.clone());
            if let Program::Requests(requests) = &mut part.program {
                let put = Put {
                    table: name,
                    item,
                    condition: None,
                    consistency: level,
                    with_context: false,
                };
                requests.push(Request::Put(put));
            }
        }
        for part in &typed.parts {
            let mut keys: Vec<_> = part.keys.iter().collect();
            keys.sort_unstable();
            if let Some(pair) = keys.windows(2).find(|pair| pair[0] == pair[1]) {
                return Err(written_twice(pair[0]));
            }
        }
        Ok(typed)
    }

    /// Stages and commits `parts` together with the plain writes of `batch`.
    pub(super) async fn run_parts(
        &self,
        mut batch: BatchRequest,
        parts: Vec<Transaction>,
        session: MaybeSession<'_>,
    ) -> Result<(Vec<TransactionOutcome>, BatchDone), RequestError> {
        let (level, located) = (batch.level, self.locate_parts(&parts, batch.level)?);
        batch.call.timeout = batch.call.timeout.min(MAX_DURATION);
        batch.plan.deadline = batch_deadline(self.env.now(), &batch.call);
        let mut outcomes = vec![TransactionOutcome::default(); parts.len()];
        let mut parts: Vec<_> = parts.into_iter().map(Some).collect();
        let plans =
            located.iter().filter_map(|&Located { vnode: (keyspace, vnode), at, .. }| {
                let mut transaction = parts[at].take()?;
                // In the batchlog, the write ID marks the first delta of a part.
                transaction.write_id.get_or_insert_with(|| WriteId(self.env.fresh_uuid()));
                let (mut read_at, mut seen) = (read_level(level), None);
                match session.map(|session| (session, session.need(keyspace, vnode))) {
                    Some((_, Need::Dots(dots))) => seen = Some(Arc::unwrap_or_clone(dots)),
                    Some((session, Need::Folded)) => read_at = session.level_for_folded(read_at),
                    Some((_, Need::Nothing)) | None => {}
                }
                Some(PartPlan { transaction, read_at, seen })
            });
        let plans = plans.collect();
        let Some((staged, done)) = self.staged.run(plans, batch).await? else {
            return Ok((outcomes, BatchDone { writes: Vec::new() }));
        };
        for (Located { vnode: (keyspace, vnode), at, .. }, part) in located.into_iter().zip(staged)
        {
            if let Some(session) = session {
                if part.group.is_empty() {
                    session.note_clock(keyspace, vnode, &part.clock, read_level(level));
                }
                for (_, delta) in &part.group {
                    session.note_written(keyspace, vnode, delta.entry.dot, level);
                }
            }
            outcomes[at] = part.outcome;
        }
        Ok((outcomes, done))
    }

    /// Checks the parts, and returns them in the order in which every coordinator stages them.
    fn locate_parts(
        &self,
        parts: &[Transaction],
        level: ConsistencyLevel,
    ) -> Result<Vec<Located>, RequestError> {
        let invalid =
            |why: &str| RequestError::InvalidArgument { what: "transaction", why: why.to_owned() };
        if !self.cluster.all_upgraded() {
            return Err(invalid(
                "atomic writes across slots of a typed table need all nodes upgraded",
            ));
        }
        let partitioner = self.cluster.topology().partitioner();
        let mut located = Vec::with_capacity(parts.len());
        for (at, part) in parts.iter().enumerate() {
            if part.consistency != level || part.with_versions {
                return Err(invalid(
                    "all parts must have one consistency level and return no versions",
                ));
            }
            let table = self.resolver.typed_table(&part.table, level)?;
            let (_, vnode) = self.transactions.locate(part)?;
            let token = partitioner.token(part.keys.first().map_or(&[][..], |key| key));
            let slot =
                if partitioner == Partitioner::SlotMurmur3 { token.slot().into() } else { token.0 };
            located.push(Located {
                rank: (table.def.id, slot),
                vnode: (table.keyspace.def.id, vnode),
                at,
            });
        }
        located.sort_unstable_by_key(|part| part.rank);
        if located.windows(2).any(|pair| pair[0].rank == pair[1].rank) {
            return Err(invalid("two parts use the same slot of one table"));
        }
        Ok(located)
    }
}

/// The outcome of the put at a position in a part.
pub(super) fn put_outcome(part: &TransactionOutcome, position: usize) -> PutOutcome {
    let outcome = match &part.results {
        Some(Results::Outcomes(outcomes)) => outcomes.get(position),
        _ => None,
    };
    let stamp = if let Some(Outcome::Put(put)) = outcome { put.stamp } else { part.stamp };
    PutOutcome { applied: true, stamp, ..PutOutcome::default() }
}
