//! Vnodes that move to other nodes while clients read and write.

use std::collections::BTreeSet;

use meridian_runtime::OwnersChange;
use meridian_service::{
    AcceptLoss, ChangeLayout, CreateKeyspace, CreateTable, LayoutEdit, LayoutStep, LayoutView,
};
use meridian_store::{Reserved, Reserving};
use meridian_topology::plan::{Edit, Knowledge};
use meridian_types::{KeptAs, RowKey, VnodeId, WriteId};

use super::*;

const HERE: DcId = DcId(1);

/// How long a change may take in a cluster where nothing is wrong.
const DONE_MS: u64 = 60_000;

impl Cluster {
    pub(super) fn change(&self, node: u32, name: u8, edits: &[Edit], known: &Knowledge) {
        let node = Arc::clone(&self.nodes[&NodeId(node)]);
        let (edits, known) = (edits.to_vec(), known.clone());
        let change = OwnersChange { edits, known, ..OwnersChange::default() };
        let id = WriteId::from_bytes([name; 16]);
        let changed = async move { node.change_owners(id, &change).await };
        self.world.run(changed).unwrap();
    }

    /// Who holds something, as a node knows it; and whether nothing moves any more.
    pub(super) fn owners(&self, node: u32) -> (BTreeSet<NodeId>, bool) {
        let known = self.nodes[&NodeId(node)].layouts(HERE).unwrap();
        let (mut owners, mut settled) = (BTreeSet::new(), true);
        for layout in known.layouts.keyspaces().values() {
            settled &= layout.is_settled();
            for vnode in layout.vnode_count().vnodes() {
                owners.extend(layout.ownership(vnode).held.nodes.iter().copied());
            }
        }
        (owners, settled)
    }

    /// Begins to move all that a node has to the others.
    pub(super) fn leave(&self, node: u32, leaver: NodeId) {
        self.change(node, 1, &[Edit::Leave(leaver)], &Knowledge::default());
    }

    /// Waits until nothing moves, as `node` sees it.
    pub(super) fn settle(&self, node: u32) -> BTreeSet<NodeId> {
        for _ in 0..DONE_MS / 100 {
            self.world.pass(100);
            if let (owners, true) = self.owners(node) {
                return owners;
            }
        }
        panic!("it still moves");
    }

    /// In how many vnodes a node has rows or a clock.
    pub(super) fn vnodes_with_data(&self, node: u32) -> usize {
        let store = self.nodes[&NodeId(node)].store();
        let keyspace = store.catalog().keyspaces().next().unwrap().id;
        let has = |vnode: &u32| !store.clock(keyspace, VnodeId(*vnode)).is_empty();
        (0..1 << VNODE_BITS).filter(has).count()
    }
}

fn keys() -> impl Iterator<Item = String> {
    (0..200).map(|n| format!("key-{n}"))
}

#[test]
fn a_node_leaves_with_everything_it_had_and_comes_back() {
    let cluster = Cluster::of(4);
    cluster.world.pass(5_000);
    let quorum = ConsistencyLevel::LocalQuorum;
    keys().for_each(|key| cluster.put(1, &key, "before", quorum));
    let leaver = cluster.topology.node(NodeId(4)).unwrap().clone();
    assert!(cluster.vnodes_with_data(4) > 0);
    cluster.leave(1, leaver.id);
    // While it moves every key can be read and written, through every node.
    for (key, node) in keys().zip((1..=4).cycle()) {
        assert_eq!(cluster.get(node, &key, quorum), ["before"], "{key} through {node}");
        cluster.put(node, &key, "after", quorum);
    }
    let owners = cluster.settle(1);
    assert_eq!(owners, BTreeSet::from([1, 2, 3].map(NodeId)));
    cluster.world.pass(10_000);
    assert_eq!(cluster.vnodes_with_data(4), 0, "it keeps nothing that is not its own");
    for (key, node) in keys().zip((1..=4).cycle()) {
        let got = cluster.get(node, &key, quorum);
        assert!(got.contains(&"after".to_owned()), "{key} through {node}: {got:?}");
    }
    cluster.change(4, 2, &[Edit::Join(leaver)], &Knowledge::default());
    assert_eq!(cluster.settle(2).len(), 4);
    cluster.world.pass(10_000);
    assert!(cluster.vnodes_with_data(4) > 0);
    for (key, node) in keys().zip((1..=4).cycle()) {
        assert!(cluster.get(node, &key, quorum).contains(&"after".to_owned()), "{key}");
    }
}

