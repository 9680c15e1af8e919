//! Does a change as the leading replica of its key: looks at what is there, and writes step by step.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use meridian_coordinator::{PutWrite, WritePlan};
use meridian_crdt::typed::{Element, Operation, Refused, Subkey};
use meridian_crdt::{Context, Delta, Row};
use meridian_service::{
    CallContext, Change, ChangeOutcome, Condition, Effect, Mistyped, Only, RequestError, Shows,
    Step, StepOutcome,
};
use meridian_store::{Look, Minted, StoreError, TypedError, TypedWrite};
use meridian_types::{ConsistencyLevel, Hlc, Millis, Mutation, RowName, WriteId, broken};

use super::pop::Looked;
use super::{TypedWrites, Witness};
use crate::cluster::TableRef;
use crate::coordinate::{MaybeSession, Need, PutAnswer, Waiting};
use crate::load::Budget;

/// The parts of a step that is about the whole key, by the row that they write: a name belongs to one row. A
/// step about an element has only the first.
pub(super) const HEAD: u128 = 0;

pub(super) const VALUE: u128 = 1;

/// What was done, and the writes that others have to get.
type Done = (ChangeOutcome, Vec<Waiting<PutAnswer>>);

/// A change under way. What it knows of the key is as its last step has left it.
pub(super) struct Leading<'a> {
    typed_writes: &'a Arc<TypedWrites>,
    call: &'a CallContext,
    table: &'a TableRef,
    change: &'a Change,
    plan: WritePlan,
    now: Millis,
    pub(super) key: Look,
    /// Where [`Look::elements`] has the element of each step: steps may be about the same one.
    places: Vec<usize>,
    /// The same, for each of [`Look::fields`].
    pub(super) of_fields: BTreeMap<Bytes, Vec<usize>>,
    writes: Vec<Waiting<PutAnswer>>,
}

impl TypedWrites {
    /// Does a change here, and waits until as many replicas have it as the level says.
    pub(super) async fn lead(
        self: &Arc<Self>,
        context: &CallContext,
        table: &TableRef,
        change: Change,
        session: MaybeSession<'_>,
    ) -> Result<ChangeOutcome, RequestError> {
        let level = change.consistency;
        let (keyspace, vnode) = (table.keyspace.def.id, self.store.vnode_of(&change.key));
        if let Some(session) = session
            && let Need::Dots(seen) = session.need(keyspace, vnode)
            && !self
                .replica
                .wait_for_seen(keyspace, vnode, &seen, self.replica.session_wait())
                .await
        {
            return Err(RequestError::SessionBehind { level });
        }
        let placement = &table.keyspace.placement;
        let alive = |node| self.cluster.is_alive(node);
        let replicas = placement.replicas(vnode);
        let plan = WritePlan::new(
            level,
            self.env.dc(),
            self.env.id(),
            replicas,
            alive,
            self.cluster.topology(),
        )?;
        self.load.check_time(context, level)?;
        self.rpc.check_room()?;
        let epoch = plan.epochs.of(self.env.dc());
        let (budget, mut arranged) = (Budget::new(context, self.env.now()), 0);
        let (mut outcome, writes) = loop {
            let steps = || self.do_steps(context, table, &change, plan.clone());
            if let Some(done) = meridian_transport::together(steps)? {
                break done;
            }
            arranged += 1;
            self.arrange_for(table, &change, arranged).await?;
            // Nobody is to be given what nobody waits for.
            self.load.check_time(&budget.left(self.env.now()), level)?;
        };
        // Every write is admitted. Who only says what was found must own it, too.
        if writes.is_empty() && self.replica.check_epoch(keyspace, vnode, epoch).is_err() {
            return Err(RequestError::OwnersChanged { level, write: false });
        }
        for write in writes {
            let written = write.written(level).await?;
            outcome.stamp = outcome.stamp.max(written.done.stamp);
            if let Some(session) = session {
                session.note_written(keyspace, vnode, written.done.dot, level);
            }
        }
        Ok(outcome)
    }

