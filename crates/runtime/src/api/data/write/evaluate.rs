//! Runs transactions on tables that are not typed: at most one request, on one key.

use std::sync::Arc;

use bytes::Bytes;
use meridian_coordinator::message::Refusal;
use meridian_crdt::{Delta, Row, RowVersion};
use meridian_service::{
    Condition, Delete, Effect, Expiry, GetOutcome, KeyVersion, Outcome, Program, Put, PutItem,
    PutOutcome, Request, RequestError, Results, TouchOutcome, Transaction, TransactionOutcome,
};
use meridian_store::{LocalWrite, Minted, Store, StoreError, WriteContext};
use meridian_types::{ConsistencyLevel, Epoch, Millis, ReadClass};
use parking_lot::Mutex;

use super::touch::plan_touch;
use crate::api::data::resolve::{Resolver, kept_expiry};
use crate::api::data::rows::RowReader;
use crate::api::data::sibling_caps::SiblingCaps;
use crate::cluster::{ClusterView, TableRef};
use crate::env::Env;
use crate::replica::{Evaluated, Replica};

/// The number of locks that the vnodes share.
const LOCKS: usize = 64;

/// The request of a transaction, checked and resolved as far as is possible without its row.
pub(crate) enum PlainProgram {
    Nothing,
    Get { with_context: bool },
    Write(Box<PlainWrite>),
    Touch(Expiry),
}

pub(crate) struct PlainWrite {
    write: LocalWrite,
    condition: Option<Condition>,
    keeps_expiry: bool,
    with_context: bool,
}

/// Evaluates transactions on LWW and siblings tables, on a replica that has caught up.
pub(crate) struct PlainEvaluator {
    env: Arc<Env>,
    store: Store,
    cluster: Arc<ClusterView>,
    replica: Arc<Replica>,
    resolver: Arc<Resolver>,
    row_reader: Arc<RowReader>,
    sibling_caps: Arc<SiblingCaps>,
    /// Held from the read of a row to its write. Unconditional writes do not take them.
    locks: [Mutex<()>; LOCKS],
}

impl PlainEvaluator {
    pub(crate) fn new(
        env: Arc<Env>,
        store: Store,
        cluster: Arc<ClusterView>,
        replica: Arc<Replica>,
        resolver: Arc<Resolver>,
        row_reader: Arc<RowReader>,
        sibling_caps: Arc<SiblingCaps>,
    ) -> Self {
        let locks = std::array::from_fn(|_| Mutex::new(()));
        Self { env, store, cluster, replica, resolver, row_reader, sibling_caps, locks }
    }

    /// Checks a transaction, opens its context and applies the sibling caps.
    pub(crate) async fn prepare(
        &self,
        table: &TableRef,
        transaction: &Transaction,
    ) -> Result<PlainProgram, RequestError> {
        let key = only_key(transaction)?;
        let Program::Requests(requests) = &transaction.program else { return Err(unsupported()) };
        let (writes, name) = (!transaction.read_only, &transaction.table);
        let (item, condition, with_context) = match requests.as_slice() {
            [] => return Ok(PlainProgram::Nothing),
            [Request::Get(get)] if (&get.table, &get.key) == (name, key) => {
                return Ok(PlainProgram::Get { with_context: get.with_context });
            }
            [Request::Touch(touch)] if writes && (&touch.table, &touch.key) == (name, key) => {
                return Ok(PlainProgram::Touch(touch.expiry));
            }
            [Request::Put(Put { table, item, condition, with_context, .. })]
                if writes && (table, &item.key) == (name, key) =>
            {
                (item.clone(), *condition, *with_context)
            }
            [Request::Delete(Delete { table, key: deleted, context, .. })]
                if writes && (table, deleted) == (name, key) =>
            {
                let (key, context, expiry) = (key.clone(), context.clone(), Expiry::Never);
                (PutItem { key, value: None, expiry, context, write_id: None }, None, false)
            }
            _ => return Err(unsupported()),
        };
        self.resolver.check_write(name, &item)?;
        let keeps_expiry = item.expiry == Expiry::Keep && item.value.is_some();
        let item = PutItem { write_id: transaction.write_id, ..item };
        let mut resolved = self.resolver.resolve(table, item, None)?;
        if condition != Some(Condition::Absent)
            && self.sibling_caps.needs_cap_check(table, key, resolved.write.value.as_ref())
        {
            self.sibling_caps.cap_put(table, &mut resolved).await?;
        }
        let write = PlainWrite { write: resolved.write, condition, keeps_expiry, with_context };
        Ok(PlainProgram::Write(Box::new(write)))
    }

