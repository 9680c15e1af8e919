//! Keyspaces that get more and fewer replicas, in one datacenter and another, while clients read and write.

use meridian_service::{ChangeLayout, CreateKeyspace, LayoutEdit, LayoutStep, LayoutView, NewNode};

use super::owners::Checked;
use super::*;

/// `dc` has the nodes 1 to 3, `far` the nodes 4 to 6.
const DCS: [(DcId, &str, u32); 2] = [(DcId(1), "dc", 3), (DcId(2), "far", 3)];

/// How long a change may take in a cluster where nothing is wrong.
const DONE_MS: u64 = 120_000;

impl Cluster {
    pub(super) fn layout(&self, node: u32, dc: &str, edit: Option<LayoutEdit>) -> LayoutView {
        let step = if edit.is_some() { LayoutStep::Commit } else { LayoutStep::Plan };
        let (datacenter, edits) = (Some(dc.to_owned()), edit.into_iter().collect());
        let change = ChangeLayout { datacenter, edits, step, ..ChangeLayout::default() };
        match self.world.run(self.call(node, Request::ChangeLayout(change))) {
            Ok(Outcome::Layout(view)) => view,
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn replicate(&self, node: u32, dc: &str, replicas: u8) {
        let edit = LayoutEdit::Replicas { keyspace: "geo".to_owned(), replicas };
        self.layout(node, dc, Some(edit));
    }

    /// Waits until a datacenter has as many replicas as it is to have, and nothing moves.
    pub(super) fn arrive(&self, node: u32, dc: &str) {
        for _ in 0..DONE_MS / 500 {
            self.world.pass(500);
            if self.layout(node, dc, None).moving.is_empty() {
                return;
            }
        }
        panic!("{dc}: {:?}", self.layout(node, dc, None).moving);
    }

    /// Waits until both datacenters have taken note of what is wanted, and no longer.
    fn until_noted(&self) {
        let node = &self.nodes[&NodeId(1)];
        let keyspace = node.store().catalog().keyspace("geo").unwrap().id;
        let noted = |(dc, ..): &(DcId, &str, u32)| {
            let known = node.layouts(*dc);
            known.is_some_and(|known| known.layouts.noted(keyspace).is_some())
        };
        while !DCS.iter().all(noted) {
            self.world.pass(1);
        }
    }

    /// How many nodes have a key.
    pub(super) fn copies(&self, key: &str) -> usize {
        self.stored(key).len()
    }
}

fn keys() -> impl Iterator<Item = String> {
    (0..60).map(|n| format!("key-{n}"))
}

#[test]
fn a_keyspace_gets_more_replicas_and_moves_to_another_datacenter() {
    let cluster = Cluster::replicated(&DCS, &[("dc", 1)], SyncPolicy::default());
    cluster.world.pass(5_000);
    let quorum = ConsistencyLevel::Quorum;
    keys().for_each(|key| cluster.put(1, &key, "value", quorum));
    assert!(keys().all(|key| cluster.copies(&key) == 1));
    for (dc, replicas, copies) in [("dc", 3, 3), ("far", 2, 5), ("dc", 0, 2)] {
        cluster.replicate(5, dc, replicas);
        cluster.arrive(2, dc);
        for (key, node) in keys().zip((1..=6).cycle()) {
            assert_eq!(cluster.get(node, &key, quorum), ["value"], "{key} through {node}");
            assert_eq!(cluster.copies(&key), copies, "{key}, {replicas} in {dc}");
        }
    }
    assert!((1..=3).all(|node| cluster.vnodes_with_data(node) == 0));
    let local = cluster.call(1, put("a", "value", ConsistencyLevel::LocalQuorum));
    assert!(cluster.world.run(local).is_err(), "there is nobody any more");
    cluster.put(4, "a", "value", ConsistencyLevel::LocalQuorum);
}

#[test]
fn who_stops_half_way_has_the_replicas_of_the_step_that_was_begun() {
    let cluster = Cluster::replicated(&DCS, &[("dc", 1), ("far", 1)], SyncPolicy::default());
    cluster.world.pass(5_000);
    let quorum = ConsistencyLevel::Quorum;
    keys().for_each(|key| cluster.put(1, &key, "value", quorum));
    cluster.replicate(1, "dc", 3);
    while keys().all(|key| cluster.copies(&key) == 2) {
        cluster.world.pass(10);
    }
    let (datacenter, step) = (Some("dc".to_owned()), LayoutStep::Stop);
    let stop = ChangeLayout { datacenter, step, ..ChangeLayout::default() };
    cluster.world.run(cluster.call(5, Request::ChangeLayout(stop))).unwrap();
    cluster.arrive(2, "dc");
    cluster.world.pass(30_000);
    for (key, node) in keys().zip((1..=6).cycle()) {
        assert_eq!(cluster.copies(&key), 3, "{key}: two here, one there");
        assert_eq!(cluster.get(node, &key, quorum), ["value"], "{key} through {node}");
    }
    // It may go on from there.
    cluster.replicate(1, "dc", 3);
    cluster.arrive(2, "dc");
    assert!(keys().all(|key| cluster.copies(&key) == 4));
}

#[test]
fn replicas_of_one_vnode_never_stand_in_one_rack_after_a_node_has_moved() {
    let dcs = [(DcId(1), "dc", 4)];
    let mut cluster = Cluster::replicated(&dcs, &[("dc", 2)], SyncPolicy::default());
    cluster.world.pass(5_000);
    let quorum = ConsistencyLevel::Quorum;
    keys().for_each(|key| cluster.put(1, &key, "value", quorum));
    let shared = |cluster: &Cluster| {
        let has_both = |key: &String| [1, 2].iter().all(|n| cluster.entries_at(*n, key) > 0);
        keys().filter(has_both).count()
    };
    assert!(shared(&cluster) > 0);
    let edit = LayoutEdit::MoveRack { node: "n-2".to_owned(), rack: "r-1".to_owned() };
    cluster.layout(3, "dc", Some(edit));
    cluster.arrive(4, "dc");
    cluster.world.pass(30_000);
    assert_eq!(shared(&cluster), 0);
    // Its own file still says where it stood.
    cluster.stop(NodeId(2));
    cluster.start(NodeId(2), 1);
    cluster.world.pass(30_000);
    let Outcome::Cluster(view) = cluster.world.run(cluster.call(2, Request::Cluster)).unwrap()
    else {
        panic!("it was asked for the cluster")
    };
    assert_eq!(view.nodes[1].rack, "r-1");
    for (key, node) in keys().zip((1..=4).cycle()) {
        assert_eq!(cluster.get(node, &key, quorum), ["value"], "{key} through {node}");
        assert_eq!(cluster.copies(&key), 2, "{key}");
    }
    assert_eq!(shared(&cluster), 0);
}

#[test]
fn a_datacenter_joins_is_filled_and_is_taken_out_again() {
    let mut cluster = Cluster::of(3);
    cluster.world.pass(5_000);
    let (quorum, local) = (ConsistencyLevel::Quorum, ConsistencyLevel::LocalQuorum);
    keys().for_each(|key| cluster.put(1, &key, "value", quorum));
    let node = |number| {
        let new = NewNode { number, rack: format!("r-{number}"), address: "h:1".to_owned() };
        (format!("n-{number}"), new)
    };
    for id in [10, 11].map(NodeId) {
        cluster.disks.insert(id, Default::default());
        cluster.start(id, 0);
    }
    let early = cluster.world.run(cluster.call(10, put("early", "value", quorum)));
    assert!(early.is_err(), "the cluster does not know it, and it does not know the cluster");
    let (first, new) = node(10);
    cluster.layout(1, "ap", Some(LayoutEdit::Found { node: first, new }));
    cluster.world.pass(5_000);
    let (second, new) = node(11);
    cluster.layout(2, "ap", Some(LayoutEdit::Join { node: second, new: Some(new) }));
    cluster.world.pass(5_000);
    assert_eq!(cluster.get(11, "key-1", quorum), ["value"], "from where it is");
    cluster.replicate(3, "ap", 2);
    cluster.arrive(1, "ap");
    // What was decided outlives the nodes.
    for id in [1, 2, 3, 10, 11].map(NodeId) {
        cluster.stop(id);
        cluster.start(id, 1);
    }
    cluster.world.pass(5_000);
    for (key, node) in keys().zip([10, 11].into_iter().cycle()) {
        assert_eq!(cluster.copies(&key), 5, "{key}");
        assert_eq!(cluster.get(node, &key, local), ["value"], "{key} through {node}");
        cluster.put(node, &key, "value", local);
    }
    let remove = || ChangeLayout {
        datacenter: Some("ap".to_owned()),
        edits: vec![LayoutEdit::Remove],
        step: LayoutStep::Commit,
        ..ChangeLayout::default()
    };
    let early = cluster.world.run(cluster.call(1, Request::ChangeLayout(remove())));
    assert!(
        matches!(early, Err(RequestError::InvalidArgument { .. })),
        "it has replicas: {early:?}"
    );
    cluster.replicate(1, "ap", 0);
    cluster.arrive(2, "ap");
    [10, 11].into_iter().for_each(|id| cluster.stop(NodeId(id)));
    cluster.world.pass(1_000);
    let unheard = cluster.world.run(cluster.call(1, Request::ChangeLayout(remove())));
    assert!(unheard.unwrap_err().to_string().contains("--dead"));
    cluster.start(NodeId(10), 1);
    cluster.world.pass(5_000);
    cluster.world.run(cluster.call(1, Request::ChangeLayout(remove()))).unwrap();
    cluster.stop(NodeId(10));
    cluster.world.pass(5_000);
    for node in cluster.nodes.values() {
        assert_eq!(node.condition().unreachable, [""; 0], "nobody waits for what was removed");
    }
    for (key, node) in keys().zip((1..=3).cycle()) {
        assert_eq!(cluster.get(node, &key, ConsistencyLevel::All), ["value"; 2], "{key}");
    }
}

/// While a datacenter with replicas is lost nothing can be created, and who restarts waits for it.
#[test]
fn a_datacenter_that_is_lost_is_done_without() {
    let replication = [("dc", 3), ("far", 3)];
    let mut cluster = Cluster::replicated(&DCS, &replication, SyncPolicy::default());
    cluster.world.pass(5_000);
    let quorum = ConsistencyLevel::Quorum;
    keys().for_each(|key| cluster.put(1, &key, "value", quorum));
    cluster.world.pass(5_000);
    [4, 5, 6].into_iter().for_each(|id| cluster.stop(NodeId(id)));
    cluster.cut(NodeId(1), 1);
    cluster.world.pass(10_000);
    assert!(cluster.nodes[&NodeId(1)].condition().lost.vnodes > 0, "it waits for the others");
    let create = || {
        let replication = BTreeMap::from([("dc".to_owned(), 3)]);
        let name = "later".to_owned();
        Request::CreateKeyspace(CreateKeyspace { name, replication, if_not_exists: false })
    };
    assert!(cluster.world.run(cluster.call(1, create())).is_err());
    let remove = |gone: &[&str]| {
        Request::ChangeLayout(ChangeLayout {
            datacenter: Some("far".to_owned()),
            edits: vec![LayoutEdit::Remove],
            gone: gone.iter().copied().map(str::to_owned).collect(),
            step: LayoutStep::Commit,
        })
    };
    let early = cluster.world.run(cluster.call(2, remove(&[])));
    assert!(matches!(early, Err(RequestError::InvalidArgument { .. })), "it has replicas");
    cluster.world.run(cluster.call(2, remove(&["far"]))).unwrap();
    cluster.world.pass(10_000);
    for node in cluster.nodes.values() {
        let condition = node.condition();
        assert_eq!((condition.unreachable.len(), condition.lost.vnodes), (0, 0), "{condition:?}");
    }
    cluster.world.run(cluster.call(1, create())).unwrap();
    for (key, node) in keys().zip((1..=3).cycle()) {
        assert_eq!(cluster.get(node, &key, ConsistencyLevel::All), ["value"], "{key}");
    }
}

/// One replica here and two there make a majority there; three here and two there do not.
#[test]
fn who_is_cut_off_is_waited_for_before_majorities_miss_each_other() {
    let cluster = Cluster::replicated(&DCS, &[("dc", 1), ("far", 2)], SyncPolicy::default());
    cluster.world.pass(5_000);
    cluster.replicate(1, "dc", 3);
    cluster.until_noted();
    *cluster.world.island.lock() = [4, 5, 6].map(NodeId).into();
    cluster.world.pass(60_000);
    let quorum = ConsistencyLevel::Quorum;
    keys().for_each(|key| cluster.put(4, &key, "value", quorum));
    for key in keys() {
        let (table, key, with_context) = (cities(), key.into(), false);
        let get = Get { table, key, consistency: quorum, with_context };
        // On this side there may be no majority, but none that misses what the others have acknowledged.
        if let Ok(Outcome::Got(got)) = cluster.world.run(cluster.call(1, Request::Get(get))) {
            assert!(!got.values.is_empty(), "it was acknowledged");
        }
    }
    let waits = cluster.layout(2, "dc", None).moving;
    assert!(!waits[0].waits_for.is_empty(), "{waits:?}");
    // Whoever is cut off changes nothing of the kind.
    let edit = LayoutEdit::Replicas { keyspace: "geo".to_owned(), replicas: 1 };
    let (datacenter, step) = (Some("far".to_owned()), LayoutStep::Commit);
    let change = ChangeLayout { datacenter, edits: vec![edit], step, ..ChangeLayout::default() };
    let refused = cluster.world.run(cluster.call(4, Request::ChangeLayout(change)));
    assert!(matches!(refused, Err(RequestError::Unavailable { .. })), "{refused:?}");
    cluster.world.island.lock().clear();
    cluster.world.pass(10_000);
    for key in keys() {
        assert_eq!(cluster.get(1, &key, quorum), ["value"], "{key}");
    }
    cluster.arrive(1, "dc");
    assert!(keys().all(|key| cluster.copies(&key) == 5));
}

/// What was acknowledged by three here and one there is with one of three when there are none here.
#[test]
fn replicas_compare_before_the_others_go() {
    let replication = [("dc", 3), ("far", 3)];
    let cluster = Cluster::replicated(&DCS, &replication, SyncPolicy::default());
    cluster.world.pass(5_000);
    cluster.replicate(1, "dc", 0);
    cluster.until_noted();
    *cluster.world.island.lock() = [5, 6].map(NodeId).into();
    let quorum = ConsistencyLevel::Quorum;
    let calls = keys().map(|key| (cluster.call(1, put(&key, "value", quorum)), key));
    let calls = calls.map(|(call, key)| async move { call.await.ok().map(|_| key) });
    let acked = cluster.world.run(futures::future::join_all(calls.collect::<Vec<_>>()));
    let acked: Vec<String> = acked.into_iter().flatten().collect();
    assert!(!acked.is_empty());
    cluster.world.pass(60_000);
    let waits = cluster.layout(1, "dc", None).moving;
    assert_eq!(waits[0].replicas, (3, 0), "{waits:?}");
    // Now these two are a majority by themselves, if they are believed to be.
    *cluster.world.island.lock() = [4].map(NodeId).into();
    let mut shown = 0;
    for key in acked.iter().cycle().take(600).cloned() {
        let get =
            Get { table: cities(), key: key.into(), consistency: quorum, with_context: false };
        if let Ok(Outcome::Got(got)) = cluster.world.run(cluster.call(5, Request::Get(get))) {
            assert!(!got.values.is_empty(), "it was acknowledged");
            shown += 1;
        }
        cluster.world.pass(20);
    }
    assert!(shown > 0);
    cluster.world.island.lock().clear();
    cluster.world.pass(10_000);
    cluster.arrive(1, "dc");
    assert!(acked.iter().all(|key| cluster.copies(key) == 3));
}

#[test]
fn the_factor_changes_while_a_node_is_down() {
    let dcs = [(DcId(1), "dc", 6), (DcId(2), "far", 3)];
    let level = ConsistencyLevel::Quorum;
    for (far, down, factors) in [(0, 2, &[5, 2, 3][..]), (3, 2, &[4, 2]), (3, 8, &[2, 3])] {
        let replication = &[("dc", 3), ("far", far)][..1 + usize::from(far > 0)];
        let mut cluster = Cluster::replicated(&dcs, replication, SyncPolicy::default());
        cluster.world.pass(5_000);
        cluster.stop(NodeId(down));
        cluster.world.pass(5_000);
        keys().for_each(|key| cluster.put(1, &key, "value", level));
        let mut clients = Checked::new(1, ConsistencyLevel::LocalQuorum);
        for factor in factors {
            cluster.replicate(1, "dc", *factor);
            (0..8).for_each(|_| clients.work(&cluster, far > 0));
            cluster.arrive(1, "dc");
            assert!(keys().all(|key| cluster.get(3, &key, level) == ["value"]), "{factor}");
        }
        cluster.start(NodeId(down), 1);
        cluster.world.pass(1_000);
        assert!(keys().all(|key| cluster.get(down, &key, level) == ["value"]));
        cluster.world.pass(60_000);
        let copies = usize::from(far + factors[factors.len() - 1]);
        assert!(keys().all(|key| cluster.copies(&key) == copies), "{factors:?}");
    }
}

#[test]
fn the_factor_changes_while_a_datacenter_is_down() {
    let dcs = [(DcId(1), "dc", 3), (DcId(2), "far", 2), (DcId(3), "out", 2)];
    let replication = [("dc", 2), ("far", 1), ("out", 2)];
    let mut cluster = Cluster::replicated(&dcs, &replication, SyncPolicy::default());
    let (serial, keys) = (ConsistencyLevel::Serial, || keys().take(12));
    cluster.world.pass(5_000);
    keys().for_each(|key| cluster.put(1, &key, "old", serial));
    [6, 7].into_iter().for_each(|id| cluster.stop(NodeId(id)));
    cluster.world.pass(1_000);
    cluster.replicate(1, "dc", 3);
    cluster.replicate(1, "far", 2);
    ["dc", "far"].into_iter().for_each(|dc| cluster.arrive(1, dc));
    cluster.replicate(1, "dc", 1);
    cluster.arrive(1, "dc");
    keys().for_each(|key| cluster.put(1, &key, "new", serial));
    assert!(keys().all(|key| cluster.copies(&key) == 3));
    [6, 7].into_iter().for_each(|id| cluster.start(NodeId(id), 1));
    cluster.world.pass(10_000);
    assert!(keys().all(|key| cluster.get(6, &key, serial) == ["new"] && cluster.copies(&key) == 5));

    // A datacenter with an unfinished change of its own may be taking a step.
    cluster.replicate(6, "out", 1);
    cluster.replicate(6, "out", 2);
    [6, 7].into_iter().for_each(|id| cluster.stop(NodeId(id)));
    cluster.world.pass(1_000);
    cluster.replicate(1, "dc", 2);
    cluster.world.pass(5_000);
    assert_eq!(cluster.layout(1, "dc", None).moving[0].waits_for, ["out"]);
}

/// Two replicas in `far` are a majority of the three that node 4 knows, but not of five.
#[test]
fn a_node_that_missed_two_steps_reaches_no_quorum_until_it_knows_them() {
    let mut cluster = Cluster::replicated(&DCS, &[("dc", 1), ("far", 2)], SyncPolicy::default());
    let quorum = ConsistencyLevel::Quorum;
    cluster.world.pass(5_000);
    cluster.stop(NodeId(4));
    cluster.world.pass(5_000);
    cluster.replicate(1, "dc", 3);
    cluster.arrive(1, "dc");
    cluster.stop(NodeId(5));
    cluster.start(NodeId(5), 1);
    cluster.world.pass(3_000);
    *cluster.world.lost.lock() = Some(|body| matches!(body, PeerBody::Register(_)));
    *cluster.world.island.lock() = [4, 5, 6].map(NodeId).into();
    cluster.start(NodeId(4), 1);
    cluster.world.pass(3_000);
    let calls = Vec::from_iter(keys().map(|key| cluster.call(4, put(&key, "value", quorum))));
    assert!(cluster.world.run(futures::future::join_all(calls)).iter().all(Result::is_err));
    *cluster.world.lost.lock() = None;
    cluster.world.island.lock().clear();
    cluster.world.pass(15_000);
    keys().for_each(|key| cluster.put(4, &key, "value", ConsistencyLevel::All));
}

#[test]
fn a_node_is_emptied_while_another_is_down() {
    use meridian_topology::plan::{Edit, Knowledge};
    let dcs = [(DcId(1), "dc", 3), (DcId(2), "far", 3)];
    let level = ConsistencyLevel::Quorum;
    for (is_dead, down) in [(false, 2), (true, 5)] {
        let mut cluster =
            Cluster::replicated(&dcs, &[("dc", 3), ("far", 3)], SyncPolicy::default());
        cluster.world.pass(5_000);
        cluster.stop(NodeId(down));
        keys().for_each(|key| cluster.put(1, &key, "value", level));
        let mut known = Knowledge::default();
        if is_dead {
            cluster.stop(NodeId(3));
            known.gone.insert(NodeId(3));
        }
        cluster.disks.insert(NodeId(7), Default::default());
        cluster.start(NodeId(7), 0);
        cluster.change(1, 1, &[Edit::Join(newcomer(NodeId(7))), Edit::Leave(NodeId(3))], &known);
        cluster.arrive(1, "dc");
        assert!(is_dead || cluster.vnodes_with_data(3) == 0);
        assert!(keys().all(
            |key| cluster.entries_at(7, &key) == 1 && cluster.get(7, &key, level) == ["value"]
        ));
    }
}

/// One history: replicas come and go in both datacenters while clients work, and the power of a node fails.
fn history(seed: u64) -> u32 {
    let replication = [("dc", 1), ("far", 1)];
    let mut cluster = Cluster::replicated(&DCS, &replication, SyncPolicy::Always);
    cluster.world.pass(5_000);
    let mut clients = Checked::new(seed, ConsistencyLevel::Quorum);
    let mut wanted = [1, 1];
    for life in 1..=6_u8 {
        let (at, replicas) = (clients.next(2), u8::try_from(clients.next(4)).unwrap());
        if replicas > 0 || wanted[1 - at] > 0 {
            wanted[at] = replicas;
            cluster.replicate(1 + u32::from(life) % 6, DCS[at].1, replicas);
        }
        for _ in 0..clients.next(12) {
            clients.work(&cluster, true);
            cluster.world.pass(u64::try_from(clients.next(500)).unwrap());
        }
        if clients.next(3) == 0 {
            let node = NodeId(u32::try_from(clients.next(6)).unwrap() + 1);
            cluster.cut(node, u64::from(life));
            (0..4).for_each(|_| clients.work(&cluster, false));
            cluster.world.pass(2_000);
        }
    }
    DCS.iter().for_each(|(_, dc, _)| cluster.arrive(1, dc));
    cluster.world.pass(30_000);
    let copies = usize::from(wanted[0] + wanted[1]);
    for key in std::mem::take(&mut clients.acked) {
        assert_eq!(cluster.get(1, &key, ConsistencyLevel::All), ["value"], "seed {seed}: {key}");
        assert_eq!(cluster.copies(&key), copies, "seed {seed}: {key}, {wanted:?}");
    }
    clients.written
}

#[test]
fn nothing_acknowledged_is_lost_or_unseen_while_replicas_come_and_go() {
    for seed in meridian_sample::one_in(4, 1..=10) {
        let written = history(seed);
        assert!(written > 20, "seed {seed}: {written} writes say little");
    }
}
