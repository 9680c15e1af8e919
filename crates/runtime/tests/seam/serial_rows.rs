//! A key has one value at serial and ordinary levels, under every conflict policy.

use futures::future::join_all;
use meridian_coordinator::message::ReplicaRequest;
use meridian_service::{
    Condition, CreateTable, Delete, GetOutcome, Program, PutOutcome, Scan, Touch, Transaction,
};
use meridian_types::{ConflictPolicy, Millis, OnMergeFault, TableMerge, WriteId};

use super::evaluation::transact;
use super::serial::done;
use super::*;

use ConsistencyLevel::{All, LocalQuorum, LocalSerial, One, Quorum, Serial};

/// A table of a cluster.
pub(super) struct Table<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) name: TableName,
}

impl Cluster {
    pub(super) fn table_of_each_policy(&self) -> [Table<'_>; 4] {
        use ConflictPolicy::{Lww, Siblings, Typed};
        let merge = TableMerge { function: "joined".to_owned(), on_fault: OnMergeFault::Error };
        let kinds = [
            ("lww", Lww, None),
            ("sib", Siblings, None),
            ("merge", Siblings, Some(merge)),
            ("typed", Typed, None),
        ];
        let tables = kinds.map(|(name, policy, merge)| {
            let name: TableName = format!("geo.{name}").parse().unwrap();
            let options = TableOptions { policy, merge, ..TableOptions::default() };
            let create = CreateTable { name: name.clone(), options, if_not_exists: false };
            self.ask(1, Request::CreateTable(create)).unwrap();
            Table { cluster: self, name }
        });
        self.world.pass(5_000);
        tables
    }

    /// The number of registers of keys that a node stores.
    fn registers_at(&self, node: u32) -> usize {
        let registers = Registers::in_memory(&self.disks[&NodeId(node)].1, Incarnation(1)).unwrap();
        let seats = registers.seats().unwrap().into_iter();
        let all = seats.flat_map(|(of, _)| registers.page(of, None, usize::MAX).unwrap());
        all.filter(|kept| !kept.key.is_empty()).count()
    }
}

impl Table<'_> {
    pub(super) fn put(&self, key: &str, value: &str, level: ConsistencyLevel) -> Put {
        let Request::Put(put) = put(key, value, level) else { unreachable!() };
        Put { table: self.name.clone(), with_context: true, ..put }
    }

    pub(super) fn write(&self, node: u32, put: Put) -> PutOutcome {
        done(self.cluster.ask(node, Request::Put(put)).unwrap())
    }

    fn swap(
        &self,
        key: &str,
        value: &str,
        level: ConsistencyLevel,
        seen: Option<Bytes>,
    ) -> PutOutcome {
        let mut put = self.put(key, value, level);
        put.item.context = Some(seen.unwrap());
        self.write(2, put)
    }

    pub(super) fn create(
        &self,
        node: u32,
        key: &str,
        value: &str,
        level: ConsistencyLevel,
    ) -> bool {
        let put = Put { condition: Some(Condition::Absent), ..self.put(key, value, level) };
        self.write(node, put).applied
    }

    pub(super) fn delete(
        &self,
        key: &str,
        consistency: ConsistencyLevel,
        context: Option<Bytes>,
    ) -> bool {
        let (table, key) = (self.name.clone(), key.to_owned().into());
        let delete =
            Delete { table, key, context, write_id: None, consistency, report_existed: false };
        done(self.cluster.ask(3, Request::Delete(delete)).unwrap()).applied
    }

    fn read(&self, node: u32, key: &str, consistency: ConsistencyLevel) -> GetOutcome {
        let (table, key) = (self.name.clone(), key.to_owned().into());
        let get = Get { table, key, consistency, with_context: true };
        let Outcome::Got(got) = self.cluster.ask(node, Request::Get(get)).unwrap() else {
            panic!("a get answers a get");
        };
        got
    }

    #[track_caller]
    pub(super) fn shows(&self, node: u32, key: &str, level: ConsistencyLevel, expected: &[&str]) {
        let values = self.read(node, key, level).values.into_iter().map(|read| read.value);
        assert_eq!(values.collect::<Vec<_>>(), expected, "{key} of {} at {level}", self.name);
    }

    fn scanned(&self) -> usize {
        let (table, prefix, consistency) = (self.name.clone(), Bytes::new(), LocalQuorum);
        let scan = Scan { table, cursor: None, limit: 10, prefix, with_values: true, consistency };
        let Outcome::Page(page) = self.cluster.ask(1, Request::Scan(scan)).unwrap() else {
            panic!("a scan answers a scan");
        };
        page.rows.len()
    }
}

