//! What a replica's room adds to the storage engine: `cargo bench -p meridian-store`.
//!
//! One thread, 100-byte values, files in a temporary directory, the log synced every 100 ms. Each
//! figure stands beside what the engine alone takes for as many bytes.
#![allow(clippy::disallowed_methods, reason = "a benchmark reads the clock")]
#![allow(clippy::print_stdout, reason = "a benchmark prints its figures")]
#![allow(clippy::unwrap_used, reason = "a benchmark that cannot go on has failed")]

mod common;
#[path = "../tests/store/typed_key.rs"]
mod typed_key;

use std::collections::BTreeMap;
use std::hint::black_box;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use meridian_crdt::typed::Operation;
use meridian_crdt::{Actor, Context, Delta, Dot, Entry};
use meridian_lsm::{Db, DbOptions, TreeConfig, Workers, WriteBatch};
use meridian_store::{LocalWrite, Store, WriteContext};
use meridian_types::{Hlc, Incarnation, NodeId, RowKey, TableDef, WriteId};
use meridian_vfs::StdFs;

use common::{NOW, catalog, open};
use typed_key::TypedKey;

const WRITES: u32 = 500_000;
const KEYS: u32 = 100_000;
const HOT: u32 = 1000;

/// Prints nanoseconds of the wall clock, and, where the system counts them, of this thread on a
/// processor: on a machine that is shared only the second figure means anything.
fn measure(what: &str, times: u32, mut work: impl FnMut(u32)) {
    let (start, on_cpu) = (Instant::now(), on_cpu());
    for n in 0..times {
        work(n);
    }
    let each = |nanos: f64| nanos / f64::from(times);
    let wall = each(start.elapsed().as_secs_f64() * 1e9);
    let cpu = self::on_cpu().zip(on_cpu).map(|(after, before)| each(after - before));
    println!("{what:52} {wall:8.0} ns, on the processor {:8.0} ns", cpu.unwrap_or(f64::NAN));
}

/// Nanoseconds that this thread ran.
fn on_cpu() -> Option<f64> {
    let stat = std::fs::read_to_string("/proc/thread-self/schedstat").ok()?;
    stat.split(' ').next()?.parse().ok()
}

fn key(n: u32) -> String {
    format!("key:{n:012}")
}

fn value() -> Bytes {
    Bytes::from_static(&[b'x'; 100])
}

fn engine_alone(dir: &Path) {
    let trees = vec![TreeConfig::new("rows"), TreeConfig::new("clocks")];
    let (db, _) = Db::open(Arc::new(StdFs::new()), dir, DbOptions::default(), trees).unwrap();
    let workers = Workers::start(&db, 2).unwrap();
    let (rows, clocks) = (db.tree("rows").unwrap(), db.tree("clocks").unwrap());
    let stored = |n: u32| {
        let mut stored = u64::from(n).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes().to_vec();
        stored.extend_from_slice(key(n).as_bytes());
        stored
    };
    measure("engine: put of row and dot, keys at random", WRITES, |n| {
        let mut batch = WriteBatch::with_capacity(256);
        batch.put(&rows, stored(n % KEYS), [b'x'; 122]);
        batch.put(&clocks, u64::from(n % 4096).to_be_bytes(), [1; 18]);
        db.write(batch).unwrap();
    });
    measure("engine: get of a hot key at a snapshot", WRITES, |n| {
        let snapshot = db.snapshot();
        black_box(rows.get(&stored(n % HOT), &snapshot).unwrap());
    });
    drop(workers);
    db.close().unwrap();
}

fn row(store: &Store, table: &TableDef, n: u32) -> RowKey {
    store.row_key(table, key(n).into())
}

