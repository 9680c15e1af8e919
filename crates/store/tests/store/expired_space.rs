//! The disk space of expired rows returns once they are collected, and not before.

use meridian_crdt::{Delta, Renewal};
use meridian_store::Collecting;
use meridian_types::{Compaction, Compression, VnodeId};
use meridian_vfs::Fs;

use super::forgetting::{Cluster, LWW, SIBLINGS, at};
use super::*;

const VALUE: usize = 4_000;
/// Longer than the interval at which the engine looks for deleted data.
const STEP_MS: u64 = 6_000;

fn set_compaction(node: &Node, compaction: Compaction) {
    let version = Version { stamp: Hlc(2), node: NodeId(1) };
    let mut catalog = Catalog::default();
    catalog.create_keyspace("ks", BTreeMap::from([("us".to_owned(), 3)]), version).unwrap();
    for (name, policy) in [(SIBLINGS, ConflictPolicy::Siblings), (LWW, ConflictPolicy::Lww)] {
        let compression = Compression::None;
        let options = TableOptions { policy, compaction, compression, ..TableOptions::default() };
        catalog.create_table(&name.parse().unwrap(), options, version).unwrap();
    }
    node.store.join_catalog(&catalog).unwrap();
}

fn put_expiring(node: &Node, row: &RowKey, now: Millis, ttl_ms: u64) -> Delta {
    let value = write(&"v".repeat(VALUE), WriteContext::None);
    node.store
        .mint(row, LocalWrite { expires: Some(now.plus(ttl_ms)), ..value }, now)
        .unwrap()
        .delta
}

fn run_engine(node: &Node, now: Millis) {
    node.store.set_time(now);
    node.store.flush().unwrap();
    while node.store.poll_job().unwrap() {}
}

/// The sizes of the SSTables that have values, in values.
fn large_files(node: &Node) -> Vec<u64> {
    let files = node.fs.list(Path::new(DIR)).unwrap().into_iter();
    let tables = files.filter(|file| file.extension().is_some_and(|end| end == "sst"));
    let bytes = tables.map(|file| node.fs.open(&Path::new(DIR).join(file)).unwrap().len().unwrap());
    bytes.map(|bytes| bytes / VALUE as u64).filter(|values| *values > 0).collect()
}

#[test]
fn an_expired_file_waits_for_a_lagging_replica_and_a_renewal_and_never_returns() {
    const MINUTE: u64 = 60_000;
    for table in [SIBLINGS, LWW] {
        let mut cluster = Cluster::new();
        let [node, other, lagging] = &cluster.nodes[..] else { panic!("three replicas") };
        set_compaction(node, Compaction::TimeWindow);
        let rows = (0..).map(|n| node.row(table, &n.to_string()));
        let rows = rows.filter(|row| row.vnode == cluster.place().1).take(10);
        let writes: Vec<_> = rows.map(|row| (put_expiring(node, &row, NOW, 1_000), row)).collect();
        let send = |to: &Node| {
            let apply = |(delta, row): &&(Delta, RowKey)| {
                to.store.apply(row, delta, None, NOW).unwrap().new
            };
            writes.iter().filter(apply).count()
        };
        assert_eq!(send(other), 10);
        node.store.flush().unwrap();
        cluster.send(table, &put_expiring(node, &node.row(table, "k"), NOW, 1_000));
        let (renewal, replaced) = Renewal::of(&other.read(table, "k"), at(500), None).unwrap();
        let renewal = LocalWrite {
            value: Some(renewal.to_bytes()),
            expires: Some(Renewal::EXPIRES),
            context: WriteContext::Seen(replaced),
            ..LocalWrite::default()
        };
        let renewal = other.store.mint(&other.row(table, "k"), renewal, at(500)).unwrap().delta;
        let files_at = |minute: u64| {
            cluster.settle(at(minute * MINUTE));
            cluster.collect(0, at(minute * MINUTE + STEP_MS));
            (1..4).for_each(|step| run_engine(node, at(minute * MINUTE + step * STEP_MS)));
            large_files(node)
        };
        assert_eq!(files_at(1), [10, 1], "{table}: the renewal has not arrived");
        cluster.send(table, &renewal);
        assert_eq!(files_at(2), [10, 1], "{table}: a replica lacks the values");
        assert_eq!(send(lagging), 10);
        assert_eq!(files_at(3), [1], "{table}");

        cluster.crash(0, 100);
        let node = &cluster.nodes[0];
        assert_eq!(send(node), 0);
        assert!(writes.iter().all(|(_, row)| node.store.read(row).unwrap().row.is_empty()));
        assert_eq!(node.read(table, "k").visible(at(4 * MINUTE)).count(), 1, "{table}");
    }
}

/// Collects as the only replica.
fn collect_all(node: &Node, now: Millis) {
    for vnode in [VnodeId(0), VnodeId(1)] {
        let mut part = Collecting {
            keyspace: node.table(LWW).keyspace,
            vnode,
            others: &[],
            layout: 1,
            parted: &[],
            after: None,
            rows: 1_000,
            max_skew_ms: 100,
            now,
        };
        while let Some(next) = node.store.collect(&part).unwrap().next {
            part.after = Some(next);
        }
    }
}

#[test]
fn the_disk_use_of_a_table_with_a_ttl_levels_off_under_every_strategy() {
    const STEPS: u64 = 48;
    const ROWS: u64 = 50;
    for (compaction, table) in
        Compaction::EVERY.into_iter().zip([LWW, SIBLINGS].into_iter().cycle())
    {
        let options =
            StoreOptions { memtable_bytes: 1 << 20, total_memtable_bytes: 8 << 20, ..options() };
        let node = Node::with(1, (MemFs::new(), MemMetadata::new()), options, 1);
        let keyspace = node.table(table).keyspace;
        let node = node.proven(keyspace);
        set_compaction(&node, compaction);
        let mut peak = 0;
        for step in 0..STEPS {
            let now = at(step * STEP_MS);
            for n in step * ROWS..(step + 1) * ROWS {
                put_expiring(&node, &node.row(table, &n.to_string()), now, STEP_MS);
            }
            collect_all(&node, now);
            run_engine(&node, now);
            peak = node.fs.used().max(peak);
        }
        let written = STEPS * ROWS * VALUE as u64;
        assert!(peak < written / 3, "{compaction:?}, {table}: {peak} bytes of {written}");
    }
}
