//! How much of their time the threads behind may work while clients ask.
//!
//! Healing is work for the processor, and there may be minutes of it. A client's request passes a dozen tasks of
//! several nodes, and waits at each one for a processor that is busy with something else. So a thread that heals rests after
//! it has worked; for how long, tasks say that begin late: the more often they do, the less it works.
//!
//! That is known of what threads do behind now, and not of what begins next. So they get more only while they have to rest,
//! and lose it again while they have little to do: work that comes all at once after a quiet time, as a new layout brings it
//! to every node at the same moment, begins at a walk.
//!
//! Threads of a lower priority are no help: one that the system sets aside while it has a lock, or a place in the order of
//! writes, keeps waiting everybody who comes after it (`docs/adr/0022`).
//!
//! Pure: time is an argument.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

/// A task that begins later than this waits for a processor. Timers are late by up to a millisecond on an idle machine.
const LATE: Duration = Duration::from_millis(2);

/// All of the time, in thousandths.
const ALL: u32 = 1_000;

/// What a thread may work always, in thousandths of its time: a node that is always busy must heal too.
const LEAST: u32 = 10;

/// What a thread may work when clients begin to ask, and after a quiet time, in thousandths.
const AT_FIRST: u32 = 50;

/// What is added each time that a task begins in time though threads behind rest, in thousandths; and taken away where
/// none does.
const GROWS_BY: u32 = 5;

/// See the module.
#[derive(Debug)]
pub(crate) struct DutyCycle {
    /// In thousandths.
    part: AtomicU32,
    /// Whether a thread behind had to rest since it was looked last how late tasks begin.
    rested: AtomicBool,
}

impl Default for DutyCycle {
    fn default() -> Self {
        Self { part: AtomicU32::new(ALL), rested: AtomicBool::new(false) }
    }
}

impl DutyCycle {
    /// Nobody asks: nobody has to make way.
    pub(crate) fn give_all(&self) {
        self.part.store(ALL, Ordering::Relaxed);
    }

    /// Clients begin to ask.
    pub(crate) fn make_way(&self) {
        self.part.store(AT_FIRST, Ordering::Relaxed);
    }

    /// A task that clients may wait for began so late. Called from one place at a time.
    pub(crate) fn began_late(&self, late: Duration) {
        let part = self.part.load(Ordering::Relaxed);
        let rested = self.rested.swap(false, Ordering::Relaxed);
        // It shrinks faster than it grows, as what is sent over a congested link (Chiu and Jain 1989), and what is not used
        // is not kept (RFC 2861).
        let part = if late > LATE {
            part / 2
        } else if rested {
            part + GROWS_BY
        } else {
            part.min(AT_FIRST.max(part.saturating_sub(GROWS_BY)))
        };
        self.part.store(part.clamp(LEAST, ALL), Ordering::Relaxed);
    }

    /// Whether threads need not rest at all.
    pub(crate) fn is_all(&self) -> bool {
        self.part.load(Ordering::Relaxed) == ALL
    }

    /// How long a thread rests that has worked for so long.
    pub(crate) fn rest_after(&self, worked: Duration) -> Duration {
        let part = self.part.load(Ordering::Relaxed);
        worked * (ALL - part) / part
    }

    /// A thread behind has rested: it would do more if it could.
    pub(crate) fn rested(&self) {
        self.rested.store(true, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WORKED: Duration = Duration::from_millis(1);

    /// There is much to do behind, and tasks begin so late.
    fn work(duty_cycle: &DutyCycle, times: u32, late: Duration) {
        for _ in 0..times {
            duty_cycle.rested();
            duty_cycle.began_late(late);
        }
    }

    #[test]
    fn who_makes_nobody_wait_need_not_rest_for_long() {
        let duty_cycle = DutyCycle::default();
        duty_cycle.make_way();
        assert!(duty_cycle.rest_after(WORKED) > WORKED * 10);
        work(&duty_cycle, ALL / GROWS_BY, LATE);
        assert!(duty_cycle.is_all());
        assert_eq!(duty_cycle.rest_after(WORKED), Duration::ZERO);
    }

    #[test]
    fn it_makes_way_at_once_and_comes_back_slowly() {
        let duty_cycle = DutyCycle::default();
        let late = LATE + Duration::from_micros(1);
        work(&duty_cycle, 5, late);
        assert!(duty_cycle.rest_after(WORKED) > WORKED * 3);
        work(&duty_cycle, 5, LATE);
        assert!(duty_cycle.rest_after(WORKED) > WORKED * 2);
        work(&duty_cycle, ALL / GROWS_BY, LATE);
        assert!(duty_cycle.is_all());
    }

    #[test]
    fn what_is_not_used_is_not_kept() {
        let duty_cycle = DutyCycle::default();
        (0..ALL).for_each(|_| duty_cycle.began_late(LATE));
        assert_eq!(duty_cycle.rest_after(WORKED), WORKED * 19);
        // Who had to do with less does not get more by being quiet.
        work(&duty_cycle, 10, Duration::MAX);
        (0..ALL).for_each(|_| duty_cycle.began_late(LATE));
        assert!(duty_cycle.rest_after(WORKED) > WORKED * 19);
    }

    #[test]
    fn it_never_ends_and_all_is_given_back_when_nobody_asks() {
        let duty_cycle = DutyCycle::default();
        work(&duty_cycle, 100, Duration::MAX);
        assert_eq!(duty_cycle.rest_after(WORKED), WORKED * 99);
        duty_cycle.give_all();
        assert!(duty_cycle.is_all());
    }
}
