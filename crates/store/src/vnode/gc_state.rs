//! What a vnode remembers for those who forget (rules 8 and 12): under its lock, in memory.

use std::sync::Arc;

use meridian_crdt::{DotSet, Entry, Evidence, Promise, VnodeClock};
use meridian_lsm::Commit;
use meridian_types::{Hlc, Millis, Mutation, broken};

use super::locks::Vnode;
use super::schedule::Schedule;

/// How long a promise waits at least before it is told, in milliseconds: by then the others
/// durably have the writes that it is about. A promise about the last moment is of no use to
/// anybody, as long as there are writes.
pub(crate) const PROMISE_AGE_MS: u64 = 500;

/// What is remembered of one vnode.
#[derive(Debug, Default)]
pub(crate) struct GcState {
    said: Option<Box<Said>>,
    /// This life gives no stamp up to here to a write of the vnode any more.
    promised: Hlc,
    pub(super) schedule: Schedule,
    /// What every replica durably had when something was forgotten here, in this life or before.
    agreed: VnodeClock,
    sweeps: Sweeps,
}

/// The stable dots of collection passes. A pass purges what the clears among them mask.
#[derive(Debug, Default)]
struct Sweeps {
    running: DotSet,
    /// Those of the last complete pass, and the sequence number at which it is durable.
    ended: Option<(DotSet, u64)>,
    durable: DotSet,
}

/// What was last said of it, and what will be said as soon as it is durable.
#[derive(Debug, Default)]
struct Said {
    clock: Arc<VnodeClock>,
    next_clock: Option<(Arc<VnodeClock>, Commit)>,
    promise: Promise,
    next_promise: Option<(Promise, Millis)>,
}

/// The part of a promise that all vnodes have in common.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PromisedStamp {
    pub(crate) stamp: Hlc,
    pub(crate) now: Millis,
}

impl Vnode {
    pub(crate) const fn schedule(&self) -> &Schedule {
        &self.gc.schedule
    }

    /// Changes the schedule, and keeps the keyspace's agenda in step with it.
    pub(crate) fn change_schedule<T>(&mut self, change: impl FnOnce(&mut Schedule) -> T) -> T {
        let result = change(&mut self.gc.schedule);
        self.reschedule();
        result
    }

    pub(crate) fn ask_for_pass(&mut self) {
        self.change_schedule(Schedule::ask_for_pass);
    }

    /// Notes that the running pass has skipped rows, which therefore still wait.
    pub(crate) fn leave_unread(&mut self, now: Millis) {
        self.change_schedule(|schedule| schedule.leave_unread(now));
    }

    /// Notes the first part of a pass.
    pub(crate) fn begin_pass(&mut self, stable: &DotSet) {
        self.change_schedule(Schedule::begin_pass);
        self.gc.sweeps.running.clone_from(stable);
    }

    /// Notes the end of a pass.
    pub(crate) fn end_pass(&mut self, now: Millis) {
        self.change_schedule(|it| it.end_pass(now));
        let running = std::mem::take(&mut self.gc.sweeps.running);
        if !running.is_empty() {
            self.gc.sweeps.ended = Some((running, self.commit().seqno()));
        }
    }

    /// The stable dots of the last pass that is durable. If there was none, one becomes due.
    pub(crate) fn report_sweep(&mut self, durable_seqno: u64) -> DotSet {
        let sweeps = &mut self.gc.sweeps;
        if let Some((swept, _)) = sweeps.ended.take_if(|(_, at)| *at <= durable_seqno) {
            sweeps.durable = swept;
        }
        if sweeps.durable.is_empty() && sweeps.ended.is_none() {
            self.ask_for_pass();
        }
        self.gc.sweeps.durable.clone()
    }
}

impl GcState {
    pub(crate) fn promised(&self) -> Hlc {
        self.promised
    }

    /// Stops reporting promises that were made before the HLC was rewound.
    pub(crate) fn withdraw_promises(&mut self) {
        self.said = None;
    }

    /// Keeps the promises true for a write that gets this counter and keeps an earlier timestamp.
    pub(crate) fn admit_late_write(&mut self, counter: u64, stamp: Hlc) {
        let Some(said) = &mut self.said else { return };
        let next = said.next_promise.as_mut().map(|(promise, _)| promise);
        for promise in next.into_iter().chain([&mut said.promise]).filter(|it| it.stamp >= stamp) {
            promise.counter = promise.counter.max(counter);
        }
    }

    /// See [`crate::Store::lacks_forgotten`].
    pub(crate) fn agreed(&self) -> &VnodeClock {
        &self.agreed
    }

    /// Whether this replica, or another by its report, may have collected a write that `clock` lacks.
    pub(crate) fn may_have_collected_beyond(&self, clock: &VnodeClock) -> bool {
        !self.agreed.is_covered_by(clock)
            || self.said.as_ref().is_some_and(|said| !said.clock.is_covered_by(clock))
    }

    /// See [`Self::agreed`].
    pub(crate) fn set_agreed(&mut self, agreed: VnodeClock) {
        self.agreed = agreed;
    }

    /// Notes a later part. The pass proves nothing if this part knows less than the first.
    pub(crate) fn continue_pass(&mut self, stable: &DotSet) {
        if !self.sweeps.running.is_subset(stable) {
            self.sweeps.running = DotSet::default();
        }
    }

    /// Forgets earlier passes, because a rebuild may bring back the rows that they purged.
    pub(crate) fn forget_sweeps(&mut self) {
        self.sweeps = Sweeps::default();
    }

    /// What is durable of the vnode's clock now or was when somebody asked before, and the promise
    /// that was made then, if it is durable.
    pub(crate) fn say(
        &mut self,
        (clock, commit): (&Arc<VnodeClock>, Commit),
        next: Promise,
        now: Millis,
        is_durable: impl Fn(&Commit) -> bool,
        is_promise_durable: impl Fn(Hlc) -> bool,
    ) -> (VnodeClock, Promise) {
        self.promised = self.promised.max(next.stamp);
        let said = self.said.get_or_insert_default();
        if is_durable(&commit) || broken(Mutation::CountUnsyncedClocks) {
            (said.clock, said.next_clock) = (clock.clone(), None);
        } else if said.next_clock.as_ref().is_none_or(|(_, commit)| is_durable(commit)) {
            let before = said.next_clock.replace((clock.clone(), commit));
            said.clock = before.map_or_else(|| said.clock.clone(), |(clock, _)| clock);
        }
        match said.next_promise {
            Some((promise, made)) => {
                let is_of_age = now.since(made) >= PROMISE_AGE_MS || now < made;
                if is_of_age && is_promise_durable(promise.stamp) {
                    said.promise = promise;
                    said.next_promise = Some((next, now));
                }
            }
            None => said.next_promise = Some((next, now)),
        }
        (VnodeClock::clone(&said.clock), said.promise)
    }
}

/// Whether an entry is forgotten some day.
pub(crate) fn passes(entry: &Entry) -> bool {
    entry.value.is_none() || entry.expires.is_some()
}

/// What another replica said of a vnode.
#[derive(Clone, Debug)]
pub(crate) struct Heard {
    pub(crate) layout: u64,
    pub(crate) evidence: Arc<Evidence>,
}
