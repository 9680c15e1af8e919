//! The share of time that background threads may run under client load.
//!
//! Repair can need minutes of CPU. A client request passes through a dozen tasks on several nodes
//! and waits for a CPU at each. A background thread therefore sleeps after working, and its duty
//! cycle falls when request tasks start late.
//!
//! The delay only reflects the current background load. The duty cycle therefore grows only while
//! threads are being throttled, and decays while they are idle. A burst after a quiet period, such
//! as a new layout causes on all nodes at once, starts slowly.
//!
//! Low thread priorities do not work: a descheduled thread that holds a lock or a position in the
//! commit order blocks every thread behind it (`docs/adr/0022`).
//!
//! This module is pure: time is an argument.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

/// A task that starts later than this has waited for a CPU. Timers are up to a millisecond late on
/// an idle machine.
const LATE: Duration = Duration::from_millis(2);

/// A full duty cycle, in thousandths.
const ALL: u32 = 1_000;

/// The minimum duty cycle, in thousandths: a node that is always busy must still repair.
const LEAST: u32 = 10;

/// The minimum during a rebuild or a move, and for how many delay samples it outlasts their last page.
const LEAST_WHILE_STREAMING: u32 = 500;
const STREAMING_SAMPLES: u32 = 100;

/// The duty cycle when client load begins and after an idle period, in thousandths.
const AT_FIRST: u32 = 50;

/// The step, in thousandths, by which the duty cycle grows when a task starts on time while
/// background threads are throttled, and decays while none is.
const GROWS_BY: u32 = 5;

/// The current duty cycle of the background threads.
#[derive(Debug)]
pub(crate) struct DutyCycle {
    /// In thousandths.
    part: AtomicU32,
    /// Whether a background thread was throttled since the last delay sample.
    rested: AtomicBool,
    /// For how many more samples the higher minimum applies.
    streaming: AtomicU32,
}

impl Default for DutyCycle {
    fn default() -> Self {
        Self {
            part: AtomicU32::new(ALL),
            rested: AtomicBool::new(false),
            streaming: AtomicU32::new(0),
        }
    }
}

impl DutyCycle {
    /// Lifts the throttle, because there is no client load.
    pub(crate) fn give_all(&self) {
        self.part.store(ALL, Ordering::Relaxed);
    }

    /// Starts throttling, because client load has begun.
    pub(crate) fn make_way(&self) {
        self.part.store(AT_FIRST, Ordering::Relaxed);
    }

    /// Records the scheduling delay of a foreground task. Calls must not be concurrent.
    pub(crate) fn began_late(&self, late: Duration) {
        let part = self.part.load(Ordering::Relaxed);
        let rested = self.rested.swap(false, Ordering::Relaxed);
        // Additive increase and multiplicative decrease (Chiu and Jain 1989); an unused allowance
        // decays (RFC 2861).
        let part = if late > LATE {
            part / 2
        } else if rested {
            part + GROWS_BY
        } else {
            part.min(AT_FIRST.max(part.saturating_sub(GROWS_BY)))
        };
        let streaming = self.streaming.load(Ordering::Relaxed);
        self.streaming.store(streaming.saturating_sub(1), Ordering::Relaxed);
        let least = if streaming > 0 { LEAST_WHILE_STREAMING } else { LEAST };
        self.part.store(part.clamp(least, ALL), Ordering::Relaxed);
    }

    /// Raises the minimum for the next samples.
    pub(crate) fn streams(&self) {
        self.streaming.store(STREAMING_SAMPLES, Ordering::Relaxed);
    }

    /// Whether background threads are unthrottled.
    pub(crate) fn is_all(&self) -> bool {
        self.part.load(Ordering::Relaxed) == ALL
    }

    /// How long a thread must sleep after working for `worked`.
    pub(crate) fn rest_after(&self, worked: Duration) -> Duration {
        let part = self.part.load(Ordering::Relaxed);
        worked * (ALL - part) / part
    }

    /// Records that a background thread was throttled and had more work.
    pub(crate) fn rested(&self) {
        self.rested.store(true, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WORKED: Duration = Duration::from_millis(1);

    /// Simulates heavy background work with the given scheduling delay.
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
        // An idle period does not raise a low duty cycle.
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

    #[test]
    fn a_stream_keeps_half_of_the_time_however_late_requests_are() {
        let (cycle, worked) = (DutyCycle::default(), Duration::from_millis(1));
        let rest_when_late = || {
            (0..STREAMING_SAMPLES).for_each(|_| cycle.began_late(2 * LATE));
            cycle.rest_after(worked)
        };
        cycle.streams();
        assert_eq!([rest_when_late(), rest_when_late()], [worked, 99 * worked]);
    }
}
