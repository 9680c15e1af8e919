//! The batch machine. States in the order in which a batch meets them.

use meridian_crdt::{Context, Delta, Dot, Entry, fingerprint};
use meridian_types::{BatchId, Hlc, KeptAs, Millis, Mutation, NodeId, broken};

use super::{BatchAction, BatchDone, BatchEvent, BatchFailure, BatchPlan, PATIENCE_MS};
use crate::message::{LoggedBatch, NamedWrite, Reserve, VnodeDot};

/// Runs one atomic batch. See the module.
///
/// INVARIANT: one reply; no write goes out before enough nodes keep the batch; a dot that was not
/// taken when its replica was given up is never taken.
#[derive(Clone, Debug)]
pub struct BatchMachine {
    plan: BatchPlan,
    /// Deltas that are logged before the plan's writes. The caller applies them.
    staged: Vec<NamedWrite>,
    naming: Vec<Naming>,
    /// By candidate, as far as they were asked.
    keeping: Vec<Keeping>,
    logged: Option<LoggedBatch>,
    written: Vec<Option<bool>>,
    now: Millis,
    /// When somebody else is asked, for whoever has not answered yet.
    hurry: Millis,
    state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Reserving,
    Logging,
    Writing,
    Done,
}

/// How far a write has come to its dot.
#[derive(Clone, Debug)]
enum Naming {
    /// This one of its reservers was asked.
    Asked(usize),
    Reserved {
        dot: Dot,
        context: Context,
        not_below: Hlc,
    },
    /// By an earlier try.
    Named(Delta),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Keeping {
    Asked,
    /// Has not answered for so long that another one is asked.
    Late,
    Kept,
    Perhaps,
    No,
}

impl BatchMachine {
    /// Starts a batch: asks for its dots.
    pub fn start(plan: BatchPlan, now: Millis, out: &mut Vec<BatchAction>) -> Self {
        Self::start_with_staged(plan, Vec::new(), now, out)
    }

    /// Starts a batch that also logs `staged`, whose dots are already reserved. The machine does not
    /// write these; [`BatchDone::writes`] lists them first.
    pub fn start_with_staged(
        plan: BatchPlan,
        staged: Vec<NamedWrite>,
        now: Millis,
        out: &mut Vec<BatchAction>,
    ) -> Self {
        let writes = plan.writes.len();
        let mut machine = Self {
            plan,
            staged,
            naming: vec![Naming::Asked(0); writes],
            keeping: Vec::new(),
            logged: None,
            written: vec![None; writes],
            now,
            hurry: now.plus(PATIENCE_MS),
            state: State::Reserving,
        };
        for write in 0..writes {
            machine.ask(write, out);
        }
        if writes == 0 && !machine.staged.is_empty() {
            machine.log(out);
        }
        machine
    }

    /// Takes note of an event, and says what is to be done.
    pub fn step(&mut self, event: BatchEvent, now: Millis, out: &mut Vec<BatchAction>) {
        self.now = now;
        match (event, self.state) {
            (_, State::Done) => return,
            (BatchEvent::Reserved { write, from, dot, context, not_below }, State::Reserving) => {
                self.name(write, from, Naming::Reserved { dot, context, not_below }, out);
            }
            (BatchEvent::Named { write, from, delta }, State::Reserving) => {
                self.name(write, from, Naming::Named(delta), out);
            }
            (BatchEvent::NotReserved { write, from }, State::Reserving) => {
                self.ask_next(write, from, out);
            }
            (BatchEvent::Kept { by, id }, State::Logging) if self.is_logged(id) => {
                self.kept(by, Keeping::Kept, out);
            }
            (BatchEvent::NotKept { by, id, perhaps }, State::Logging) if self.is_logged(id) => {
                self.kept(by, if perhaps { Keeping::Perhaps } else { Keeping::No }, out);
            }
            (BatchEvent::KeptBefore { by, earlier }, State::Logging) => {
                self.kept_before(by, earlier, out);
            }
            (BatchEvent::Written { write }, State::Writing) => self.wrote(write, true, out),
            (BatchEvent::NotWritten { write }, State::Writing) => self.wrote(write, false, out),
            // Late answers, and the time.
            _ => {}
        }
        if now >= self.plan.deadline {
            self.give_up(out);
        } else if now >= self.hurry {
            self.hurry(out);
        }
    }

