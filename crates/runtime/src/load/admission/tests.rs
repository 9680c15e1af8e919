use super::*;

const LEFT_MS: u64 = 2_000;

/// A node that answers a fixed number of bytes per second, tick by tick.
struct Driven {
    admission: Admission,
    now: Millis,
}

impl Driven {
    /// A one-byte request waits forever, so that the ticks never stop.
    fn new() -> Self {
        let node = Self::idle();
        assert_eq!(node.admission.admit(1, LEFT_MS, node.now), Ok(()));
        node.admission.tick(node.now);
        node
    }

    fn idle() -> Self {
        Self { admission: Admission::default(), now: Millis(1_000) }
    }

    /// Offers requests of 1 KiB and returns how many were admitted.
    fn offer(&self, requests: u64) -> u64 {
        (0..requests).filter(|_| self.admission.admit(WEIGHT, LEFT_MS, self.now).is_ok()).count()
            as u64
    }

    fn answer(&self, requests: u64) {
        for _ in 0..requests.min(self.admission.waiting() / WEIGHT) {
            self.admission.ended(WEIGHT);
        }
    }

    /// A tick that is late by `by_ms`.
    fn tick_late(&mut self, by_ms: u64) {
        self.now = self.now.plus(TICK_MS + by_ms);
        self.admission.tick(self.now);
    }
}

#[test]
fn an_idle_node_lets_a_burst_in() {
    let mut node = Driven::new();
    for _ in 0..20 {
        assert_eq!(node.offer(1), 1);
        node.answer(1);
        node.tick_late(0);
    }
    assert_eq!(node.offer(50_000), 50_000, "little was asked, which says nothing of what it can");
}

#[test]
fn what_waits_stays_within_half_of_what_a_request_has() {
    let mut node = Driven::new();
    // 10,000 requests per second are answered and 30,000 offered.
    let (mut begun, mut answered) = (0, 0);
    for tick in 0..200 {
        begun += node.offer(1_500);
        let before = node.admission.waiting() / WEIGHT;
        node.answer(500);
        answered += before.min(500);
        node.tick_late(0);
        let waiting = node.admission.waiting() / WEIGHT;
        assert!(waiting <= 11_500, "{waiting} wait after {tick} ticks, of 10,000 in a second");
    }
    assert_eq!(answered, 100_000, "never idle");
    assert!(begun < 112_000);
}

#[test]
fn a_request_with_more_time_may_wait_longer() {
    let mut node = Driven::new();
    node.offer(5_000);
    for _ in 0..3 {
        node.tick_late(0);
        node.answer(100);
    }
    node.tick_late(0);
    let wait = Overloaded::Wait { at_most_ms: 500 };
    assert_eq!(node.admission.admit(WEIGHT, 1_000, node.now), Err(wait));
    assert_eq!(node.admission.admit(WEIGHT, 60_000, node.now), Ok(()));
    // The queue is short again, so the measured rate is outdated.
    node.answer(4_500);
    node.tick_late(0);
    assert_eq!(node.admission.admit(WEIGHT, 1, node.now), Ok(()));
}

#[test]
fn a_moment_of_standing_still_refuses_nobody() {
    let mut node = Driven::new();
    node.tick_late(0);
    node.tick_late(3_000);
    assert_eq!((node.admission.lag_ms(node.now), node.offer(10)), (0, 10));
    node.tick_late(0);
    assert_eq!((node.admission.lag_ms(node.now), node.offer(10)), (0, 10));
}

#[test]
fn nothing_is_measured_while_nothing_is_asked() {
    let mut node = Driven::idle();
    let tick = |node: &mut Driven| {
        node.now = node.now.plus(TICK_MS);
        node.admission.tick(node.now)
    };
    assert_eq!(tick(&mut node), None);
    let mut asked = std::pin::pin!(node.admission.asked());
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    assert!(asked.as_mut().poll(&mut context).is_pending());
    assert_eq!(node.admission.load_permille(node.now), 0);
    assert!(asked.as_mut().poll(&mut context).is_pending(), "who looks asks for nothing");
    assert!(node.admission.admit(WEIGHT, LEFT_MS, node.now.plus(60_000)).is_ok());
    assert!(asked.as_mut().poll(&mut context).is_ready());
}

