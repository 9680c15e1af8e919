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

    fn request(&self, value: &str) -> Request {
        let Request::Put(mut put) = put("key", value, self.level) else { panic!() };
        (put.table, put.item.context, put.with_context) =
            (self.table.clone(), self.context.clone(), true);
        Request::Put(put)
    }

    /// Returns the size of the next context.
    fn put(&mut self, cluster: &Cluster, value: &str) -> usize {
        let done = cluster.world.run(cluster.call(self.node, self.request(value)));
        let Ok(Outcome::Put(done)) = done else { panic!("{done:?}") };
        self.context.insert(done.context.unwrap()).len()
    }

    /// Whether the token has a prerequisite, as `docs/formats/rows.md` says.
    fn has_prerequisite(&self) -> bool {
        self.context.as_ref().unwrap()[0] == 4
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
    folding::set(&cluster, &name, "history", "1h");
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

    let values = |level| values(&cluster, 3, level);
    (ann.node, ann.level) = (3, ConsistencyLevel::One);
    ann.put(&cluster, "ann moved");
    assert_eq!(values(ConsistencyLevel::One), ["ann moved", "bob before"]);
    failover::heal(&cluster);
    assert_eq!(values(ConsistencyLevel::All), ["ann moved", "bob"]);
}

/// Ann and Bob overwrite their values without node 3, until Ann's context has started again.
fn restarted_in_a_partition(cluster: &Cluster) -> Chain {
    let (mut ann, mut bob) = (Chain::new(&cities()), Chain::new(&cities()));
    ann.put(cluster, "ann before");
    bob.put(cluster, "bob before");
    cluster.world.pass(5_000);
    cluster.world.island.lock().insert(NodeId(3));
    (ann.level, bob.level) = (ConsistencyLevel::Quorum, ConsistencyLevel::Quorum);
    let mut size = 0;
    for round in 0.. {
        let before = std::mem::replace(&mut size, ann.put(cluster, "ann"));
        assert!(size <= 1_024, "{size} bytes after {round} rounds");
        if size + 500 < before {
            break;
        }
        // Irregular turns pack badly, so the limit is reached sooner.
        (0..=meridian_base::random::nth(round) % 3).for_each(|_| _ = bob.put(cluster, "bob"));
    }
    ann.put(cluster, "ann after");
    assert_eq!(values(cluster, 1, ConsistencyLevel::Quorum), ["ann after", "bob"]);
    ann
}

fn values(cluster: &Cluster, node: u32, level: ConsistencyLevel) -> Vec<String> {
    let mut values = cluster.get(node, "key", level);
    values.sort();
    values
}

#[test]
fn a_replica_that_catches_up_never_shows_a_clients_old_value_beside_its_new_one() {
    let cluster = Cluster::of(3);
    let mut ann = restarted_in_a_partition(&cluster);
    cluster.world.island.lock().clear();
    for round in 0..2_000 {
        ann.put(&cluster, "ann last");
        let shown = values(&cluster, 3, ConsistencyLevel::One);
        let of_ann = shown.iter().filter(|it| it.starts_with("ann")).count();
        assert_eq!(of_ann, 1, "{shown:?} in round {round}");
        cluster.world.pass(10);
    }
    cluster.world.pass(120_000);
    for node in 1..=3 {
        assert_eq!(values(&cluster, node, ConsistencyLevel::One), ["ann last", "bob"], "{node}");
    }
    for _ in 0..3 {
        ann.put(&cluster, "ann last");
        sync(&cluster);
        cluster.world.pass(10_000);
    }
    assert!(!ann.has_prerequisite(), "every replica has confirmed it");
}

#[test]
fn a_restarted_context_is_refused_where_it_cannot_replace_its_clients_old_value() {
    let cluster = Cluster::of(3);
    let mut ann = restarted_in_a_partition(&cluster);
    assert!(ann.has_prerequisite());
    // Node 3 would forward the put while it takes the others for alive.
    cluster.world.pass(60_000);
    (ann.node, ann.level) = (3, ConsistencyLevel::One);
    let refused = cluster.world.run(cluster.call(3, ann.request("ann moved")));
    assert!(matches!(refused, Err(RequestError::SessionBehind { .. })), "{refused:?}");
    assert_eq!(values(&cluster, 3, ConsistencyLevel::One), ["ann before", "bob before"]);

    failover::heal(&cluster);
    ann.put(&cluster, "ann moved");
    cluster.world.pass(120_000);
    for node in 1..=3 {
        assert_eq!(values(&cluster, node, ConsistencyLevel::One), ["ann moved", "bob"], "{node}");
    }
}
