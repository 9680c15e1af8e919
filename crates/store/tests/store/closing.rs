//! Closing the lives that a node has ended (rule 13).

use meridian_crdt::{Actor, Delta};
use meridian_store::{Promise, VnodeKind};
use meridian_topology::Gate;
use meridian_types::{EndedLives, Epoch, Lives, Verdict, VnodeId};
use meridian_vfs::CrashChoice;

use super::forgetting::{Cluster, LWW, SIBLINGS, at, deleted};
use super::*;

const ROUND: u64 = 7;

impl Node {
    fn fence(&self, (keyspace, vnode): Place, ended: EndedLives, round: u64) -> Lives {
        let reports = self.store.fence(keyspace, &[vnode], ended, round).unwrap();
        assert_eq!((reports.len(), reports[0].0), (1, vnode));
        reports[0].1
    }

    fn end(&self, (keyspace, vnode): Place, ended: EndedLives, round: u64, verdict: Verdict) {
        self.store.end_round(keyspace, &[vnode], ended, round, verdict).unwrap();
    }

    fn lives(&self, (keyspace, vnode): Place) -> usize {
        self.store.clock(keyspace, vnode).dots().actors().count()
    }

    /// Joins everything that another one has.
    fn pull(&self, from: &Self, (keyspace, vnode): Place) -> Result<usize, StoreError> {
        let own = self.store.clock(keyspace, vnode);
        let page = from.store.pull_page(keyspace, vnode, &own, None, false, usize::MAX)?;
        self.store.meet(keyspace, vnode, &page.clock, &page.closings)?;
        self.store.join_pulled(keyspace, vnode, &page.rows, &page.clock)?;
        self.store.join_clock(keyspace, vnode, &page.clock)?;
        Ok(page.rows_examined)
    }
}

type Place = (meridian_types::KeyspaceId, VnodeId);

/// A cluster whose third node has begun another life. What it wrote last had reached nobody, and
/// is under way.
fn restarted() -> (Cluster, Delta, Delta) {
    let mut cluster = Cluster::new();
    let known = cluster.nodes[2].mint(SIBLINGS, Some("known"), WriteContext::None, at(1));
    cluster.send(SIBLINGS, &known);
    cluster.sync();
    let lost = cluster.nodes[2].mint(SIBLINGS, Some("lost"), WriteContext::None, at(2));
    cluster.crash(2, 70);
    (cluster, known, lost)
}

/// All of them fence the lives, and report alike.
fn fenced(cluster: &Cluster) -> (Place, EndedLives) {
    let (place, ended) = (cluster.place(), cluster.nodes[2].store.ended_lives());
    let reports: Vec<Lives> =
        cluster.nodes.iter().map(|node| node.fence(place, ended, ROUND)).collect();
    assert!(reports.iter().all(|lives| *lives == reports[0]), "{reports:?}");
    (place, ended)
}

fn closed() -> (Cluster, Place, Delta, Delta) {
    let (cluster, known, lost) = restarted();
    let (place, ended) = fenced(&cluster);
    cluster.nodes.iter().for_each(|node| node.end(place, ended, ROUND, Verdict::Close));
    (cluster, place, known, lost)
}

fn try_apply(node: &Node, delta: &Delta) -> Result<bool, StoreError> {
    let row = node.row(SIBLINGS, "k");
    node.store.apply(&row, delta, None, delta.entry.stamp.millis()).map(|applied| applied.new)
}

#[test]
fn closed_lives_are_counted_no_more_and_what_nobody_had_of_them_is_void() {
    let (cluster, _, _) = restarted();
    let place = cluster.place();
    let third = &cluster.nodes[2];
    third.mint(SIBLINGS, Some("new"), WriteContext::None, at(3));
    assert_eq!(
        (third.lives(place), third.store.closable(third.store.ended_lives(), None, 9)),
        (2, vec![place])
    );
    let (mut cluster, place, known, lost) = closed();
    for node in &cluster.nodes {
        assert_eq!(
            (node.lives(place), node.store.closable(node.store.ended_lives(), None, 9)),
            (0, vec![])
        );
        assert!(matches!(try_apply(node, &lost), Err(StoreError::Void { .. })));
        assert!(!try_apply(node, &known).unwrap());
        let dots = [&known, &lost].map(|delta| (place.0, place.1, delta.entry.dot));
        assert_eq!(node.store.holds(&dots).unwrap(), [true, false]);
        assert_eq!(values(&node.read(SIBLINGS, "k")), ["known"]);
    }
    // A value of a closed life is replaced as any other.
    let token = cluster.nodes[0].token(SIBLINGS, "k");
    let over = cluster.nodes[0].mint(SIBLINGS, Some("over"), WriteContext::Seen(token), at(9));
    cluster.send(SIBLINGS, &over);
    cluster.sync();
    cluster.crash(1, 80);
    for node in &cluster.nodes {
        assert_eq!(values(&node.read(SIBLINGS, "k")), ["over"]);
        assert!(matches!(try_apply(node, &lost), Err(StoreError::Void { .. })));
    }
}

