//! Typed tables: the rows of a key, operations on them, and what becomes of them at other replicas.

use meridian_crdt::Delta;
use meridian_crdt::typed::{Element, Head, Kind, Mask, Operation, Reading, Subkey};
use meridian_store::{KeyPage, KnownWrite, PAGE_ROWS_EXAMINED, SavedReply, Verifying};
use meridian_types::{RowName, WriteId};
use meridian_vfs::CrashChoice;

use super::forgetting::{Cluster, at};
use super::pulls::{Extent, keyspace, pull_vnode};
use super::typed_key::TypedKey;
use super::*;

/// A typed table beside those of all tests.
pub(super) fn typed(node: &Node) -> Arc<TableDef> {
    let name = "ks.typed".parse().unwrap();
    if node.store.catalog().table(&name).is_none() {
        let mut catalog = catalog();
        let options = TableOptions { policy: ConflictPolicy::Typed, ..TableOptions::default() };
        let version = Version { stamp: Hlc(2), node: NodeId(1) };
        catalog.create_table(&name, options, version).unwrap();
        node.store.join_catalog(&catalog).unwrap();
    }
    let id = node.store.catalog().table(&name).unwrap().id;
    node.store.table(id).unwrap()
}

pub(super) fn row(node: &Node, key: &str, operation: &Operation) -> RowKey {
    let subkey = operation.subkey(None).to_bytes();
    node.store.row_key(&typed(node), RowName::join(key.as_bytes(), &subkey))
}

pub(super) fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

pub(super) fn run(node: &Node, key: &str, operation: Operation) -> Option<Delta> {
    let key = TypedKey { store: &node.store, table: &typed(node), name: key.as_bytes(), now: NOW };
    key.write(None, &operation).unwrap()
}

/// All rows of a key, in pages of so many.
fn pages(node: &Node, key: &str, limit: usize) -> Vec<KeyPage> {
    let table = typed(node);
    let mut pages = vec![node.store.key_page(&table, key.as_bytes(), None, limit).unwrap()];
    while let Some(after) = pages.last().and_then(|page| page.next.clone()) {
        let next = node.store.key_page(&table, key.as_bytes(), Some(&after), limit).unwrap();
        pages.push(next);
    }
    pages
}

/// What a reader is shown of a key.
pub(super) fn shown(node: &Node, key: &str, limit: usize) -> Vec<String> {
    let mut reading = Reading::default();
    let mut shown = Vec::new();
    for page in pages(node, key, limit) {
        assert!(page.rows.len() <= limit);
        let mask = Mask::from(Head::of(page.head.entries()).unwrap().cleared);
        for (subkey, row) in page.rows {
            let subkey = Subkey::from_bytes(&subkey).unwrap();
            let Some(element) = Element::of(&subkey, &mask.left_of(&row)).unwrap() else {
                continue;
            };
            if reading.shows(&subkey) {
                shown.push(match element {
                    Element::Member(member) | Element::Value(member) => {
                        String::from_utf8(member.to_vec()).unwrap()
                    }
                    other => format!("{other:?}"),
                });
            }
        }
    }
    shown
}

fn stored_rows(node: &Node, key: &str) -> usize {
    pages(node, key, 100).iter().map(|page| page.rows.len()).sum()
}

pub(super) fn pull(to: &Node, from: &Node, key: &str) {
    let vnode = row(to, key, &Operation::Clear).vnode;
    pull_vnode(&to.store, &from.store, vnode, Extent::Whole, 1 << 20);
}

#[test]
fn rows_of_a_key_lie_together_and_are_read_in_pages() {
    let node = Node::new(1);
    for key in ["k", "k\0", "other"] {
        for member in ["c", "a", "b", "\0"] {
            run(&node, key, Operation::Insert(bytes(&format!("{key}{member}"))));
        }
    }
    for limit in [1, 2, 3, 100] {
        assert_eq!(shown(&node, "k", limit), ["k\0", "ka", "kb", "kc"]);
    }
    assert_eq!(shown(&node, "k\0", 3).len(), 4);
    assert_eq!(shown(&node, "nothing", 3).len(), 0);
    node.store.flush().unwrap();
    let node = node.restarted(7);
    assert_eq!(shown(&node, "k", 3), ["k\0", "ka", "kb", "kc"]);
}

