//! Evaluates a part of a transaction across slots without storing its deltas.

use bytes::Bytes;
use meridian_command::{Action, KeyCommand, Transaction, ValueCommand};
use meridian_crdt::{Delta, Entry, Row};
use meridian_evaluator::{Evaluation, Stop, new_deadline};
use meridian_service::{Outcome, PutOutcome, RequestError, Results, TransactionOutcome};
use meridian_store::{Reserved, Reserving, StagedFor, StoreError};
use meridian_types::{ConflictPolicy, Epoch, Hlc, KeptAs};

use super::{Attempt, Evaluated, Evaluator, Uncommitted, retry, unstored, writes_of};
use crate::cluster::TableRef;
use crate::env::invalid;
use crate::replica::Siblings;

/// A staged put adds a sibling only to a row below this count and size. Staging cannot fold or
/// deduplicate, so it stays far from the sibling caps.
const FEW_SIBLINGS: Siblings = Siblings { count: 32, bytes: 1 << 20 };

impl Evaluator {
    /// Runs a transaction and reserves the dots of its deltas. The caller holds its keys, so
    /// they stay as the program saw them. Increments use the counter `lane`.
    pub(crate) fn stage(
        &self,
        table: &TableRef,
        transaction: &Transaction,
        (epoch, staged): (Epoch, StagedFor<'_>),
        lane: u64,
    ) -> Result<Attempt, RequestError> {
        let Some(first) = transaction.keys.first() else {
            return Err(invalid("keys", "a transaction needs at least one key"));
        };
        if !table.is_typed() {
            return self.stage_row(table, first, transaction, staged).map(Attempt::Done);
        }
        let (level, now) = (transaction.consistency, self.env.wall());
        let vnode = self.store.vnode_of(first);
        self.with_snapshot(table, (vnode, level), Some(epoch), now, |snapshot| {
            let mut settings = self.settings((table, &transaction.table), level, now);
            if let Some(retried) = retry::earlier_part(snapshot, settings, transaction)? {
                return Ok(Attempt::Done(retried));
            }
            settings.read_only = transaction.read_only;
            settings.lane = lane;
            let Uncommitted { results, mut writes, .. } =
                self.run(snapshot, settings, transaction)?;
            // The receipt must exist only if the batch commits, so it travels as a delta.
            if writes.is_empty()
                && retry::is_repeatable(transaction.write_id)
                && retry::is_final(transaction, results.as_ref())
            {
                let mut evaluation = Evaluation::new(snapshot, settings);
                evaluation.leave_trace(first)?;
                writes = writes_of(evaluation.finish());
            }
            let group = snapshot.slot.reserve(writes, staged, now);
            let group = group.map_err(|error| Stop::Aborted(snapshot.error(&error)))?;
            Ok(Attempt::Done(unstored(snapshot, results, group)))
        })
    }

    /// Stages one put or delete on an LWW or siblings table.
    fn stage_row(
        &self,
        table: &TableRef,
        key: &Bytes,
        transaction: &Transaction,
        staged: StagedFor<'_>,
    ) -> Result<Evaluated, RequestError> {
        let (row, now) = (self.store.row_key(&table.def, key.clone()), self.env.wall());
        let refused = |it: StoreError| self.replica.request_error(&it, transaction.consistency);
        let (item, is_watched) = (put_of(transaction), !transaction.watched.is_empty());
        let adds_sibling = item.is_some_and(|it| it.context.is_some());
        let value = item.and_then(ValueCommand::value);
        let earlier =
            transaction.write_id.and_then(|id| self.store.earlier_write(&row, (id, value), now));
        let (is_new, is_plain_delete) = (earlier.is_none(), item.is_none() && !is_watched);
        // An LWW delete that finds nothing must still win over an earlier put that has not arrived.
        let is_lww = table.def.options.policy == ConflictPolicy::Lww;
        let mut found_nothing =
            is_plain_delete && earlier.as_ref().is_some_and(|it| it.entry.stamp == Hlc::ZERO);
        if is_new && adds_sibling && table.def.options.policy == ConflictPolicy::Siblings {
            check_few_siblings(&self.store.read(&row).map_err(refused)?.row)?;
        } else if is_new && is_plain_delete {
            let stored = self.store.read_with_commit(&row).map_err(refused)?;
            found_nothing = stored.version.row.renewed().live(now).next().is_none();
            if found_nothing && !is_lww && !retry::is_repeatable(transaction.write_id) {
                let (outcome, clock) = (Ok(outcome_of(nothing_deleted())), stored.version.clock);
                let (group, commit) = (Vec::new(), stored.commit);
                return Ok(Evaluated { outcome, group, commit, clock, retried: false });
            }
        }
        let asked = Reserving {
            row: &row,
            write_id: transaction.write_id.unwrap_or_else(|| self.env.fresh_write_id()),
            keeper: staged.coordinator,
            kept_as: KeptAs::Batch(staged.batch),
            holders: staged.holders.to_vec(),
            over_what_is_here: !adds_sibling,
            must_win: true,
        };
        // A move removes only the version that it has read, not a put that is on its way. Its
        // tombstone therefore follows that version, even below a closed timestamp.
        let follows_version = is_lww && item.is_none() && is_watched;
        // Any other delete that found nothing needs a delta only for its receipt. Its tombstone dates
        // from before every write, so it replaces none.
        let is_receipt = found_nothing && !is_lww;
        let accepted = (follows_version || is_receipt).then_some(Hlc::ZERO);
        let reserved = match earlier {
            Some(delta) => Reserved::Written { delta, commit: self.store.latest() },
            None => self.store.reserve_as_of(asked, accepted, now).map_err(refused)?,
        };
        let (delta, retried) = match reserved {
            Reserved::Written { delta, .. } => (delta, true),
            Reserved::Dot { dot, context, not_below } => {
                let default = table.def.options.default_end(now);
                let expires = item.and_then(|it| match it.action {
                    Action::Put { expiry, .. } => new_deadline(expiry, default)?,
                    _ => None,
                });
                let value = value.cloned();
                let stamp = match follows_version {
                    _ if is_receipt => Hlc::ZERO,
                    true => not_below,
                    false => self.store.tick(now).map_err(refused)?.max(not_below),
                };
                (Delta { entry: Entry { dot, stamp, expires, value }, context }, false)
            }
        };
        // Checked after the reservation, whose context covers any plain put that came in between.
        let runs = retried || !is_watched || {
            let version = self.replica.row_version(&row, now).map_err(refused)?;
            transaction.watched.iter().all(|(_, watched)| *watched == version)
        };
        // The tombstone of an earlier attempt on an LWW table does not tell whether it found a value.
        let is_known = item.is_none() && !(retried && is_lww && is_plain_delete);
        let (stamp, existed) = (delta.entry.stamp, is_known.then_some(true));
        let written = PutOutcome { applied: true, existed, stamp, ..PutOutcome::default() };
        let mut outcome = outcome_of(if found_nothing { nothing_deleted() } else { written });
        outcome.results.take_if(|_| !runs);
        let (clock, commit) =
            self.store.clock_with_commit(row.keyspace, row.vnode).unwrap_or_default();
        Ok(Evaluated { outcome: Ok(outcome), group: vec![(row, delta)], commit, clock, retried })
    }
}

fn check_few_siblings(row: &Row) -> Result<(), RequestError> {
    let Siblings { count, bytes } = Siblings::of(row.entries());
    if count >= FEW_SIBLINGS.count || bytes >= FEW_SIBLINGS.bytes {
        return Err(RequestError::Siblings { count });
    }
    Ok(())
}

/// What a transaction of one command writes, unless it deletes.
fn put_of(transaction: &Transaction) -> Option<&ValueCommand> {
    let KeyCommand::Value(put) = transaction.program.key_commands()?.first()? else { return None };
    put.value().map(|_| put)
}

fn nothing_deleted() -> PutOutcome {
    PutOutcome { existed: Some(false), ..PutOutcome::default() }
}

fn outcome_of(put: PutOutcome) -> TransactionOutcome {
    let (stamp, results) = (put.stamp, Some(Results::Outcomes(vec![Outcome::Put(put)])));
    TransactionOutcome { results, stamp, ..TransactionOutcome::default() }
}
