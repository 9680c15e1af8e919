//! Collection follows the due index: it finds all garbage, and reads nothing else.

use meridian_crdt::typed::Operation;
use meridian_crdt::typed::items::{Deleted, Position, RangeTombstone, SortRange, TrimLog};
use meridian_crdt::{Actor, Dot, Renewal};
use meridian_lsm::{Db, DbOptions};
use meridian_store::{Collecting, DueEntries, FullPull, Reclaiming};
use meridian_types::{OnMergeFault, RowName, TableMerge, Verdict, VnodeId};
use meridian_vfs::{CrashChoice, FaultFs, Op};

use super::forgetting::{LWW, SIBLINGS, at};
use super::pulls::{keyspace, pull};
use super::streams::{stream_pages, take_over};
use super::typed::{bytes, run, shown, typed};
use super::typed_key::TypedKey;
use super::*;

const MERGED: &str = "ks.merged";
const TYPED: &str = "ks.typed";
const HOUR_MS: u64 = 3_600_000;

/// The only replica of tables of all policies, on a disk that counts reads.
struct Sole {
    node: Node,
    disk: FaultFs,
    now: Millis,
}

impl Sole {
    fn new() -> Self {
        let sole = Self::on(MemFs::new(), MemMetadata::new(), NOW);
        Self { node: sole.node.proven(keyspace()), ..sole }
    }

    fn on(fs: MemFs, metadata: MemMetadata, now: Millis) -> Self {
        let disk = FaultFs::new(Arc::new(fs.clone()));
        let options =
            StoreOptions { memtable_bytes: 4 << 20, total_memtable_bytes: 32 << 20, ..options() };
        let (files, facts) = (Arc::new(disk.clone()), Arc::new(metadata.clone()));
        let (store, opened) =
            Store::open(files, Path::new(DIR), facts, identity(1), options, Incarnation(1), now)
                .unwrap();
        let node = Node { number: 1, fs, metadata, store, opened };
        typed(&node);
        let mut catalog = Catalog::clone(&node.store.catalog());
        if catalog.table(&MERGED.parse().unwrap()).is_none() {
            let merge =
                TableMerge { function: "max".to_owned(), on_fault: OnMergeFault::default() };
            let options = TableOptions { merge: Some(merge), ..TableOptions::default() };
            let version = Version { stamp: Hlc(3), node: NodeId(1) };
            catalog.create_table(&MERGED.parse().unwrap(), options, version).unwrap();
            node.store.join_catalog(&catalog).unwrap();
        }
        Self { node, disk, now }
    }

    /// Starts with cold caches after a power cut.
    fn restarted(self) -> Self {
        self.node.store.flush().unwrap();
        self.node.store.sync().unwrap();
        let fs = self.node.fs.crash_clone(CrashChoice::LoseUnsynced);
        Self::on(fs, self.node.metadata.crash_clone(), self.now)
    }

    /// The same, and retires the incarnation before.
    fn crashed(self) -> Self {
        let sole = self.restarted();
        sole.retire();
        sole
    }

    fn retire(&self) {
        let (store, vnodes) = (&self.node.store, self.vnodes());
        store.fence(keyspace(), &vnodes, store.ended_lives(), 1).unwrap();
        store.end_round(keyspace(), &vnodes, store.ended_lives(), 1, Verdict::Close).unwrap();
    }

    fn vnodes(&self) -> Vec<VnodeId> {
        self.node.store.vnode_count().vnodes().collect()
    }

    fn def(&self, table: &str) -> TableDef {
        self.node.store.catalog().table(&table.parse().unwrap()).unwrap().clone()
    }

    fn row(&self, table: &str, key: &str) -> RowKey {
        self.node.store.row_key(&self.def(table), bytes(key))
    }

    fn item(&self, partition: &str, position: Position<'_>) -> RowKey {
        let name = RowName::join(partition.as_bytes(), &position.encoded());
        self.node.store.row_key(&self.def(TYPED), name)
    }