/// A gap in the owners' clocks would stop the collection of LWW tombstones for good.
#[test]
fn a_node_that_leaves_hands_over_its_unused_dots() {
    let cluster = Cluster::of(4);
    cluster.world.pass(5_000);
    keys().for_each(|key| cluster.put(1, &key, "value", ConsistencyLevel::LocalQuorum));
    let store = cluster.nodes[&NodeId(4)].store();
    let table = store.catalog().tables().next().unwrap().clone();
    let is_here =
        |key: &String| !store.clock(table.keyspace, store.vnode_of(key.as_bytes())).is_empty();
    let key = Bytes::from(keys().find(is_here).unwrap());
    let (keyspace, vnode) = (table.keyspace, store.vnode_of(&key));
    let asked = Reserving {
        row: &RowKey { keyspace, table: table.id, vnode, key },
        write_id: WriteId::from_bytes([7; 16]),
        keeper: NodeId(1),
        kept_as: KeptAs::Intent(99),
        holders: Vec::new(),
        over_what_is_here: false,
        must_win: false,
    };
    let Ok(Reserved::Dot { dot, .. }) = store.reserve(asked, cluster.world.wall()) else {
        panic!("no dot")
    };
    cluster.leave(1, NodeId(4));
    cluster.settle(1);
    cluster.world.pass(60_000);
    assert_eq!(cluster.vnodes_with_data(4), 0);
    for owner in (1..=3).map(NodeId) {
        assert!(cluster.nodes[&owner].store().clock(keyspace, vnode).contains(dot), "{owner}");
    }
}

/// Two founders come back with new disks. They were a majority of those who held some keys once.
#[test]
fn a_founder_with_a_new_disk_asks_who_owns_what_before_it_writes() {
    let mut cluster = Cluster::of(6);
    cluster.world.pass(5_000);
    let quorum = ConsistencyLevel::LocalQuorum;
    keys().for_each(|key| cluster.put(1, &key, "before", quorum));
    cluster.world.pass(1_000);
    let of_both = |key: &String| [2, 3].iter().all(|node| cluster.entries_at(*node, key) > 0);
    let key = keys().find(of_both).unwrap();
    let leave = [2, 3].map(|node| Edit::Leave(NodeId(node)));
    cluster.change(1, 1, &leave, &Knowledge::default());
    assert_eq!(cluster.settle(1), [1, 4, 5, 6].map(NodeId).into());
    cluster.lose_disks([2, 3], 1);
    cluster.put(2, &key, "after", quorum);
    assert!(cluster.get(1, &key, quorum).contains(&"after".to_owned()));
}

/// Three of four nodes hold each key. All that is popular is on the first three.
#[test]
fn a_rebalancing_shares_out_what_is_popular() {
    let cluster = Cluster::of(4);
    cluster.world.pass(5_000);
    let quorum = ConsistencyLevel::LocalQuorum;
    keys().for_each(|key| cluster.put(1, &key, "value", quorum));
    let popular: Vec<String> = keys().filter(|key| cluster.entries_at(4, key) == 0).collect();
    assert!(popular.len() > 10);
    let rebalance = || {
        // A window of the account and a half, so that a whole one is about this alone.
        for _ in 0..30 {
            popular.iter().for_each(|key| drop(cluster.get(1, key, quorum)));
            cluster.world.pass(500);
        }
        let (edits, step) = (vec![LayoutEdit::Rebalance], LayoutStep::Commit);
        let change = ChangeLayout { edits, step, ..ChangeLayout::default() };
        match cluster.world.run(cluster.call(2, Request::ChangeLayout(change))).unwrap() {
            Outcome::Layout(view) => view,
            other => panic!("{other:?}"),
        }
    };
    let LayoutView { flows, .. } = rebalance();
    assert!(flows.iter().any(|flow| flow.to == "n-4"), "{flows:?}");
    cluster.settle(1);
    cluster.world.pass(10_000);
    assert!(popular.iter().any(|key| cluster.entries_at(4, key) > 0));
    popular.iter().for_each(|key| assert_eq!(cluster.get(4, key, quorum), ["value"], "{key}"));
    assert_eq!(rebalance().flows, [], "now they are fair");
}

