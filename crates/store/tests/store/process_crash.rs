//! When a restart may trust the WAL that a killed process left.

use meridian_store::LogMode;
use meridian_vfs::{CrashChoice, Fs};

use super::*;

/// Restarts on `fs`, on the machine that `node` ran on.
fn restart_on(fs: MemFs, node: &Node) -> Node {
    let slot = |fs: &MemFs| fs.volatile_slot(Path::new(DIR)).unwrap();
    slot(&fs).store(slot(&node.fs).load().unwrap());
    Node::on(1, fs, node.metadata.crash_clone(), node.opened.incarnation.0 + 1)
}

fn kill_and_restart(node: &Node) -> Node {
    restart_on(node.fs.crash_clone(CrashChoice::KeepEverything), node)
}

fn put(node: &Node, key: &str) {
    let minted = node.put("ks.lww", key, "v", WriteContext::None);
    node.store.wait(&minted.commit).unwrap();
}

#[test]
fn repeated_kills_lose_nothing_and_the_store_knows_it() {
    let mut node = Node::new(1);
    for key in ["a", "b", "c"] {
        put(&node, key);
        node = kill_and_restart(&kill_and_restart(&node));
        assert!(!node.opened.clean && node.opened.new_incarnation && !node.opened.tail_lost);
        assert_eq!(values(&node.read("ks.lww", key)), ["v"]);
    }
}

#[test]
fn an_older_copy_or_a_dropped_page_cache_is_suspect() {
    let node = Node::new(1);
    put(&node, "a");
    let copy = node.fs.crash_clone(CrashChoice::KeepEverything);
    put(&node, "b");
    for fs in [copy, node.fs.crash_clone(CrashChoice::LoseUnsynced)] {
        let restarted = restart_on(fs, &node);
        assert!(restarted.read("ks.lww", "b").is_empty() && restarted.opened.tail_lost);
    }
}

#[test]
fn the_mark_of_a_later_start_does_not_vouch_for_an_older_copy() {
    let first = Node::new(1);
    put(&first, "a");
    let second = kill_and_restart(&first);
    let copy = first.fs.crash_clone(CrashChoice::KeepEverything);
    let slot = |fs: &MemFs| fs.volatile_slot(Path::new(DIR)).unwrap();
    let [later_start, _] = slot(&second.fs).load().unwrap();
    slot(&copy).store([later_start, 1]);
    assert!(Node::on(1, copy, first.metadata.crash_clone(), 9).opened.tail_lost);
}

#[test]
fn a_full_disk_serves_reads_and_a_crash_that_loses_their_rows_is_suspect() {
    let options = StoreOptions { log: LogMode::Driven, ..options() };
    let node = Node::with(1, (MemFs::new(), MemMetadata::new()), options, 1);
    let driver = node.store.log_driver().unwrap();
    put(&node, "a");
    node.fs.set_quota(Some(node.fs.used()));
    let large = "x".repeat(200_000);
    let refused = node.put("ks.lww", "large", &large, WriteContext::None);
    assert!(driver.write().is_err() && node.store.wait(&refused.commit).is_err());
    node.fs.set_quota(None);
    assert!(!kill_and_restart(&node).opened.tail_lost, "no reader has seen the write");

    let read = node.store.read_with_commit(&node.row("ks.lww", "large")).unwrap();
    assert!(node.store.is_settled(&read.commit) && node.store.is_settled(&node.store.latest()));
    assert!(kill_and_restart(&node).opened.tail_lost);
}
