//! A row that one replica silently lost is still read, never spreads as a delete, and is restored.

mod endings;

use meridian_coordinator::message::ReplicaRequest;
use meridian_crdt::Row;
use meridian_crdt::typed::{Element, Kind, Operation, Part, Subkey};
use meridian_service::{
    Change, ChangeOutcome, Condition, CreateTable, KeyOutcome, KeyPart, ReadKey, Scan, Shows, Step,
    Touch,
};
use meridian_types::ConsistencyLevel::{All, One, Quorum};
use meridian_types::{ConflictPolicy, RowName};

use super::snapshots::keep_writing;
use super::*;

/// Three nodes with a table `geo.rows`.
struct Rows(Cluster);

fn name() -> TableName {
    "geo.rows".parse().unwrap()
}

impl Rows {
    fn new(policy: ConflictPolicy) -> Self {
        let rows = Self(Cluster::of(3));
        let options = TableOptions { policy, ..TableOptions::default() };
        let create = CreateTable { name: name(), options, if_not_exists: false };
        rows.ask(1, Request::CreateTable(create));
        rows.0.world.pass(30_000);
        rows
    }

    fn ask(&self, node: u32, request: Request) -> Outcome {
        self.0.world.run(self.0.call(node, request)).unwrap()
    }

    fn put(&self, key: &str, expiry: Expiry) {
        let Request::Put(mut put) = put(key, "value", All) else { unreachable!() };
        (put.table, put.item.expiry) = (name(), expiry);
        self.ask(1, Request::Put(put));
    }

    /// Writes a value through node 1. Returns the context of the write.
    fn write(&self, key: &str, value: &str, level: ConsistencyLevel, seen: Option<Bytes>) -> Bytes {
        let Request::Put(mut put) = put(key, value, level) else { unreachable!() };
        (put.table, put.item.context, put.with_context) = (name(), seen, true);
        let Outcome::Put(done) = self.ask(1, Request::Put(put)) else { panic!("not a put") };
        done.context.unwrap_or_default()
    }

    /// The number of values that a quorum read returns.
    fn get(&self, node: u32, key: &'static str) -> usize {
        let get = Get { table: name(), key: key.into(), consistency: Quorum, with_context: true };
        let Outcome::Got(got) = self.ask(node, Request::Get(get)) else { panic!("not a get") };
        got.values.len()
    }

    fn read_set(&self, node: u32, part: KeyPart) -> KeyOutcome {
        let read =
            ReadKey { table: name(), key: "set".into(), field: None, part, consistency: All };
        let Outcome::Key(key) = self.ask(node, Request::ReadKey(read)) else { panic!("not a key") };
        key
    }

    /// Removes a row from one replica and leaves its clock as it is.
    fn lose(&self, node: u32, key: &[u8]) {
        let store = self.0.nodes[&NodeId(node)].store();
        let table = store.catalog().table(&name()).cloned().unwrap();
        store.forge(&store.row_key(&table, key.to_vec().into()), &Row::default()).unwrap();
    }

    /// The number of entries on each running replica.
    fn stored(&self, key: &[u8]) -> Vec<usize> {
        let stored = |node: &Arc<Node>| {
            let table = node.store().catalog().table(&name()).cloned().unwrap();
            let row = node.store().row_key(&table, key.to_vec().into());
            node.store().read(&row).unwrap().row.entries().len()
        };
        self.0.nodes.values().map(stored).collect()
    }
}

#[test]
fn a_quorum_read_returns_a_lost_row_and_has_it_restored() {
    for policy in [ConflictPolicy::Siblings, ConflictPolicy::Lww] {
        let rows = Rows::new(policy);
        let in_a_day = Expiry::At(rows.0.world.wall().plus(86_400_000));
        for (node, key, expiry) in [(1, "a", Expiry::Never), (2, "b", in_a_day)] {
            rows.put(key, expiry);
            rows.lose(node, key.as_bytes());
            for coordinator in [node, 1, 2, 3] {
                assert_eq!(rows.get(coordinator, key), 1, "{policy:?} {key} at {coordinator}");
            }
            rows.0.world.pass(5_000);
            assert_eq!(rows.stored(key.as_bytes()), [1; 3], "{policy:?} {key}");
            assert!(rows.0.nodes.values().any(|node| node.verified().mended > 0));
        }
    }
}

#[test]
fn a_scan_returns_a_lost_row_and_has_it_restored() {
    let rows = Rows::new(ConflictPolicy::Siblings);
    ["a", "b", "c"].into_iter().for_each(|key| rows.put(key, Expiry::Never));
    rows.lose(2, b"b");
    let (cursor, prefix, consistency) = (None, Bytes::new(), Quorum);
    let scan = Scan { table: name(), cursor, limit: 10, prefix, with_values: true, consistency };
    let Outcome::Page(page) = rows.ask(2, Request::Scan(scan)) else { panic!("not a page") };
    assert_eq!(page.rows.len(), 3);
    rows.0.world.pass(5_000);
    assert_eq!(rows.stored(b"b"), [1; 3]);
}

