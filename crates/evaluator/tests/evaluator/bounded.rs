//! A bounded counter in three datacenters, whose writes arrive late and out of order.

use meridian_base::random::SplitMix64;
use meridian_crdt::typed::Operation::{self, Clear, Expire};
use meridian_crdt::typed::bounded::{Counter, POSITION, Refusal};
use meridian_crdt::{Actor, Dot};
use meridian_evaluator::Stop;
use meridian_service::bounded::{BoundedOperation, BoundedOutcome};
use meridian_service::{KeyPart, ListCommand, ListOperation, Slot};
use meridian_types::{DcId, Incarnation, Millis, NodeId};

use crate::replica::{Cost, Group, Replica};
use crate::{change, found, key, read};

struct World {
    replicas: [Replica; 3],
    in_flight: Vec<(usize, Group)>,
}

impl World {
    fn new() -> Self {
        Self { replicas: [1, 2, 3].map(Replica::new), in_flight: Vec::new() }
    }

    fn stocked(amount: i64) -> Self {
        let mut world = Self::new();
        world.add(0, amount);
        world.heal();
        world
    }

    fn send<T>(&mut self, from: usize, (result, group): (T, Group)) -> T {
        let others = (0..3).filter(|to| *to != from && !group.is_empty());
        self.in_flight.extend(others.map(|to| (to, group.clone())));
        result
    }

    fn run(&mut self, at: usize, operation: BoundedOperation) -> BoundedOutcome {
        let done =
            self.replicas[at].transact(|it| it.bounded(&key("k"), operation).map_err(Stop::Failed));
        self.send(at, done.unwrap())
    }

    fn add(&mut self, at: usize, amount: i64) -> Option<Refusal> {
        self.run(at, BoundedOperation::Add { amount, bound: None }).refusal
    }

    fn ask(&mut self, at: usize, needed: u64) {
        let to = [1, 2, 3].map(DcId)[at];
        for donor in (0..3).filter(|donor| *donor != at) {
            self.run(donor, BoundedOperation::Give { to, needed });
        }
    }

    fn change(&mut self, at: usize, operation: Operation) {
        self.send(at, self.replicas[at].run(&[change("k", [operation])]));
    }

    fn expire(&mut self, at: usize, millis: u64) {
        self.change(at, Expire(Some(self.replicas[at].now.get().plus(millis))));
    }

    fn restore(&mut self, at: usize, value: i64) {
        let elements = vec![(POSITION, Counter::detached(value, 0).unwrap().to_bytes())];
        let command = ListCommand::new(key("k"), ListOperation::Restore { elements });
        self.send(at, self.replicas[at].transact(|it| it.run_list(&command)).unwrap());
    }

    fn pass(&self, millis: u64) {
        self.replicas.iter().for_each(|it| it.now.set(it.now.get().plus(millis)));
    }

    fn deliver(&mut self, index: usize) {
        let (to, group) = self.in_flight.remove(index);
        self.replicas[to].store.apply_group(&group, None, self.replicas[to].now.get()).unwrap();
    }

    /// Delivers everything, and returns the value on which all replicas and both kinds of read agree.
    fn heal(&mut self) -> Option<i64> {
        (0..self.in_flight.len()).rev().for_each(|index| self.deliver(index));
        let values = [0, 1, 2].map(|at| {
            let got = self.run(at, BoundedOperation::Get);
            let page = self.replicas[at].one(&read("k", KeyPart::Page { after: None, limit: 1 }));
            let value = found(&page.unwrap()).bounded().map(|it| it.value());
            assert_eq!(value, got.exists.then_some(got.value));
            assert_eq!(got.shares.values().sum::<u64>(), got.value.abs_diff(got.bound));
            value
        });
        assert_eq!(values, [values[0]; 3]);
        values[0]
    }
}

#[test]
fn no_history_sells_more_than_was_added() {
    let mut world = World::new();
    for seed in 0..400 {
        let (mut random, mut left, may_end) = (SplitMix64::new(seed), 0, seed % 4 > 0);
        for _ in 0..60 {
            let (at, amount) = (random.index(3), 1 + random.below(3).cast_signed());
            match random.below(24) {
                0 | 1 => left += i64::from(world.add(at, 3 * amount).is_none()) * 3 * amount,
                2..=9 => left -= i64::from(world.add(at, -amount).is_none()) * amount,
                10 => world.ask(at, random.below(4)),
                11 => world.pass(1_000),
                12 if may_end => world.expire(at, 1 + random.below(2_000)),
                13 if may_end => world.change(at, Expire(None)),
                14 if seed % 4 == 3 => world.change(at, Clear),
                _ if world.in_flight.is_empty() => {}
                _ => world.deliver(random.index(world.in_flight.len())),
            }
            assert!(left >= 0, "seed {seed} has oversold");
        }
        let value = world.heal().unwrap_or(0);
        assert!(value == left || may_end && value < left, "seed {seed}: {value}, not {left}");
        world.change(0, Clear);
        assert_eq!(world.heal(), None, "seed {seed}");
    }
}