fn two_dcs() -> Cluster {
    let dcs = [(DcId(1), "dc", 4), (DcId(2), "far", 3)];
    Cluster::replicated(&dcs, &[("dc", 3), ("far", 3)], SyncPolicy::default())
}

#[test]
fn serial_and_ordinary_requests_see_each_other() {
    let cluster = two_dcs();
    for table in cluster.table_of_each_policy() {
        for (serial, plain) in [(Serial, Quorum), (LocalSerial, LocalQuorum)] {
            assert!(table.create(1, "a", "serial", serial));
            table.shows(2, "a", plain, &["serial"]);
            assert_eq!(table.scanned(), 1);
            cluster.world.pass(100);
            table.shows(6, "a", One, &["serial"]);
            table.shows(6, "a", LocalSerial, &["serial"]);

            // The context of a serial read also works at an ordinary level.
            let seen = table.read(4, "a", serial).context;
            assert!(table.swap("a", "plain", plain, seen.clone()).applied);
            table.shows(3, "a", serial, &["plain"]);
            assert!(!table.swap("a", "late", serial, seen.clone()).applied);
            assert!(!table.delete("a", serial, seen) && !table.create(4, "a", "late", serial));
            assert!(table.swap("a", "next", serial, table.read(1, "a", serial).context).applied);
            table.shows(7, "a", All, &["next"]);

            assert!(table.delete("a", All, None));
            table.shows(1, "a", serial, &[]);
            table.write(1, table.put("a", "plain", plain));
            assert!(table.delete("a", serial, table.read(1, "a", serial).context));
            table.shows(2, "a", All, &[]);
            assert_eq!(table.scanned(), 0);
        }
    }
}

#[test]
fn a_serial_write_replaces_all_siblings() {
    let cluster = Cluster::of(3);
    let [_, siblings, merge, _] = cluster.table_of_each_policy();
    for (table, both) in [(siblings, 2), (merge, 1)] {
        table.write(1, table.put("a", "x", Quorum));
        let stale = table.read(1, "a", Quorum).context;
        table.write(2, table.put("a", "y", Quorum));
        assert_eq!(table.read(3, "a", Serial).values, table.read(3, "a", Quorum).values);
        assert_eq!(table.read(3, "a", Serial).values.len(), both);
        assert!(!table.swap("a", "late", Serial, stale).applied);
        assert!(table.swap("a", "z", Serial, table.read(1, "a", Quorum).context).applied);
        table.shows(1, "a", All, &["z"]);
    }
}

#[test]
fn a_serial_expiry_applies_at_every_level() {
    let cluster = Cluster::of(3);
    for table in cluster.table_of_each_policy() {
        let first = table.write(1, table.put("a", "lease", Serial));
        let at = Millis(meridian_runtime::Host::wall(&*cluster.hosts[&NodeId(1)]).0 + 2_000);
        let (name, key, expiry) = (table.name.clone(), "a".into(), Expiry::At(at));
        let touch = Touch { table: name, key, expiry, consistency: Serial };
        cluster.ask(2, Request::Touch(touch)).unwrap();
        assert!(!table.swap("a", "late", Serial, first.context).applied);
        assert_eq!(table.read(3, "a", Quorum).values[0].expires, Some(at), "{}", table.name);
        cluster.world.pass(3_000);
        table.shows(3, "a", Quorum, &[]);
        assert!(table.create(3, "a", "next", Serial));
        table.shows(1, "a", Quorum, &["next"]);
    }
}

/// Makes a key's value one byte longer, with as many compare-and-sets as that takes.
async fn append(node: Arc<Node>, mut put: Put) {
    let context = CallContext { id: RequestId(Uuid::nil()), timeout: Duration::from_secs(5) };
    loop {
        let (table, key) = (put.table.clone(), put.item.key.clone());
        let get = Get { table, key, consistency: put.consistency, with_context: true };
        let Outcome::Got(seen) = node.call(context, Request::Get(get)).await.unwrap() else {
            panic!("a get answers a get");
        };
        let longer = "x".repeat(seen.values.first().map_or(0, |it| it.value.len()) + 1);
        (put.item.value, put.item.context) = (Some(longer.into()), seen.context);
        if done(node.call(context, Request::Put(put.clone())).await.unwrap()).applied {
            return;
        }
    }
}

#[test]
fn fifty_clients_of_one_key_get_no_failures() {
    let cluster = two_dcs();
    for table in cluster.table_of_each_policy() {
        let nodes = cluster.nodes.values().cycle().take(50);
        let clients = nodes.map(|node| append(Arc::clone(node), table.put("n", "", Serial)));
        cluster.world.run(join_all(clients.collect::<Vec<_>>()));
        table.shows(1, "n", Quorum, &[&"x".repeat(50)]);
    }
}

