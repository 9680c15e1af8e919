//! Members of a key in the order in which they are taken: what a scan would find, whatever was done.

use meridian_crdt::typed::{Element, Kind, Operation, Selection, Span};

use super::typed::{bytes, elements, kind, pull, run, shown, typed};
use super::*;

const ANY: Span = Span::Random { seed: 5, repeats: false };

/// Selects from a key's member index in a slot transaction. Returns `None` if there is no index.
fn select(node: &Node, key: &str, kind: Kind, selection: &Selection) -> Option<Vec<Bytes>> {
    let place = (typed(node).id, node.store.vnode_of(key.as_bytes()));
    let selected = node.store.with_slot(place, None, NOW, |slot| {
        let key = slot.locate(key.as_bytes()).unwrap();
        let is_open = slot.open_index(&key, kind, selection).unwrap();
        is_open.then(|| slot.select(&key, (kind, selection), None))?
    });
    let name = |member| match member {
        Element::Member(name) | Element::Scored(name, _) => name,
        other => panic!("{other:?} is no member"),
    };
    Some(selected.unwrap()?.members.into_iter().map(name).collect())
}

/// The members that a replica would take, if it were asked for all.
fn chosen(node: &Node, kind: Kind, span: Span, reversed: bool) -> Vec<String> {
    let selection = Selection { span, reversed, skip: 0, count: 1_000 };
    let names = loop {
        match select(node, "k", kind, &selection) {
            Some(names) => break names,
            None => node.store.arrange(&typed(node), b"k", kind, &selection).unwrap(),
        }
    };
    names.into_iter().map(|name| String::from_utf8(name.to_vec()).unwrap()).collect()
}

fn by_score(node: &Node) -> Vec<String> {
    let rows: Vec<_> = (0..100).map(|n| Operation::Unscore(bytes(&format!("m{n}")))).collect();
    let scored = |element| match element {
        Element::Scored(name, score) => (score, String::from_utf8(name.to_vec()).unwrap()),
        other => panic!("{other:?}"),
    };
    let mut all: Vec<_> = elements(node, "k", &rows).into_iter().flatten().map(scored).collect();
    all.sort_by(|(a, one), (b, other)| a.total_cmp(b).then_with(|| one.cmp(other)));
    all.into_iter().map(|(_, name)| name).collect()
}

#[test]
fn a_sorted_set_is_in_order_whatever_is_done_to_it() {
    let (one, other) = (Node::new(1), Node::new(2));
    let check = |node: &Node, step: u32| {
        let mut wanted = by_score(node);
        assert_eq!(chosen(node, Kind::SortedSet, Span::All, false), wanted, "step {step}");
        wanted.reverse();
        assert_eq!(chosen(node, Kind::SortedSet, Span::All, true), wanted, "step {step}");
        let one = Selection { span: Span::All, reversed: false, skip: 0, count: 1 };
        let counted = node.store.select(&typed(node), b"k", (Kind::SortedSet, &one), NOW).unwrap();
        let kept = node.store.count(&typed(node), b"k", NOW).unwrap();
        assert_eq!(counted.map(|it| (it.kind, it.elements)), Some((kept.kind, kept.elements)));
    };
    let mut seen = 0;
    for n in 0..300_u32 {
        let member = bytes(&format!("m{}", n * 37 % 100));
        let (at, to) = if n % 3 == 0 { (&other, &one) } else { (&one, &other) };
        let operation = match n % 7 {
            0 | 1 => Operation::Unscore(member),
            2 => Operation::Raise(member, -2.5),
            _ => Operation::Score(member, f64::from(n * 11 % 13) - 6.0),
        };
        run(at, "k", operation);
        match n {
            // By who has not seen all, and by who has.
            120 | 200 => _ = run(at, "k", Operation::Clear),
            150 => _ = run(at, "k", Operation::Expire(Some(NOW.plus(9)))),
            _ => {}
        }
        check(at, n);
        if n % 10 == 0 {
            pull(to, at, "k");
            check(to, n);
        }
        seen = seen.max(by_score(at).len());
    }
    assert!(seen > 20, "there was something to put in order");
}

#[test]
fn what_is_known_of_an_emptied_set_is_believed() {
    let node = Node::new(1);
    let members: Vec<_> = (0..300).map(|n| bytes(&format!("m{n:03}"))).collect();
    for member in &members {
        run(&node, "k", Operation::Insert(member.clone()));
    }
    let mut all = chosen(&node, Kind::Set, ANY, false);
    assert_ne!(all, shown(&node, "k", 1_000), "in no order of names");
    all.sort();
    assert_eq!(all, shown(&node, "k", 1_000));
    for member in &members {
        assert_eq!(kind(&node, "k"), Some(Kind::Set));
        run(&node, "k", Operation::Remove(member.clone()));
    }
    assert_eq!(kind(&node, "k"), None);
    assert_eq!(chosen(&node, Kind::Set, ANY, false), [""; 0]);
    run(&node, "k", Operation::Score(bytes("a"), 1.0));
    assert_eq!(kind(&node, "k"), Some(Kind::SortedSet), "behind the set");
    run(&node, "k", Operation::Insert(bytes("a")));
    assert_eq!(kind(&node, "k"), Some(Kind::Set));
    // A value comes before the set, whose index stays.
    run(&node, "k", Operation::Set(bytes("text")));
    assert_eq!(kind(&node, "k"), Some(Kind::Value));
    assert_eq!(chosen(&node, Kind::Set, ANY, false), ["a"]);
}

/// What is written while somebody looks at all rows for the first time is neither lost nor left over.
#[test]
fn writers_go_on_while_the_order_is_found() {
    let node = Node::new(1);
    let name = |n: u32| bytes(&format!("m{n:04}"));
    for key in (0..20).map(|n| format!("k{n}")) {
        (0..400).for_each(|n| _ = run(&node, &key, Operation::Insert(name(n))));
        let selection = Selection { span: ANY, reversed: false, skip: 0, count: 1_000 };
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for n in 0..200 {
                    run(&node, &key, Operation::Remove(name(n * 2)));
                    run(&node, &key, Operation::Insert(name(1_000 + n)));
                }
            });
            node.store.arrange(&typed(&node), key.as_bytes(), Kind::Set, &selection).unwrap();
        });
        let found = select(&node, &key, Kind::Set, &selection);
        let mut names = found.expect("nobody else needed its room");
        names.sort();
        let wanted = Vec::from_iter((0..200).map(|n| n * 2 + 1).chain(1_000..1_200).map(name));
        assert_eq!(names, wanted, "{key}");
    }
}