    fn write(&self, row: &RowKey, value: Option<Bytes>, ttl_ms: Option<u64>) {
        let (expires, context) = (ttl_ms.map(|ms| self.now.plus(ms)), WriteContext::WhatIsHere);
        let write = LocalWrite { value, expires, context, ..LocalWrite::default() };
        self.node.store.mint(row, write, self.now).unwrap();
    }

    fn touch(&self, row: &RowKey, ttl_ms: Option<u64>) {
        let (stored, until) = (self.stored(row), ttl_ms.map(|ms| self.now.plus(ms)));
        let Some((renewal, replaced)) = Renewal::of(&stored, self.now, until) else { return };
        let write = LocalWrite {
            value: Some(renewal.to_bytes()),
            expires: Some(Renewal::EXPIRES),
            context: WriteContext::Seen(replaced),
            ..LocalWrite::default()
        };
        self.node.store.mint(row, write, self.now).unwrap();
    }

    fn operate(&self, key: &str, field: Option<&str>, operation: Operation) {
        let (store, table) = (&self.node.store, &self.def(TYPED));
        let key = TypedKey { store, table, name: key.as_bytes(), now: self.now };
        key.write(field.map(bytes), &operation).unwrap();
    }

    fn stored(&self, row: &RowKey) -> Row {
        self.node.store.read(row).unwrap().row
    }

    /// The stored rows of a typed key, with its head.
    fn rows_of(&self, key: &str) -> usize {
        let page = self.node.store.key_page(&self.def(TYPED), key.as_bytes(), None, 1_000).unwrap();
        page.rows.len() + usize::from(!page.head.is_empty())
    }

    fn entries(&self, table: &str) -> DueEntries {
        self.node.store.due_entries(self.def(table).id).unwrap()
    }

    fn tend(&self) {
        while self.node.store.tend_due_index(self.now, 50).unwrap() {}
    }

    /// Lets time pass, and runs a pass in small parts on each due vnode. Returns the visited rows.
    fn pass(&mut self, ms: u64) -> u64 {
        self.now = self.now.plus(ms);
        self.node.store.sync().unwrap();
        let (store, mut visited) = (&self.node.store, 0);
        for (keyspace, vnode) in store.due_vnodes(None, 100, self.now) {
            let mut part = Collecting {
                keyspace,
                vnode,
                others: &[],
                layout: 1,
                parted: &[],
                after: None,
                rows: 7,
                max_skew_ms: 100,
                now: self.now,
            };
            let reclaiming = Reclaiming { reports: &[], rewrites: true, pending_since: self.now };
            loop {
                let done = store.reclaim(&part, reclaiming).unwrap();
                (visited, part.after) = (visited + done.visited, done.collected.next);
                if part.after.is_none() {
                    break;
                }
            }
        }
        visited
    }

    /// Runs passes until no vnode is due, and returns the visited rows.
    fn collect(&mut self) -> u64 {
        let mut visited = 0;
        for _ in 0..20 {
            self.tend();
            visited += self.pass(1_000);
            if self.node.store.due_vnodes(None, 1, self.now.plus(3_000)).is_empty() {
                return visited;
            }
        }
        panic!("something waits for ever: {:?}", [LWW, SIBLINGS, TYPED].map(|it| self.entries(it)));
    }
}

fn item(name: &str) -> Position<'_> {
    Position::Item(ConflictPolicy::Lww, name.as_bytes())
}

/// Live rows of 1 KiB, a third of them with a TTL of days. The typed table gets strings, a set with
/// a TTL, and the items of one partition.
fn fill(sole: &Sole, table: &str, rows: u64) {
    for n in 0..rows {
        let noise = |at: u64| (n << 7 | at).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes();
        let (key, value) = (format!("live{n}"), Bytes::from_iter((0..128).flat_map(noise)));
        let ttl_ms = (n % 3 == 0).then_some(100 * HOUR_MS + n * 1_000);
        match n % 3 {
            _ if table != TYPED => sole.write(&sole.row(table, &key), Some(value), ttl_ms),
            0 => sole.write(&sole.item("series", item(&key)), Some(value), ttl_ms),
            1 => sole.operate(&key, None, Operation::Set(value)),
            _ => sole.operate("large", None, Operation::Insert(value.slice(..500))),
        }
    }
}

