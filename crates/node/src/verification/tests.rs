use meridian_types::{KeyspaceId, VnodeId};

use super::*;

const OPTIONS: VerificationOptions = VerificationOptions { interval_ms: 100_000, seed: 7 };

struct Run {
    machine: Verification,
    now: Millis,
}

impl Run {
    fn new() -> Self {
        Self { machine: Verification::new(OPTIONS, Millis(0)), now: Millis(0) }
    }

    fn step(&mut self, event: VerificationEvent) -> Vec<VerificationAction> {
        let mut out = Vec::new();
        self.machine.step(event, self.now, &mut out);
        out
    }

    /// Waits for the next thing that time brings; how long that took.
    fn wait(&mut self) -> (u64, Vec<VerificationAction>) {
        let before = self.now;
        self.now = self.machine.next_wakeup().expect("nothing is waited for").max(before);
        (self.now.since(before), self.step(VerificationEvent::TimePassed))
    }

    fn found(&mut self, vnodes: &[u32], next: Option<u32>) -> Vec<VerificationAction> {
        let vnodes = vnodes.iter().copied().map(vnode).collect();
        self.step(VerificationEvent::Found { vnodes, next: next.map(vnode) })
    }

    fn compared(&mut self, more: bool) -> Vec<VerificationAction> {
        self.step(VerificationEvent::Compared { more })
    }
}

fn vnode(number: u32) -> VnodeName {
    (KeyspaceId(1), VnodeId(number))
}

fn compare(number: u32, first: bool) -> Vec<VerificationAction> {
    vec![VerificationAction::Compare { vnode: vnode(number), first }]
}

fn find(after: Option<u32>) -> Vec<VerificationAction> {
    let after = after.map(vnode);
    vec![VerificationAction::Find { after, limit: VERIFICATION_ROUND }]
}

#[test]
fn goes_through_all_vnodes_in_parts_and_rests_until_the_next_round() {
    let mut run = Run::new();
    assert_eq!(run.wait().1, find(None));
    let began = run.now;
    assert_eq!(run.machine.next_wakeup(), None, "an answer is waited for");
    assert_eq!(run.found(&[3, 5], Some(5)), []);
    assert_eq!(run.wait().1, compare(3, true));
    assert_eq!(run.compared(true), []);
    assert_eq!(run.wait().1, compare(3, false));
    assert_eq!(run.compared(false), []);
    assert_eq!(run.wait().1, compare(5, true));
    assert_eq!(run.compared(false), find(Some(5)));
    assert_eq!(run.found(&[], None), [VerificationAction::EndRound]);
    assert_eq!(run.wait().1, find(None));
    let round = run.now.since(began);
    assert!((75_000..=125_000).contains(&round), "{round}");
}

#[test]
fn a_long_round_is_followed_by_the_next_at_once() {
    let mut run = Run::new();
    run.wait();
    run.found(&[1], None);
    run.wait();
    run.now = run.now.plus(300_000);
    assert_eq!(run.compared(false), [VerificationAction::EndRound]);
    assert_eq!(run.wait(), (VERIFICATION_PAUSE_MS, find(None)), "the next round is overdue");
}

#[test]
fn what_nobody_waits_for_changes_nothing() {
    let mut run = Run::new();
    assert_eq!(run.compared(true), []);
    assert_eq!(run.found(&[1], None), []);
    assert_eq!(run.step(VerificationEvent::TimePassed), [], "too early");
    run.wait();
    assert_eq!(run.compared(true), []);
    assert_eq!(run.step(VerificationEvent::TimePassed), []);
    assert_eq!(run.found(&[1], None), []);
    assert_eq!(run.wait().1, compare(1, true));
}

#[test]
fn an_interrupted_round_continues_within_its_vnode_and_keeps_its_age() {
    let mut run = Run::new();
    run.machine.resume(200_000, Some(vnode(5)));
    assert_eq!(run.wait(), (VERIFICATION_RESUME_MS, compare(5, false)));
    assert_eq!(run.compared(false), find(Some(5)));
    assert_eq!(run.found(&[], None), [VerificationAction::EndRound]);
    assert_eq!(run.wait(), (VERIFICATION_PAUSE_MS, find(None)), "the next round is overdue");
}

#[test]
fn a_restart_between_rounds_neither_hastens_nor_delays_the_next() {
    let options = VerificationOptions { interval_ms: 100 * VERIFICATION_FIRST_MS, ..OPTIONS };
    for (age, rest) in [(40, 35..=85), (1_000, 0..=1)] {
        let mut machine = Verification::new(options, Millis(0));
        machine.resume(age * VERIFICATION_FIRST_MS, None);
        assert!(rest.contains(&(machine.next_wakeup().unwrap().0 / VERIFICATION_FIRST_MS)));
    }
}
