use meridian_crdt::{Actor, Dot};
use meridian_types::Incarnation;

use super::*;

const VNODE: VnodeId = VnodeId(0);
const NEAR: NodeId = NodeId(1);
const FAR: NodeId = NodeId(2);

fn clock(writes: u64) -> VnodeClock {
    let actor = Actor { node: NEAR, incarnation: Incarnation(1) };
    let mut clock = VnodeClock::default();
    (1..=writes).for_each(|counter| _ = clock.insert(Dot::new(actor, counter)));
    clock
}

fn page(writes: u64, next: Option<&'static str>) -> Page {
    let (applied, next) = (clock(writes).dots().clone(), next.map(Bytes::from));
    Page { clock: clock(writes), applied, next, next_expiry: None }
}

fn replicas(_: VnodeId) -> Vec<NodeId> {
    vec![NEAR, FAR]
}

/// A watch of one vnode that has seen so many writes.
fn resumed(writes: u64) -> Progress {
    let cursor = Cursor([(VNODE, Seen { clock: clock(writes), ..Seen::default() })].into());
    let mut progress = Progress::resume([VNODE].into_iter(), cursor);
    progress.assign(&replicas, Millis(0));
    progress
}

/// Answers first polls, and then the next fetch, which must go to `node`.
fn answer(progress: &mut Progress, node: NodeId, answer: Fetched) -> Wanted {
    loop {
        let requests = progress.requests();
        assert!(!requests.is_empty(), "nothing is fetched");
        for (asked, request) in requests {
            match request {
                Ask::Poll(Some(_)) => {}
                Ask::Poll(None) => {
                    let position = Some(WatchPosition::default());
                    let polled = WatchPolled { position, all: true, ..WatchPolled::default() };
                    progress.polled(asked, Some(polled), &replicas, Millis(0));
                }
                Ask::Fetch(mut wanted) => {
                    assert_eq!(asked, node);
                    progress.fetched(node, vec![answer], &replicas, Millis(0));
                    return wanted.remove(0);
                }
            }
        }
    }
}

fn seen(progress: &Progress) -> VnodeClock {
    progress.seen().next().unwrap().1.clock.clone()
}

#[test]
fn a_pass_adopts_the_clock_of_its_first_page_after_its_last() {
    let mut progress = resumed(1);
    answer(&mut progress, NEAR, Ok(page(2, None)));
    assert_eq!(seen(&progress), clock(1), "the check lists no keys");
    answer(&mut progress, NEAR, Ok(page(2, Some("b"))));
    assert_eq!(seen(&progress), clock(1));
    assert_eq!(answer(&mut progress, NEAR, Ok(page(3, None))).from, "b");
    assert_eq!(seen(&progress), clock(2));
    assert_eq!(answer(&mut progress, NEAR, Ok(page(3, None))).from, "");
    assert_eq!((seen(&progress), progress.requests()), (clock(3), Vec::new()));
}

#[test]
fn a_quiet_vnode_takes_its_sources_clock_only_when_nothing_is_left_to_fetch() {
    let mut progress = resumed(1);
    answer(&mut progress, NEAR, Ok(page(2, None)));
    progress.unaffected(NEAR, VNODE, Some(clock(3)));
    answer(&mut progress, NEAR, Ok(page(3, Some("b"))));
    progress.unaffected(NEAR, VNODE, Some(clock(4)));
    assert_eq!(seen(&progress), clock(1), "changes from before the poll are not delivered yet");
    answer(&mut progress, NEAR, Ok(page(3, None)));
    progress.unaffected(FAR, VNODE, Some(clock(9)));
    progress.unaffected(NEAR, VNODE, Some(clock(5)));
    assert_eq!(seen(&progress), clock(5));
    assert!(progress.requests().iter().all(|(_, ask)| matches!(ask, Ask::Poll(_))));
    progress.unaffected(NEAR, VNODE, Some(clock(4)));
    assert_eq!(answer(&mut progress, NEAR, Ok(page(5, None))).clock, Some(clock(5)));
}

#[test]
fn a_pass_starts_again_if_its_source_lost_writes() {
    let mut progress = resumed(1);
    answer(&mut progress, NEAR, Ok(page(3, None)));
    answer(&mut progress, NEAR, Ok(page(3, Some("b"))));
    answer(&mut progress, NEAR, Ok(page(2, None)));
    assert_eq!(seen(&progress), clock(1));
    assert_eq!(answer(&mut progress, NEAR, Ok(page(2, None))).from, "");
}