/// Leaves garbage of every kind, and returns a count of what is left of it.
fn litter(sole: &Sole, table: &'static str) -> impl Fn(&Sole) -> usize + use<> {
    let (keys, value) = (Vec::from_iter((0..20).map(|n| format!("dead{n}"))), || Some(bytes("v")));
    let row = move |sole: &Sole, key: &str| match table {
        TYPED => sole.item("series", item(key)),
        _ => sole.row(table, key),
    };
    for (n, key) in keys.iter().enumerate() {
        sole.write(&row(sole, key), value(), (n % 4 == 0).then_some(1_000));
        match n % 4 {
            1 => sole.touch(&row(sole, key), Some(1_000)),
            2 if table == TYPED => {}
            2 | 3 => sole.write(&row(sole, key), None, None),
            _ => {}
        }
        if table == TYPED {
            sole.operate("cleared", None, Operation::Insert(bytes(key)));
            sole.operate("expired", Some(key), Operation::Add(1));
            sole.operate(key, None, Operation::Add(1));
            sole.operate(key, None, Operation::Delete);
        }
    }
    if table == TYPED {
        sole.operate("cleared", None, Operation::Clear);
        sole.operate("expired", None, Operation::Expire(Some(sole.now.plus(1_000))));
        sole.operate("large", None, Operation::Expire(Some(sole.now.plus(100 * HOUR_MS))));
        let (first, mut deleted) = (sole.item("series", Position::Deleted), Deleted::default());
        let range = SortRange { start: bytes("dead"), end: Some(bytes("deae")) };
        let cleared = sole.node.store.clock(keyspace(), first.vnode).dots().clone();
        deleted.add(RangeTombstone { range, cleared, swept: None });
        sole.write(&first, TrimLog::default().into_value(&deleted), None);
    }
    move |sole: &Sole| {
        let rows = keys.iter().filter(|key| !sole.stored(&row(sole, key)).is_empty()).count();
        let typed = keys.iter().map(String::as_str).chain(["cleared", "expired"]);
        rows + typed.map(|key| sole.rows_of(key)).sum::<usize>()
    }
}

#[test]
fn collection_after_a_crash_reads_as_much_beside_ten_times_the_data() {
    for table in [LWW, SIBLINGS, MERGED, TYPED] {
        let [small, large] = [150, 1_500].map(|rows| {
            let sole = Sole::new();
            fill(&sole, table, rows);
            sole.node.store.flush().unwrap();
            sole.node.store.compact(sole.def(table).id).unwrap();
            let left = litter(&sole, table);
            assert!(left(&sole) >= 20);
            let mut sole = sole.crashed();
            let before = sole.disk.calls(Op::Read);
            let visited = sole.collect();
            let reads = sole.disk.calls(Op::Read) - before;
            assert_eq!((left(&sole), sole.entries(table).others), (0, 0), "{table}");
            assert!(sole.entries(table).deadlines >= rows / 3, "{table}: live rows keep theirs");
            (reads, visited)
        });
        assert!(large.0 <= 2 * small.0 && large.1 <= 2 * small.1, "{table}: {small:?}, {large:?}");
    }
}

#[test]
fn lww_garbage_stays_unread_until_the_crashed_incarnation_is_retired() {
    let sole = Sole::new();
    let left = litter(&sole, LWW);
    let mut sole = sole.restarted();
    // The first passes turn windows of deadlines into seconds.
    (0..3).for_each(|_| _ = sole.pass(1_000));
    assert_eq!((sole.pass(1_000), left(&sole)), (0, 20));
    assert!(!sole.node.store.backlog(sole.now).is_empty());
    sole.retire();
    sole.collect();
    assert_eq!(left(&sole), 0);
}