#[test]
fn a_concurrent_decrement_does_not_bring_back_an_ended_counter() {
    for expires in [false, true] {
        for next in [None, Some(2)] {
            let mut world = World::stocked(30);
            assert_eq!([world.add(0, -10), world.add(1, -1)], [None; 2]);
            if expires {
                world.expire(0, 10)
            } else {
                world.change(0, Clear)
            }
            world.pass(10);
            assert_eq!(next.and_then(|amount| world.add(0, amount)), None);
            assert_eq!(world.heal(), next);
        }
    }
}

#[test]
fn a_delete_also_ends_a_counter_whose_creation_has_not_arrived() {
    let mut world = World::new();
    world.add(0, 30);
    world.add(0, -1);
    world.deliver(2);
    assert_eq!([world.add(1, -10), world.add(0, -1)], [None; 2]);
    world.change(1, Clear);
    assert_eq!(world.heal(), None);
}

#[test]
fn a_late_renewal_revives_a_counter_with_all_its_decrements() {
    for next in [None, Some(100)] {
        let mut world = World::stocked(30);
        assert_eq!([world.add(0, -10), world.add(1, -1)], [None; 2]);
        world.expire(0, 10);
        world.expire(1, 1_000);
        world.pass(10);
        assert_eq!(next.and_then(|amount| world.add(0, amount)), None);
        assert_eq!(world.heal(), Some(19 + next.unwrap_or(0)));
        world.pass(1_000);
        assert_eq!(world.heal(), next);
    }
}

#[test]
fn restores_and_reclaims_count_once() {
    let mut world = World::new();
    for at in [0, 0, 1, 2] {
        world.restore(at, 30);
        assert_eq!(world.add(at, -1), None);
    }
    assert_eq!(world.heal(), Some(26));
    assert_eq!([0, 1, 1].map(|at| world.run(at, BoundedOperation::Reclaim).moved), [9, 9, 0]);
    assert_eq!(world.heal(), Some(26));
    assert_eq!(
        Vec::from_iter(world.run(1, BoundedOperation::Get).shares.into_values()),
        [17, 9, 0]
    );
    world.expire(0, 10);
    world.pass(10);
    world.restore(0, 30);
    world.add(1, -1);
    assert_eq!(world.heal(), Some(30));
}

#[test]
fn one_of_three_competing_datacenters_gets_the_last_units() {
    for (units, pause, in_turns) in
        [(1, 10, true), (1, 5_000, true), (3, 10, false), (3, 3_000, false)]
    {
        let mut world = World::stocked(units);
        let is_sold = (1..40).any(|turn| {
            if world.add(turn % 3, -units).is_none() {
                return true;
            }
            world.ask(turn % 3, units.unsigned_abs());
            if in_turns || turn % 3 == 0 {
                world.heal();
                world.pass(pause);
            }
            false
        });
        assert_eq!((is_sold, world.heal()), (true, Some(0)), "{units} every {pause} ms");
    }
}

#[test]
fn neither_decrements_nor_expired_predecessors_make_a_counter_grow() {
    let mut world = World::new();
    for _ in 0..50 {
        world.add(0, 90);
        assert!((0..30).all(|_| world.add(0, -1).is_none()));
        assert_eq!(world.replicas[0].cost.get(), Cost { point_reads: 4, ..Cost::default() });
        let [(_, delta)] = &world.in_flight.last().unwrap().1[..] else { panic!("several rows") };
        assert!(delta.entry.value.as_ref().unwrap().len() < 256);
        world.expire(0, 10);
        world.pass(10);
    }
}

#[test]
fn version_1_is_stable_and_damage_is_detected() {
    let origin = Dot::new(Actor { node: NodeId(7), incarnation: Incarnation(9) }, 3);
    let (mut counter, us, eu) = (Counter::new(origin, -2), DcId(0), DcId(1));
    counter.add(us, 10, &[us, eu]).unwrap();
    counter.take(eu, 4).unwrap();
    assert_eq!(counter.give((us, eu), 4, Millis(100)), 3);
    let fixture: &[u8] = include_bytes!("bounded-version-1.bin");
    assert_eq!(counter.to_bytes(), fixture);
    let decoded = Counter::decode(fixture).unwrap();
    assert_eq!((decoded.value(), decoded.share(eu), decoded), (4, 4, counter));
    // Only the claim is optional.
    let whole = (0..fixture.len()).filter(|end| Counter::decode(&fixture[..*end]).is_ok());
    assert_eq!(Vec::from_iter(whole), [fixture.len() - 6]);
    assert!(Counter::decode(&[&[2], &fixture[1..]].concat()).is_err());
}
