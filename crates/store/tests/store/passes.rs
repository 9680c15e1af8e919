//! Background work reads about as much beside ten times the data.

use meridian_crdt::typed::Operation;
use meridian_store::{Promise, SyncPolicy, VnodeKind};
use meridian_topology::Gate;
use meridian_types::{Epoch, RingPosition, VnodeId};
use meridian_vfs::{CrashChoice, FaultFs, Op};

use super::forgetting::at;
use super::pulls::keyspace;
use super::typed::{run, typed};
use super::*;

const LWW: &str = "ks.lww";
const HOUR_MS: u64 = 3_600_000;

/// A node whose reads from disk are counted. It compacts nothing by itself.
struct Counted {
    node: Node,
    disk: FaultFs,
}

impl Counted {
    fn new() -> Self {
        Self::on(MemFs::new(), MemMetadata::new())
    }

    fn on(fs: MemFs, metadata: MemMetadata) -> Self {
        let disk = FaultFs::new(Arc::new(fs.clone()));
        let options =
            StoreOptions { memtable_bytes: 8 << 20, total_memtable_bytes: 32 << 20, ..options() };
        let (files, facts) = (Arc::new(disk.clone()), Arc::new(metadata.clone()));
        let (store, opened) =
            Store::open(files, Path::new(DIR), facts, identity(1), options, Incarnation(1), NOW)
                .unwrap();
        store.join_catalog(&catalog()).unwrap();
        Self { node: Node { number: 1, fs, metadata, store, opened }, disk }
    }

    /// Flushes, and starts again with cold caches after a power cut.
    fn crashed(self) -> Self {
        self.node.store.flush().unwrap();
        let disk = self.node.fs.crash_clone(CrashChoice::LoseUnsynced);
        Self::on(disk, self.node.metadata.crash_clone())
    }

    fn reads(&self, work: impl FnOnce(&Node)) -> u64 {
        let before = self.disk.calls(Op::Read);
        work(&self.node);
        self.disk.calls(Op::Read) - before
    }
}

#[track_caller]
fn assert_level(rows: usize, reads: impl Fn(usize) -> u64) {
    let [small, large] = [rows, 10 * rows].map(reads);
    assert!(large <= 2 * small, "{small} reads, and {large} with ten times the data");
}