#[test]
fn a_set_keeps_a_member_that_one_replica_lost() {
    let named = KeyPart::Members(Kind::Set, vec!["a".into(), "b".into()]);
    for part in [KeyPart::Page { after: None, limit: 10 }, KeyPart::Count, named] {
        read_lost_member(&part, 2, false);
    }
}

#[test]
fn a_count_on_a_busy_vnode_does_not_come_from_the_damaged_replica() {
    (1..=3).for_each(|damaged| read_lost_member(&KeyPart::Count, damaged, true));
}

fn add(key: &'static str, members: &[&'static str]) -> Request {
    Request::Change(Change {
        table: name(),
        key: key.into(),
        kind: None,
        replaces: false,
        condition: None,
        steps: members.iter().map(|it| Step::new(Operation::Insert((*it).into()))).collect(),
        pop: None,
        shows: Shows::Nothing,
        consistency: All,
        write_id: None,
    })
}

fn read_lost_member(part: &KeyPart, damaged: u32, is_busy: bool) {
    let rows = Rows::new(ConflictPolicy::Typed);
    rows.ask(1, add("set", &["a", "b"]));
    let member = Subkey { field: None, part: Part::Row(Kind::Set, "b".into()) };
    let member = RowName::join(b"set", &member.to_bytes());
    rows.lose(damaged, &member);
    let writing = is_busy.then(|| keep_writing(&rows.0, 1, |_| add("{set}other", &["x"])));
    for node in 1..=3 {
        rows.0.world.pass(10);
        let read = rows.read_set(node, part.clone());
        assert_eq!(read.count.max(read.elements.len() as u64), 2, "{part:?} at {node}");
    }
    writing.inspect(|writing| writing.store(false, Ordering::Relaxed));
    rows.0.world.pass(5_000);
    assert_eq!(rows.stored(&member), [1; 3], "{part:?}");
}

#[test]
fn with_a_replica_down_the_row_is_returned_and_reported_once() {
    let mut rows = Rows::new(ConflictPolicy::Siblings);
    rows.put("a", Expiry::Never);
    rows.0.stop(NodeId(3));
    rows.lose(1, b"a");
    for _ in 0..3 {
        assert_eq!(rows.get(1, "a"), 1);
        rows.0.world.pass(5_000);
    }
    assert_eq!(rows.stored(b"a"), [0, 1]);
    let verified = rows.0.nodes[&NodeId(1)].verified();
    assert_eq!((verified.found, verified.left), (1, 1));

    rows.0.start(NodeId(3), 1);
    rows.0.world.pass(5_000);
    assert_eq!(rows.get(1, "a"), 1);
    rows.0.world.pass(5_000);
    assert_eq!(rows.stored(b"a"), [1; 3]);
    assert_eq!(rows.0.nodes[&NodeId(1)].verified().left, 0);
}

#[test]
fn a_value_that_only_a_minority_holds_is_neither_shown_nor_destroyed() {
    let rows = Rows::new(ConflictPolicy::Siblings);
    rows.put("a", Expiry::Never);
    rows.lose(1, b"a");
    rows.lose(2, b"a");
    assert_eq!(rows.get(3, "a"), 0, "it may be a deleted value that came back");
    rows.0.world.pass(5_000);
    assert_eq!(rows.stored(b"a"), [0, 0, 1]);
    assert_eq!(rows.0.nodes[&NodeId(3)].verified().left, 1);
}

/// Only pulls can deliver a write from now on.
fn drop_replica_writes(rows: &Rows) {
    *rows.0.world.lost.lock() =
        Some(|body| matches!(body, PeerBody::Request(ReplicaRequest::Write { .. })));
}

#[test]
fn a_write_to_the_damaged_replica_does_not_replace_the_lost_value() {
    for reads_first in [false, true] {
        let rows = Rows::new(ConflictPolicy::Siblings);
        let early = rows.write("stale", "early", All, None);
        for key in ["blind", "stale", "series"] {
            rows.put(key, Expiry::Never);
            rows.lose(1, key.as_bytes());
        }
        drop_replica_writes(&rows);
        rows.write("blind", "new", One, None);
        rows.write("stale", "new", One, Some(early));
        let first = rows.write("series", "first", One, None);
        rows.write("series", "new", One, Some(first));
        if reads_first {
            // The read may time out, since the holders are behind, but it must not repair them.
            let (key, consistency) = ("blind".into(), Quorum);
            let get = Get { table: name(), key, consistency, with_context: true };
            if let Ok(Outcome::Got(got)) = rows.0.world.run(rows.0.call(1, Request::Get(get))) {
                assert_eq!(got.values.len(), 2);
            }
        }
        rows.0.world.pass(60_000);
        for key in ["blind", "stale", "series"] {
            assert_eq!(rows.stored(key.as_bytes()), [2; 3], "{key}");
            assert_eq!(rows.get(1, key), 2, "{key}");
        }
    }
}