#[test]
fn an_unread_tombstone_from_before_a_crash_counts_as_backlog() {
    let sole = Sole::new();
    sole.write(&sole.row(LWW, "gone"), None, None);
    let mut sole = sole.restarted();
    (0..3).for_each(|_| _ = sole.pass(1_000));
    assert_eq!(sole.node.store.backlog(sole.now).len(), 1);
}

#[test]
fn a_plain_put_adds_no_entry_and_renewals_share_a_few() {
    for table in [LWW, SIBLINGS] {
        let mut sole = Sole::new();
        let row = sole.row(table, "k");
        (0..3).for_each(|_| sole.write(&row, Some(bytes("v")), None));
        sole.operate("k", None, Operation::Set(bytes("v")));
        sole.operate("n", None, Operation::Add(1));
        assert_eq!([table, TYPED].map(|it| sole.entries(it)), [DueEntries::default(); 2]);
        // No pass runs, as if a replica were down.
        for (ttl_ms, step_ms, most) in [(HOUR_MS, 30_000, 9), (10_000, 3_000, 60)] {
            for n in 0..300 {
                match n % 2 {
                    0 => sole.write(&row, Some(bytes("v")), Some(ttl_ms)),
                    _ => sole.touch(&row, Some(ttl_ms)),
                }
                sole.now = sole.now.plus(step_ms);
                sole.tend();
                assert!(
                    sole.entries(table).deadlines <= most,
                    "{table}: {:?}",
                    sole.entries(table)
                );
            }
        }
        sole.write(&row, Some(bytes("v")), Some(HOUR_MS));
        sole.pass(HOUR_MS - 30_000);
        sole.collect();
        assert_eq!(sole.stored(&row).visible(sole.now).count(), 1);
        sole.pass(30_000);
        sole.collect();
        assert!(sole.stored(&row).is_empty(), "{table}: a long TTL is collected on time");
        assert_eq!(sole.entries(table), DueEntries::default());
    }
}

#[test]
fn a_counter_is_folded_once_its_incarnations_are_retired() {
    let mut sole = Sole::new();
    let row = typed::row(&sole.node, "n", &Operation::Add(1));
    let mut sizes = Vec::new();
    for _ in 0..6 {
        sole.operate("n", None, Operation::Add(1));
        sole = sole.crashed();
        sole.collect();
        sizes.push(sole.stored(&row).entries()[0].value.as_ref().unwrap().len());
    }
    assert!(sizes[5] <= sizes[1], "{sizes:?}");
    assert_eq!((shown(&sole.node, "n", 9), sole.entries(TYPED).others), (vec!["6".into()], 0));
}

#[test]
fn data_without_an_index_gets_one_in_steps_that_survive_a_crash() {
    let sole = Sole::new();
    fill(&sole, TYPED, 90);
    let left = [LWW, TYPED].map(|table| litter(&sole, table));
    let Node { store, fs, metadata, .. } = sole.node;
    store.close().unwrap();
    let files = Arc::new(fs.clone());
    let (db, _) = Db::open(files, Path::new(DIR), DbOptions::default(), vec![]).unwrap();
    ["due1-rows", "due1-times"].iter().for_each(|tree| db.drop_tree(tree).unwrap());
    db.close().unwrap();

    let mut sole = Sole::on(fs, metadata, NOW);
    assert_eq!(sole.node.store.unindexed_tables(), 4);
    (0..3).for_each(|_| _ = sole.pass(1_000));
    sole.node.store.sync().unwrap();
    let reports = sole.node.store.sweep_reports(keyspace(), &sole.vnodes()).unwrap();
    assert!(reports.iter().all(|(_, report)| report.clock.is_empty()), "it has not seen the clear");
    sole.write(&sole.row(SIBLINGS, "new"), None, None);
    for crashes in 0.. {
        assert!(crashes < 10, "the build starts over");
        if !(0..4).all(|_| sole.node.store.tend_due_index(sole.now, 20).unwrap())
            || sole.node.store.unindexed_tables() == 0
        {
            break;
        }
        sole = sole.crashed();
    }
    sole.collect();
    assert!(left.iter().all(|left| left(&sole) == 0));
    assert!(sole.node.read(SIBLINGS, "new").is_empty());
    assert_eq!(sole.crashed().node.store.unindexed_tables(), 0);
}

