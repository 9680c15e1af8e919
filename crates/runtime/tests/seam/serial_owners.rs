//! Registers of keys whose vnodes change their owners.

use futures::future::join_all;
use meridian_register::RegisterRequest;
use meridian_repair::message::RepairRequest;
use meridian_service::Delete;
use meridian_topology::plan::{Edit, Knowledge};
use meridian_types::WriteId;
use meridian_wire::replica::PeerBody;
use parking_lot::Mutex;

use super::serial::{History, client, done, write};
use super::*;

fn keys() -> impl Iterator<Item = String> {
    (0..40).map(|n| format!("key-{n}"))
}

impl Cluster {
    /// Writes every key at a serial level, through one node after the other.
    fn write_all(&self, value: &str) {
        for (key, node) in keys().zip(self.nodes.keys().cycle()) {
            let written = self.ask(node.0, write(&key, value, None, None));
            assert!(done(written.unwrap()).applied, "{key} through {node}");
        }
    }

    fn show_all(&self, value: &str) {
        for (key, node) in keys().zip(self.nodes.keys().rev().cycle()) {
            assert_eq!(self.shown(node.0, &key), [value], "{key} through {node}");
        }
    }
}

#[test]
fn registers_go_with_their_vnodes() {
    let cluster = Cluster::of(5);
    cluster.world.pass(5_000);
    cluster.write_all("before");
    let info = |node| cluster.topology.node(NodeId(node)).unwrap().clone();
    // One after the other, until no vnode is where it was.
    for (step, leaver) in (1..).zip([4, 5]) {
        cluster.change(1, step, &[Edit::Leave(NodeId(leaver))], &Knowledge::default());
        // While they move every key is there.
        cluster.show_all("before");
        assert!(!cluster.settle(1).contains(&NodeId(leaver)));
        cluster.world.pass(20_000);
    }
    cluster.show_all("before");
    cluster.write_all("between");
    for (step, comes, goes) in [(3, 4, 1), (4, 5, 2)] {
        let edits = [Edit::Join(info(comes)), Edit::Leave(NodeId(goes))];
        cluster.change(3, step, &edits, &Knowledge::default());
        cluster.settle(3);
        cluster.world.pass(20_000);
    }
    cluster.show_all("between");
    cluster.write_all("after");
    cluster.show_all("after");
}

#[test]
fn registers_that_began_nowhere_begin_after_a_move() {
    let cluster = Cluster::of(4);
    cluster.world.pass(5_000);
    cluster.change(1, 1, &[Edit::Leave(NodeId(4))], &Knowledge::default());
    cluster.settle(1);
    cluster.world.pass(5_000);
    cluster.write_all("first");
    cluster.show_all("first");
}

#[test]
fn registers_outlive_nodes_that_died_one_after_the_other() {
    let mut cluster = Cluster::of(5);
    cluster.world.pass(5_000);
    for spare in [4, 5] {
        cluster.change(1, spare, &[Edit::Leave(NodeId(spare.into()))], &Knowledge::default());
        cluster.settle(1);
    }
    cluster.world.pass(5_000);
    cluster.write_all("kept");
    for (step, dead, spare) in [(6, 2, 4), (7, 3, 5)] {
        let (dead, spare) = (NodeId(dead), NodeId(spare));
        cluster.stop(dead);
        cluster.world.pass(100);
        let gone = Knowledge { gone: [dead].into(), ..Knowledge::default() };
        let rack = cluster.topology.node(dead).unwrap().rack.clone();
        let by = NodeInfo { rack, ..cluster.topology.node(spare).unwrap().clone() };
        cluster.change(1, step, &[Edit::Replace { node: dead, by }], &gone);
        cluster.settle(1);
        // Nobody asks for these keys meanwhile. After both changes only node 1 is left of those who knew them first.
        cluster.world.pass(60_000);
    }
    cluster.show_all("kept");
    cluster.write_all("after");
}

#[test]
fn registers_outlive_a_stop_before_they_were_passed_on() {
    let mut cluster = Cluster::of(5);
    cluster.world.pass(5_000);
    cluster.write_all("kept");
    // Nobody takes over the registers of those who leave.
    let takes_over =
        |body: &PeerBody| matches!(body, PeerBody::Register(RegisterRequest::Succeed { .. }));
    *cluster.world.lost.lock() = Some(takes_over);
    for leaver in [4, 5] {
        cluster.change(1, leaver, &[Edit::Leave(NodeId(leaver.into()))], &Knowledge::default());
        assert!(!cluster.settle(1).contains(&NodeId(leaver.into())));
        cluster.world.pass(20_000);
        cluster.stop(NodeId(leaver.into()));
        cluster.world.pass(1_000);
    }
    *cluster.world.lost.lock() = None;
    [4, 5].into_iter().for_each(|node| cluster.start(NodeId(node), 1));
    cluster.world.pass(60_000);
    cluster.show_all("kept");
    cluster.write_all("after");
    cluster.show_all("after");
}

