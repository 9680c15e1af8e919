//! Loss and partial expiry, which change what readers get without a write.

use meridian_types::{OnMergeFault, TableEdit, TableMerge};

use super::*;

fn change_table(cluster: &Cluster, change: TableChange) {
    let change = ChangeTable { name: table(), change, if_exists: false, force: false };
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

/// Has node 1 deliver a write that no other node has, and ends the stream before a checkpoint.
fn deliver_unreplicated(watched: &Watched) -> Mirror {
    let (cluster, mut mirror) = (&watched.cluster, Mirror::of_table(&watched.cluster, 1));
    *cluster.world.island.lock() = [NodeId(1)].into();
    watched.write((1, ConsistencyLevel::One), "last", Some("1")).unwrap();
    mirror.take(cluster, 1, 1_000).unwrap();
    assert!(mirror.contents.contains_key("last"));
    mirror.stream = None;
    mirror
}

#[test]
fn a_cursor_expires_if_a_power_loss_may_have_undone_a_later_change() {
    for policy in [ConflictPolicy::Lww, ConflictPolicy::Typed] {
        let mut watched = Watched::of(1, 1, policy);
        watched.cluster.sync = SyncPolicy::default();
        watched.restart_all();
        let mut mirror = deliver_unreplicated(&watched);
        watched.cluster.cut(NodeId(1), 99);
        watched.cluster.world.pass(5_000);
        assert!(has_expired(&mut mirror, &watched.cluster, 1));
    }
}

#[test]
fn a_rebuilt_replica_expires_only_the_cursors_that_followed_it() {
    let mut watched = Watched::of(3, 3, ConflictPolicy::Lww);
    let mut other = Mirror::of_table(&watched.cluster, 2);
    watched.set("a", "1");
    assert_eq!(other.keys(&watched.cluster), ["a"]);
    other.stream = None;
    let mut follower = deliver_unreplicated(&watched);
    watched.cluster.stop(NodeId(1));
    watched.cluster.disks.insert(NodeId(1), Default::default());
    watched.cluster.world.pass(1_000);
    watched.cluster.start(NodeId(1), 99);
    watched.cluster.world.island.lock().clear();
    watched.cluster.world.pass(COLLECTION_MS);
    watched.set("b", "1");
    other.connect(&watched.cluster, 1).unwrap();
    assert_eq!(other.keys(&watched.cluster), ["a", "b"]);
    assert!(has_expired(&mut follower, &watched.cluster, 3));
}

#[test]
fn a_cursor_expires_if_the_node_that_it_followed_is_gone() {
    let mut watched = Watched::of(4, 3, ConflictPolicy::Lww);
    let [mut absent, mut live] = [4, 4].map(|node| Mirror::of_table(&watched.cluster, node));
    absent.stream = None;
    watched.cluster.leave(1, NodeId(4));
    assert_eq!(watched.cluster.settle(1).len(), 3);
    live.keys(&watched.cluster);
    live.keys(&watched.cluster);
    live.stream = None;
    watched.cluster.stop(NodeId(4));
    watched.cluster.world.pass(20_000);
    assert!(has_expired(&mut absent, &watched.cluster, 1));
    assert!(!has_expired(&mut live, &watched.cluster, 1));
}

/// Resumes on a node for a while.
fn has_expired(mirror: &mut Mirror, cluster: &Cluster, node: u32) -> bool {
    let result =
        mirror.connect(cluster, node).and_then(|()| mirror.take(cluster, usize::MAX, 2_000));
    mirror.stream = None;
    result.inspect_err(|error| assert!(error.is_cursor_expired(), "{error}")).is_err()
}

#[test]
fn only_an_equal_version_of_an_embedded_function_keeps_cursors_across_a_restart() {
    let mut watched = Watched::of(3, 3, ConflictPolicy::Siblings);
    let merge = TableMerge { function: "joined".to_owned(), on_fault: OnMergeFault::Siblings };
    change_table(&watched.cluster, TableChange::Alter(vec![TableEdit::Merge(Some(merge))]));
    watched.cluster.world.pass(1_000);
    let restarts = [None, Some("1"), Some("1"), Some("2"), None].map(|version| {
        let mut mirror = Mirror::of_table(&watched.cluster, 1);
        assert!(!has_expired(&mut mirror, &watched.cluster, 2));
        let none = OwnFunctions::default();
        watched.cluster.functions = match version {
            Some(version) => none.with_versioned("joined", version, Strength::Resolver, joined),
            None => none.with("joined", Strength::Resolver, joined),
        };
        watched.restart_all();
        has_expired(&mut mirror, &watched.cluster, 3)
    });
    assert_eq!(restarts, [true, true, false, true, true]);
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