#[test]
fn pulled_and_ingested_rows_are_indexed_and_a_dropped_vnode_or_table_leaves_no_entry() {
    let (from, pulled, streamed) = (Node::new(2), Node::new(1), Node::new(3));
    write_expiring(&from, LWW, "", 100, HOUR_MS);
    for node in [&from, &pulled, &streamed] {
        typed(node);
    }
    run(&from, "k", Operation::Insert(bytes("member")));
    run(&from, "k", Operation::Clear);
    pull(&pulled, &from);
    assert!(stream_pages(&streamed, &from, 1 << 20, || {}).finish_stream().unwrap());
    let entries = |node: &Node, id| node.store.due_entries(id).unwrap();
    assert_eq!([&pulled, &streamed].map(|node| entries(node, table(LWW)).deadlines), [100, 100]);
    assert!(entries(&pulled, typed(&pulled).id).others > 0);

    [0, 1].into_iter().for_each(|n| pulled.store.drop_vnode(keyspace(), VnodeId(n)).unwrap());
    let mut catalog = Catalog::clone(&streamed.store.catalog());
    assert!(catalog.drop_table(&LWW.parse().unwrap()));
    streamed.store.join_catalog(&catalog).unwrap();
    while streamed.store.tend_due_index(NOW, 30).unwrap() {}
    for (node, id) in [(&pulled, table(LWW)), (&pulled, typed(&pulled).id), (&streamed, table(LWW))]
    {
        assert_eq!(entries(node, id), DueEntries::default());
    }
}

/// Writes values of 1 KB with a TTL to the first vnode, which is the one that tests stream.
fn write_expiring(node: &Node, table: &str, names: &str, count: usize, ttl_ms: u64) {
    let rows = (0..).map(|n: u32| node.row(table, &format!("{names}{n}")));
    for row in rows.filter(|row| row.vnode == VnodeId(0)).take(count) {
        let value = write(&"v".repeat(1_000), WriteContext::None);
        node.store.mint(&row, LocalWrite { expires: Some(at(ttl_ms)), ..value }, NOW).unwrap();
    }
}

#[test]
fn a_deadline_returns_when_the_orphan_that_renewed_it_is_discarded() {
    let (from, to) = (Sole::new(), Node::new(2));
    let mut rows = (0..).map(|n: u32| from.row(SIBLINGS, &n.to_string()));
    let row = rows.find(|row| row.vnode == VnodeId(0)).unwrap();
    let value = LocalWrite { expires: Some(at(5_000)), ..write("v", WriteContext::None) };
    let minted = from.node.store.mint(&row, value, NOW).unwrap();
    from.touch(&row, None);
    write_expiring(&from.node, LWW, "other", 40, HOUR_MS);
    drop(stream_pages(&to, &from.node, 1 << 20, || {}));
    // A stream leaves orphans only in a row that was empty, so the value is confirmed afterwards.
    to.store.apply(&row, &minted.delta, None, NOW).unwrap();
    for minute in 1..=3 {
        while to.store.tend_due_index(at(minute * 60_000), 50).unwrap() {}
    }
    let deadlines = || to.store.due_entries(table(SIBLINGS)).unwrap().deadlines;
    assert_eq!(deadlines(), 0, "the renewal has removed the deadline");
    take_over(&to);
    assert_eq!((to.store.read(&row).unwrap().row.entries().len(), deadlines()), (1, 1));
}

