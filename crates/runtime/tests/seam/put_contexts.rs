//! The context that a client passes from put to put is shortened only by what a power cut leaves.

use meridian_types::OnMergeFault;

use super::merging::{Table, texts};
use super::*;

/// More than the gaps at which a context is shortened.
const ROUNDS: u32 = 40;

/// A client that replaces its own value.
struct Chain {
    table: TableName,
    context: Option<Bytes>,
}

impl Chain {
    fn new(table: &TableName) -> Self {
        Self { table: table.clone(), context: None }
    }

    /// Returns the size of the next context.
    fn put(&mut self, cluster: &Cluster, value: &str) -> usize {
        let Request::Put(mut put) = put("key", value, ConsistencyLevel::All) else { panic!() };
        (put.table, put.item.context, put.with_context) =
            (self.table.clone(), self.context.take(), true);
        let done = cluster.world.run(cluster.call(1, Request::Put(put)));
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
    let name =
        Table::create(&cluster, "geo.tags", "union-json", OnMergeFault::Siblings).unwrap().name;
    let mut ann = Chain::new(&name);
    // The blind writes are folded, and leave gaps in Ann's context.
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