#[test]
fn a_node_that_answers_is_measured_until_it_has_done_nothing_for_a_tick() {
    let mut node = Driven::idle();
    node.offer(2);
    node.answer(1);
    for (answered, goes_on) in [(0, true), (1, true), (0, false)] {
        node.answer(answered);
        node.now = node.now.plus(TICK_MS);
        assert_eq!(node.admission.tick(node.now).is_some(), goes_on);
    }
}

#[test]
fn late_timers_refuse_what_would_be_too_late() {
    let mut node = Driven::new();
    node.tick_late(200);
    node.tick_late(300);
    assert_eq!(node.admission.lag_ms(node.now), 200);
    assert_eq!(node.admission.load_permille(node.now), 800);
    let admit = |left| node.admission.admit(WEIGHT, left, node.now);
    assert_eq!(admit(1_599), Err(Overloaded::Wait { at_most_ms: 799 }));
    assert_eq!(admit(1_600), Ok(()));
    node.tick_late(0);
    assert_eq!((node.admission.lag_ms(node.now), node.offer(1)), (0, 1));
}

#[test]
fn a_timer_that_is_overdue_counts_where_the_last_was_late() {
    let mut node = Driven::new();
    node.tick_late(0);
    let later = |node: &Driven, ms| node.admission.lag_ms(node.now.plus(TICK_MS + ms));
    assert_eq!(later(&node, 5_000), 0, "the process stood still");
    node.tick_late(100);
    assert_eq!([later(&node, 0), later(&node, 150), later(&node, 5_000)], [0, 150, 200]);
}

#[test]
fn bytes_are_bounded_whatever_the_time() {
    let node = Admission::default();
    assert_eq!(
        node.admit(2 * MAX_BYTES, LEFT_MS, Millis(1)),
        Ok(()),
        "the first, whatever it weighs"
    );
    assert_eq!(node.admit(1, LEFT_MS, Millis(1)), Err(Overloaded::Bytes));
    node.ended(2 * MAX_BYTES);
    assert_eq!(node.admit(MAX_BYTES - 1, LEFT_MS, Millis(1)), Ok(()));
    assert_eq!(node.admit(1, LEFT_MS, Millis(1)), Ok(()));
    assert_eq!(node.admit(1, LEFT_MS, Millis(1)), Err(Overloaded::Bytes));
    assert_eq!(node.waiting(), MAX_BYTES, "who is refused weighs nothing");
}

#[test]
fn overlapped_writes_cause_no_refusals_after_a_stall() {
    let mut node = Driven::new();
    while node.admission.has_short_queue() {
        assert_eq!(node.offer(1), 1);
    }
    // Each of 500 connections adds the write that waits alone.
    assert_eq!(node.offer(500), 500);
    (0..3).for_each(|_| node.tick_late(0));
    node.answer(1);
    assert_eq!(node.offer(1), 1);
}

#[test]
fn a_large_request_that_waits_for_a_replica_refuses_no_other() {
    let mut node = Driven::new();
    assert_eq!(node.admission.admit(8 << 20, LEFT_MS, node.now), Ok(()));
    (0..5).for_each(|_| node.tick_late(0));
    assert_eq!(node.offer(10), 10);
}

#[test]
fn a_node_that_has_refused_for_lag_admits_no_burst_until_the_overload_ends() {
    let mut node = Driven::new();
    assert_eq!(node.offer(400), 400);
    node.tick_late(300);
    for _ in 0..4 {
        // About 285 requests per second are answered.
        node.answer(100);
        node.tick_late(300);
        assert_eq!(node.offer(1), 0);
    }
    node.tick_late(0);
    let admitted = node.offer(1_000);
    assert!((FREE_REQUESTS..300).contains(&admitted), "{admitted}");
    node.answer(admitted);
    (0..=SHEDDING_MS / TICK_MS).for_each(|_| node.tick_late(0));
    assert_eq!(node.offer(1_000), 1_000);
}