#[test]
fn a_replica_that_copied_the_loss_does_not_outvote_the_intact_one() {
    for policy in [ConflictPolicy::Siblings, ConflictPolicy::Lww] {
        let mut rows = Rows::new(policy);
        rows.0.stop(NodeId(3));
        rows.write("a", "value", Quorum, None);
        rows.0.stop(NodeId(2));
        rows.lose(1, b"a");
        drop_replica_writes(&rows);
        rows.0.start(NodeId(3), 1);
        rows.0.world.pass(60_000);
        assert_eq!(rows.stored(b"a"), [0, 0]);
        rows.0.start(NodeId(2), 1);
        rows.0.world.pass(10_000);
        assert_eq!(rows.get(3, "a"), 1, "{policy:?}");
        assert_eq!(rows.stored(b"a"), [1; 3], "{policy:?}");
    }
}

#[test]
fn a_rebuilt_replica_does_not_outvote_the_intact_one() {
    for policy in [ConflictPolicy::Siblings, ConflictPolicy::Lww] {
        let mut rows = Rows::new(policy);
        // Whichever peer the rebuild pulls from first, it is the damaged one for one of the keys.
        for (node, key) in [(1, "a"), (2, "b")] {
            rows.put(key, Expiry::Never);
            rows.lose(node, key.as_bytes());
        }
        rows.0.stop(NodeId(3));
        rows.0.disks.insert(NodeId(3), Default::default());
        rows.0.start(NodeId(3), 1);
        rows.0.world.pass(60_000);
        for key in ["a", "b"] {
            assert_eq!(rows.get(3, key), 1, "{policy:?} {key}");
            assert_eq!(rows.stored(key.as_bytes()), [1; 3], "{policy:?} {key}");
        }
    }
}

#[test]
fn a_context_from_the_damaged_replica_alone_does_not_replace_the_lost_value() {
    let rows = Rows::new(ConflictPolicy::Siblings);
    rows.put("key", Expiry::Never);
    rows.lose(1, b"key");
    for round in 0..40 {
        let get = Get { table: name(), key: "key".into(), consistency: One, with_context: true };
        let Outcome::Got(got) = rows.ask(1, Request::Get(get)) else { panic!("not a get") };
        rows.write("key", &round.to_string(), One, got.context.filter(|_| got.values.len() < 2));
        // The key's dots are not consecutive.
        rows.write("{key}other", "other", One, None);
    }
    rows.0.world.pass(5_000);
    assert!(rows.values(2, "key").contains(&"value".into()));
    rows.0.world.pass(5_000);
    assert!(rows.values(1, "key").contains(&"value".into()));
}

#[test]
fn a_context_from_a_reverted_row_does_not_replace_the_newer_version() {
    let rows = Rows::new(ConflictPolicy::Siblings);
    let context = |consistency| {
        let get = Get { table: name(), key: "key".into(), consistency, with_context: true };
        let Outcome::Got(got) = rows.ask(1, Request::Get(get)) else { panic!("not a get") };
        got.context
    };
    let store = rows.0.nodes[&NodeId(1)].store();
    let row = store.row_key(store.catalog().table(&name()).unwrap(), "key".into());
    rows.write("{key}other", "other", All, None);
    rows.put("key", Expiry::Never);
    rows.write("key", "older", All, context(Quorum));
    let older = store.read(&row).unwrap().row;
    rows.write("key", "newer", All, context(Quorum));
    store.forge(&row, &older).unwrap();
    rows.write("key", "mine", One, context(One));
    rows.0.world.pass(5_000);
    for node in [2, 1, 3] {
        assert_eq!(rows.values(node, "key"), ["newer", "mine"]);
        rows.0.world.pass(5_000);
    }
}

#[test]
fn writes_at_one_replace_what_they_read_and_keep_the_row_small() {
    let rows = Rows::new(ConflictPolicy::Siblings);
    let mut sizes = Vec::new();
    for round in 0..60 {
        let get = Get { table: name(), key: "key".into(), consistency: One, with_context: true };
        let Outcome::Got(got) = rows.ask(1, Request::Get(get)) else { panic!("not a get") };
        sizes.push(got.context.as_ref().unwrap().len());
        rows.write("key", &round.to_string(), One, got.context);
        rows.write("{key}other", "other", One, None);
        // The other replicas get the first write, and then only a pull.
        drop_replica_writes(&rows);
    }
    rows.0.world.pass(60_000);
    assert_eq!(rows.stored(b"key"), [1; 3]);
    assert_eq!(rows.values(3, "key"), ["59"]);
    assert!(sizes[30..].iter().max() <= sizes[..30].iter().max(), "{sizes:?}");
}

