//! Random puts, deletes and renewals of one row, delivered in any order or pulled.

use std::collections::BTreeSet;

use bytes::Bytes;
use meridian_crdt::{ConflictPolicy, Context, Delta, Dot, Entry, Renewal, Row, VnodeClock};
use meridian_types::{Hlc, Millis};

use crate::support::{Choices, life};

const NOW: Millis = Millis(1);

#[derive(Clone, Default)]
struct Replica {
    row: Row,
    clock: VnodeClock,
}

impl Replica {
    fn apply(&mut self, policy: ConflictPolicy, delta: &Delta) {
        if self.clock.insert(delta.entry.dot) {
            self.row.apply(policy, delta.clone());
        }
    }

    fn pull(&mut self, policy: ConflictPolicy, from: &Self) {
        self.row.sweep(policy, &mut self.clock, &from.row, &from.clock);
        self.clock.join(&from.clock);
    }
}

fn draw_write(choices: &mut Choices, at: &Replica, dot: Dot, stamp: Hlc) -> Option<Delta> {
    let expires = choices.one_of(&[None, Some(Millis(10)), Some(Millis(20)), Some(Millis(30))]);
    let seen = at.row.reader_context(&at.clock);
    let (value, expires, context) = match choices.below(5) {
        0 => (None, None, seen),
        1 | 2 => (Some(Bytes::from(stamp.0.to_string())), expires, seen),
        _ => {
            let (renewal, replaced) = Renewal::of(&at.row, NOW, expires)?;
            (Some(renewal.to_bytes()), Some(Renewal::EXPIRES), replaced)
        }
    };
    Some(Delta { entry: Entry { dot, stamp, expires, value }, context })
}

/// The values that the puts and deletes alone leave, as if nobody had renewed anything.
fn survivors(policy: ConflictPolicy, log: &[Delta]) -> BTreeSet<Dot> {
    let writes = || log.iter().filter(|delta| !delta.entry.is_renewal());
    let is_replaced = |old: &Entry| match policy {
        ConflictPolicy::Lww => writes().any(|new| new.entry.stamp > old.stamp),
        _ => writes().any(|new| new.context.contains(old.dot)),
    };
    let values = writes().map(|delta| &delta.entry).filter(|entry| entry.value.is_some());
    values.filter(|entry| !is_replaced(entry)).map(|entry| entry.dot).collect()
}

#[test]
fn renewals_converge_and_never_change_which_values_survive() {
    for (seed, policy) in
        (0..2_000).zip([ConflictPolicy::Lww, ConflictPolicy::Siblings].repeat(1_000))
    {
        let choices = &mut Choices::new(seed);
        let mut replicas = vec![Replica::default(); 3];
        let mut log: Vec<Delta> = Vec::new();
        for step in 1..20 {
            let at = choices.below(3);
            match choices.below(4) {
                0 if !log.is_empty() => replicas[at].apply(policy, &log[choices.below(log.len())]),
                1 => {
                    let from = replicas[choices.below(3)].clone();
                    replicas[at].pull(policy, &from);
                }
                _ => {
                    let dot = Dot::new(life(at, 0), replicas[at].clock.highest(life(at, 0)) + 1);
                    if let Some(delta) = draw_write(choices, &replicas[at], dot, Hlc(step)) {
                        replicas[at].apply(policy, &delta);
                        log.push(delta);
                    }
                }
            }
        }
        let mut backwards = Replica::default();
        log.iter().rev().for_each(|delta| backwards.apply(policy, delta));
        for replica in &mut replicas {
            log.iter().for_each(|delta| replica.apply(policy, delta));
            assert_eq!(replica.row.entries(), backwards.row.entries(), "seed {seed}");
        }
        let live: BTreeSet<Dot> = backwards.row.live(NOW).map(|entry| entry.dot).collect();
        assert_eq!(live, survivors(policy, &log), "seed {seed}");
    }
}

#[test]
fn a_replica_that_missed_a_renewal_applies_the_last_one() {
    let policy = ConflictPolicy::Siblings;
    let (mut writer, mut other) = (Replica::default(), Replica::default());
    let entry = |counter, expires, value| {
        let (dot, stamp) = (Dot::new(life(0, 0), counter), Hlc(counter));
        Entry { dot, stamp, expires, value: Some(value) }
    };
    let put = Delta { entry: entry(1, None, "value".into()), context: Context::default() };
    writer.apply(policy, &put);
    other.apply(policy, &put);
    for (counter, until) in [(2, 30), (3, 20), (4, 10)] {
        let (renewal, context) = Renewal::of(&writer.row, NOW, Some(Millis(until))).unwrap();
        let entry = entry(counter, Some(Renewal::EXPIRES), renewal.to_bytes());
        let delta = Delta { entry, context };
        writer.apply(policy, &delta);
        if counter != 3 {
            other.apply(policy, &delta);
        }
    }
    assert_eq!(other.row.expiry_of(&put.entry), Some(Millis(10)));
}

#[test]
fn a_renewal_has_fixed_bytes() {
    let actor = meridian_crdt::Actor {
        node: meridian_types::NodeId(1),
        incarnation: meridian_types::Incarnation(2),
    };
    let value = Some(Bytes::new());
    let entry = Entry { dot: Dot::new(actor, 3), stamp: Hlc(4), expires: None, value };
    let (renewal, _) =
        Renewal::of(&Row::new([entry], Context::default()), NOW, Some(Millis(9))).unwrap();
    let bytes = Bytes::from_static(
        b"\xffrenew\0\x01\x01\x09\x01\0\0\0\0\0\0\0\x04\x01\0\0\0\0\0\0\0\x02\x03\x2d\x06\x80\x05\x38\xd3\x94\xc2\0",
    );
    assert_eq!(renewal.to_bytes(), bytes);
    assert_eq!(Renewal::from_write(Some(&bytes), Some(Renewal::EXPIRES)), Some(renewal));
    assert_eq!(Renewal::from_write(Some(&bytes), None), None, "a value with the same bytes");
    for cut in 0..bytes.len() {
        assert_eq!(Renewal::from_write(Some(&bytes.slice(..cut)), Some(Renewal::EXPIRES)), None);
    }
}