#[test]
fn nothing_of_fenced_lives_comes_by_any_way_also_after_a_crash() {
    let (mut cluster, _, lost) = restarted();
    let (place, _) = fenced(&cluster);
    cluster.crash(0, 80);
    // As if it had been with one of them when that one was fenced.
    let other = Node::new(5);
    other.apply(SIBLINGS, &lost);
    for node in &cluster.nodes {
        let before = node.store.clock(place.0, place.1);
        let is_fenced = |result: Result<_, StoreError>| {
            assert!(matches!(result, Err(StoreError::Fenced { .. })), "{result:?}");
        };
        is_fenced(try_apply(node, &lost).map(drop));
        let row = lost.clone().into_row();
        let covered = row.full_context(&Default::default());
        is_fenced(node.store.join(&node.row(SIBLINGS, "k"), &row, &covered).map(drop));
        is_fenced(node.pull(&other, place).map(drop));
        is_fenced(node.store.join_clock(place.0, place.1, &other.store.clock(place.0, place.1)));
        assert_eq!(node.store.clock(place.0, place.1), before);
    }
}

#[test]
fn a_fence_is_lifted_and_an_older_one_stays_as_long_as_somebody_may_have_closed_behind_it() {
    let (mut cluster, _, lost) = restarted();
    let (place, first) = fenced(&cluster);
    cluster.crash(2, 80);
    let second = cluster.nodes[2].store.ended_lives();
    assert!(second.last > first.last);
    let node = &cluster.nodes[0];
    node.fence(place, second, 8);
    node.end(place, second, 7, Verdict::Close);
    assert!(matches!(try_apply(node, &lost), Err(StoreError::Fenced { .. })), "another round's");
    node.end(place, second, 8, Verdict::Lift);
    assert!(matches!(try_apply(node, &lost), Err(StoreError::Fenced { .. })), "the older one");
    node.fence(place, second, 9);
    node.end(place, second, 9, Verdict::LiftAll);
    assert!(try_apply(node, &lost).unwrap());
}

#[test]
fn a_fence_whose_end_was_not_heard_stays_where_the_next_round_is_about_the_same_life() {
    let (cluster, _, lost) = restarted();
    let (place, ended) = fenced(&cluster);
    let node = &cluster.nodes[0];
    node.fence(place, ended, 8);
    node.end(place, ended, 8, Verdict::Lift);
    assert!(
        matches!(try_apply(node, &lost), Err(StoreError::Fenced { .. })),
        "one may have closed"
    );
    node.fence(place, ended, 9);
    node.end(place, ended, 9, Verdict::LiftAll);
    assert!(try_apply(node, &lost).unwrap());
}

#[test]
fn who_lost_something_since_it_reported_does_not_say_so_again() {
    let (mut cluster, _, _) = restarted();
    let (place, ended) = fenced(&cluster);
    let again = |node: &Node, round| {
        node.store.lives_again(place.0, &[place.1], ended, round).unwrap().len()
    };
    assert_eq!(cluster.nodes.iter().map(|node| again(node, ROUND)).sum::<usize>(), 3);
    assert_eq!(again(&cluster.nodes[0], ROUND + 1), 0, "another round's");
    cluster.crash(0, 80);
    cluster.nodes[1].store.void_evidence_of(place.0, place.1, NodeId(1));
    assert_eq!(cluster.nodes.iter().map(|node| again(node, ROUND)).collect::<Vec<_>>(), [0, 0, 1]);
}

