//! A request thread announces its long waits, so that the runtime can move its other tasks.

use std::sync::atomic::{AtomicUsize, Ordering};

use meridian_types::VnodeId;
use meridian_vfs::{Around, StdFs};

use super::*;

fn count(waits: &AtomicUsize, wait: &mut dyn FnMut()) {
    waits.fetch_add(1, Ordering::SeqCst);
    wait();
}

fn on_disk(around: Around) -> (tempfile::TempDir, Store) {
    let (dir, fs) = (tempfile::tempdir().unwrap(), Arc::new(StdFs::with(around)));
    let metadata = Arc::new(MemMetadata::new());
    let opened = Store::open(fs, dir.path(), metadata, identity(1), options(), Incarnation(1), NOW);
    let (store, _) = opened.unwrap();
    store.join_catalog(&catalog()).unwrap();
    (dir, store)
}

#[test]
fn a_wait_for_a_held_vnode_is_announced() {
    static WAITS: AtomicUsize = AtomicUsize::new(0);
    let (_dir, store) = on_disk(|wait| count(&WAITS, wait));
    let def = store.table(table("ks.lww")).unwrap();
    let before = WAITS.load(Ordering::SeqCst);
    assert!(store.clock(def.keyspace, VnodeId(0)).dots().is_empty());
    std::thread::scope(|scope| {
        let hold = |_: &mut meridian_store::SlotTransaction<'_>| {
            assert_eq!(WAITS.load(Ordering::SeqCst), before, "a free lock is no wait");
            scope.spawn(|| store.clock(def.keyspace, VnodeId(0)));
            while WAITS.load(Ordering::SeqCst) == before {
                std::thread::yield_now();
            }
        };
        store.with_slot((def.id, VnodeId(0)), None, NOW, hold).unwrap();
    });
}

#[test]
fn a_write_stall_is_announced() {
    static WAITS: AtomicUsize = AtomicUsize::new(0);
    let (_dir, store) = on_disk(|wait| count(&WAITS, wait));
    let row = store.row_key(&store.table(table("ks.lww")).unwrap(), "k".into());
    // The store has no worker, so its memtables pile up.
    while store.stats().engine.stops == 0 {
        let before = WAITS.load(Ordering::SeqCst);
        store.mint(&row, write(&"v".repeat(70_000), WriteContext::None), NOW).unwrap();
        assert_eq!(WAITS.load(Ordering::SeqCst) > before, store.stats().engine.stops > 0);
    }
}