    /// Everything up to the first wait: nobody else who is led here changes the key meanwhile. `None` where
    /// nothing was done, as the order of its members has to be found first.
    fn do_steps(
        self: &Arc<Self>,
        call: &CallContext,
        table: &TableRef,
        change: &Change,
        plan: WritePlan,
    ) -> Result<Option<Done>, RequestError> {
        let now = self.env.wall();
        let mut turn = self.locks.take(table.def.id, &change.key);
        let is_known = |it: &Witness| it.table == table.def.id && it.key == change.key;
        let known = turn.take().filter(is_known);
        let Some(looked) = self.look_for(table, change, known, now)? else { return Ok(None) };
        let Looked { change, subkeys, places, key } = looked;
        let (this, writes, mut of_fields) = (self, Vec::new(), BTreeMap::<_, Vec<_>>::new());
        for (place, subkey) in subkeys.iter().enumerate() {
            if let Some(field) = subkey.field.as_ref().filter(|it| key.fields.contains_key(*it)) {
                of_fields.entry(field.clone()).or_default().push(place);
            }
        }
        let change = &*change;
        let mut leading = Leading {
            typed_writes: this,
            call,
            table,
            change,
            plan,
            now,
            key,
            places,
            of_fields,
            writes,
        };
        let steps = leading.all_steps();
        let Leading { writes, key, .. } = leading;
        let mut shown = subkeys.into_iter().zip(key.elements).rev();
        *turn = shown.find(|(_, element)| element.is_some()).map(|(row, _)| Witness {
            table: table.def.id,
            key: change.key.clone(),
            row,
        });
        match steps {
            Ok(outcome) => Ok(Some((outcome, writes))),
            Err(error) if writes.is_empty() => Err(error),
            // Whoever tries again finds the steps that were done by their names.
            Err(RequestError::OwnersChanged { level, .. }) => {
                Err(RequestError::OwnersChanged { level, write: true })
            }
            Err(error) => Err(RequestError::Failed {
                level: change.consistency,
                acks: Vec::new(),
                why: format!("a step failed after earlier steps were applied: {error}"),
                write: true,
            }),
        }
    }

    pub(super) fn not_changed(&self, error: &StoreError, level: ConsistencyLevel) -> RequestError {
        match error {
            StoreError::StaleEpoch { .. } | StoreError::Left { .. } => {
                RequestError::OwnersChanged { level, write: false }
            }
            StoreError::Key(refused) => RequestError::Key(*refused),
            other => {
                let (why, effect) = (self.replica.refusal(other).to_string(), Effect::NotApplied);
                RequestError::Storage { why, effect }
            }
        }
    }
}

/// The rows that steps are about, each once, and which of them is each step's.
pub(super) fn rows_of(steps: &[Step]) -> (Vec<Subkey>, Vec<usize>) {
    let (mut subkeys, mut known) = (Vec::new(), BTreeMap::new());
    let mut place = |step: &Step| {
        let subkey = step.operation.subkey(step.field.clone());
        *known.entry(subkey.to_bytes()).or_insert_with(|| {
            subkeys.push(subkey);
            subkeys.len() - 1
        })
    };
    let places = steps.iter().map(&mut place).collect();
    (subkeys, places)
}

/// The name of a part of a step: each is a write of its own.
fn part_of(id: Option<WriteId>, step: usize, part: u128) -> Option<WriteId> {
    let number = u128::from_be_bytes(id?.to_bytes()).wrapping_add(2 * step as u128 + part);
    Some(WriteId::from_bytes(number.to_be_bytes()))
}