#[test]
fn rows_that_a_stream_installs_before_it_is_cancelled_keep_their_deadlines() {
    let (from, to) = (Node::new(2), Sole::on(MemFs::new(), MemMetadata::new(), NOW));
    let (store, now) = (&to.node.store, at(2 * HOUR_MS));
    write_expiring(&to.node, LWW, "own", 1, HOUR_MS);
    write_expiring(&from, LWW, "streamed", 100, 2 * HOUR_MS);
    // The upkeep pauses within the vnode, and continues during the stream.
    assert!(store.tend_due_index(now, 1).unwrap());
    let pull = stream_pages(&to.node, &from, 1 << 20, || {});
    assert!(pull.finish_files().unwrap());
    store.flush().unwrap();
    let pull = Arc::new(parking_lot::Mutex::new(Some(pull)));
    let running = pull.clone();
    to.disk.make_cold(move || {
        let pull = running.lock().take();
        pull.iter().for_each(|pull| FullPull::install_together(vec![pull]).unwrap());
    });
    while store.tend_due_index(now, 500).unwrap() {}
    assert!(pull.lock().is_none(), "the stream ends while the upkeep reads its entries");
    assert_eq!(to.entries(LWW).deadlines, 101);
}

#[test]
fn a_masked_row_that_must_wait_for_a_fold_is_visited_again() {
    let mut sole = Sole::new();
    let (store, name) = (sole.node.store.clone(), "ks.typed_merged".parse().unwrap());
    let mut catalog = Catalog::clone(&store.catalog());
    let options = TableOptions { policy: ConflictPolicy::Typed, ..sole.def(MERGED).options };
    let version = Version { stamp: Hlc(4), node: NodeId(1) };
    let table = catalog.create_table(&name, options, version).unwrap().clone();
    store.join_catalog(&catalog).unwrap();
    let key = TypedKey { store: &store, table: &table, name: b"k", now: NOW };
    let operate = |operation| _ = key.write(None, &operation).unwrap();
    let insert = Operation::Insert(bytes("masked"));
    let row = store.row_key(&table, RowName::join(b"k", &insert.subkey(None).to_bytes()));
    operate(insert);
    let masked = sole.stored(&row);
    operate(Operation::Clear);
    operate(Operation::Insert(bytes("live")));
    sole.collect();
    assert!(sole.stored(&row).is_empty());
    // A repair brings the row back after its sweep, while a peer reports a write that is missing here.
    store.forge(&row, &masked).unwrap();
    store.sync().unwrap();
    let (peer, vnode) = (NodeId(2), row.vnode);
    let (_, mut report) = store.evidence(keyspace(), &[vnode], sole.now).unwrap().remove(0);
    report.clock.insert(Dot::new(Actor { node: peer, incarnation: Incarnation(1) }, 1));
    store.hear(store.asking(peer), keyspace(), vnode, 1, report);
    let part = Collecting {
        keyspace: keyspace(),
        vnode,
        others: &[peer],
        layout: 1,
        parted: &[],
        after: None,
        rows: 100,
        max_skew_ms: 100,
        now: sole.now,
    };
    let reclaiming = Reclaiming { reports: &[], rewrites: true, pending_since: sole.now };
    assert_eq!(store.reclaim(&part, reclaiming).unwrap().waiting, 1);
    sole.collect();
    assert!(sole.stored(&row).is_empty());
}

#[test]
fn a_row_counts_as_new_garbage_only_with_its_first_deadline() {
    let mut sole = Sole::new();
    let row = sole.row(SIBLINGS, "k");
    for _ in 0..3 {
        sole.write(&row, Some(bytes("v")), Some(HOUR_MS));
        sole.now = sole.now.plus(1_000);
    }
    assert_eq!(sole.node.store.writes_with_garbage(), 1);
}

#[test]
fn blind_renewals_that_share_an_entry_count_as_one_row() {
    let sole = Sole::new();
    for key in ["k", "k", "other", "k"] {
        sole.write(&sole.row(LWW, key), Some(bytes("v")), Some(HOUR_MS));
    }
    assert_eq!(sole.node.store.writes_with_garbage(), 2);
}