/// The power fails and vnodes move while clients replace one value.
#[test]
fn registers_are_linearizable_while_they_move() {
    let mut swaps = 0;
    for seed in 0..10u32 {
        let mut cluster = Cluster::of(4);
        cluster.world.pass(5_000);
        cluster.shown(1, "a");
        let history = Arc::<Mutex<History>>::default();
        let mut outside = None;
        for round in 0..4u8 {
            let leaver = NodeId((seed + u32::from(round)) % 4 + 1);
            let by = cluster.nodes.keys().find(|node| **node != leaver).unwrap().0;
            let back = outside
                .replace(leaver)
                .map(|node: NodeId| cluster.topology.node(node).unwrap().clone());
            let edits: Vec<_> =
                back.into_iter().map(Edit::Join).chain([Edit::Leave(leaver)]).collect();
            cluster.change(by, round + 1, &edits, &Knowledge::default());
            let clients = cluster.nodes.iter().take(3).map(|(node, running)| {
                let first = 100 * u32::from(round) + 10 * node.0;
                client(Arc::clone(running), Arc::clone(&history), first)
            });
            cluster.world.run(join_all(clients.collect::<Vec<_>>()));
            let victim = NodeId((seed + 3 * u32::from(round)) % 4 + 1);
            cluster.cut(victim, u64::from(round) + 1);
            cluster.world.pass(500);
            cluster.settle(by);
            cluster.world.pass(2_000);
        }
        let mut history = history.lock();
        history.end_all();
        assert!(history.is_linearizable(), "seed {seed}: {:#?}", history.ended);
        swaps += history.swaps();
    }
    assert!(swaps > 30, "only {swaps} swaps");
}

#[test]
fn a_retry_is_recognised_after_its_busy_register_has_moved() {
    let mut cluster = Cluster::of(5);
    cluster.world.pass(5_000);
    cluster.change(1, 1, &[4, 5].map(|it| Edit::Leave(NodeId(it))), &Knowledge::default());
    cluster.settle(1);
    cluster.world.pass(20_000);
    let level = ConsistencyLevel::Serial;
    let (table, key, write_id) = (cities(), "a".into(), Some(WriteId::from_bytes([7; 16])));
    let delete =
        Delete { table, key, context: None, write_id, consistency: level, report_existed: true };
    cluster.put(1, "a", "before", level);
    cluster.ask(1, Request::Delete(Delete { write_id: None, ..delete.clone() })).unwrap();
    let join = |node| Edit::Join(cluster.topology.node(NodeId(node)).unwrap().clone());
    let edits = [join(4), join(5), Edit::Leave(NodeId(1)), Edit::Leave(NodeId(2))];
    cluster.change(3, 2, &edits, &Knowledge::default());
    // The next owners copy the rows and receipts, and then cannot take over.
    *cluster.world.lost.lock() =
        Some(|body| matches!(body, PeerBody::Register(RegisterRequest::Chain { .. })));
    cluster.world.pass(20_000);
    // It finds nothing, so no delta takes its ID to them.
    cluster.ask(3, Request::Delete(delete.clone())).unwrap();
    (0..1_100).for_each(|_| cluster.put(3, "a", "later", level));
    assert!(!cluster.owners(3).1, "the vnodes still move");
    // They then take over, but do not pull again.
    *cluster.world.lost.lock() = Some(
        |body| matches!(body, PeerBody::Repair(it) if !matches!(it, RepairRequest::Receipts(_))),
    );
    cluster.settle(3);
    cluster.put(4, "a", "later", level);
    cluster.stop(NodeId(3));
    cluster.world.pass(6_000);
    cluster.ask(4, Request::Delete(delete)).unwrap();
    assert_eq!(cluster.get(4, "a", level), ["later"]);
}

#[test]
fn a_replica_that_missed_the_first_write_accepts_new_ids_on_a_busy_key() {
    // One of them is the first proposer.
    for away in 1..=3 {
        let (mut cluster, node) = (Cluster::of(3), away % 3 + 1);
        let send = |cluster: &Cluster, id: u8| {
            let Request::Put(mut put) = write("a", "value", None, None) else { unreachable!() };
            put.item.write_id = Some(WriteId::from_bytes([id; 16]));
            assert!(done(cluster.ask(node, Request::Put(put)).unwrap()).applied);
        };
        cluster.world.pass(5_000);
        cluster.stop(NodeId(away));
        cluster.world.pass(6_000);
        (0..70).for_each(|id| send(&cluster, id));
        cluster.world.pass(6_000);
        cluster.start(NodeId(away), 1);
        for id in 70..90 {
            cluster.world.pass(500);
            send(&cluster, id);
        }
    }
}