#[test]
fn a_crash_takes_no_closing_back_that_others_hear_of() {
    let (mut cluster, place, _, _) = closed();
    cluster.crash(0, 80);
    assert_eq!(cluster.nodes[0].lives(place), 0);
}

/// It may know of closed lives, and hear of later ones.
#[test]
fn an_old_copy_takes_lives_for_closed_when_all_that_they_wrote_has_come() {
    let (mut cluster, place, _, _) = closed();
    let first = &cluster.nodes[0];
    let copy = (first.fs.crash_clone(CrashChoice::LoseUnsynced), first.metadata.crash_clone());
    for table in [SIBLINGS, LWW] {
        let later = cluster.nodes[2].mint(table, Some("later"), WriteContext::None, at(5));
        cluster.send(table, &later);
    }
    cluster.sync();
    cluster.crash(2, 80);
    let (_, ended) = fenced(&cluster);
    cluster.nodes.iter().for_each(|node| node.end(place, ended, ROUND, Verdict::Close));
    let (copy, peer) = (Node::on(1, copy.0, copy.1, 90), &cluster.nodes[1]);
    let own = copy.store.clock(place.0, place.1);
    let (mut after, mut pages) = (None, 0);
    loop {
        let page = peer.store.pull_page(place.0, place.1, &own, after, false, 1).unwrap();
        copy.store.meet(place.0, place.1, &page.clock, &page.closings).unwrap();
        copy.store.join_pulled(place.0, place.1, &page.rows, &page.clock).unwrap();
        pages += page.rows.len();
        after = page.next;
        if after.is_none() {
            break;
        }
    }
    assert_eq!(pages, 2);
    copy.store.join_clock(place.0, place.1, &peer.store.clock(place.0, place.1)).unwrap();
    assert_eq!(values(&copy.read(SIBLINGS, "k")), ["known", "later"]);
    assert_eq!(values(&copy.read(LWW, "k")), ["later"]);
}

#[test]
fn who_drops_a_vnode_and_comes_back_to_it_is_bound_by_no_fence() {
    for crashes in [false, true] {
        let (mut cluster, _, _) = restarted();
        let (place, ended) = fenced(&cluster);
        cluster.nodes[0].store.drop_vnode(place.0, place.1).unwrap();
        if crashes {
            cluster.sync();
            cluster.crash(0, 80);
        }
        let [back, other, _] = &cluster.nodes[..] else { unreachable!() };
        let gate = Gate { fence: Epoch(1), complete: Epoch(0) };
        back.store.promise(place.0, place.1, Promise { gate, sound: false, record: &[] }).unwrap();
        back.pull(other, place).unwrap();
        assert_eq!(values(&back.read(SIBLINGS, "k")), ["known"]);
        back.end(place, ended, ROUND, Verdict::Close);
        assert_eq!(back.lives(place), 1, "it has nothing to do with that round any more");
    }
}

#[test]
fn who_served_a_full_pull_since_it_reported_does_not_close() {
    let (cluster, _, _) = restarted();
    let (place, ended) = fenced(&cluster);
    let node = &cluster.nodes[0];
    node.store.void_evidence_of(place.0, place.1, NodeId(2));
    node.end(place, ended, ROUND, Verdict::Close);
    assert_eq!(node.lives(place), 1);
}

#[test]
fn who_did_not_hear_of_a_closing_learns_of_it_by_a_pull_that_looks_at_nothing() {
    let (cluster, _, lost) = restarted();
    let (place, ended) = fenced(&cluster);
    let [one, two, three] = &cluster.nodes[..] else { unreachable!() };
    [two, three].iter().for_each(|node| node.end(place, ended, ROUND, Verdict::Close));
    assert_eq!(one.pull(two, place).unwrap(), 0);
    assert_eq!(one.store.clock(place.0, place.1), two.store.clock(place.0, place.1));
    assert!(matches!(try_apply(one, &lost), Err(StoreError::Void { .. })));
    // One that has nothing takes what there was, and nothing else.
    let fresh = Node::new(4);
    assert!(fresh.pull(one, place).unwrap() > 0);
    assert_eq!(values(&fresh.read(SIBLINGS, "k")), ["known"]);
    assert!(matches!(try_apply(&fresh, &lost), Err(StoreError::Void { .. })));
}