impl Leading<'_> {
    fn all_steps(&mut self) -> Result<ChangeOutcome, RequestError> {
        let kind = self.key.kind;
        let holds = match self.change.condition {
            None => true,
            Some(Condition::Absent) => kind.is_none(),
            Some(Condition::Present) => kind.is_some(),
        };
        if !holds && !self.was_done(0) {
            return Ok(ChangeOutcome { kind, ..ChangeOutcome::default() });
        }
        if kind.is_some() && self.change.kind.is_some_and(|wanted| kind != Some(wanted)) {
            if !self.change.replaces {
                return Err(Mistyped::OtherKind.into());
            }
            self.delete(None)?;
        }
        let (change, mut steps) = (self.change, Vec::with_capacity(self.change.steps.len()));
        for (n, step) in change.steps.iter().enumerate() {
            match self.step(n, step) {
                Ok(done) => steps.push(done),
                // Nobody else is given what was taken before it. The next one meets the error.
                Err(_) if change.pop.is_some() && !self.writes.is_empty() => break,
                Err(error) => return Err(error),
            }
        }
        if change.pop.is_some() {
            steps.retain(|step| step.existed);
        }
        Ok(ChangeOutcome { applied: true, kind, steps, stamp: Hlc::ZERO })
    }

    /// Whether this is a retry of a step that was done: what it finds is its own work.
    pub(super) fn was_done(&self, step: usize) -> bool {
        let operation = self.change.steps.get(step).map(|step| &step.operation);
        let may_delete = matches!(operation, Some(Operation::Clear | Operation::Expire(_)));
        self.knows(step, HEAD) || may_delete && self.knows(step, VALUE)
    }

    fn knows(&self, step: usize, part: u128) -> bool {
        let id = part_of(self.change.write_id, step, part);
        let (store, table) = (&self.typed_writes.store, &self.table.def);
        id.is_some_and(|id| store.knows_write(table, &self.change.key, id, self.now))
    }

    /// Has the others get what the first try of a step wrote that was about the whole key, or a whole field.
    /// They may lack it, and what was written since stays.
    pub(super) fn spread_again(
        &mut self,
        step: usize,
        field: Option<&Bytes>,
    ) -> Result<StepOutcome, RequestError> {
        for (part, operation) in [(HEAD, Operation::Clear), (VALUE, Operation::Delete)] {
            if self.knows(step, part) {
                self.operate(field.cloned(), operation, (step, part))?;
            }
        }
        Ok(StepOutcome { applied: true, existed: true, changed: true, element: None })
    }

    fn step(&mut self, n: usize, step: &Step) -> Result<StepOutcome, RequestError> {
        match (&step.operation, &step.field) {
            (Operation::Clear | Operation::Expire(_), field) if self.was_done(n) => {
                self.spread_again(n, field.as_ref())
            }
            (Operation::Clear, None) => {
                let existed = self.key.kind.is_some();
                self.delete(Some(n))?;
                Ok(StepOutcome { applied: true, existed, changed: existed, element: None })
            }
            (Operation::Expire(at), _) => self.expire(n, *at, &step.only),
            (Operation::Clear, Some(field)) => self.clear_field(n, &step.only, field),
            (_, Some(field)) => self.change_field(n, step, field),
            (_, None) => self.change_element(n, step),
        }
    }

    pub(super) fn change_element(
        &mut self,
        n: usize,
        step: &Step,
    ) -> Result<StepOutcome, RequestError> {
        let operation = step.operation.clone();
        let place = self.places[n];
        let (before, was_done) = (self.key.elements[place].clone(), self.was_done(n));
        let existed = before.is_some() && !was_done;
        let shows = self.change.shows;
        if !was_done {
            let applied = holds(&step.only, before.as_ref(), &operation);
            let removes = removes(&operation);
            if !applied || removes && !existed {
                let element = before.filter(|_| shows != Shows::Nothing);
                return Ok(StepOutcome { applied, existed, changed: false, element });
            }
            if !removes {
                self.begin_anew()?;
            }
        }
        let subkey = operation.subkey(step.field.clone());
        let after = match self.operate(step.field.clone(), operation, (n, HEAD))? {
            None => before.clone(),
            Some(delta) => self.shown_by(&subkey, &delta)?,
        };
        if after.is_some() {
            self.key.kind = subkey.kind();
        }
        self.key.elements[place].clone_from(&after);
        let changed = was_done || before != after;
        let element = match shows {
            Shows::Nothing => None,
            Shows::Before => before,
            Shows::After => after,
        };
        Ok(StepOutcome { applied: true, existed, changed, element })
    }

    /// The end of a life that is over, or of a key that has lost all its elements, is not that of what
    /// is written now.
    pub(super) fn begin_anew(&mut self) -> Result<(), RequestError> {
        if broken(Mutation::SkipNewLife) {
            return Ok(());
        }
        if self.key.has_ended {
            self.operate(None, Operation::Clear, (usize::MAX, HEAD))?;
        } else if self.key.kind.is_none() && self.key.expires.is_some() {
            self.operate(None, Operation::Expire(None), (usize::MAX, HEAD))?;
        }
        if self.key.kind.is_none() {
            (self.key.has_ended, self.key.expires) = (false, None);
        }
        Ok(())
    }

    fn expire(
        &mut self,
        n: usize,
        at: Option<Millis>,
        only: &Only,
    ) -> Result<StepOutcome, RequestError> {
        let (existed, before) = (self.key.kind.is_some(), self.key.expires);
        // No end is the latest one.
        let order = |end: Option<Millis>| end.map_or(u64::MAX, |end| end.0);
        let applied = existed
            && match only {
                Only::Always | Only::Value(_) => true,
                Only::Absent => before.is_none(),
                Only::Present => before.is_some(),
                Only::Higher => order(at) > order(before),
                Only::Lower => order(at) < order(before),
                Only::PresentAndHigher => before.is_some() && order(at) > order(before),
                Only::PresentAndLower => before.is_some() && order(at) < order(before),
            };
        let changed = applied && at != before;
        if changed && at.is_some_and(|at| at <= self.now) {
            self.delete(Some(n))?;
        } else if changed {
            self.operate(None, Operation::Expire(at), (n, HEAD))?;
            (self.key.expires, self.key.has_more) = (at, true);
        }
        Ok(StepOutcome { applied, existed, changed, element: None })
    }

    /// Deletes the key, whatever it is; for a step, or to make room for what it becomes.
    fn delete(&mut self, step: Option<usize>) -> Result<(), RequestError> {
        let Some(kind) = self.key.kind else { return Ok(()) };
        for operation in Operation::deleting(kind, self.key.has_more) {
            let part = if operation == Operation::Clear { HEAD } else { VALUE };
            self.operate(None, operation, (step.unwrap_or(usize::MAX), part))?;
        }
        let elements = vec![None; self.key.elements.len()];
        // Their head rows are cleared as well: what comes now writes new ones.
        self.key = Look { has_more: true, elements, ..Look::default() };
        Ok(())
    }

    /// Writes one row, and has the others get it. A part of step `usize::MAX` has no name: a retry finds
    /// that it was done.
    pub(super) fn operate(
        &mut self,
        field: Option<Bytes>,
        operation: Operation,
        (step, part): (usize, u128),
    ) -> Result<Option<Delta>, RequestError> {
        let id = self.change.write_id.filter(|_| step != usize::MAX);
        let write_id = part_of(id, step, part);
        let subkey = operation.subkey(field.clone());
        let epoch = Some(self.plan.epochs.of(self.typed_writes.env.dc()));
        // A key whose life is over has nothing else to clear.
        let begins_life = self.key.has_ended && field.is_none() && operation == Operation::Clear;
        let write = TypedWrite { field, operation, begins_life, write_id, epoch };
        let (store, table, key) = (&self.typed_writes.store, &self.table.def, &self.change.key);
        let Minted { delta, commit, .. } = match store.operate(table, key, &write, self.now) {
            Ok(None) => return Ok(None),
            Ok(Some(minted)) => minted,
            Err(TypedError::Refused(Refused::NotANumber)) => {
                return Err(Mistyped::NotANumber.into());
            }
            Err(TypedError::Refused(Refused::Overflow)) => return Err(Mistyped::Overflow.into()),
            Err(TypedError::Refused(Refused::Corrupt(cause))) => return Err(unreadable(&cause)),
            Err(TypedError::Store(error)) => {
                return Err(self.typed_writes.not_changed(&error, self.change.consistency));
            }
        };
        let row = store.row_key(table, RowName::join(key, &subkey.to_bytes()));
        let what = PutWrite { row, write_id };
        let minted = Ok((delta.clone(), Some(commit)));
        self.writes.push(self.typed_writes.write_coordinator.replicate(
            self.call,
            self.plan.clone(),
            what,
            minted,
        ));
        Ok(Some(delta))
    }

    /// What a row shows after a write, which has replaced all that was there.
    fn shown_by(&self, subkey: &Subkey, delta: &Delta) -> Result<Option<Element>, RequestError> {
        let row = Row::new([delta.entry.clone()], Context::default());
        Element::of(subkey, &row).map_err(|cause| unreadable(&cause))
    }
}

