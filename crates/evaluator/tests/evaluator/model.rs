//! Seeded random programs. A program must answer as its requests do one by one, and a replica that
//! receives its deltas, whole or singly in any order, must show the same keys.

use bytes::Bytes;
use meridian_base::random::SplitMix64;
use meridian_crdt::typed::{Element, Kind, Operation, Span};
use meridian_evaluator::{Evaluation, Snapshot, Stop};
use meridian_service::{Change, End, KeyPart, Only, Outcome, Request, Step};
use meridian_types::{Hlc, Millis};

use crate::replica::{Replica, key_command};
use crate::{change, change_of, found, get, key, pop, read, select};

const KEYS: [&str; 4] = ["string", "set", "zset", "map"];

pub(crate) fn random_step(random: &mut SplitMix64, family: usize) -> Step {
    let member = Bytes::from(format!("m{}", random.below(24)));
    let oversized = random.below(40) == 0;
    let member = if oversized { vec![b'x'; 5_000].into() } else { member };
    let score = f64::from(u8::try_from(random.below(6)).unwrap());
    let operation = match (family, random.below(8)) {
        (0, 0..2) => Operation::Set("7".into()),
        (0, 2) => Operation::Set("text".into()),
        (0, 3) => Operation::Delete,
        (0, _) => Operation::Add(3),
        (1, 0..5) => Operation::Insert(member),
        (1, _) => Operation::Remove(member),
        (2, 0..4) => Operation::Score(member, score),
        (2, 4..6) => Operation::Raise(member, score),
        (2, _) => Operation::Unscore(member),
        (_, choice) => {
            let field = Bytes::from(format!("f{}", random.below(5)));
            let operation = match choice {
                0..2 => Operation::Clear,
                2 => random_step(random, 1).operation,
                _ => random_step(random, 0).operation,
            };
            return Step::of_field(field, operation);
        }
    };
    let only = [Only::Always, Only::Always, Only::Absent, Only::Present][random.index(4)].clone();
    Step { field: None, operation, only }
}

fn random_request(random: &mut SplitMix64, now: Millis) -> Request {
    let family = random.index(KEYS.len());
    let name = KEYS[if random.below(12) == 0 { random.index(KEYS.len()) } else { family }];
    match (random.below(24), family) {
        (0, _) => change(name, [Operation::Clear]),
        (1, _) => change(name, [Operation::Expire(Some(now.plus(random.below(60))))]),
        (2..6, _) => read(name, KeyPart::Count),
        (6..9, 0) => get(name),
        (6..9, 1) => pop(name, End::Random, 2),
        (6, 2) => pop(name, End::Highest, 2),
        (7, 2) => select(name, Span::All, 5),
        (8, 2) => select(name, Span::Member("m3".into()), 1),
        (6..9, _) => read(name, KeyPart::Members(Kind::Map, vec!["f1".into(), "f2".into()])),
        _ => {
            let steps = (0..=random.below(5)).map(|_| random_step(random, family)).collect();
            Request::Change(Change { replaces: random.below(2) == 0, ..change_of(name, steps) })
        }
    }
}

/// The reply to a request, without timestamps.
fn reply(evaluation: &mut Evaluation<'_, impl Snapshot>, request: &Request) -> String {
    let mut outcome = evaluation.command(&key_command(request));
    match &mut outcome {
        Ok(Outcome::Changed(done)) => done.stamp = Hlc::ZERO,
        Ok(Outcome::Got(got)) => got.values.iter_mut().for_each(|it| it.stamp = Hlc::ZERO),
        Ok(Outcome::Key(found)) => found.elements.iter_mut().for_each(|it| it.stamp = Hlc::ZERO),
        Err(Stop::Failed(_)) => {}
        other => panic!("{other:?}"),
    }
    format!("{outcome:?}")
}

/// A key's elements, read in small pages. Its count and its order must agree with them.
fn contents(evaluation: &mut Evaluation<'_, impl Snapshot>, name: &str) -> String {
    let mut run =
        |request: Request| found(&evaluation.command(&key_command(&request)).unwrap()).clone();
    let (mut elements, mut after) = (Vec::new(), None);
    loop {
        let page = run(read(name, KeyPart::Page { after, limit: 3 }));
        elements.extend(page.elements.into_iter().map(|it| (it.field, it.element)));
        after = page.next;
        if after.is_none() {
            break;
        }
    }
    let counted = run(read(name, KeyPart::Count));
    let mut distinct = elements.clone();
    distinct.dedup_by(|one, other| one.0.is_some() && one.0 == other.0);
    assert_eq!(counted.count, distinct.len() as u64, "{name}: {elements:?}");
    if counted.kind == Some(Kind::SortedSet) {
        let score = |element: &Element| match element {
            Element::Scored(_, score) => *score,
            other => panic!("{other:?}"),
        };
        let mut sorted: Vec<_> = elements.iter().map(|(_, element)| element.clone()).collect();
        sorted.sort_by(|one, other| score(one).total_cmp(&score(other)));
        let selected = run(select(name, Span::All, 100)).elements;
        assert_eq!(selected.into_iter().map(|it| it.element).collect::<Vec<_>>(), sorted);
    }
    format!("{:?} {:?} {elements:?}", counted.kind, counted.expires)
}

fn stored(replica: &Replica) -> [String; 4] {
    // Counting through the store fills its cardinality cache, which the next group must update.
    for name in KEYS {
        replica.store.count(&replica.table, &key(name), replica.now.get()).unwrap();
    }
    replica.transact(|evaluation| Ok(KEYS.map(|name| contents(evaluation, name)))).unwrap().0
}

#[test]
fn a_program_equals_its_requests_one_by_one_on_every_replica() {
    for seed in 0..8 {
        let random = &mut SplitMix64::new(seed);
        let replicas @ [leader, serial, whole, single] = &[1, 2, 3, 4].map(Replica::new);
        for round in 0..60 {
            let now = leader.now.get().plus(10);
            replicas.iter().for_each(|replica| replica.now.set(now));
            let program: Vec<_> =
                (0..=random.below(12)).map(|_| random_request(random, now)).collect();
            let ((replies, pending), mut group) = leader
                .transact(|evaluation| {
                    let replies: Vec<_> = program.iter().map(|it| reply(evaluation, it)).collect();
                    Ok((replies, KEYS.map(|name| contents(evaluation, name))))
                })
                .unwrap();
            let context = format!("seed {seed}, round {round}");
            for (request, expected) in program.iter().zip(&replies) {
                let (alone, _) = serial.transact(|it| Ok(reply(it, request))).unwrap();
                assert_eq!(&alone, expected, "{context}: {request:?}");
            }
            let counters = group.iter().map(|(_, delta)| delta.entry.dot.counter);
            assert!(counters.is_sorted_by(|one, next| one + 1 == *next), "{context}");
            whole.store.apply_group(&group, None, now).unwrap();
            random.shuffle(&mut group);
            for (row, delta) in &group {
                single.store.apply(row, delta, None, now).unwrap();
            }
            for (number, replica) in replicas.iter().enumerate() {
                assert_eq!(stored(replica), pending, "{context}, replica {number}");
            }
        }
    }
}