    /// Somebody hangs, or cannot be reached and nobody has noticed yet.
    fn hurry(&mut self, out: &mut Vec<BatchAction>) {
        self.hurry = self.now.plus(PATIENCE_MS);
        match self.state {
            State::Reserving => {
                for write in 0..self.plan.writes.len() {
                    let reservers = self.plan.writes[write].reservers.len();
                    if let Naming::Asked(at) = &mut self.naming[write]
                        && *at + 1 < reservers
                    {
                        *at += 1;
                        self.ask(write, out);
                    }
                }
            }
            State::Logging => {
                for keeping in self.keeping.iter_mut().filter(|it| **it == Keeping::Asked) {
                    *keeping = Keeping::Late;
                }
                self.ask_keepers(out);
            }
            State::Writing | State::Done => self.hurry = self.plan.deadline,
        }
    }

    /// When [`BatchEvent::TimePassed`] is due.
    #[must_use]
    pub fn next_wakeup(&self) -> Option<Millis> {
        (self.state != State::Done).then_some(self.plan.deadline.min(self.hurry))
    }

    /// Whether the machine is at its end.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.state == State::Done
    }

    /// Whether the batch has the dot, or may come to have it. If not, it never will.
    #[must_use]
    pub fn needs(&self, dot: VnodeDot) -> bool {
        if self.state == State::Done {
            return false;
        }
        if self.staged.iter().any(|write| write.dot() == dot) {
            return true;
        }
        let reserver = dot.dot.actor.node;
        let mut writes = self.plan.writes.iter().zip(&self.naming);
        writes.any(|(write, naming)| {
            let here = (write.row.keyspace, write.row.vnode) == (dot.keyspace, dot.vnode);
            here && match naming {
                Naming::Asked(at) => write.reservers.get(*at) == Some(&reserver),
                Naming::Reserved { dot: named, .. } => *named == dot.dot,
                Naming::Named(delta) => delta.entry.dot == dot.dot,
            }
        })
    }

    fn ask(&mut self, write: usize, out: &mut Vec<BatchAction>) {
        let Naming::Asked(at) = self.naming[write] else { return };
        let asked = &self.plan.writes[write];
        let Some(&replica) = asked.reservers.get(at) else {
            return self.fail(BatchFailure::NotReserved(write), out);
        };
        let request = Reserve {
            row: asked.row.clone(),
            write_id: asked.write_id,
            kept_as: KeptAs::Batch(self.plan.id),
            holders: self.plan.candidates.clone(),
            over_what_is_here: asked.over_what_is_here,
            seen: asked.seen.clone(),
            fingerprint: fingerprint::of(asked.value.as_ref()),
        };
        out.push(BatchAction::Reserve { write, at: replica, request });
    }

    /// Whether the answer is that of the replica that is waited for.
    fn is_asked(&self, write: usize, from: NodeId) -> bool {
        match (self.naming.get(write), self.plan.writes.get(write)) {
            (Some(Naming::Asked(at)), Some(asked)) => asked.reservers.get(*at) == Some(&from),
            _ => false,
        }
    }

    fn ask_next(&mut self, write: usize, from: NodeId, out: &mut Vec<BatchAction>) {
        if self.is_asked(write, from)
            && let Naming::Asked(at) = &mut self.naming[write]
        {
            *at += 1;
            self.ask(write, out);
        }
    }

    fn name(&mut self, write: usize, from: NodeId, naming: Naming, out: &mut Vec<BatchAction>) {
        if !self.is_asked(write, from) {
            return;
        }
        self.naming[write] = naming;
        if !self.naming.iter().any(|naming| matches!(naming, Naming::Asked(_))) {
            self.log(out);
        }
    }

