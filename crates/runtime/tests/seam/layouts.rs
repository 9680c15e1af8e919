//! The layouts of a datacenter: one chain of decisions, whoever proposes and whatever happens to nodes.

use futures::future::{join, join_all};
use meridian_runtime::{BeginError, DecideError, KnownLayouts};
use meridian_service::{ChangeLayout, LayoutEdit, LayoutStep};
use meridian_topology::{DcLayouts, DcLayoutsError, DcNode};
use meridian_types::WriteId;

use super::*;

const HERE: DcId = DcId(1);
const THERE: DcId = DcId(2);

type Decided = Result<KnownLayouts, DecideError<DcLayoutsError>>;

/// When the chain of a datacenter whose nodes are all there has begun.
const BEGUN_MS: u64 = 4_000;

fn member(id: u32) -> DcNode {
    let (name, rack) = (format!("new-{id}"), "r".to_owned());
    DcNode { id: NodeId(id), name, rack, capacity: Capacity::ONE, address: None, leaves: false }
}

impl Cluster {
    /// A node has a member added to its datacenter. The change is named by the member.
    fn adding(&self, node: u32, new: u32) -> impl Future<Output = Decided> + Send + use<> {
        let node = Arc::clone(&self.nodes[&NodeId(node)]);
        let mut id = [0; 16];
        id[12..].copy_from_slice(&new.to_be_bytes());
        let change = move |now: &DcLayouts| {
            let mut next = now.clone();
            next.set_node(member(new)).map(|()| next)
        };
        async move { node.decide_layouts(WriteId::from_bytes(id), change).await }
    }

    fn add(&self, node: u32, new: u32) -> Decided {
        self.world.run(self.adding(node, new))
    }

    /// What each node that runs knows: the version, and the members that were added.
    fn known(&self, dc: DcId) -> Vec<(u64, Vec<u32>)> {
        let known = |node: &Arc<Node>| {
            let Some(known) = node.layouts(dc) else { return (0, Vec::new()) };
            let added = known.layouts.nodes().keys().map(|node| node.0);
            (known.version, added.filter(|node| *node >= 100).collect())
        };
        self.nodes.values().map(known).collect()
    }

    /// Nodes lose their disks at the same time.
    pub(super) fn lose_disks(&mut self, ids: impl IntoIterator<Item = u32> + Clone, life: u64) {
        ids.clone().into_iter().for_each(|id| self.stop(NodeId(id)));
        for id in ids.into_iter().map(NodeId) {
            self.disks.insert(id, Default::default());
            self.start(id, life);
        }
    }
}

#[test]
fn all_who_propose_at_once_are_in_one_chain() {
    for size in [1, 3, 5, 7] {
        let cluster = Cluster::of(size);
        let all = join_all((1..=size).map(|node| cluster.adding(node, 100 + node)));
        let told = cluster.world.run(all);
        let mut versions: Vec<u64> = told.into_iter().map(|one| one.unwrap().version).collect();
        versions.sort_unstable();
        versions.dedup();
        let last = u64::from(size) + 1;
        assert_eq!(versions.last(), Some(&last), "one version for each, after the first");
        cluster.world.pass(10_000);
        let everybody = (last, (101..=100 + size).collect::<Vec<_>>());
        assert_eq!(cluster.known(HERE), vec![everybody; size as usize]);
    }
}

#[test]
fn a_change_counts_once_and_one_that_does_not_fit_is_refused() {
    let cluster = Cluster::of(3);
    let first = cluster.add(1, 100).unwrap();
    cluster.world.pass(1_000);
    assert_eq!(cluster.add(2, 100).unwrap(), first, "asked again, elsewhere");
    let node = Arc::clone(&cluster.nodes[&NodeId(3)]);
    let refused = cluster.world.run(async move {
        let change = |now: &DcLayouts| {
            let mut next = now.clone();
            next.set_node(DcNode { id: NodeId(9), ..member(100) }).map(|()| next)
        };
        node.decide_layouts(WriteId::from_bytes([9; 16]), change).await.unwrap_err()
    });
    assert!(matches!(refused, DecideError::Refused(DcLayoutsError::DuplicateName(_))));
    assert_eq!(refused.effect(), Effect::NotApplied);
}

#[test]
fn a_datacenter_that_is_cut_off_decides_its_own_layouts() {
    let dcs = [(HERE, "dc", 3), (THERE, "far", 3)];
    let cluster = Cluster::in_dcs(&dcs, SyncPolicy::default());
    cluster.world.pass(BEGUN_MS);
    cluster.world.island.lock().extend([4, 5, 6].map(NodeId));
    assert_eq!(cluster.add(1, 100).unwrap().version, 2);
    assert_eq!(cluster.add(4, 200).unwrap().version, 2);
    cluster.world.pass(10_000);
    let (old, new) = ((1, vec![]), |node| (2, vec![node]));
    assert_eq!(cluster.known(HERE), [vec![new(100); 3], vec![old.clone(); 3]].concat());
    assert_eq!(cluster.known(THERE), [vec![old; 3], vec![new(200); 3]].concat());
    cluster.world.island.lock().clear();
    cluster.world.pass(30_000);
    assert_eq!(cluster.known(HERE), vec![new(100); 6]);
    assert_eq!(cluster.known(THERE), vec![new(200); 6]);
}