impl Rows {
    fn values(&self, node: u32, key: &'static str) -> Vec<Bytes> {
        let get = Get { table: name(), key: key.into(), consistency: Quorum, with_context: false };
        let Outcome::Got(got) = self.ask(node, Request::Get(get)) else { panic!("not a get") };
        got.values.into_iter().map(|value| value.value).collect()
    }

    fn change(&self, key: &'static str, operation: Operation) -> ChangeOutcome {
        self.change_at(Quorum, key, operation)
    }

    fn change_at(
        &self,
        consistency: ConsistencyLevel,
        key: &'static str,
        operation: Operation,
    ) -> ChangeOutcome {
        let Request::Change(change) = add(key, &[]) else { unreachable!() };
        let (steps, shows) = (vec![Step::new(operation)], Shows::After);
        let change = Change { steps, shows, consistency, ..change };
        let Outcome::Changed(done) = self.ask(1, Request::Change(change)) else { panic!() };
        self.0.world.pass(100);
        done
    }
}

fn row_of(key: &str, kind: Kind, member: &'static str) -> Bytes {
    let subkey = Subkey { field: None, part: Part::Row(kind, member.into()) };
    RowName::join(key.as_bytes(), &subkey.to_bytes())
}

#[test]
fn a_command_is_not_evaluated_on_a_lost_row() {
    let rows = Rows::new(ConflictPolicy::Typed);
    // One of the three replicas leads these keys.
    for (node, counter, set) in [(1, "{k}a", "{k}x"), (2, "{k}b", "{k}y"), (3, "{k}c", "{k}z")] {
        rows.change(counter, Operation::Add(100));
        rows.lose(node, &row_of(counter, Kind::Value, ""));
        for sum in ["101", "102"] {
            let done = rows.change(counter, Operation::Add(1));
            assert_eq!(done.steps[0].element, Some(Element::Value(sum.into())), "node {node}");
        }
        rows.change(set, Operation::Insert("member".into()));
        rows.lose(node, &row_of(set, Kind::Set, "member"));
        let removed = rows.change(set, Operation::Remove("member".into()));
        assert!(removed.steps[0].changed, "node {node}");
    }
}

#[test]
fn increments_at_one_do_not_replace_a_lost_counter() {
    let rows = Rows::new(ConflictPolicy::Typed);
    // One of the three replicas leads these keys.
    for (node, counter) in [(1, "{k}a"), (2, "{k}b"), (3, "{k}c")] {
        rows.change(counter, Operation::Add(100));
        rows.lose(node, &row_of(counter, Kind::Value, ""));
        (0..40).for_each(|_| _ = rows.change_at(One, counter, Operation::Add(1)));
        let done = rows.change(counter, Operation::Add(1));
        assert_eq!(done.steps[0].element, Some(Element::Value("141".into())), "node {node}");
    }
}

#[test]
fn a_condition_is_not_evaluated_on_a_lost_row() {
    for policy in [ConflictPolicy::Siblings, ConflictPolicy::Lww] {
        let rows = Rows::new(policy);
        for (node, key) in [(1, "{k}a"), (2, "{k}b"), (3, "{k}c")] {
            rows.put(key, Expiry::Never);
            rows.lose(node, key.as_bytes());
            let Request::Put(put) = put(key, "second", Quorum) else { unreachable!() };
            let put = Put { table: name(), condition: Some(Condition::Absent), ..put };
            let Outcome::Put(done) = rows.ask(1, Request::Put(put)) else { panic!("not a put") };
            assert!(!done.applied, "{policy:?} at node {node}");
            rows.0.world.pass(5_000);
            assert_eq!(rows.values(node, key), ["value"]);
        }
    }
}

#[test]
fn a_lost_row_that_outlived_its_first_deadline_is_read_and_restored() {
    let rows = Rows::new(ConflictPolicy::Typed);
    let after = |millis| Expiry::At(rows.0.world.wall().plus(millis));
    rows.put("key", after(2_000));
    let renew =
        Touch { table: name(), key: "key".into(), expiry: after(900_000), consistency: All };
    rows.ask(1, Request::Touch(renew));
    rows.0.world.pass(10_000);
    let row = row_of("key", Kind::Value, "");
    for node in 1..=3 {
        rows.lose(node, &row);
        assert_eq!(rows.get(node, "key"), 1, "node {node}");
        rows.0.world.pass(5_000);
        assert_eq!(rows.stored(&row), [1; 3], "node {node}");
    }
}