    /// Every write has its dot: from here the batch is a list of deltas.
    fn log(&mut self, out: &mut Vec<BatchAction>) {
        let floors = self.naming.iter().map(|naming| match naming {
            Naming::Reserved { not_below, .. } => *not_below,
            Naming::Named(_) | Naming::Asked(_) => Hlc::ZERO,
        });
        let stamp = floors.fold(self.plan.stamp, Hlc::max);
        let writes = self.plan.writes.iter().zip(&self.naming).filter_map(|(write, naming)| {
            let delta = match naming {
                Naming::Reserved { dot, context, .. } => {
                    let mut over = write.context.clone();
                    if write.over_what_is_here {
                        over.union_with(context);
                    }
                    let (value, expires) = (write.value.clone(), write.expires);
                    let entry = Entry { dot: *dot, stamp, expires, value };
                    Delta { entry, context: over }
                }
                Naming::Named(delta) => {
                    fingerprint::restore_or_keep(delta.clone(), write.value.as_ref())
                }
                Naming::Asked(_) => return None,
            };
            Some(NamedWrite { row: write.row.clone(), delta, write_id: Some(write.write_id) })
        });
        let (id, holders) = (self.plan.id, self.plan.candidates.clone());
        let writes = Vec::from_iter(self.staged.iter().cloned().chain(writes));
        let count = self.staged.len() + self.plan.writes.len();
        assert_eq!(writes.len(), count, "a batch is logged without one of its writes");
        self.logged = Some(LoggedBatch { id, holders, writes });
        self.state = State::Logging;
        self.hurry = self.now.plus(PATIENCE_MS);
        if broken(Mutation::AckBatchBeforeLog) {
            return self.write(out);
        }
        self.ask_keepers(out);
    }

    /// As many as are still needed are asked to keep the batch.
    fn ask_keepers(&mut self, out: &mut Vec<BatchAction>) {
        let Some(batch) = &self.logged else { return };
        let hopes = |keeping: &&Keeping| matches!(keeping, Keeping::Asked | Keeping::Kept);
        let mut hoped = self.keeping.iter().filter(hopes).count();
        // The coordinator, which is the last candidate, never has the only copy of staged parts.
        // The other nodes can then abort the transaction without it.
        let is_first_copy = !self.staged.is_empty() && !self.keeping.contains(&Keeping::Kept);
        let spared = usize::from(is_first_copy && self.plan.copies > 1);
        while hoped < self.plan.copies
            && self.keeping.len() + spared < self.plan.candidates.len()
            && let Some(&at) = self.plan.candidates.get(self.keeping.len())
        {
            self.keeping.push(Keeping::Asked);
            out.push(BatchAction::Keep { at, batch: batch.clone() });
            hoped += 1;
        }
    }

    fn is_logged(&self, id: BatchId) -> bool {
        self.logged.as_ref().is_some_and(|batch| batch.id == id)
    }

    /// An earlier try is in a log, and will be brought about whatever becomes of this one: it takes its place. Who was asked
    /// to keep this one is asked first, and keeps the other instead.
    fn kept_before(&mut self, by: NodeId, earlier: LoggedBatch, out: &mut Vec<BatchAction>) {
        if self.is_logged(earlier.id) {
            return self.kept(by, Keeping::Kept, out);
        }
        let ours = self.plan.writes.iter().map(|write| (Some(write.write_id), &write.row));
        let ours = self.staged.iter().map(|write| (write.write_id, &write.row)).chain(ours);
        let is_ours = ours.eq(earlier.writes.iter().map(|write| (write.write_id, &write.row)));
        if !is_ours {
            return self.kept(by, Keeping::No, out);
        }
        if self.plan.id < earlier.id {
            // A retry has overtaken this attempt. Further nodes would log it as a second copy.
            return self.fail(self.unknown(), out);
        }
        if self.logged.as_ref().is_none_or(|batch| batch.id < earlier.id) {
            return self.kept(by, Keeping::No, out);
        }
        let before = std::mem::replace(&mut self.plan.candidates, vec![by]);
        for node in before.into_iter().chain(earlier.holders.iter().copied()) {
            if !self.plan.candidates.contains(&node) {
                self.plan.candidates.push(node);
            }
        }
        self.keeping = vec![Keeping::Asked];
        self.logged = Some(LoggedBatch { holders: self.plan.candidates.clone(), ..earlier });
        self.kept(by, Keeping::Kept, out);
    }