    /// Runs a transaction and stores its delta. An error has written nothing, unless it says
    /// otherwise. `epoch` is the layout that the caller planned with.
    pub(crate) fn evaluate(
        &self,
        table: &TableRef,
        (transaction, program): (&Transaction, &PlainProgram),
        epoch: Option<Epoch>,
    ) -> Result<Evaluated, RequestError> {
        let (key, now) = (only_key(transaction)?, self.env.wall());
        let refused = |error: StoreError| self.request_error(&error, transaction.consistency);
        let name = self.store.row_key(&table.def, key.clone());
        let _exclusive = self.locks[name.vnode.0 as usize % LOCKS].lock();
        let read = self.store.read_with_commit(&name).map_err(refused)?;
        let (mut found, mut commit) = (read.version, read.commit);
        let write_id = transaction.write_id;
        let earlier = write_id.and_then(|id| self.store.earlier_delta(&name, id, now));
        let has_changed = |(_, seen): &(_, KeyVersion)| *seen != version_of(&found.row, now);
        let (mut outcomes, minted) = match program.replay().zip(earlier) {
            Some((outcome, delta)) => {
                let commit = self.store.apply(&name, &delta, None, now).map_err(refused)?.commit;
                (Some(vec![outcome]), Some(Minted { delta, retried: true, commit }))
            }
            None if transaction.watched.iter().any(has_changed) => (None, None),
            None => {
                let (outcome, write) =
                    self.run(table, (key, transaction.consistency), program, &found, now)?;
                let mint = |write| {
                    let write = LocalWrite { write_id, epoch, ..write };
                    self.replica.timed(&name, |store| store.mint(&name, write, now))
                };
                (Some(Vec::from_iter(outcome)), write.map(mint).transpose().map_err(refused)?)
            }
        };
        let (mut outcome, mut group, mut retried) = (TransactionOutcome::default(), vec![], false);
        if let Some(Minted { delta, retried: is_retry, commit: written }) = minted {
            if let Some([Outcome::Put(done)]) = outcomes.as_deref_mut() {
                done.stamp = delta.entry.stamp;
                done.context = program.wants_context().then(|| self.seal(table, key, &delta));
            }
            if Arc::make_mut(&mut found.clock).insert(delta.entry.dot) {
                found.row.apply(table.def.options.policy, delta.clone());
            }
            (outcome.stamp, commit, retried) = (delta.entry.stamp, written, is_retry);
            group.push((name, delta));
        }
        outcome.results = outcomes.map(Results::Outcomes);
        outcome.versions.extend(transaction.with_versions.then(|| version_of(&found.row, now)));
        Ok(Evaluated { outcome: Ok(outcome), group, commit, clock: found.clock, retried })
    }

    /// Merges the siblings that a transaction has read, if the table has a merge function.
    pub(crate) async fn merge_siblings(
        &self,
        table: &TableRef,
        key: &[u8],
        mut outcome: TransactionOutcome,
    ) -> Result<TransactionOutcome, RequestError> {
        if let Some(Results::Outcomes(outcomes)) = &mut outcome.results
            && let [Outcome::Got(got)] = outcomes.as_mut_slice()
        {
            let stored = std::mem::take(&mut got.values);
            got.values = self.row_reader.merge_values(table, key, stored).await?;
        }
        Ok(outcome)
    }