#[test]
fn a_node_that_was_away_learns_what_was_decided() {
    let mut cluster = Cluster::of(3);
    cluster.world.pass(BEGUN_MS);
    cluster.stop(NodeId(3));
    cluster.world.pass(100);
    for new in 100..120 {
        cluster.add(1, new).unwrap();
    }
    cluster.start(NodeId(3), 1);
    assert_eq!(cluster.known(HERE)[2], (1, vec![]));
    cluster.world.pass(10_000);
    assert_eq!(cluster.known(HERE), vec![(21, (100..120).collect()); 3]);
}

#[test]
fn a_decision_outlives_a_power_cut() {
    let mut cluster = Cluster::of(3);
    for (life, new) in (1..).zip(100..110) {
        let decided = cluster.add(new % 3 + 1, new).unwrap();
        let proposer = NodeId(new % 3 + 1);
        // Whoever was told that it is decided finds it again, before it hears of anybody.
        cluster.world.cut.store(true, Ordering::Relaxed);
        (1..=3).for_each(|id| cluster.cut(NodeId(id), life));
        assert_eq!(cluster.nodes[&proposer].layouts(HERE), Some(decided));
        cluster.world.cut.store(false, Ordering::Relaxed);
        cluster.world.pass(1_000);
    }
    assert_eq!(cluster.add(1, 110).unwrap().version, 12);
}

#[test]
fn the_first_change_needs_every_node_once_and_later_ones_do_not() {
    let mut cluster = Cluster::of(3);
    cluster.stop(NodeId(3));
    cluster.world.pass(100);
    let early = cluster.add(1, 100).unwrap_err();
    let silent = matches!(early, DecideError::NotBegun(BeginError::Silent(NodeId(3))));
    assert!(silent && early.effect() == Effect::NotApplied, "{early}");
    cluster.start(NodeId(3), 1);
    cluster.world.pass(BEGUN_MS);
    assert_eq!(cluster.known(HERE), vec![(1, vec![]); 3], "it does not wait for a change");
    cluster.stop(NodeId(3));
    cluster.world.pass(100);
    assert_eq!(cluster.add(1, 100).unwrap().version, 2);
}

#[test]
fn who_lost_its_disk_does_not_vote_until_it_is_named_anew() {
    let mut cluster = Cluster::of(3);
    cluster.world.pass(BEGUN_MS);
    cluster.stop(NodeId(1));
    cluster.lose_disks([3], 1);
    cluster.world.pass(10_000);
    assert_eq!(cluster.known(HERE), vec![(1, vec![]); 2], "it was told");
    // One that remembers and one that does not are no majority.
    let refused = cluster.add(2, 100).unwrap_err();
    assert_eq!(refused.effect(), Effect::NotApplied, "{refused}");
    cluster.start(NodeId(1), 1);
    cluster.world.pass(10_000);
    assert_eq!(cluster.known(HERE), vec![(2, vec![]); 3], "it has itself named");
    cluster.stop(NodeId(1));
    cluster.world.pass(100);
    assert_eq!(cluster.add(2, 100).unwrap().version, 3);
}

#[test]
fn others_decide_before_too_few_are_left_who_do() {
    let mut cluster = Cluster::of(7);
    cluster.world.pass(BEGUN_MS);
    let acceptors = |cluster: &Cluster| {
        let known = cluster.nodes[&NodeId(3)].layouts(HERE).unwrap();
        known.acceptors.nodes().map(|node| node.0).collect::<Vec<_>>()
    };
    assert_eq!(acceptors(&cluster), [1, 2, 3, 4, 5]);
    cluster.stop(NodeId(5));
    cluster.world.pass(20_000);
    assert_eq!(acceptors(&cluster), [1, 2, 3, 4, 5], "another one may be lost");
    cluster.stop(NodeId(4));
    cluster.world.pass(20_000);
    assert_eq!(acceptors(&cluster), [1, 2, 3, 6, 7]);
    cluster.stop(NodeId(1));
    cluster.stop(NodeId(2));
    cluster.world.pass(20_000);
    assert_eq!(cluster.add(3, 100).unwrap().version, 3, "nobody else is there to be named");
}

#[test]
fn a_chain_outlives_every_disk_that_it_began_on_and_begins_once() {
    let mut cluster = Cluster::of(3);
    cluster.world.pass(BEGUN_MS);
    for (id, version) in (1..=3).zip(2..) {
        cluster.lose_disks([id], 1);
        cluster.world.pass(10_000);
        assert_eq!(cluster.known(HERE), vec![(version, vec![]); 3]);
    }
    assert_eq!(cluster.add(1, 100).unwrap().version, 5);
}

