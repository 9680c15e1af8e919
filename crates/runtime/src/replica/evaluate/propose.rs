//! Evaluates transactions whose deltas a majority must accept before they are stored.

use meridian_command::Transaction;
use meridian_evaluator::{Evaluation, Settings, Stop, results_bytes, write_one_row};
use meridian_service::{RequestError, Results};
use meridian_store::SlotWrite;
use meridian_types::{Epoch, RowKey};

use super::snapshot::SlotSnapshot;
use super::{Attempt, Evaluated, Evaluator, is_unchanged, retry, unstored, writes_of};
use crate::cluster::TableRef;

/// No further transaction joins a proposal whose deltas and replies have this size.
const BATCH_BYTES: usize = 64 << 10;

/// Each program's results and number of deltas, and the deltas of all.
type Batch = (Vec<(Option<Results>, usize)>, Vec<SlotWrite>);

impl Evaluator {
    /// Runs `first`, and then as many of `others` as fit, each on the writes of those before it.
    /// The others must be neither retries nor watch keys. An error concerns only the first.
    ///
    /// The dots are held as by [`meridian_store::Store::propose`]. Until they are applied or
    /// released, no other proposal may increment: it would not see these increments.
    pub(crate) fn propose(
        &self,
        table: &TableRef,
        (first, others): (&Transaction, &[&Transaction]),
        epoch: Epoch,
    ) -> Result<Attempt<Vec<Evaluated>>, RequestError> {
        let (key, now) = (first.keys.first().cloned().unwrap_or_default(), self.env.wall());
        let (keyspace, vnode) = (table.def.keyspace, self.store.vnode_of(&key));
        self.with_snapshot(table, (vnode, first.consistency), Some(epoch), now, |snapshot| {
            if let Some(retried) = retry::earlier_attempt(snapshot, first)? {
                return Ok(Attempt::Done(vec![retried]));
            }
            let settings = self.settings((table, &first.table), first.consistency, now);
            let (results, writes) = self.run_batch(snapshot, settings, first, others)?;
            if writes.is_empty() {
                snapshot.slot.count_read(&key);
            }
            let deltas =
                snapshot.slot.propose(writes).map_err(|it| Stop::Aborted(snapshot.error(&it)))?;
            let row = |key| RowKey { keyspace, table: table.def.id, vnode, key };
            let mut deltas = deltas.into_iter().map(|(name, delta)| (row(name), delta));
            let split = |(results, count)| {
                unstored(snapshot, results, deltas.by_ref().take(count).collect())
            };
            Ok(Attempt::Done(results.into_iter().map(split).collect()))
        })
    }

    fn run_batch(
        &self,
        snapshot: &mut SlotSnapshot<'_, '_>,
        settings: Settings<'_>,
        first: &Transaction,
        mut others: &[&Transaction],
    ) -> Result<Batch, Stop> {
        if !is_unchanged(snapshot, settings, first)? {
            return Ok((vec![(None, 0)], Vec::new()));
        }
        if others.is_empty()
            && let Some(commands) = first.program.key_commands()
            && let Some((results, writes)) = write_one_row(snapshot, &settings, commands)
        {
            return Ok((vec![(Some(results), 1)], writes_of(writes)));
        }
        'again: loop {
            let (mut evaluation, mut done, mut before) =
                (Evaluation::new(snapshot, settings), Vec::new(), 0);
            let mut replied = 0;
            for transaction in [first].iter().chain(others) {
                evaluation.set_account(transaction.account.clone());
                let results = match self.interpreters.run(&mut evaluation, &transaction.program) {
                    Ok(results) => results,
                    Err(stop) if done.is_empty() => return Err(stop),
                    // A failed program may have left writes behind.
                    Err(_) => {
                        others = &others[..done.len() - 1];
                        continue 'again;
                    }
                };
                let (deltas, bytes) = evaluation.end_program();
                replied += results_bytes(&results);
                done.push((Some(results), deltas - std::mem::replace(&mut before, deltas)));
                if bytes + replied > BATCH_BYTES {
                    break;
                }
            }
            return Ok((done, writes_of(evaluation.finish())));
        }
    }
}