#[test]
fn a_retry_finds_the_delta_of_its_first_attempt() {
    let node = Node::new(1);
    let (id, table) = (WriteId::from_bytes([5; 16]), typed(&node));
    let added = run(&node, "n", Operation::Add(3)).unwrap();
    let group = [(row(&node, "n", &Operation::Add(3)), added)];
    let attempts = node.store.with_slot((table.id, group[0].0.vnode), None, NOW, |slot| {
        let key = slot.locate(b"n").unwrap();
        let known = |id| match slot.known_write(id, &key)? {
            KnownWrite::Group(known) => Some(known.deltas.clone()),
            KnownWrite::Delta(delta) => panic!("{delta:?} has no reply"),
        };
        let first = known(id);
        slot.remember((id, &key), &group, SavedReply { value: Box::new(()), bytes: 0 });
        [first, known(id), known(WriteId::from_bytes([6; 16]))]
    });
    assert_eq!(attempts.unwrap(), [None, Some(group.to_vec()), None]);
}

#[test]
fn only_a_number_is_incremented() {
    let node = Node::new(1);
    run(&node, "n", Operation::Add(3));
    run(&node, "n", Operation::Add(4));
    assert_eq!(shown(&node, "n", 10), ["7"]);
    run(&node, "n", Operation::Set(bytes("x")));
    let key = TypedKey { store: &node.store, table: &typed(&node), name: b"n", now: NOW };
    assert!(key.write(None, &Operation::Add(1)).is_err());
    assert_eq!(shown(&node, "n", 10), ["x"]);
}

#[test]
fn replicas_bring_each_other_what_was_done_at_the_same_time() {
    let (one, other) = (Node::new(1), Node::new(2));
    for member in ["a", "b"] {
        run(&one, "set", Operation::Insert(bytes(member)));
    }
    pull(&other, &one, "set");
    run(&one, "set", Operation::Clear);
    let insert = Operation::Insert(bytes("c"));
    let added = run(&other, "set", insert.clone()).unwrap();
    let row = row(&one, "set", &insert);
    assert!(one.store.apply(&row, &added, None, NOW).unwrap().new);
    pull(&other, &one, "set");
    assert_eq!(
        (shown(&one, "set", 10), shown(&other, "set", 10)),
        (vec!["c".into()], vec!["c".into()])
    );
    assert_eq!(one.store.clock(keyspace(), row.vnode), other.store.clock(keyspace(), row.vnode));
}

#[test]
fn an_interrupted_pull_brings_a_key_whole() {
    let (one, other) = (Node::new(1), Node::new(2));
    for member in 0..100 {
        run(&one, "set", Operation::Insert(bytes(&member.to_string())));
    }
    typed(&other);
    pull_vnode(&other.store, &one.store, one.store.vnode_of(b"set"), Extent::Pages(1), 100);
    assert_eq!(shown(&other, "set", 1_000).len(), 100);
}

/// Whatever changes a row, the number that is kept is the one that a scan finds.
#[test]
fn elements_are_counted_once_and_then_kept_up_to_date() {
    let (one, other) = (Node::new(1), Node::new(2));
    let count = |node: &Node| {
        let kept = node.store.count(&typed(node), b"k", NOW).unwrap();
        assert_eq!(kept.elements.rows, shown(node, "k", 1_000).len() as u64);
        kept.elements
    };
    assert_eq!(count(&one).rows, 0);
    // Of few elements no number is kept.
    (0..200).for_each(|n| _ = run(&one, "k", Operation::Insert(bytes(&format!("m{n}")))));
    assert_eq!(count(&one).rows, 200);
    for n in 0..40_u32 {
        let member = bytes(&(n * 7 % 10).to_string());
        let (at, to) = if n % 3 == 0 { (&other, &one) } else { (&one, &other) };
        run(
            at,
            "k",
            if n % 4 == 3 { Operation::Remove(member) } else { Operation::Insert(member) },
        );
        count(at);
        if n % 5 == 0 {
            pull(to, at, "k");
            count(to);
        }
        if n == 10 || n == 25 {
            run(&one, "k", Operation::Expire(Some(NOW.plus(9))));
            count(&one);
        }
        if n == 25 {
            run(&one, "k", Operation::Clear);
            assert_eq!(count(&one).rows, 0);
        }
    }
    pull(&one, &other, "k");
    pull(&other, &one, "k");
    assert!(count(&one).rows > 0);
    assert_eq!(count(&one), count(&other), "the same elements");
}

/// Who asks after a restart need not wait for a look at all rows; but for one after a crash.
#[test]
fn numbers_of_elements_outlive_a_tidy_stop() {
    let mut node = Node::new(1);
    (0..200).for_each(|n| _ = run(&node, "k", Operation::Insert(bytes(&format!("m{n}")))));
    let count = |node: &Node| {
        let counted = node.store.count(&typed(node), b"k", NOW).unwrap().elements;
        (counted, node.store.stats().counted_rows)
    };
    let (counted, rows) = count(&node);
    assert_eq!((counted.rows, rows), (200, 200));
    for start in 5..7 {
        node = node.restarted(start);
        assert_eq!(count(&node), (counted, 0));
    }
    run(&node, "k", Operation::Insert(bytes("another")));
    let (more, rows) = count(&node);
    assert_eq!((more.rows, rows), (201, 0));

    node.store.sync().unwrap();
    let fs = node.fs.crash_clone(CrashChoice::LoseUnsynced);
    let node = Node::on(1, fs, node.metadata.crash_clone(), 8);
    assert_eq!(count(&node), (more, 201), "what the last stop left is too old");
}