    fn kept(&mut self, by: NodeId, keeping: Keeping, out: &mut Vec<BatchAction>) {
        let at = self.plan.candidates.iter().position(|&candidate| candidate == by);
        let Some(asked) = at.and_then(|at| self.keeping.get_mut(at)) else { return };
        if !matches!(asked, Keeping::Asked | Keeping::Late) {
            return;
        }
        *asked = keeping;
        self.ask_keepers(out);
        let count = |keeping| self.keeping.iter().filter(|one| **one == keeping).count();
        let (kept, needed) = (count(Keeping::Kept), self.plan.copies);
        if kept >= needed {
            self.write(out);
        } else if count(Keeping::Asked) + count(Keeping::Late) == 0 {
            match kept + count(Keeping::Perhaps) {
                0 => self.fail(BatchFailure::NotLogged { kept, needed }, out),
                _ => self.fail(self.unknown(), out),
            }
        }
    }

    fn write(&mut self, out: &mut Vec<BatchAction>) {
        let copies = self.keeping.iter().filter(|it| **it == Keeping::Kept).count();
        let is_durable = copies >= self.plan.copies || broken(Mutation::AckBatchBeforeLog);
        assert!(
            is_durable && self.state == State::Logging,
            "a batch is written before it is logged"
        );
        self.state = State::Writing;
        let writes = self.logged.iter().flat_map(|batch| &batch.writes);
        let writes = writes.skip(self.staged.len()).enumerate();
        out.extend(writes.map(|(write, named)| BatchAction::Write { write, named: named.clone() }));
        self.answer(out);
    }

    fn wrote(&mut self, write: usize, ok: bool, out: &mut Vec<BatchAction>) {
        if let Some(result @ None) = self.written.get_mut(write) {
            *result = Some(ok);
        }
        self.answer(out);
    }

    fn answer(&mut self, out: &mut Vec<BatchAction>) {
        if self.written.contains(&None) {
            return;
        }
        if self.written.contains(&Some(false)) {
            return self.fail(self.unknown(), out);
        }
        let writes = self.logged.iter().flat_map(|batch| &batch.writes);
        let writes = writes.map(|write| (write.delta.entry.dot, write.delta.entry.stamp));
        let writes = writes.collect();
        self.end(Ok(BatchDone { writes }), out);
    }

    fn unknown(&self) -> BatchFailure {
        let written = self.written.iter().filter(|written| **written == Some(true)).count();
        BatchFailure::Unknown { written, writes: self.written.len() }
    }

    /// The deadline has come.
    fn give_up(&mut self, out: &mut Vec<BatchAction>) {
        match self.state {
            State::Reserving => self.fail(BatchFailure::Late, out),
            State::Logging | State::Writing => self.fail(self.unknown(), out),
            State::Done => {}
        }
    }

    fn fail(&mut self, failure: BatchFailure, out: &mut Vec<BatchAction>) {
        self.end(Err(failure), out);
    }

    fn end(&mut self, result: Result<BatchDone, BatchFailure>, out: &mut Vec<BatchAction>) {
        // Several writes can fail in one step.
        if self.state == State::Done {
            return;
        }
        let may_be_logged = self.keeping.iter().any(|it| *it != Keeping::No);
        let denies = result.as_ref().is_err_and(|failure| !failure.is_unknown());
        assert!(
            !(denies && may_be_logged),
            "a batch that a node may replay is reported as not applied"
        );
        assert!(result.is_err() || self.state == State::Writing, "a batch succeeds unwritten");
        // Who only perhaps keeps it goes on alone; where enough do, this node helps.
        let helps = self.state == State::Writing;
        self.state = State::Done;
        out.push(BatchAction::Reply(result));
        out.push(BatchAction::Done(self.logged.take().filter(|_| helps)));
    }
}