fn lww(store: &Store, table: &TableDef) {
    measure("mint, lww, keys at random", WRITES, |n| {
        let write = LocalWrite { value: Some(value()), ..LocalWrite::default() };
        black_box(store.mint(&row(store, table, n % KEYS), write, NOW).unwrap());
    });
    measure("mint, lww, with a write id", WRITES, |n| {
        let write_id =
            Some(WriteId::from_bytes((u128::from(n) << 64 | u128::from(n)).to_be_bytes()));
        let write = LocalWrite { value: Some(value()), write_id, ..LocalWrite::default() };
        black_box(store.mint(&row(store, table, n % KEYS), write, NOW).unwrap());
    });
    let other = Actor { node: NodeId(2), incarnation: Incarnation(9) };
    let mut counters = BTreeMap::new();
    measure("apply, lww, keys at random", WRITES, |n| {
        let row = row(store, table, n % KEYS);
        let counter = counters.entry(row.vnode).or_insert(0);
        *counter += 1;
        let entry = Entry {
            dot: Dot::new(other, *counter),
            stamp: Hlc::new(NOW.plus(u64::from(n)), 0),
            expires: None,
            value: Some(value()),
        };
        let delta = Delta { entry, context: Context::default() };
        black_box(store.apply(&row, &delta, None, NOW.plus(u64::from(n))).unwrap());
    });
    measure("read, lww, hot", WRITES, |n| {
        black_box(store.read(&row(store, table, n % HOT)).unwrap());
    });
    measure("mint, lww, one key", WRITES, |_| {
        let write = LocalWrite { value: Some(value()), ..LocalWrite::default() };
        black_box(store.mint(&row(store, table, 0), write, NOW).unwrap());
    });
    measure("read, lww, the one key", WRITES, |_| {
        black_box(store.read(&row(store, table, 0)).unwrap());
    });
}

fn siblings(store: &Store, table: &TableDef) {
    measure("mint, siblings, without a context, new keys", KEYS, |n| {
        let write = LocalWrite { value: Some(value()), ..LocalWrite::default() };
        black_box(store.mint(&row(store, table, n), write, NOW).unwrap());
    });
    measure("read and mint with its context, siblings", WRITES, |n| {
        let row = row(store, table, n % KEYS);
        let version = store.read(&row).unwrap();
        let context = WriteContext::Seen(version.row.reader_context(&version.clock));
        let write = LocalWrite { value: Some(value()), context, ..LocalWrite::default() };
        black_box(store.mint(&row, write, NOW).unwrap());
    });
    measure("read, siblings, hot", WRITES, |n| {
        black_box(store.read(&row(store, table, n % HOT)).unwrap());
    });
}

/// An element costs what it costs, however many there are.
fn typed(store: &Store, table: &TableDef) {
    let operate = |key: &str, operation: Operation| {
        let key = TypedKey { store, table, name: key.as_bytes(), now: NOW };
        black_box(key.write(None, &operation).unwrap());
    };
    let add = |set: &str, n: u32| operate(set, Operation::Insert(key(n).into()));
    measure("add to a set that grows to a million", 1_000_000, |n| {
        add("large", n.wrapping_mul(2_654_435_761));
    });
    (0..10 * HOT).for_each(|n| add(&format!("small {}", n % HOT), n));
    for _ in 0..2 {
        measure("add to one of a million", KEYS, |n| add("large", n.wrapping_mul(40_503)));
        measure("add to one of ten", HOT, |n| add(&format!("small {n}"), n));
    }
    measure("delete a set of a million", 1, |_| operate("large", Operation::Clear));
}

fn main() {
    let dir = tempfile::tempdir().unwrap();
    engine_alone(&dir.path().join("engine"));
    let store = open(&dir.path().join("store"), 12);
    measure("row_key: the token of a key", WRITES, {
        let table = store.table(table_id("ks.lww")).unwrap();
        let store = store.clone();
        move |n| {
            black_box(row(&store, &table, n));
        }
    });
    lww(&store, &store.table(table_id("ks.lww")).unwrap());
    siblings(&store, &store.table(table_id("ks.siblings")).unwrap());
    typed(&store, &store.table(table_id("ks.typed")).unwrap());
    store.close().unwrap();
}

fn table_id(name: &str) -> meridian_types::TableId {
    catalog().table(&name.parse().unwrap()).unwrap().id
}