    /// The outcome of a program on a row, without the parts that depend on its delta, and its write.
    fn run(
        &self,
        table: &TableRef,
        (key, level): (&Bytes, ConsistencyLevel),
        program: &PlainProgram,
        RowVersion { row, clock }: &RowVersion,
        now: Millis,
    ) -> Result<(Option<Outcome>, Option<LocalWrite>), RequestError> {
        let mut got = GetOutcome { values: self.resolver.visible_values(row), context: None };
        let (exists, seen) = (!got.values.is_empty(), row.reader_context(clock));
        // At ONE no probe has confirmed what this replica lacks.
        let lineage = (ReadClass::of(level) == ReadClass::One).then(|| row.lineage(&seen));
        let seen = lineage.flatten().unwrap_or(seen);
        match program {
            PlainProgram::Nothing => Ok((None, None)),
            PlainProgram::Get { with_context } => {
                got.context = with_context.then(|| self.resolver.seal(table, key, &seen));
                Ok((Some(Outcome::Got(got)), None))
            }
            PlainProgram::Touch(expiry) => {
                let upgraded = self.cluster.all_upgraded();
                let (done, write) = plan_touch(table, (row, seen), *expiry, now, upgraded)?;
                Ok((Some(Outcome::Touched(done)), write))
            }
            PlainProgram::Write(put) => {
                let applied = put.condition.is_none_or(|condition| condition.holds(exists));
                let done = PutOutcome { applied, existed: Some(exists), ..PutOutcome::default() };
                let mut write = put.write.clone();
                if !applied || !exists && write.context == WriteContext::WhatIsHere {
                    return Ok((Some(Outcome::Put(done)), None));
                }
                if put.keeps_expiry {
                    write.expires = kept_expiry(Some(&got))?;
                }
                // An unconditional write may arrive before the delta is minted, and must survive.
                if write.context == WriteContext::WhatIsHere {
                    write.context = WriteContext::Seen(seen);
                }
                Ok((Some(Outcome::Put(done)), Some(write)))
            }
        }
    }

    /// The writer's context after its write.
    fn seal(&self, table: &TableRef, key: &Bytes, delta: &Delta) -> Bytes {
        let mut context = delta.context.clone();
        context.insert(delta.entry.dot);
        self.resolver.seal(table, key, &context)
    }

    fn request_error(&self, error: &StoreError, level: ConsistencyLevel) -> RequestError {
        match self.replica.refusal(error) {
            Refusal::StaleEpoch { .. } => RequestError::OwnersChanged { level, write: false },
            // A failed log write may still be in the log.
            Refusal::Storage(why) => RequestError::Storage { why, effect: Effect::Unknown },
            other => {
                let why = format!("{other}; nothing was written");
                RequestError::Failed { level, acks: Vec::new(), why, write: false }
            }
        }
    }
}

impl PlainProgram {
    fn wants_context(&self) -> bool {
        matches!(self, Self::Write(put) if put.with_context)
    }

    /// The outcome of an earlier attempt that wrote a delta; `None` if the program writes nothing.
    fn replay(&self) -> Option<Outcome> {
        match self {
            Self::Nothing | Self::Get { .. } => None,
            Self::Touch(_) => Some(Outcome::Touched(TouchOutcome { existed: true, changed: true })),
            Self::Write(put) => {
                let deleted = put.write.value.is_none().then_some(true);
                let existed = put.condition.map(|it| it == Condition::Present).or(deleted);
                Some(Outcome::Put(PutOutcome { applied: true, existed, ..PutOutcome::default() }))
            }
        }
    }
}

/// Changes with every entry of the row, tombstones included, and when a value expires.
fn version_of(row: &Row, now: Millis) -> KeyVersion {
    KeyVersion(row.digest().wrapping_add(row.live(now).count() as u128))
}

fn only_key(transaction: &Transaction) -> Result<&Bytes, RequestError> {
    match transaction.keys.as_slice() {
        [key] if transaction.watched.iter().all(|(watched, _)| watched == key) => Ok(key),
        _ => Err(unsupported()),
    }
}

fn unsupported() -> RequestError {
    let why =
        "on a table that is not typed, a transaction is at most one get, put, delete or touch \
               of its only key"
            .to_owned();
    RequestError::InvalidArgument { what: "transaction", why }
}