#[test]
fn the_clock_is_lowered_only_when_no_replica_has_all_of_it() {
    let mut progress = resumed(3);
    answer(&mut progress, NEAR, Err(Refusal::Behind(clock(2))));
    assert_eq!((seen(&progress), progress.was_lowered), (clock(3), false));
    answer(&mut progress, FAR, Err(Refusal::Unavailable));
    assert!(progress.was_lowered);
    assert_eq!(answer(&mut progress, NEAR, Ok(page(2, None))).clock, Some(clock(2)));
}

#[test]
fn a_vnode_that_every_replica_refuses_stalls_until_one_serves_it() {
    let mut progress = resumed(1);
    answer(&mut progress, NEAR, Err(Refusal::Expired));
    assert_eq!(progress.stalls().count(), 0);
    answer(&mut progress, FAR, Err(Refusal::Unavailable));
    let stall = Stall { vnode: VNODE, since: Millis(0), expired: 1, unavailable: 1 };
    assert_eq!(progress.stalls().next(), Some(&stall));
    progress.assign(&replicas, Millis(250));
    answer(&mut progress, NEAR, Err(Refusal::Expired));
    answer(&mut progress, FAR, Ok(page(1, None)));
    assert_eq!((progress.stalls().count(), progress.is_open()), (0, true));
}

/// A watch that has seen three writes, and follows a replica with two.
fn lowered(far: Refusal) -> Progress {
    let mut progress = resumed(3);
    answer(&mut progress, NEAR, Err(Refusal::Behind(clock(2))));
    answer(&mut progress, FAR, Err(far));
    answer(&mut progress, NEAR, Ok(page(2, None)));
    progress
}

#[test]
fn a_write_that_no_replica_has_is_lost_at_once() {
    assert_eq!(lowered(Refusal::Behind(clock(1))).lost, Some(VNODE));
}

#[test]
fn a_write_on_a_silent_replica_is_lost_unless_it_returns_in_time() {
    for (writes, lost) in [(2, Some(VNODE)), (3, None)] {
        let mut progress = lowered(Refusal::Unavailable);
        assert_eq!(progress.lost, None);
        progress.tick(Millis(0), Millis(MISSING_MS));
        answer(&mut progress, NEAR, Ok(page(writes, None)));
        assert_eq!(progress.lost, lost);
    }
}

#[test]
fn retirement_does_not_hide_a_lost_write() {
    let mut retired = VnodeClock::default();
    retired.close(NEAR, Incarnation(1));
    let retired = |writes| Ok(Page { clock: retired.clone(), ..page(writes, None) });
    let mut progress = resumed(3);
    answer(&mut progress, NEAR, retired(3));
    answer(&mut progress, NEAR, retired(3));
    assert_eq!((progress.lost, seen(&progress).dots().len()), (None, 0));
    progress.enqueue(VNODE);
    answer(&mut progress, NEAR, retired(2));
    assert_eq!(progress.lost, Some(VNODE));
}

#[test]
fn only_a_rescan_without_progress_delays_the_next() {
    let expiring = |at| Ok(Page { next_expiry: Some(Millis(at)), ..page(2, None) });
    for (next_expiry, is_delayed) in [(20, false), (10, true)] {
        let mut progress = resumed(1);
        answer(&mut progress, NEAR, Ok(page(2, None)));
        answer(&mut progress, NEAR, expiring(10));
        progress.tick(Millis(0), Millis(10));
        assert!(matches!(progress.requests()[..], [(NEAR, Ask::Fetch(_))]));
        progress.fetched(NEAR, vec![expiring(next_expiry)], &replicas, Millis(1_000));
        progress.tick(Millis(1_500), Millis(30));
        assert_eq!(progress.requests().is_empty(), is_delayed);
    }
}

#[test]
fn a_rescan_keeps_the_clock_and_finds_the_next_expiry() {
    let expiring = |at, page| Ok(Page { next_expiry: Some(Millis(at)), ..page });
    let mut progress = resumed(1);
    answer(&mut progress, NEAR, Ok(page(2, None)));
    answer(&mut progress, NEAR, expiring(10, page(2, None)));
    progress.tick(Millis(0), Millis(9));
    assert_eq!(progress.requests(), []);
    progress.tick(Millis(0), Millis(10));
    answer(&mut progress, NEAR, expiring(20, page(3, Some("b"))));
    let last = answer(&mut progress, NEAR, expiring(30, page(3, None)));
    assert_eq!((last.expired_since, last.from), (Some(Millis(10)), "b".into()));
    let pass = answer(&mut progress, NEAR, Ok(page(3, None)));
    assert_eq!((pass.expired_since, pass.clock), (None, Some(clock(2))));
    assert_eq!(progress.seen().next().unwrap().1.next_expiry, Some(Millis(20)));
}
