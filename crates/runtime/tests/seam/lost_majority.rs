//! Every recovery route brings back every level and operation after the loss of a majority.

use futures::future::{join_all, select};
use meridian_coordinator::message::ReplicaRequest;
use meridian_service::{
    AcceptLoss, ChangeLayout, Condition, CreateKeyspace, LayoutEdit, LayoutStep, NewNode,
};
use meridian_types::ConsistencyLevel::{
    All, EachQuorum, LocalQuorum, LocalSerial, One, Quorum, Serial,
};
use meridian_wire::v1::BoundedRefusal;

use super::across_slots::{increments, number, run_all};
use super::bounded::Stock;
use super::counts::create;
use super::kept::batch;
use super::serial::done;
use super::*;

fn keys() -> impl Iterator<Item = (String, ConsistencyLevel)> {
    let levels = [Serial, LocalSerial].repeat(4).into_iter().chain([
        One,
        LocalQuorum,
        Quorum,
        EachQuorum,
        All,
    ]);
    levels.enumerate().map(|(n, level)| (format!("key-{n}"), level))
}

/// Datacenters with a replica on each node, in which everything that needs a majority has been used.
fn used(sizes: &[u8]) -> Cluster {
    let factors = Vec::from_iter(["dc", "far", "out"].into_iter().zip(sizes.iter().copied()));
    let dcs = Vec::from_iter((1..).zip(&factors).map(|(id, it)| (DcId(id), it.0, it.1.into())));
    let cluster = Cluster::replicated(&dcs, &factors, SyncPolicy::default());
    create(&cluster);
    cluster.world.pass(5_000);
    keys().for_each(|(key, level)| cluster.put(1, &key, "old", level));
    cluster.world.run(run_all(&cluster, 1, increments(&["a", "b"], 1))).unwrap();
    let stock = Stock(cluster);
    stock.add(1, 12);
    stock.0
}

fn kill(cluster: &mut Cluster, nodes: &[u32]) {
    nodes.iter().for_each(|id| cluster.stop(NodeId(*id)));
    cluster.world.pass(500);
}

fn start_empty(cluster: &mut Cluster, number: u32) -> Option<NewNode> {
    cluster.disks.insert(NodeId(number), Default::default());
    cluster.start(NodeId(number), 1);
    let is_new = cluster.topology.node(NodeId(number)).is_none();
    is_new.then(|| NewNode { number, rack: format!("r-{number}"), address: "h:1".to_owned() })
}

/// Commits an edit, and returns its warnings.
fn commit(cluster: &Cluster, dc: &str, edit: LayoutEdit, dead: &[&str]) -> String {
    let gone = dead.iter().map(ToString::to_string).collect();
    let change = ChangeLayout {
        datacenter: Some(dc.to_owned()),
        edits: vec![edit],
        gone,
        step: LayoutStep::Commit,
    };
    match cluster.ask(1, Request::ChangeLayout(change)) {
        Ok(Outcome::Layout(view)) => view.risks.join("; "),
        other => panic!("{other:?}"),
    }
}

fn check_levels(cluster: &Cluster) {
    for (key, level) in keys() {
        assert_eq!(cluster.get(1, &key, level), ["old"], "{key} at {level}");
    }
}

fn check_everything(mut cluster: Cluster) {
    check_levels(&cluster);
    for (key, level) in keys() {
        let Request::Put(put) = put(&format!("new {key}"), "v", level) else { unreachable!() };
        let lock = Request::Put(Put { condition: Some(Condition::Absent), ..put });
        let answers =
            cluster.world.run(join_all([lock.clone(), lock].map(|it| cluster.call(1, it))));
        assert_eq!(
            answers.into_iter().filter(|it| done(it.clone().unwrap()).applied).count(),
            1,
            "{level}"
        );
    }
    cluster.world.run(run_all(&cluster, 1, increments(&["a", "b"], 1))).unwrap();
    assert_eq!(["a", "b"].map(|key| number(&cluster, 1, key)), [2, 2]);
    cluster.ask(1, batch(&["c", "d"], "v")).unwrap();
    let new = start_empty(&mut cluster, 9);
    commit(&cluster, "dc", LayoutEdit::Join { node: "n-9".to_owned(), new }, &[]);
    cluster.arrive(1, "dc");
    check_levels(&cluster);
    assert!(cluster.nodes.values().all(|node| node.open_batches() == 0));
    let (name, replication) = ("later".to_owned(), [("dc".to_owned(), 1)].into());
    cluster
        .ask(1, Request::CreateKeyspace(CreateKeyspace { name, replication, if_not_exists: false }))
        .unwrap();
    let stock = Stock(cluster);
    stock.reclaim(1).unwrap();
    // A refusal makes any other datacenter give its share.
    assert!((0..20).any(|_| stock.add(1, -12) == (BoundedRefusal::default(), 0)));
}

#[test]
fn dead_datacenters_are_removed() {
    for (sizes, nodes, dead) in
        [(&[3, 3][..], &[4, 5, 6][..], &["far"][..]), (&[1, 1, 1], &[2, 3], &["far", "out"])]
    {
        let mut cluster = used(sizes);
        kill(&mut cluster, nodes);
        assert!(cluster.ask(1, get("key-0", Serial)).is_err(), "nothing is declared dead");
        let risks = commit(&cluster, "far", LayoutEdit::Remove, dead);
        assert_eq!(risks.contains("SERIAL writes may be lost"), dead.len() == 2, "{risks}");
        check_everything(cluster);
    }
}

