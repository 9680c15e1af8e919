//! The WAL buffer follows the memory that a database is given.

use std::sync::{Arc, LazyLock};

use meridian_lsm::{Db, DbOptions, TreeConfig, Workers, WriteBatch};
use meridian_vfs::{Fault, FaultFs, FaultRule, Op, StdFs};

/// A stalled write continues as soon as any writer has to wait.
static DISK: LazyLock<FaultFs> = LazyLock::new(|| {
    FaultFs::new(Arc::new(StdFs::with(|wait| {
        DISK.heal();
        wait();
    })))
});

#[test]
fn writers_wait_for_a_stalled_wal_at_an_eighth_of_the_memtables() {
    let dir = tempfile::tempdir().unwrap();
    let options = DbOptions { memtable_total_bytes: 64 << 20, ..DbOptions::default() };
    let trees = vec![TreeConfig::new("t")];
    let (db, _) = Db::open(Arc::new(DISK.clone()), dir.path(), options, trees).unwrap();
    let (_workers, tree) = (Workers::start(&db, 1).unwrap(), db.tree("t").unwrap());
    let put = |key: u8| {
        let mut batch = WriteBatch::new();
        batch.put(&tree, [key], vec![key; 1 << 20]);
        db.write(batch).unwrap();
        db.stats().wal.buffered_bytes >> 20
    };
    let path = ".log".to_owned();
    DISK.inject(FaultRule { op: Op::Append, path, nth: 1, sticky: true, fault: Fault::Stall });
    put(0);
    DISK.until_stalled();
    let most_mib = (1..=12).map(put).max();
    DISK.heal();
    assert_eq!(most_mib, Some(8));
}