#[test]
fn a_retry_applies_once() {
    let cluster = Cluster::of(3);
    for table in cluster.table_of_each_policy() {
        let mut first = Put { condition: Some(Condition::Absent), ..table.put("a", "1", Serial) };
        first.item.write_id = Some(WriteId::from_bytes([1; 16]));
        let done = table.write(1, first.clone());
        let retried = table.write(2, first.clone());
        assert_eq!((retried.applied, retried.stamp), (true, done.stamp));
        assert!(table.swap("a", "2", Serial, retried.context).applied);
        let late = table.write(3, first);
        assert!(late.applied && !table.swap("a", "3", Serial, late.context).applied);
        table.shows(1, "a", Serial, &["2"]);
    }
}

#[test]
fn a_delete_that_found_nothing_removes_nothing_when_it_is_repeated() {
    let cluster = Cluster::of(3);
    for table in cluster.table_of_each_policy() {
        let delete = |id: u8, report_existed| {
            let (table, key, consistency) = (table.name.clone(), "a".into(), Serial);
            let write_id = Some(WriteId::from_bytes([id; 16]));
            let delete =
                Delete { table, key, context: None, write_id, consistency, report_existed };
            let done = done(cluster.ask(id.into(), Request::Delete(delete)).unwrap());
            (done.applied, done.existed, done.stamp)
        };
        // The first finds an unused register, and the second one that holds a delete.
        let reporting = delete(1, true);
        assert!(table.create(1, "a", "first", Serial) && table.delete("a", Serial, None));
        let silent = delete(2, false);
        assert_eq!((reporting.1, silent.0), (Some(false), true));
        assert!(table.create(1, "a", "second", Serial));
        assert_eq!([delete(1, true), delete(2, false)], [reporting, silent]);
        table.shows(3, "a", Serial, &["second"]);
    }
}

#[test]
fn a_proposer_recognises_a_retry_whose_id_another_has_dropped() {
    // One of them is the first proposer.
    for away in 1..=3 {
        let (mut cluster, node) = (Cluster::of(3), away % 3 + 1);
        let send = |cluster: &Cluster, id: u8| {
            let Request::Put(mut put) = put("a", "old", LocalSerial) else { unreachable!() };
            put.item.write_id = Some(WriteId::from_bytes([id; 16]));
            assert!(done(cluster.ask(node, Request::Put(put)).unwrap()).applied);
        };
        let overwrite = |cluster: &Cluster, times| {
            (0..times).for_each(|_| cluster.put(node, "a", "new", LocalSerial));
        };
        let stop = |cluster: &mut Cluster| {
            cluster.stop(NodeId(away));
            cluster.world.pass(6_000);
        };
        let start = |cluster: &mut Cluster, life| {
            cluster.start(NodeId(away), life);
            cluster.world.pass(6_000);
        };
        send(&cluster, 1);
        cluster.world.pass(6_000);
        overwrite(&cluster, 66);
        // Its successor has only voted on the write.
        stop(&mut cluster);
        send(&cluster, 1);
        assert_eq!(cluster.get(node, "a", LocalSerial), ["new"], "without node {away}");
        // It misses both this write and the round that drops its ID.
        send(&cluster, 2);
        cluster.world.pass(6_000);
        overwrite(&cluster, 66);
        start(&mut cluster, 1);
        // Of the two nodes with the receipt, only the client's is left.
        cluster.stop(NodeId(node % 3 + 1));
        cluster.world.pass(6_000);
        send(&cluster, 2);
        assert_eq!(cluster.get(node, "a", LocalSerial), ["new"], "with node {away} again");
        send(&cluster, 3);
        assert_eq!(cluster.get(node, "a", LocalSerial), ["old"], "a new ID with node {away}");
    }
}

#[test]
fn a_decided_write_survives_its_proposer_and_a_power_cut() {
    for victim in 1..=3 {
        let mut cluster = Cluster::of(3);
        cluster.put(1, "a", "first", Serial);
        // The next write is decided, but reaches the rows of its proposer only.
        let is_write = |body: &PeerBody| {
            use ReplicaRequest::{Write, WriteGroup};
            matches!(body, PeerBody::Request(Write(_) | WriteGroup(_)))
        };
        *cluster.world.lost.lock() = Some(is_write);
        let unknown = cluster.ask(1, put("a", "second", Serial)).unwrap_err();
        assert_eq!(unknown.effect(), Effect::Unknown, "{unknown}");
        cluster.stop(NodeId(victim));
        *cluster.world.lost.lock() = None;
        cluster.world.pass(100);
        let other = victim % 3 + 1;
        assert_eq!(cluster.get(other, "a", Serial), ["second"]);
        assert_eq!(cluster.get(other, "a", Quorum), ["second"]);
        cluster.start(NodeId(victim), 1);
        cluster.world.pass(1_000);
        cluster.put(1, "a", "third", Serial);
        (1..=3).for_each(|node| cluster.cut(NodeId(node), 2));
        cluster.world.pass(10_000);
        assert_eq!(cluster.get(other, "a", Quorum), ["third"]);
    }
}

