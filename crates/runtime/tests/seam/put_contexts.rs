//! The context that a client passes from put to put is shortened only by what a power cut leaves.

use super::merging::{Table, texts};
use super::*;

/// More than the gaps at which a context is shortened.
const ROUNDS: u32 = 40;

/// A client that replaces its own value.
struct Chain {
    table: TableName,
    context: Option<Bytes>,
    node: u32,
    level: ConsistencyLevel,
}

impl Chain {
    fn new(table: &TableName) -> Self {
        Self { table: table.clone(), context: None, node: 1, level: ConsistencyLevel::All }
    }

    /// Returns the size of the next context.
    fn put(&mut self, cluster: &Cluster, value: &str) -> usize {
        let Request::Put(mut put) = put("key", value, self.level) else { panic!() };
        (put.table, put.item.context, put.with_context) =
            (self.table.clone(), self.context.take(), true);
        let done = cluster.world.run(cluster.call(self.node, Request::Put(put)));
        let Ok(Outcome::Put(done)) = done else { panic!("{done:?}") };
        self.context.insert(done.context.unwrap()).len()
    }
}

fn sync(cluster: &Cluster) {
    cluster.nodes.values().for_each(|node| node.store().sync().unwrap());
}

#[test]
fn a_context_does_not_cover_a_value_whose_overwrite_a_power_cut_undoes() {
    let mut cluster = Cluster::synced(3, SyncPolicy::Os);
    let (mut ann, mut bob) = (Chain::new(&cities()), Chain::new(&cities()));
    ann.put(&cluster, "ann");
    bob.put(&cluster, "durable");
    sync(&cluster);
    for _ in 0..ROUNDS {
        ann.put(&cluster, "ann");
        bob.put(&cluster, "lost");
        cluster.world.pass(10);
    }
    (1..=3).for_each(|node| cluster.cut(NodeId(node), 1));
    cluster.world.pass(30_000);
    ann.put(&cluster, "last");
    let mut values = cluster.get(1, "key", ConsistencyLevel::All);
    values.sort();
    assert_eq!(values, ["durable", "last"]);
}

#[test]
fn a_context_of_a_folded_key_still_replaces_what_a_power_cut_brings_back() {
    let mut cluster = Cluster::synced(3, SyncPolicy::Os);
    let name = folding::tags_with(&cluster, &[("history", "0")]).name;
    // The blind writes are folded, and leave gaps in Ann's context.
    (0..10).for_each(|n| _ = Chain::new(&name).put(&cluster, &format!("[{n}]")));
    Table { cluster: &cluster, name: name.clone() }.get_from(1).unwrap();
    cluster.world.pass(60_000);
    let mut ann = Chain::new(&name);
    let round = |ann: &mut Chain| {
        Chain::new(&name).put(&cluster, &format!("[{}]", cluster.world.wall().0));
        cluster.world.pass(10);
        ann.put(&cluster, "[-2]")
    };
    let mut size = 0;
    let rounds = (1..6 * ROUNDS).find(|_| {
        sync(&cluster);
        let before = std::mem::replace(&mut size, round(&mut ann));
        size + 20 < before
    });
    let rounds = rounds.expect("synced writes are dropped from the context");

    ann.put(&cluster, "[-1]");
    sync(&cluster);
    (0..2 * rounds).for_each(|_| _ = round(&mut ann));
    (1..=3).for_each(|node| cluster.cut(NodeId(node), 1));
    cluster.world.pass(30_000);
    ann.put(&cluster, "[-3]");
    let got = Table { cluster: &cluster, name }.get_from(1).unwrap();
    let [merged] = texts(&got)[..] else { panic!("{got:?}") };
    assert!(merged.contains("-3") && merged.matches('-').count() == 1, "{merged}");
}

#[test]
fn a_long_context_is_packed_and_stays_exact_on_the_other_side_of_a_partition() {
    let cluster = Cluster::of(3);
    let (mut ann, mut bob) = (Chain::new(&cities()), Chain::new(&cities()));
    ann.put(&cluster, "ann before");
    bob.put(&cluster, "bob before");
    cluster.world.pass(5_000);
    cluster.world.island.lock().insert(NodeId(3));
    (ann.level, bob.level) = (ConsistencyLevel::Quorum, ConsistencyLevel::Quorum);
    let mut size = 0;
    for _ in 0..300 {
        size = ann.put(&cluster, "ann");
        bob.put(&cluster, "bob");
    }
    assert!(size < 200, "{size} bytes for 300 gaps");

    let values = |level| {
        let mut values = cluster.get(3, "key", level);
        values.sort();
        values
    };
    (ann.node, ann.level) = (3, ConsistencyLevel::One);
    ann.put(&cluster, "ann moved");
    assert_eq!(values(ConsistencyLevel::One), ["ann moved", "bob before"]);
    failover::heal(&cluster);
    assert_eq!(values(ConsistencyLevel::All), ["ann moved", "bob"]);
}

#[test]
fn a_context_stays_bounded_in_a_partition_and_leaves_no_old_value_behind() {
    let cluster = Cluster::of(3);
    let (mut ann, mut bob) = (Chain::new(&cities()), Chain::new(&cities()));
    ann.put(&cluster, "ann before");
    bob.put(&cluster, "bob before");
    cluster.world.pass(5_000);
    cluster.world.island.lock().insert(NodeId(3));
    (ann.level, bob.level) = (ConsistencyLevel::Quorum, ConsistencyLevel::Quorum);
    let mut size = 0;
    for round in 0.. {
        let before = std::mem::replace(&mut size, ann.put(&cluster, "ann"));
        assert!(size <= 1_024, "{size} bytes after {round} rounds");
        if size + 500 < before {
            break;
        }
        // Irregular turns pack badly, so the limit is reached sooner.
        (0..=meridian_base::random::nth(round) % 3).for_each(|_| _ = bob.put(&cluster, "bob"));
    }
    let values = |node, level| {
        let mut values = cluster.get(node, "key", level);
        values.sort();
        values
    };
    ann.put(&cluster, "ann after");
    assert_eq!(values(1, ConsistencyLevel::Quorum), ["ann after", "bob"]);

    (ann.node, ann.level) = (3, ConsistencyLevel::One);
    ann.put(&cluster, "ann moved");
    assert!(values(3, ConsistencyLevel::One).iter().any(|it| it == "bob before"));
    failover::heal(&cluster);
    cluster.world.pass(120_000);
    for node in 1..=3 {
        assert_eq!(values(node, ConsistencyLevel::One), ["ann moved", "bob"], "node {node}");
    }
}