#[test]
fn where_something_void_had_an_effect_the_vnode_begins_anew_and_nobody_pulls_from_it() {
    let (cluster, place, _, lost) = closed();
    let late = Node::new(4);
    late.apply(SIBLINGS, &lost);
    let pulled = cluster.nodes[0].pull(&late, place);
    assert!(matches!(pulled, Err(StoreError::Fenced { .. })), "{pulled:?}");
    let pulled = late.pull(&cluster.nodes[0], place);
    assert!(matches!(pulled, Err(StoreError::Fenced { .. })), "{pulled:?}");
    assert!(late.store.must_stop().is_some());
    let fs = late.fs.crash_clone(CrashChoice::LoseUnsynced);
    let late = Node::on(4, fs, late.metadata.crash_clone(), 90);
    assert!(late.store.clock(place.0, place.1).is_empty());
    assert_eq!(late.store.state(place.0, place.1).kind, VnodeKind::Rebuilding);
    assert!(late.pull(&cluster.nodes[0], place).is_ok() && late.store.must_stop().is_none());
}

#[test]
fn a_node_whose_present_life_is_closed_begins_another_however_tidily_it_stops() {
    let cluster = Cluster::new();
    let known = cluster.nodes[2].mint(SIBLINGS, Some("known"), WriteContext::None, at(1));
    cluster.send(SIBLINGS, &known);
    let [one, two, three] = <[Node; 3]>::try_from(cluster.nodes).ok().unwrap();
    let row = one.row(SIBLINGS, "k");
    let place = (row.keyspace, row.vnode);
    let Actor { node, incarnation: last } = three.store.actor();
    for other in [&one, &two] {
        other.fence(place, EndedLives { node, last }, ROUND);
    }
    for other in [&one, &two] {
        other.end(place, EndedLives { node, last }, ROUND, Verdict::Close);
    }
    // As long as nobody has told it, it goes on.
    let mut three = three.restarted(90);
    assert_eq!(three.store.actor().incarnation, last);
    let pulled = three.pull(&one, place);
    assert!(matches!(pulled, Err(StoreError::Fenced { .. })), "{pulled:?}");
    assert!(three.store.must_stop().is_some());
    // Also by a clock that is behind.
    three = three.restarted(1);
    assert!(three.store.actor().incarnation > last);
    three.pull(&one, place).unwrap();
    let new = three.mint(SIBLINGS, Some("new"), WriteContext::None, at(9));
    assert!(try_apply(&one, &new).unwrap());
    assert_eq!(values(&one.read(SIBLINGS, "k")), ["known", "new"]);
}

#[test]
fn lww_tables_forget_again_when_the_life_is_closed_that_held_them_back() {
    let mut cluster = Cluster::new();
    deleted(&cluster, LWW, &[1, 2]);
    cluster.settle(at(100));
    cluster.crash(2, 77);
    cluster.settle(at(10_000));
    assert_eq!(cluster.collect(0, at(20_000)).entries, 0);
    let (place, ended) = fenced(&cluster);
    cluster.nodes.iter().for_each(|node| node.end(place, ended, ROUND, Verdict::Close));
    cluster.settle(at(20_000));
    assert_eq!(cluster.collect(0, at(30_000)).entries, 1);
    assert!(cluster.nodes[0].is_empty(LWW));
}

#[cfg(debug_assertions)]
#[test]
fn each_rule_that_is_left_out_is_missed() {
    use meridian_types::{Mutation, leave_out};

    let void = where_something_void_had_an_effect_the_vnode_begins_anew_and_nobody_pulls_from_it;
    let cases: [(Mutation, fn()); 5] = [
        (Mutation::ApplyDespiteFence, nothing_of_fenced_lives_comes_by_any_way_also_after_a_crash),
        (
            Mutation::GoOnInClosedLife,
            a_node_whose_present_life_is_closed_begins_another_however_tidily_it_stops,
        ),
        (Mutation::KeepClockWithVoidDots, void),
        (Mutation::KeepRoundOverFullPull, who_served_a_full_pull_since_it_reported_does_not_close),
        (Mutation::PullWhatIsVoid, void),
    ];
    for (rule, test) in cases {
        leave_out(Some(rule));
        let held = std::panic::catch_unwind(test).is_ok();
        leave_out(None);
        assert!(!held, "{rule:?} is not missed");
    }
}