/// What a key is alone counts, where it became two things.
#[test]
fn elements_of_what_is_not_shown_do_not_count() {
    let node = Node::new(1);
    run(&node, "k", Operation::Score(bytes("a"), 1.0));
    (0..3).for_each(|n| _ = run(&node, "k", Operation::Insert(bytes(&n.to_string()))));
    let counted = node.store.count(&typed(&node), b"k", NOW).unwrap();
    assert_eq!((counted.kind, counted.elements.rows), (Some(Kind::Set), 3));
    run(&node, "k", Operation::Expire(Some(NOW)));
    let counted = node.store.count(&typed(&node), b"k", NOW).unwrap();
    assert_eq!((counted.kind, counted.elements.rows), (None, 0));
}

/// Nobody walks along what a `DEL` has left on the disk: a page would end on the way.
#[test]
fn what_was_cleared_is_in_nobodys_way() {
    const CLEARED: usize = PAGE_ROWS_EXAMINED + 100;
    let (one, other) = (Node::new(1), Node::new(2));
    let insert = |member: &str| Operation::Insert(bytes(member));
    (0..CLEARED).for_each(|n| _ = run(&one, "k", insert(&n.to_string())));
    pull(&other, &one, "k");
    let clear = run(&one, "k", Operation::Clear).unwrap();
    let rest = insert("rest");
    let added = run(&one, "k", rest.clone()).unwrap();
    for (operation, delta) in [(&Operation::Clear, &clear), (&rest, &added)] {
        other.store.apply(&row(&other, "k", operation), delta, None, NOW).unwrap();
    }
    for node in [&one, &other] {
        assert!(stored_rows(node, "k") > CLEARED);
        let (table, prefix) = (typed(node), RowName::join(b"k", b""));
        let page = node.store.page(table.id, None, u64::MAX, 10, &prefix).unwrap();
        assert_eq!((page.rows.len(), page.more), (2, false), "the head row, and what is left");
        assert_eq!(kind(node, "k"), Some(Kind::Set));
        assert_eq!(node.store.count(&table, b"k", NOW).unwrap().elements.rows, 1);
    }
}

#[test]
fn a_key_that_names_no_row_is_refused() {
    let node = Node::new(1);
    let row = RowKey { key: bytes("plain"), ..row(&node, "plain", &Operation::Clear) };
    assert!(matches!(node.store.read(&row), Err(StoreError::NoRowName(_))));
    assert!(node.store.mint(&row, write("v", WriteContext::None), NOW).is_err());
}

fn digest(store: &Store, row: &RowKey) -> u128 {
    let part = Verifying {
        keyspace: row.keyspace,
        vnode: row.vnode,
        table: Some(row.table),
        cut: at(10_000),
        after: None,
        until: None,
        listed: false,
    };
    store.digest_part(&part).unwrap().unwrap().digest
}

/// Runs an operation at the first of three and sends it to these.
fn sent(cluster: &Cluster, operation: &Operation, to: &[usize]) {
    let delta = run(&cluster.nodes[0], "k", operation.clone()).unwrap();
    for node in to.iter().map(|to| &cluster.nodes[*to]) {
        node.store.apply(&row(node, "k", operation), &delta, None, NOW).unwrap();
    }
}

#[test]
fn what_was_cleared_leaves_when_all_know_it() {
    let cluster = Cluster::new();
    let [a, b, c] = ["a", "b", "c"].map(|member| Operation::Insert(bytes(member)));
    cluster.nodes.iter().for_each(|node| _ = typed(node));
    sent(&cluster, &a, &[1, 2]);
    sent(&cluster, &b, &[1]);
    sent(&cluster, &Operation::Clear, &[1]);
    sent(&cluster, &c, &[1, 2]);
    cluster.settle(at(20));
    let early = cluster.collect(0, at(20));
    assert!(early.entries == 0 && early.left > 0, "somebody has not heard of the clear: {early:?}");
    assert_eq!(
        (shown(&cluster.nodes[0], "k", 9), stored_rows(&cluster.nodes[0], "k")),
        (vec!["c".into()], 3)
    );
    pull(&cluster.nodes[2], &cluster.nodes[0], "k");
    assert_eq!(shown(&cluster.nodes[2], "k", 9), ["c"]);
    cluster.settle(at(5_000));
    for node in 0..3 {
        cluster.collect(node, at(9_000));
        // Some have forgotten, and some not: nobody takes that for a loss.
        let digests = cluster.nodes.iter().map(|node| digest(&node.store, &row(node, "k", &a)));
        assert!(digests.collect::<std::collections::BTreeSet<_>>().len() == 1);
        assert_eq!(stored_rows(&cluster.nodes[node], "k"), 1);
        assert_eq!(shown(&cluster.nodes[node], "k", 9), ["c"]);
    }
}