#[test]
fn the_children_of_a_split_collect_their_parents_garbage() {
    let mut sole = Sole::new();
    let left = [LWW, SIBLINGS, TYPED].map(|table| litter(&sole, table));
    sole.write(&sole.row(LWW, "later"), Some(bytes("v")), Some(HOUR_MS));
    sole.node.store.record_split(2).unwrap();
    sole.node.store = sole.node.store.split(options(), Incarnation(99), NOW).unwrap();
    sole.collect();
    assert!(left.iter().all(|left| left(&sole) == 0));
    assert_eq!(sole.entries(LWW).deadlines, 1);
    sole.pass(HOUR_MS);
    sole.collect();
    assert!(sole.node.read(LWW, "later").is_empty());
}

#[test]
fn the_backlog_is_known_after_a_crash_without_a_pass() {
    let mut sole = Sole::new();
    fill(&sole, LWW, 30);
    (0..40).for_each(|n| sole.write(&sole.row(LWW, &n.to_string()), None, None));
    sole = sole.crashed();
    sole.tend();
    let rows = |sole: &Sole| -> u64 {
        let (store, later) = (&sole.node.store, sole.now.plus(1));
        store.backlog(later).iter().map(|it| store.backlog_rows(it, later).unwrap()).sum()
    };
    assert_eq!(rows(&sole), 40);
    sole.collect();
    assert_eq!(sole.node.store.backlog(sole.now), []);
}

#[test]
fn random_writes_passes_and_crashes_leave_only_what_is_live() {
    for seed in 1..=12_u64 {
        let (mut sole, mut state) = (Sole::new(), seed);
        let mut below = |bound: u64| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 33) % bound
        };
        for _ in 0..120 {
            let (key, name) = (format!("k{}", below(3)), format!("m{}", below(4)));
            let row = sole.row(if below(2) == 0 { LWW } else { SIBLINGS }, &key);
            let ttl_ms = 500 << below(9);
            let ttl_ms = (below(4) > 0).then_some(ttl_ms);
            let deadline = ttl_ms.map(|ms| sole.now.plus(ms));
            match below(40) {
                0..6 => sole.write(&row, Some(bytes("v")), ttl_ms),
                6..8 => sole.write(&row, None, None),
                8..12 => sole.touch(&row, ttl_ms),
                12..18 => sole.operate(&key, None, Operation::Insert(bytes(&name))),
                18..21 => sole.operate(&key, None, Operation::Remove(bytes(&name))),
                21..23 => sole.operate(&key, None, Operation::Clear),
                23..27 => sole.operate(&key, None, Operation::Expire(deadline)),
                27 => sole = sole.crashed(),
                28..32 => sole.tend(),
                _ => _ = sole.pass(100 << below(8)),
            }
        }
        sole.now = sole.now.plus(HOUR_MS);
        let live = |sole: &Sole, key: &str| {
            let plain = [LWW, SIBLINGS].map(|it| sole.node.read(it, key).live(sole.now).count());
            let counted = sole.node.store.count(&sole.def(TYPED), key.as_bytes(), sole.now);
            (plain, counted.unwrap().elements.rows)
        };
        let before = ["k0", "k1", "k2"].map(|key| live(&sole, key));
        sole.collect();
        for (key, before) in ["k0", "k1", "k2"].into_iter().zip(before) {
            assert_eq!(live(&sole, key), before, "seed {seed}");
            let is_gone = [LWW, SIBLINGS].map(|it| sole.node.read(it, key).is_empty());
            assert_eq!(is_gone, before.0.map(|live| live == 0), "seed {seed}");
            (0..4)
                .for_each(|n| sole.operate(key, None, Operation::Remove(bytes(&format!("m{n}")))));
        }
        sole.collect();
        assert_eq!(["k0", "k1", "k2"].map(|key| sole.rows_of(key)), [0; 3], "seed {seed}");
        assert_eq!([LWW, SIBLINGS, TYPED].map(|it| sole.entries(it)), [DueEntries::default(); 3]);
    }
}