/// JSON of about 500 bytes, of which the index has the number.
fn value(number: usize) -> String {
    format!(r#"{{"f":{number}{:500}}}"#, "")
}

/// Runs a whole pass over the lists of collected keys and discarded writes.
pub(super) fn trim(store: &Store, now: Millis) {
    let mut from = store.trim_collected_keys(None, now).unwrap();
    while from.is_some() {
        from = store.trim_collected_keys(from, now).unwrap();
    }
}

#[test]
fn a_vnode_that_has_moved_away_is_dropped_by_range() {
    let (gone, stays) = (VnodeId(0), VnodeId(1));
    assert_level(100, |rows| {
        let counted = Counted::new();
        let node = &counted.node;
        let tables = [table(LWW), table("ks.siblings"), typed(node).id];
        let fill = |vnode, rows| {
            let keys = (0..).map(|n: u32| n.to_string());
            for key in keys.filter(|key| node.row(LWW, key).vnode == vnode).take(rows) {
                for name in [LWW, "ks.siblings"] {
                    node.put(name, &key, &value(0), WriteContext::WhatIsHere);
                }
                run(node, &key, Operation::Insert(value(rows).into()));
            }
        };
        // A stream or a compaction leaves SSTables inside a vnode, and a flush one across vnodes.
        fill(gone, rows);
        node.store.flush().unwrap();
        [gone, stays].into_iter().for_each(|vnode| fill(vnode, 10));
        let counted = counted.crashed();
        let written = counted.node.store.latest().seqno();
        let reads = counted.reads(|node| node.store.drop_vnode(keyspace(), gone).unwrap());
        assert!(counted.node.store.latest().seqno() - written < 100, "rows were deleted singly");
        let store = counted.crashed().node.store;
        for table in tables {
            assert_eq!(store.page(table, None, u64::MAX, 10_000, b"").unwrap().rows.len(), 10);
        }
        reads
    });
}

#[test]
fn a_drop_that_a_crash_interrupts_leaves_no_clock_without_its_rows() {
    let options = || StoreOptions { sync: SyncPolicy::Always, ..options() };
    let (node, vnode) =
        (Node::with(1, (MemFs::new(), MemMetadata::new()), options(), 1), VnodeId(0));
    let promise = |node: &Node, gate| {
        node.store.promise(keyspace(), vnode, Promise { gate, sound: false, record: &[] }).unwrap();
    };
    let keys = (0..).map(|n: u32| n.to_string()).filter(|key| node.row(LWW, key).vnode == vnode);
    for (n, key) in keys.take(20).enumerate() {
        node.put(LWW, &key, "v", WriteContext::None);
        // The first half is dropped with its SSTable, and the second row by row.
        if n == 9 {
            node.store.flush().unwrap();
        }
    }
    promise(&node, Gate::CLOSED);
    node.store.sync().unwrap();
    let cuts = Arc::new(parking_lot::Mutex::new(Vec::new()));
    let (taken, metadata) = (cuts.clone(), node.metadata.clone());
    node.fs.set_sync_hook(move |fs, _| {
        taken.lock().push((fs.crash_clone(CrashChoice::KeepEverything), metadata.crash_clone()));
    });
    node.store.drop_vnode(keyspace(), vnode).unwrap();
    node.fs.clear_sync_hook();
    // A page hides the rows that have lost their clock, but counts them as examined.
    let rows = |node: &Node| node.store.page(table(LWW), None, u64::MAX, 99, b"").unwrap().examined;
    let mut interrupted = 0;
    for disks in std::mem::take(&mut *cuts.lock()) {
        let node = Node::with(1, disks, options(), 9);
        if !node.store.clock(keyspace(), vnode).is_empty() {
            assert_eq!(rows(&node), 20);
            continue;
        }
        if rows(&node) > 0 {
            interrupted += 1;
            assert_eq!(node.store.promises(keyspace()).unwrap().len(), 1, "the drop is repeated");
        }
        promise(&node, Gate { fence: Epoch(2), complete: Epoch(0) });
        assert_eq!((rows(&node), node.store.state(keyspace(), vnode).kind), (0, VnodeKind::Fresh));
    }
    assert!(interrupted > 0);
}

#[test]
fn a_pull_that_began_before_a_drop_gets_every_row() {
    let (node, vnode) = (Node::new(1), VnodeId(0));
    let keys = (0..40).map(|n| n.to_string()).filter(|key| node.row(LWW, key).vnode == vnode);
    let written = Vec::from_iter(keys.map(|key| node.put(LWW, &key, "v", WriteContext::None)));
    node.store.flush().unwrap();
    let nothing = meridian_crdt::VnodeClock::default();
    let mut source = node.store.pull_source((keyspace(), vnode), &nothing, true).unwrap();
    node.store.drop_vnode(keyspace(), vnode).unwrap();
    let page = node.store.page_of(&mut source, &nothing, (None, &[]), 1 << 20).unwrap();
    assert_eq!(page.rows.len(), written.len());
}

#[test]
fn neither_a_restart_nor_a_write_has_a_whole_index_checked() {
    let settle = |node: &Node| {
        (0..30).for_each(|_| _ = node.store.maintain_index(table(LWW), "f").unwrap());
    };
    assert_level(200, |rows| {
        let counted = Counted::new();
        indexes::define(&counted.node, LWW, Some("f"));
        for n in 0..rows {
            counted.node.put(LWW, &n.to_string(), &value(n), WriteContext::None);
        }
        counted.crashed().reads(|node| {
            settle(node);
            node.put(LWW, "0", &value(1), WriteContext::None);
            settle(node);
        })
    });
}

#[test]
fn a_list_is_trimmed_when_it_has_aged_and_not_read_until_then() {
    assert_level(100, |rows| {
        let (counted, other) = (Counted::new(), Node::new(2));
        let (node, mut catalog) = (&counted.node, catalog());
        let set = [("keep_discarded".to_owned(), "1h".to_owned())].into();
        catalog.alter_table_settings(&LWW.parse().unwrap(), &set, &[], Version::default());
        [node, &other].iter().for_each(|it| _ = it.store.join_catalog(&catalog).unwrap());
        for key in (0..rows).map(|n| n.to_string()) {
            node.put(LWW, &key, &value(1), WriteContext::None);
            let concurrent = other.put(LWW, &key, &value(2), WriteContext::None);
            node.store.apply(&node.row(LWW, &key), &concurrent.delta, None, NOW).unwrap();
        }
        let first = RingPosition { token: 0, key: Bytes::new() };
        let has_any = || !node.store.discarded_after(table(LWW), &first, NOW).unwrap().0.is_empty();
        node.store.flush().unwrap();
        trim(&node.store, NOW);
        let minutes = (1..60).map(|minute| at(minute * 60_000));
        let reads = counted.reads(|node| minutes.for_each(|now| trim(&node.store, now)));
        assert!(has_any());
        trim(&node.store, at(HOUR_MS + 60_000));
        assert!(!has_any());
        reads
    });
}