fn unreadable(cause: &impl std::fmt::Display) -> RequestError {
    let why = format!("cannot decode a stored value: {cause}");
    RequestError::Storage { why, effect: Effect::NotApplied }
}

/// Whether an operation takes an element away.
pub(super) fn removes(operation: &Operation) -> bool {
    matches!(
        operation,
        Operation::Delete | Operation::Remove(_) | Operation::Unscore(_) | Operation::Switch(false)
    )
}

/// Whether a step's condition holds of its element.
pub(super) fn holds(only: &Only, before: Option<&Element>, operation: &Operation) -> bool {
    let score = match before {
        Some(Element::Scored(_, score)) => Some(*score),
        _ => None,
    };
    let next = match operation {
        Operation::Score(_, next) => Some(*next),
        Operation::Raise(_, by) => score.map(|score| score + by),
        _ => None,
    };
    match only {
        Only::Always => true,
        Only::Absent => before.is_none(),
        Only::Present => before.is_some(),
        Only::Value(value) => matches!(before, Some(Element::Value(is)) if is == value),
        Only::Higher => score.is_none_or(|score| next > Some(score)),
        Only::Lower => score.is_none_or(|score| next < Some(score)),
        Only::PresentAndHigher => score.is_some_and(|score| next > Some(score)),
        Only::PresentAndLower => score.is_some_and(|score| next < Some(score)),
    }
}