#[test]
fn a_node_that_died_is_replaced_at_the_same_vnodes() {
    let mut cluster = Cluster::of(5);
    cluster.world.pass(5_000);
    let quorum = ConsistencyLevel::LocalQuorum;
    let info = |node| cluster.topology.node(NodeId(node)).unwrap().clone();
    let (dead, spare) = (info(2), info(5));
    cluster.change(1, 1, &[Edit::Leave(spare.id)], &Knowledge::default());
    assert_eq!(cluster.settle(1).len(), 4);
    keys().for_each(|key| cluster.put(1, &key, "before", quorum));
    cluster.stop(dead.id);
    cluster.world.pass(100);
    let gone = Knowledge { gone: BTreeSet::from([dead.id]), ..Knowledge::default() };
    let replace = [Edit::Replace { node: dead.id, by: NodeInfo { rack: dead.rack, ..spare } }];
    cluster.change(3, 2, &replace, &gone);
    let living = [1, 3, 4, 5];
    for (key, node) in keys().zip(living.into_iter().cycle()) {
        assert_eq!(cluster.get(node, &key, quorum), ["before"], "{key} through {node}");
        cluster.put(node, &key, "after", quorum);
    }
    assert_eq!(cluster.settle(4), BTreeSet::from(living.map(NodeId)));
    cluster.world.pass(10_000);
    assert!(cluster.vnodes_with_data(5) > 0);
    // The others need not be there any more: the new one has what the dead one had.
    cluster.stop(NodeId(1));
    cluster.world.pass(100);
    for (key, node) in keys().zip([3, 4, 5].into_iter().cycle()) {
        let got = cluster.get(node, &key, quorum);
        assert!(got.contains(&"after".to_owned()), "{key} through {node}: {got:?}");
    }
}

/// Who takes the place of a dead one has somebody to pull from, but not enough to know that nothing is missing.
#[test]
fn what_a_dead_majority_had_is_given_up_when_somebody_says_so() {
    let mut cluster = Cluster::of(5);
    cluster.world.pass(5_000);
    let info = |node| cluster.topology.node(NodeId(node)).unwrap().clone();
    let (dead, spare) = (info(2), info(5));
    cluster.change(1, 1, &[Edit::Leave(spare.id)], &Knowledge::default());
    assert_eq!(cluster.settle(1).len(), 4);
    keys().for_each(|key| cluster.put(1, &key, "value", ConsistencyLevel::All));
    [2, 3].map(NodeId).into_iter().for_each(|node| cluster.stop(node));
    cluster.world.pass(100);
    let gone = Knowledge { gone: [2, 3].map(NodeId).into(), ..Knowledge::default() };
    let replace = Edit::Replace { node: dead.id, by: NodeInfo { rack: dead.rack, ..spare } };
    cluster.change(1, 2, &[replace, Edit::Leave(NodeId(3))], &gone);
    cluster.world.pass(DONE_MS);
    assert!(!cluster.owners(1).1, "it must not take over what may be incomplete");
    let accept = |node: &str| {
        let (node, keyspace) = (node.to_owned(), cities().keyspace().to_owned());
        Request::AcceptLoss(AcceptLoss { node, keyspace, vnodes: Vec::new() })
    };
    let accepted = cluster.world.run(cluster.call(5, accept("n-5"))).unwrap();
    assert!(matches!(accepted, Outcome::LossAccepted { vnodes: 1.. }), "{accepted:?}");
    let accepted =
        [4, 1].map(|node| cluster.world.run(cluster.call(node, accept(&format!("n-{node}")))));
    assert!(accepted.iter().all(Result::is_ok), "{accepted:?}");
    assert_eq!(cluster.settle(1), [1, 4, 5].map(NodeId).into());
    let accepted = cluster.world.run(cluster.call(5, accept("n-5"))).unwrap();
    assert!(matches!(accepted, Outcome::LossAccepted { vnodes: 0 }), "{accepted:?}");
    for key in keys() {
        assert_eq!(cluster.get(5, &key, ConsistencyLevel::One), ["value"], "{key}: one was left");
    }
}

