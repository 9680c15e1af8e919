//! Loss and partial expiry, which change what readers get without a write.

use meridian_types::{OnMergeFault, TableEdit, TableMerge};

use super::*;

fn change_table(cluster: &Cluster, change: TableChange) {
    let change = ChangeTable { name: table(), change, if_exists: false };
    cluster.world.run(cluster.call(1, Request::ChangeTable(change))).unwrap();
}

#[test]
fn a_delivered_write_must_return_from_its_only_replica() {
    for returns in [true, false] {
        let watched = Watched::of(3, 3, ConflictPolicy::Lww);
        let (cluster, mut mirror) = (&watched.cluster, Mirror::of_table(&watched.cluster, 1));
        *cluster.world.island.lock() = [NodeId(1)].into();
        watched.write((1, ConsistencyLevel::One), "a", Some("1")).unwrap();
        assert_eq!(mirror.keys(cluster), ["a"]);
        cluster.world.pass(20_000);
        mirror.connect(cluster, 2).unwrap();
        mirror.take(cluster, usize::MAX, 30_000).unwrap();
        if returns {
            cluster.world.island.lock().clear();
        }
        mirror.connect(cluster, 3).unwrap();
        let result = mirror.take(cluster, usize::MAX, 40_000).map_err(|it| it.is_cursor_expired());
        assert_eq!(result, if returns { Ok(()) } else { Err(true) });
    }
}

#[test]
fn a_rebuilt_replica_does_not_expire_a_cursor() {
    let mut watched = Watched::of(3, 3, ConflictPolicy::Lww);
    let mut mirror = Mirror::of_table(&watched.cluster, 1);
    watched.set("a", "1");
    assert_eq!(mirror.keys(&watched.cluster), ["a"]);
    mirror.stream = None;
    watched.cluster.stop(NodeId(1));
    watched.cluster.disks.insert(NodeId(1), Default::default());
    watched.cluster.world.pass(1_000);
    watched.cluster.start(NodeId(1), 99);
    watched.cluster.world.pass(COLLECTION_MS);
    watched.set("b", "1");
    mirror.connect(&watched.cluster, 1).unwrap();
    assert_eq!(mirror.keys(&watched.cluster), ["a", "b"]);
}

#[test]
fn a_cursor_expires_if_the_truncation_before_it_was_undone() {
    let mut watched = Watched::of(1, 1, ConflictPolicy::Lww);
    let (files, metadata) = &watched.cluster.disks[&NodeId(1)];
    let copy = (files.crash_clone(CrashChoice::LoseUnsynced), metadata.crash_clone());
    change_table(&watched.cluster, TableChange::Truncate);
    let mut mirror = Mirror::of_table(&watched.cluster, 1);
    mirror.stream = None;
    watched.cluster.stop(NodeId(1));
    watched.cluster.disks.insert(NodeId(1), copy);
    watched.cluster.start(NodeId(1), 99);
    assert!(mirror.connect(&watched.cluster, 1).unwrap_err().is_retryable());
    watched.cluster.world.pass(30_000);
    assert!(mirror.connect(&watched.cluster, 1).unwrap_err().is_cursor_expired());
}

#[test]
fn an_expired_sibling_leaves_the_copy_even_after_its_collection() {
    let watched = Watched::of(3, 3, ConflictPolicy::Siblings);
    let cluster = &watched.cluster;
    let merge = TableMerge { function: "max".to_owned(), on_fault: OnMergeFault::Siblings };
    change_table(cluster, TableChange::Alter(vec![TableEdit::Merge(Some(merge))]));
    let [mut live, mut absent] = [1, 2].map(|node| Mirror::of_table(cluster, node));
    ["{tag}a", "{tag}b"].into_iter().for_each(|key| watched.set(key, "1"));
    let (key, expiry) = ("{tag}a".into(), Expiry::At(cluster.world.wall().plus(5_000)));
    let item = PutItem { key, value: Some("2".into()), expiry, context: None, write_id: None };
    let put = Put { table: table(), item, condition: None, consistency: All, with_context: false };
    cluster.world.run(cluster.call(1, Request::Put(put))).unwrap();
    for mirror in [&mut live, &mut absent] {
        mirror.keys(cluster);
        assert_eq!(mirror.contents["{tag}a"], ["2"]);
    }
    (live.changes, absent.stream) = (0, None);
    for _ in 0..2 * COLLECTION_MS / 1_000 {
        // Collection waits for a sync, which in this world only a write causes.
        cluster.put(1, "of-another-table", "1", All);
        live.take(cluster, usize::MAX, 1_000).unwrap();
    }
    assert_eq!(live.contents["{tag}a"], ["1"]);
    assert_eq!((live.changes, watched.entries("{tag}a")), (1, 3));
    absent.connect(cluster, 3).unwrap();
    absent.keys(cluster);
    assert_eq!(absent.contents, live.contents);
}