#[test]
fn where_most_lost_their_disks_others_decide_once_all_have_said_what_they_know() {
    let mut cluster = Cluster::of(4);
    cluster.world.pass(BEGUN_MS);
    cluster.stop(NodeId(4));
    cluster.lose_disks([1, 2], 2);
    cluster.world.pass(60_000);
    let refused = cluster.add(1, 100).unwrap_err();
    assert!(matches!(refused, DecideError::Unavailable), "{refused}");
    assert_eq!(cluster.known(HERE), vec![(1, vec![]); 3], "nothing is made up");
    cluster.start(NodeId(4), 2);
    cluster.world.pass(60_000);
    let version = cluster.add(1, 100).unwrap().version;
    cluster.world.pass(10_000);
    assert_eq!(cluster.known(HERE), vec![(version, vec![100]); 4]);
}

/// The first node is cut off while the second one has something decided, a little later each time. Of those times at which it
/// has not heard the end it had voted at the last ones.
#[test]
fn what_an_acceptor_had_voted_for_outlives_the_others() {
    let mut is_kept = None;
    for after in 0..30 {
        let mut cluster = Cluster::of(3);
        cluster.world.pass(BEGUN_MS);
        let world = Arc::clone(&cluster.world);
        let cut = async move {
            world.sleep(after).await;
            world.island.lock().insert(NodeId(1));
        };
        let (decided, ()) = cluster.world.run(join(cluster.adding(2, 100), cut));
        decided.unwrap();
        cluster.world.pass(100);
        if cluster.known(HERE)[0].0 > 1 {
            break;
        }
        cluster.lose_disks([2, 3], 1);
        cluster.world.island.lock().clear();
        cluster.world.pass(60_000);
        is_kept = Some(cluster.known(HERE) == vec![(2, vec![100]); 3]);
    }
    assert_eq!(is_kept, Some(true));
}

#[test]
fn where_most_are_gone_others_decide_once_an_operator_says_so() {
    let mut cluster = Cluster::of(7);
    cluster.world.pass(BEGUN_MS);
    [3, 4, 5].into_iter().for_each(|node| cluster.stop(NodeId(node)));
    cluster.world.pass(60_000);
    assert!(matches!(cluster.add(1, 100), Err(DecideError::Unavailable)));
    let leave = |gone: &[u32]| {
        let gone = gone.iter().map(|node| format!("n-{node}")).collect();
        let (edits, step) = (vec![LayoutEdit::Leave("n-3".to_owned())], LayoutStep::Commit);
        let change = ChangeLayout { edits, gone, step, ..ChangeLayout::default() };
        cluster.world.run(cluster.call(7, Request::ChangeLayout(change)))
    };
    let too_few = leave(&[3, 5]).unwrap_err();
    assert!(too_few.to_string().contains("`n-4` is not responding"), "{too_few}");
    let lie = leave(&[1, 3, 4, 5]).unwrap_err();
    assert!(lie.to_string().contains("`n-1` is listed in --dead"), "{lie}");
    leave(&[3, 4, 5]).unwrap();
    assert!(cluster.add(2, 100).is_ok(), "as from then on");
}

#[test]
fn nobody_begins_a_chain_anew_that_another_node_may_remember() {
    let mut cluster = Cluster::of(7);
    cluster.world.pass(BEGUN_MS);
    cluster.add(1, 100).unwrap();
    cluster.world.pass(10_000);
    // All that it began with, and that decide; the others remember, and cannot say so.
    cluster.world.island.lock().extend([6, 7].map(NodeId));
    cluster.lose_disks(1..=5, 1);
    cluster.world.pass(10_000);
    let refused = cluster.add(1, 101).unwrap_err();
    let silent = matches!(refused, DecideError::NotBegun(BeginError::Silent(_)));
    assert!(silent && refused.effect() == Effect::NotApplied, "{refused}");
    cluster.world.island.lock().clear();
    cluster.world.pass(30_000);
    assert_eq!(cluster.known(HERE), vec![(2, vec![100]); 7]);
    // The member that was added has never answered: it might know more.
    assert!(matches!(cluster.add(1, 101), Err(DecideError::Unavailable)));
}

#[test]
fn a_datacenter_that_lost_every_disk_in_a_partition_continues_its_chain() {
    let dcs = [(HERE, "dc", 3), (THERE, "far", 2)];
    let mut cluster = Cluster::in_dcs(&dcs, SyncPolicy::default());
    cluster.world.pass(BEGUN_MS);
    cluster.world.island.lock().extend([4, 5].map(NodeId));
    cluster.lose_disks(1..=3, 1);
    cluster.world.pass(10_000);
    assert_eq!(cluster.known(HERE), [vec![(0, vec![]); 3], vec![(1, vec![]); 2]].concat());
    cluster.world.island.lock().clear();
    cluster.world.pass(60_000);
    let version = cluster.add(1, 100).unwrap().version;
    cluster.world.pass(10_000);
    assert_eq!(cluster.known(HERE), vec![(version, vec![100]); 5]);
}