/// What clients were told, and the next random number.
pub(super) struct Checked {
    random: u64,
    level: ConsistencyLevel,
    /// Keys whose write was acknowledged.
    pub(super) acked: Vec<String>,
    pub(super) written: u32,
    pub(super) failed: u32,
}

impl Checked {
    pub(super) fn new(seed: u64, level: ConsistencyLevel) -> Self {
        let random = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
        Self { random, level, acked: Vec::new(), written: 0, failed: 0 }
    }

    pub(super) fn next(&mut self, below: usize) -> usize {
        // Marsaglia's xorshift64.
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        usize::try_from(self.random >> 11).unwrap() % below
    }

    /// Clients write at the same time, and read what was acknowledged before.
    pub(super) fn work(&mut self, cluster: &Cluster, all_there: bool) {
        let living: Vec<u32> = cluster.nodes.keys().map(|node| node.0).collect();
        let quorum = self.level;
        let mut calls = Vec::new();
        for _ in 0..4 {
            self.written += 1;
            let (key, node) = (format!("w{}", self.written), living[self.next(living.len())]);
            calls.push((None, key.clone(), cluster.call(node, put(&key, "value", quorum))));
            if !self.acked.is_empty() {
                let key = self.next(self.acked.len());
                let key = self.acked[key].clone();
                let node = living[self.next(living.len())];
                let get = Get {
                    table: cities(),
                    key: key.clone().into(),
                    consistency: quorum,
                    with_context: false,
                };
                calls.push((Some(node), key, cluster.call(node, Request::Get(get))));
            }
        }
        let answers =
            calls.into_iter().map(|(read, key, call)| async move { (read, key, call.await) });
        for (read, key, answer) in cluster.world.run(futures::future::join_all(answers)) {
            match (read, answer) {
                (None, Ok(_)) => self.acked.push(key),
                (Some(node), Ok(Outcome::Got(got))) => {
                    assert!(
                        !got.values.is_empty(),
                        "{key} was acknowledged, and n-{node} misses it"
                    );
                }
                (_, Ok(other)) => panic!("{other:?}"),
                (_, Err(error)) => {
                    assert!(!all_there, "{key}: {error}");
                    self.failed += 1;
                }
            }
        }
    }
}

/// One history: owners change again and again while clients work, and the power of a node fails.
fn history(seed: u64) -> (usize, u32) {
    let mut cluster = Cluster::synced(6, SyncPolicy::Always);
    cluster.world.pass(5_000);
    let mut clients = Checked::new(seed, ConsistencyLevel::LocalQuorum);
    let info: Vec<NodeInfo> = cluster.topology.nodes().to_vec();
    let mut here: BTreeSet<NodeId> = info.iter().map(|node| node.id).collect();
    for life in 1..=12_u8 {
        let away: Vec<_> = info.iter().filter(|node| !here.contains(&node.id)).collect();
        let edit = match clients.next(3) {
            0 if !away.is_empty() => Edit::Join(away[clients.next(away.len())].clone()),
            _ if here.len() > 3 => {
                let leaver = here.iter().nth(clients.next(here.len())).copied().unwrap();
                Edit::Leave(leaver)
            }
            _ => Edit::Join(away[clients.next(away.len())].clone()),
        };
        match &edit {
            Edit::Leave(node) => drop(here.remove(node)),
            Edit::Join(node) => drop(here.insert(node.id)),
            _ => {}
        }
        cluster.change(1 + u32::from(life) % 6, life, &[edit], &Knowledge::default());
        for _ in 0..clients.next(12) {
            clients.work(&cluster, true);
        }
        if clients.next(3) == 0 {
            let node = NodeId(u32::try_from(clients.next(6)).unwrap() + 1);
            cluster.cut(node, u64::from(life));
            (0..4).for_each(|_| clients.work(&cluster, false));
            cluster.world.pass(2_000);
        }
        let pause = clients.next(3) * 1_000;
        cluster.world.pass(u64::try_from(pause).unwrap());
    }
    assert_eq!(cluster.settle(1), here, "seed {seed}");
    cluster.world.pass(30_000);
    for node in 1..=6 {
        let owns = here.contains(&NodeId(node));
        assert_eq!(cluster.vnodes_with_data(node) > 0, owns, "seed {seed}, n-{node}");
    }
    for key in std::mem::take(&mut clients.acked) {
        let got = cluster.get(1, &key, ConsistencyLevel::All);
        assert_eq!(got, ["value"], "seed {seed}: {key}");
    }
    (clients.written as usize, clients.failed)
}