#[test]
fn a_write_on_one_survivor_is_in_every_quorum_after_the_removal() {
    let mut cluster = used(&[3, 3]);
    *cluster.world.island.lock() = [2, 3].map(NodeId).into();
    cluster.put(4, "last", "v", Quorum);
    [4, 5, 6].into_iter().for_each(|id| cluster.stop(NodeId(id)));
    cluster.world.pass(50);
    cluster.world.island.lock().clear();
    assert_eq!(cluster.copies("last"), 1);
    commit(&cluster, "far", LayoutEdit::Remove, &["far"]);
    assert_eq!(cluster.copies("last"), 3);
}

#[test]
fn a_keyspace_that_was_only_in_the_dead_datacenter_starts_empty() {
    let dcs = [(DcId(1), "dc", 2), (DcId(2), "far", 3)];
    let mut cluster = Cluster::replicated(&dcs, &[("far", 3)], SyncPolicy::default());
    cluster.world.pass(5_000);
    cluster.put(1, "a", "old", Serial);
    kill(&mut cluster, &[3, 4, 5]);
    assert!(commit(&cluster, "far", LayoutEdit::Remove, &["far"]).contains("start empty in dc"));
    let early =
        Vec::from_iter(keys().filter(|(key, level)| cluster.ask(1, put(key, "v", *level)).is_ok()));
    cluster.arrive(1, "dc");
    assert!(early.iter().all(|(key, _)| cluster.get(1, key, All) == ["v"]));
    assert!(cluster.get(1, "a", Serial).is_empty());
    cluster.put(2, "a", "new", Serial);
    assert_eq!(cluster.copies("a"), 2);
}

#[test]
fn empty_nodes_take_the_old_names() {
    for (sizes, wiped) in [(&[3][..], [1, 2]), (&[2, 1], [1, 2])] {
        let mut cluster = used(sizes);
        kill(&mut cluster, &wiped);
        wiped.into_iter().for_each(|id| drop(start_empty(&mut cluster, id)));
        cluster.world.pass(35_000);
        check_everything(cluster);
    }
}

#[test]
fn a_replaced_disk_votes_again_before_any_request_needs_it() {
    let mut cluster = used(&[3]);
    kill(&mut cluster, &[1]);
    start_empty(&mut cluster, 1);
    cluster.world.pass(10_000);
    kill(&mut cluster, &[2]);
    assert_eq!(cluster.get(1, "key-0", Serial), ["old"]);
}

#[test]
fn new_nodes_replace_a_dead_majority_also_beside_a_dead_datacenter() {
    for (sizes, nodes, dead) in [
        (&[3][..], &[2, 3][..], &["n-2", "n-3"][..]),
        (&[3, 1], &[2, 3, 4], &["n-2", "n-3", "n-4"]),
    ] {
        let mut cluster = used(sizes);
        kill(&mut cluster, nodes);
        for (old, by) in [(2, 7), (3, 8)] {
            let new = start_empty(&mut cluster, by);
            let edit = LayoutEdit::Replace { node: format!("n-{old}"), by: format!("n-{by}"), new };
            commit(&cluster, "dc", edit, dead);
        }
        cluster.world.pass(10_000);
        if sizes.len() > 1 {
            commit(&cluster, "far", LayoutEdit::Remove, &["far"]);
        }
        for id in [7, 8] {
            let accept = AcceptLoss {
                node: format!("n-{id}"),
                keyspace: "geo".to_owned(),
                vnodes: Vec::new(),
            };
            cluster.ask(id, Request::AcceptLoss(accept)).unwrap();
        }
        cluster.arrive(1, "dc");
        cluster.world.pass(5_000);
        check_levels(&cluster);
        for node in &dead[..2] {
            commit(&cluster, "dc", LayoutEdit::Forget((*node).to_owned()), &[]);
        }
        check_everything(cluster);
    }
}

/// A reserved dot is a gap in its vnode's clock.
#[test]
fn dots_reserved_for_a_dead_coordinator_are_released() {
    let mut cluster =
        Cluster::in_dcs(&[(DcId(1), "dc", 3), (DcId(2), "far", 2)], SyncPolicy::default());
    cluster.world.pass(5_000);
    *cluster.world.lost.lock() =
        Some(|it| matches!(it, PeerBody::Request(ReplicaRequest::KeepBatch(_))));
    let call = Box::pin(cluster.call(4, batch(&["a", "b"], "v")));
    drop(cluster.world.run(select(call, cluster.world.sleep(20))));
    *cluster.world.island.lock() = [4, 5].map(NodeId).into();
    kill(&mut cluster, &[4, 5]);
    let has_reserved = || {
        let mut stores = cluster.nodes.values().map(|node| node.store());
        stores.any(|it| !it.unused_reservations(None, 1, 0, cluster.world.wall()).is_empty())
    };
    cluster.world.pass(45_000);
    assert!(has_reserved(), "the coordinator may return");
    commit(&cluster, "far", LayoutEdit::Remove, &["far"]);
    cluster.world.pass(11_000);
    assert!(!has_reserved());
}