#[test]
fn a_value_that_was_read_does_not_depend_on_its_proposers_disk() {
    let mut cluster = Cluster::of(3);
    cluster.put(1, "a", "read", Serial);
    assert_eq!(cluster.get(2, "a", Serial), ["read"]);
    cluster.world.cut.store(true, Ordering::Relaxed);
    (1..=3).for_each(|node| cluster.cut(NodeId(node), 1));
    assert!(cluster.stored("a").len() >= 2, "{:?}", cluster.stored("a"));
}

#[test]
fn registers_of_idle_keys_and_dropped_tables_are_removed() {
    let cluster = Cluster::of(3);
    let [lww, siblings, _, typed] = cluster.table_of_each_policy();
    for table in [&lww, &siblings, &typed] {
        assert!(table.create(1, "kept", "v", Serial) && table.create(1, "gone", "v", Serial));
        assert!(table.delete("gone", Serial, None));
    }
    let seen = lww.read(1, "kept", Serial).context;
    let (name, change) = (siblings.name, meridian_service::TableChange::Drop);
    let drop = meridian_service::ChangeTable { name, change, if_exists: false, force: false };
    cluster.ask(1, Request::ChangeTable(drop)).unwrap();
    assert_eq!([1, 2, 3].map(|node| cluster.registers_at(node)), [6; 3]);
    cluster.world.pass(16 * 60_000);
    assert_eq!([1, 2, 3].map(|node| cluster.registers_at(node)), [0; 3]);
    for table in [&lww, &typed] {
        table.shows(2, "kept", Serial, &["v"]);
        assert!(!table.create(2, "kept", "w", Serial) && table.create(2, "gone", "w", Serial));
    }
    assert!(lww.swap("kept", "w", Serial, seen).applied);
}

#[test]
fn the_version_of_an_absent_key_ends_when_it_is_created_and_deleted() {
    let mut cluster = Cluster::synced(3, SyncPolicy::Always);
    cluster.world.pass(5_000);
    cluster.collects = true;
    cluster.collection.every = Duration::from_secs(2);
    cluster.collection.max_skew = Duration::from_secs(2);
    for node in (1..=3).map(NodeId) {
        cluster.stop(node);
        cluster.start(node, 1);
        cluster.world.pass(5_000);
    }
    let tables = cluster.table_of_each_policy();
    let watching = |table: &Table<'_>, key: &'static str, version: Option<_>| {
        let program = Program::Requests(Vec::new());
        let mut check = Transaction::new(table.name.clone(), vec![key.into()], program, Quorum);
        check.watched.extend(version.map(|version| (key.into(), version)));
        check.with_versions = true;
        transact(&cluster, 2, check)
    };
    // The longer wait lets every replica collect the tombstone. Both keys share a vnode.
    for (changed, untouched, wait_ms) in [("{a}1", "{a}2", 0), ("{b}1", "{b}2", 30_000)] {
        let before = tables.each_ref().map(|table| {
            let version = watching(table, changed, None).versions.pop();
            let contexts = [changed, untouched].map(|key| table.read(1, key, Serial).context);
            assert!(table.create(1, changed, "brief", Serial) && table.delete(changed, All, None));
            (version, contexts)
        });
        cluster.world.pass(wait_ms);
        let store = cluster.nodes[&NodeId(1)].store();
        let row = store.row_key(store.catalog().table(&tables[1].name).unwrap(), changed.into());
        assert_eq!(store.read(&row).unwrap().row.entries().is_empty(), wait_ms > 0);
        for (table, (version, [outdated, current])) in tables.iter().zip(before) {
            let case = format!("{} after {wait_ms} ms", table.name);
            assert!(!table.swap(changed, "late", Serial, outdated).applied, "{case}");
            assert!(table.swap(untouched, "first", Serial, current).applied, "{case}");
            assert_eq!(watching(table, changed, version).results, None, "{case}");
            let reread = table.read(3, changed, Serial).context;
            assert!(table.swap(changed, "again", Serial, reread).applied, "{case}");
        }
    }
}