#[test]
fn nothing_acknowledged_is_lost_or_unseen_while_owners_change_all_the_time() {
    for seed in meridian_sample::one_in(4, 1..=20) {
        let (written, failed) = history(seed);
        assert!(written > 50 && failed < 200, "{written} {failed}");
    }
}

#[test]
fn a_keyspace_that_is_created_later_is_on_the_nodes_that_are_there() {
    let mut cluster = Cluster::of(4);
    cluster.world.pass(5_000);
    cluster.change(1, 1, &[Edit::Leave(NodeId(2))], &Knowledge::default());
    cluster.settle(1);
    cluster.stop(NodeId(2));
    cluster.world.pass(100);
    let keyspace = CreateKeyspace {
        name: "later".to_owned(),
        replication: BTreeMap::from([("dc".to_owned(), 3)]),
        if_not_exists: false,
    };
    cluster.world.run(cluster.call(3, Request::CreateKeyspace(keyspace))).unwrap();
    let table: TableName = "later.cities".parse().unwrap();
    let options = TableOptions::default();
    let create = CreateTable { name: table.clone(), options, if_not_exists: false };
    cluster.world.run(cluster.call(1, Request::CreateTable(create))).unwrap();
    for key in keys() {
        let Request::Put(write) = put(&key, "value", ConsistencyLevel::All) else { unreachable!() };
        let write = Request::Put(Put { table: table.clone(), ..write });
        cluster.world.run(cluster.call(4, write)).unwrap();
    }
}

#[test]
fn a_cluster_grows_by_nodes_that_it_began_without() {
    let mut cluster = Cluster::of(3);
    cluster.world.pass(5_000);
    let quorum = ConsistencyLevel::LocalQuorum;
    keys().for_each(|key| cluster.put(1, &key, "value", quorum));
    for (name, id) in (1..).zip([4, 5].map(NodeId)) {
        cluster.disks.insert(id, Default::default());
        cluster.start(id, 0);
        cluster.change(2, name, &[Edit::Join(newcomer(id))], &Knowledge::default());
        assert!(cluster.settle(1).contains(&id));
        cluster.world.pass(5_000);
        assert!(cluster.vnodes_with_data(id.0) > 0);
        for key in keys() {
            assert_eq!(cluster.get(id.0, &key, quorum), ["value"], "{key}");
        }
    }
    // One of the first goes, and everybody is started anew.
    cluster.change(4, 9, &[Edit::Leave(NodeId(1))], &Knowledge::default());
    cluster.settle(4);
    cluster.world.pass(5_000);
    cluster.stop(NodeId(1));
    let forget = OwnersChange { forget: vec![NodeId(1)], ..OwnersChange::default() };
    let node = Arc::clone(&cluster.nodes[&NodeId(2)]);
    let id = WriteId::from_bytes([10; 16]);
    cluster.world.run(async move { node.change_owners(id, &forget).await }).unwrap();
    cluster.world.pass(5_000);
    for node in cluster.nodes.values() {
        assert_eq!(node.condition().unreachable, [""; 0], "nobody waits for who was forgotten");
    }
    for id in [2, 3, 4, 5].map(NodeId) {
        cluster.stop(id);
        cluster.start(id, 1);
    }
    cluster.world.pass(5_000);
    for (key, node) in keys().zip([2, 3, 4, 5].into_iter().cycle()) {
        assert_eq!(cluster.get(node, &key, quorum), ["value"], "{key} through {node}");
    }
}