/// Who begins the next life may have what was written since the last one ended, and not what says that it lives longer.
#[test]
fn what_is_younger_than_the_end_of_a_life_outlives_it() {
    let insert = |member: &str| Operation::Insert(bytes(member));
    let at = |node: &Node, operation: &Operation, now| {
        let key = TypedKey { store: &node.store, table: &typed(node), name: b"k", now };
        key.write(None, operation).unwrap()
    };
    // Of the larger set not every row is looked at.
    for members in [1, 2_000] {
        let (one, other) = (Node::new(1), Node::new(2));
        let (end, later) = (NOW.plus(50), NOW.plus(100));
        (0..members).for_each(|n| _ = run(&one, "k", insert(&n.to_string())));
        run(&one, "k", Operation::Expire(Some(end)));
        pull(&other, &one, "k");
        at(&one, &Operation::Expire(Some(later.plus(50))), NOW.plus(10));
        let member = insert("younger");
        let added = at(&one, &member, later).unwrap();
        let row = row(&other, "k", &member);
        other.store.apply(&row, &added, None, later).unwrap();
        assert_eq!([NOW, later].map(|now| head(&other, "k").has_ended(now)), [false, true]);
        at(&other, &Operation::Clear, later).unwrap();
        assert!(!head(&other, "k").has_ended(later));
        at(&other, &insert("own"), later);
        for _ in 0..2 {
            pull(&one, &other, "k");
            pull(&other, &one, "k");
        }
        assert_eq!(shown(&other, "k", 9), ["own", "younger"]);
        assert_eq!(shown(&one, "k", 9), ["own", "younger"]);
    }
}

#[cfg(debug_assertions)]
#[test]
fn the_rule_about_what_is_younger_is_missed() {
    let test = what_is_younger_than_the_end_of_a_life_outlives_it;
    is_missed(&[(meridian_types::Mutation::ClearWhatIsYounger, test)]);
}

pub(super) fn kind(node: &Node, key: &str) -> Option<Kind> {
    node.store.count(&typed(node), key.as_bytes(), NOW).unwrap().kind
}

/// Reads the row of an operation in a slot transaction.
fn point_read(node: &Node, key: &str, operation: &Operation) -> Row {
    let place = (typed(node).id, node.store.vnode_of(key.as_bytes()));
    let subkey = operation.subkey(None).to_bytes();
    let row = node
        .store
        .with_slot(place, None, NOW, |slot| slot.row(&slot.locate(key.as_bytes())?, &subkey));
    match row {
        // A vnode that has moved away has no rows.
        Err(StoreError::Left { .. }) => Row::default(),
        row => row.unwrap().unwrap(),
    }
}

pub(super) fn head(node: &Node, key: &str) -> Head {
    Head::of(point_read(node, key, &Operation::Clear).entries()).unwrap()
}

/// The elements in the rows of these operations, without those that a clear hides.
pub(super) fn elements(node: &Node, key: &str, operations: &[Operation]) -> Vec<Option<Element>> {
    let mask = Mask::from(head(node, key).cleared);
    let element = |operation: &Operation| {
        let row = point_read(node, key, operation);
        Element::of(&operation.subkey(None), &mask.left_of(&row)).unwrap()
    };
    operations.iter().map(element).collect()
}

#[test]
fn a_key_is_what_its_first_row_that_shows_something_says() {
    let node = Node::new(1);
    let (a, z) = (Operation::Insert(bytes("a")), Operation::Insert(bytes("z")));
    assert_eq!(kind(&node, "k"), None);
    run(&node, "k", a.clone());
    run(&node, "k", Operation::Clear);
    run(&node, "k", z.clone());
    assert_eq!(kind(&node, "k"), Some(Kind::Set));
    let both = elements(&node, "k", &[a, z]);
    assert_eq!(both, [None, Some(Element::Member(bytes("z")))], "`a` was cleared");
    // As where another datacenter did not know of the set.
    run(&node, "k", Operation::Set(bytes("text")));
    assert_eq!(kind(&node, "k"), Some(Kind::Value), "values come first");

    run(&node, "k", Operation::Expire(Some(NOW)));
    assert!(head(&node, "k").has_ended(NOW));
    assert_eq!(kind(&node, "k"), None);
}