#[cfg(test)]
mod tests {
    use meridian_crdt::typed::Kind;

    use super::*;

    #[test]
    fn a_score_is_compared_with_the_one_that_is_there() {
        let member = Bytes::from_static(b"m");
        let before = Element::Scored(member.clone(), 2.0);
        let score = |score| Operation::Score(member.clone(), score);
        assert!(holds(&Only::Higher, Some(&before), &score(3.0)));
        assert!(!holds(&Only::Higher, Some(&before), &score(2.0)));
        assert!(!holds(&Only::Lower, Some(&before), &score(2.0)));
        assert!(holds(&Only::Lower, Some(&before), &Operation::Raise(member.clone(), -1.0)));
        assert!(holds(&Only::Higher, None, &score(0.0)), "what is not there is both");
        assert!(holds(&Only::PresentAndHigher, Some(&before), &score(3.0)));
        assert!(!holds(&Only::PresentAndLower, Some(&before), &score(3.0)));
        assert!(!holds(&Only::PresentAndHigher, None, &score(0.0)));
    }

    #[test]
    fn each_row_of_a_change_is_looked_at_once() {
        let insert = |member| Step::new(Operation::Insert(Bytes::from_static(member)));
        let (rows, places) = rows_of(&[insert(b"a"), insert(b"b"), insert(b"a")]);
        assert_eq!((rows.len(), places), (2, vec![0, 1, 0]));
        assert_eq!(rows[0].kind(), Some(Kind::Set));
    }
}
