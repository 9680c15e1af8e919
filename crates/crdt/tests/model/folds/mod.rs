//! Folds on several replicas, concurrent with each other and with writes, deletes and renewals.
//!
//! A value is a set of write numbers, two bytes each, and the merge is their union.
#![allow(clippy::unwrap_used, reason = "test helpers")]

mod chains;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use meridian_base::random::SplitMix64;
use meridian_crdt::rollback::{Reason, RolledBack};
use meridian_crdt::typed::items;
use meridian_crdt::{
    Actor, Baseline, ConflictPolicy, Context, Delta, Dot, DotSet, Entry, Renewal, Row, RowVersion,
    VnodeClock,
};
use meridian_types::{Hlc, Incarnation, Millis, ModuleId, NodeId};

use crate::released::folds::Version;

const POLICY: ConflictPolicy = ConflictPolicy::Siblings;

type Numbers = BTreeSet<u16>;

fn numbers<'a>(values: impl IntoIterator<Item = &'a Bytes>) -> Numbers {
    values.into_iter().flat_map(|it| it.as_chunks().0).map(|it| u16::from_be_bytes(*it)).collect()
}

#[derive(Default)]
struct World {
    replicas: [RowVersion; 3],
    /// Every group of deltas. Any replica may receive any of them at any time.
    sent: Vec<Vec<Delta>>,
    /// The contents of every final fold.
    folded: Vec<Numbers>,
    now: Millis,
    /// The version of the next fold records.
    version: Version,
}

impl World {
    fn next_dot(&self, at: usize) -> Dot {
        let actor = Actor { node: NodeId(at.try_into().unwrap()), incarnation: Incarnation(1) };
        Dot::new(actor, self.replicas[at].clock.highest(actor) + 1)
    }

    fn deliver(&mut self, to: usize, group: usize) {
        let RowVersion { row, clock } = &mut self.replicas[to];
        for delta in &self.sent[group] {
            if Arc::make_mut(clock).insert(delta.entry.dot) {
                row.apply_keeping_context(POLICY, delta.clone());
            }
        }
        row.strip(clock);
        *row = Row::from_bytes(&row.to_bytes().into()).unwrap();
    }

    fn deliver_all(&mut self) {
        (0..3).for_each(|to| (0..self.sent.len()).for_each(|group| self.deliver(to, group)));
    }

    fn pull(&mut self, to: usize, from: usize) {
        let peer = self.replicas[from].clone();
        let RowVersion { row, clock } = &mut self.replicas[to];
        row.sweep(POLICY, Arc::make_mut(clock), &peer.row, &peer.clock);
        Arc::make_mut(clock).join(&peer.clock);
    }

    fn send(&mut self, from: usize, group: Vec<Delta>) {
        self.sent.push(group);
        self.deliver(from, self.sent.len() - 1);
    }

    fn write(&mut self, at: usize, value: Option<Bytes>, expires: Option<u64>, context: Context) {
        let (dot, stamp) = (self.next_dot(at), Hlc::new(self.now, 0));
        let entry = Entry { dot, stamp, expires: expires.map(Millis), value };
        self.send(at, vec![Delta { entry, context }]);
    }

    fn put(&mut self, at: usize, number: u16, expires: Option<u64>) {
        self.write(at, Some(number.to_be_bytes().to_vec().into()), expires, Context::default());
    }

    fn write_other_key(&mut self, at: usize) {
        let dot = self.next_dot(at);
        Arc::make_mut(&mut self.replicas[at].clock).insert(dot);
    }

    fn renew(&mut self, at: usize, until: u64) {
        let (renewal, context) =
            Renewal::of(&self.replicas[at].row, self.now, Some(Millis(until))).unwrap();
        self.write(at, Some(renewal.to_bytes()), Some(0), context);
    }

    fn context(&self, at: usize) -> Context {
        self.replicas[at].row.reader_context(&self.replicas[at].clock)
    }

    fn read(&self, at: usize, now: u64) -> Numbers {
        numbers(
            self.replicas[at]
                .row
                .for_readers()
                .live(Millis(now))
                .filter_map(|it| it.value.as_ref()),
        )
    }

    fn fold(&mut self, at: usize, chosen: &Context) {
        let row = self.replicas[at].row.clone();
        for fold in self.replicas[at].plan_folds(chosen, u64::MAX, self.now) {
            let (merged, record) = (numbers(&fold.values()), self.next_dot(at));
            let bytes = merged.iter().flat_map(|it| it.to_be_bytes()).collect();
            let dot = Dot::new(record.actor, record.counter + 1);
            let record = fold.record_delta(record, dot);
            let Some(record) = self.version.convert(record, &row) else { continue };
            self.send(at, vec![record, fold.value_delta(dot, bytes)]);
            self.folded.extend((self.version != Version::WithParts).then_some(merged));
        }
    }

    fn fold_all(&mut self, at: usize) {
        self.fold(at, &self.context(at));
    }
}

/// Keeps a copy of the row from deltas.
#[derive(Default)]
struct Watcher {
    seen: Arc<VnodeClock>,
    copy: Numbers,
}

impl Watcher {
    /// Catches up with a replica, and returns the numbers that it was sent.
    fn follow(&mut self, world: &World, at: usize) -> Numbers {
        let (RowVersion { row, clock }, now) = (&world.replicas[at], world.now);
        let baseline = Baseline { seen: &self.seen, hidden: None, collected_until: Millis(0), now };
        let view = row.for_readers();
        let visible = Vec::from_iter(view.live(now));
        let sent = row.additions(&visible, &baseline).unwrap_or_else(|| {
            self.copy.clear();
            visible
        });
        let sent = numbers(sent.iter().filter_map(|it| it.value.as_ref()));
        self.copy.extend(&sent);
        self.seen = Arc::clone(clock);
        sent
    }
}

#[test]
fn a_watcher_gets_no_fold_of_writes_that_it_has() {
    let (mut world, mut watcher) =
        (World { now: Millis(1), ..World::default() }, Watcher::default());
    for number in 0..6 {
        world.put(0, number, None);
        world.write_other_key(0);
        assert_eq!(watcher.follow(&world, 0), Numbers::from([number]));
        world.fold_all(0);
    }
}

#[test]
fn random_histories_converge_and_lose_nothing_that_no_client_replaced() {
    for seed in 0..1_500 {
        let (mut world, mut random) = (World::default(), SplitMix64::new(seed));
        let (mut kept, mut reads) = (Numbers::new(), vec![(Numbers::new(), Context::default())]);
        let mut watchers: [Watcher; 6] = Default::default();
        world.now = Millis(1);
        for step in 0..80 {
            // Each replica has a prompt watcher and a slow one.
            for (index, watcher) in watchers.iter_mut().enumerate() {
                if index < 3 || step % 13 == 0 {
                    watcher.follow(&world, index % 3);
                    assert_eq!(watcher.copy, world.read(index % 3, 1), "seed {seed}, step {step}");
                }
            }
            let at = random.index(3);
            match random.index(16) {
                0..4 => {
                    world.put(at, step, None);
                    kept.insert(step);
                }
                4..7 => {
                    let dots = world.replicas[at].row.entries().iter().map(|entry| entry.dot);
                    let chosen = dots.filter(|_| random.index(4) > 0).collect();
                    let before = world.read(at, 0);
                    world.version = match (seed % 3, step % 6) {
                        (0, _) | (2, 0) => Version::Current,
                        (2, 3) => Version::Unmarked,
                        _ => Version::WithParts,
                    };
                    world.fold(at, &chosen);
                    assert!(world.read(at, 0).is_subset(&before), "seed {seed}");
                }
                7 => {
                    let seen = world.context(at);
                    let at_one = world.replicas[at].row.lineage(&seen).filter(|_| step % 2 == 0);
                    reads.push((world.read(at, 0), at_one.unwrap_or(seen)));
                }
                8 => {
                    let (shown, context) = reads[random.index(reads.len())].clone();
                    let value = (step % 3 > 0).then(|| step.to_be_bytes().to_vec().into());
                    kept = &(&kept - &shown) | &numbers(&value);
                    world.write(at, value, None, context);
                }
                9 => world.write_other_key(at),
                10 => world.pull(at, random.index(3)),
                _ if world.sent.is_empty() => {}
                _ => world.deliver(at, random.index(world.sent.len())),
            }
        }
        world.deliver_all();
        let shown = world.read(0, 0);
        assert!((1..3).all(|at| world.read(at, 0) == shown), "seed {seed}");
        assert!(kept.is_subset(&shown), "seed {seed} lost {:?}", &kept - &shown);
        assert!(
            (&shown - &kept).iter().all(|n| world.folded.iter().any(|it| it.contains(n))),
            "seed {seed}"
        );

        // A delete of everything wins against the folds that follow its read.
        [(0, 1), (0, 2)].into_iter().for_each(|(to, from)| world.pull(to, from));
        world.write(0, None, None, world.context(0));
        (1..3).for_each(|at| world.fold_all(at));
        world.deliver_all();
        assert!((0..3).all(|at| world.read(at, 0).is_empty()), "seed {seed}");
    }
}

/// Three replicas with the writes 1 and 2.
fn two_values(expires: Option<u64>) -> World {
    let mut world = World::default();
    (1..=2).for_each(|number| world.put(0, number, expires));
    world.deliver_all();
    world
}

#[test]
fn a_write_that_was_folded_itself_still_supersedes_a_late_fold() {
    let mut world = two_values(None);
    world.fold_all(1);
    world.write(0, Some(vec![0, 3].into()), None, world.context(0));
    world.put(0, 4, None);
    world.fold_all(0);
    world.deliver_all();
    assert_eq!(world.read(2, 0), [3, 4].into());
}

#[test]
fn a_late_delete_spares_a_folded_value_with_a_later_write() {
    let mut world = two_values(None);
    world.now = Millis(10);
    world.put(0, 3, None);
    world.fold_all(0);
    let context = world.replicas[0].row.context_as_of(&world.context(0), Hlc::new(Millis(5), 0));
    world.write(0, None, None, context);
    assert!(world.read(0, 10).contains(&3));
}

#[test]
fn a_concurrent_renewal_applies_to_the_fold_but_shortens_only_what_it_saw() {
    for (until, is_partial, ends) in
        [(200, false, 200), (50, false, 50), (200, true, 200), (50, true, 100)]
    {
        let mut world = two_values(Some(100));
        world.renew(0, until);
        if is_partial {
            world.put(1, 3, Some(100));
        }
        world.fold_all(1);
        world.deliver_all();
        assert!(world.read(2, ends - 1).contains(&1) && world.read(2, ends).is_empty(), "{until}");
    }
}

#[test]
fn repeated_folds_bound_the_delay_of_expiry_and_the_size_of_records() {
    for ttl in [Some(1_600), None] {
        let mut world = World::default();
        for number in 0..400 {
            world.now = Millis(number.into());
            world.put(0, number, ttl.map(|ttl| world.now.0 + ttl));
            world.write_other_key(0);
            world.fold_all(0);
        }
        assert!(world.replicas[0].row.to_bytes().len() < 800 + ttl.map_or(200, |_| 800));
        for (number, ttl) in (0..400).filter_map(|number| Some((number, ttl?))) {
            let shows = |age| world.read(0, u64::from(number) + age).contains(&number);
            assert!(shows(ttl - 1) && !shows(ttl + ttl / 16), "{number}");
        }
    }
}

#[test]
fn a_record_has_a_fixed_encoding() {
    let actor = b"\0\0\0\0\0\0\0\0\x01";
    let both = [&b"\x0e\x01\x01"[..], actor, b"\x01\0\x01"].concat();
    let fields = [&actor[..], b"\x04", &both, &both, b"\x02\x01\0\x02\x01\0\x64\x64"].concat();
    let part = |number: u8| [&actor[..], &[number], &[0; 8], &[2, 0, number]].concat();
    let version_1 = [&b"\xfffold\0\x01"[..], &fields].concat();
    let version_2 = [&b"\xfffold\0\x02"[..], &fields, &[42], &part(1), &part(2)].concat();
    let version_3 = [&b"\xfffold\0\x03"[..], &fields, &[0]].concat();
    for (version, bytes) in [
        (Version::Unmarked, Bytes::from(version_1)),
        (Version::WithParts, version_2.into()),
        (Version::Current, version_3.into()),
    ] {
        let mut world = World { version, ..two_values(Some(100)) };
        world.fold_all(0);
        let record = &world.sent[2][0].entry;
        assert_eq!(record.value.as_ref(), Some(&bytes));
        assert_eq!(record.describes_fold(), Some(world.sent[2][1].entry.dot));
        for length in 0..bytes.len() {
            let cut = Entry { value: Some(bytes.slice(..length)), ..record.clone() };
            assert_eq!(cut.describes_fold(), None);
        }
    }
}

#[test]
fn a_fold_without_marks_counts_for_a_rollback_by_its_timestamp() {
    let rolled_back = RolledBack::new(ModuleId([1; 32]), Millis(100)..=Millis(200));
    let reason = |world: &World| {
        let found = rolled_back.unrestored(&world.replicas[0].row, &DotSet::default(), Millis(300));
        found.map(|(reason, _)| reason)
    };
    for version in [Version::Unmarked, Version::WithParts] {
        for (at, expected) in
            [(50, Reason::Unknown), (150, Reason::MaybeFolded), (250, Reason::Unknown)]
        {
            let mut world = World { version, now: Millis(at), ..World::default() };
            (1..=2).for_each(|number| world.put(0, number, None));
            world.fold_all(0);
            assert_eq!(reason(&world), Some(expected), "{version:?} at {at}");
            world.version = Version::Current;
            world.put(0, 3, None);
            world.fold_all(0);
            assert_eq!(reason(&world), Some(expected), "{version:?} at {at}, folded again");
        }
    }
}

#[test]
fn no_context_covers_a_provisional_fold_only_partly() {
    for (version, is_partial) in [(Version::Unmarked, true), (Version::WithParts, false)] {
        let mut world = World { version, ..two_values(None) };
        world.put(0, 3, None);
        world.fold_all(0);
        let (row, seen) = (&world.replicas[0].row, world.context(1));
        assert_eq!(row.is_partly_covered_by(&seen, &DotSet::default(), world.now), is_partial);
    }
}

#[test]
fn a_late_delete_removes_the_earlier_parts_of_a_provisional_fold() {
    let mut world = World { version: Version::WithParts, now: Millis(10), ..two_values(None) };
    world.put(0, 3, None);
    world.fold_all(0);
    let context = world.replicas[0].row.context_as_of(&world.context(0), Hlc::new(Millis(5), 0));
    world.write(0, None, None, context);
    assert_eq!(world.read(0, 10), [3].into());
}

#[test]
fn a_fold_is_discarded_if_a_part_is_replaced_during_its_merge() {
    let mut world = World { version: Version::WithParts, ..two_values(None) };
    world.put(0, 3, None);
    world.fold_all(0);
    let fold = world.replicas[0].plan_folds(&world.context(0), 0, world.now).remove(0);
    assert!(fold.applies_to(&world.replicas[0].row, world.now));
    world.write(0, None, None, world.context(1));
    assert!(!fold.applies_to(&world.replicas[0].row, world.now));
}

#[test]
fn a_range_tombstone_splits_a_provisional_fold() {
    let mut world = World { version: Version::WithParts, ..two_values(None) };
    world.put(0, 3, None);
    world.fold_all(0);
    let (stored, hidden) = (&world.replicas[0], world.replicas[1].clock.dots());
    let values = items::values(POLICY, &stored.row, hidden, world.now);
    assert_eq!(numbers(values.iter().flat_map(|it| &it.value)), [3].into());
    assert!(stored.row.has_split_fold(hidden, world.now));
    let fold = stored.plan_folds(&world.context(0), 0, world.now).remove(0);
    assert_eq!(numbers(&fold.hiding(hidden).values()), [3].into());
}

#[test]
fn dropping_an_expired_write_revives_no_part_that_it_replaced() {
    let mut world = World { version: Version::WithParts, ..two_values(None) };
    world.put(0, 3, None);
    world.fold_all(0);
    let expired = world.next_dot(0);
    world.write(0, Some(vec![0, 4].into()), Some(5), world.context(1));
    let context = world.replicas[0].row.context_dropping(&[expired].into_iter().collect());
    world.write(0, Some(vec![0, 5].into()), None, context);
    assert_eq!(world.read(0, 0), [3, 5].into());
}

#[test]
fn a_concurrent_renewal_shortens_exactly_the_parts_that_it_saw() {
    // The renewal names the writes, or a fold that the other replica lacks or has folded again.
    for (is_folded, is_delivered) in [(false, false), (true, false), (true, true)] {
        let mut world = World { version: Version::WithParts, ..two_values(None) };
        if is_folded {
            world.fold_all(0);
        }
        if is_delivered {
            world.deliver_all();
        }
        world.renew(0, 50);
        world.put(1, 3, None);
        world.fold_all(1);
        world.deliver_all();
        assert_eq!([49, 50].map(|now| world.read(2, now)), [[1, 2, 3].into(), [3].into()]);
        world.now = Millis(60);
        for until in [70, 80] {
            world.renew(2, until);
            assert_eq!([until - 1, until].map(|now| world.read(2, now)), [[3].into(), [].into()]);
        }
    }
}

#[test]
fn the_longest_concurrent_renewal_of_a_part_wins() {
    let mut world = World { version: Version::WithParts, ..two_values(None) };
    world.renew(0, 50);
    world.fold_all(2);
    world.renew(2, 70);
    world.put(1, 3, None);
    world.fold_all(1);
    world.deliver_all();
    assert_eq!([69, 70].map(|now| world.read(0, now)), [[1, 2, 3].into(), [3].into()]);
}

#[test]
fn a_renewal_of_parts_has_a_fixed_encoding() {
    let [mut expected, actual] = [Version::Current, Version::WithParts].map(|version| {
        let mut world = World { version, ..two_values(None) };
        world.fold_all(0);
        world.renew(0, 50);
        world.sent[3][0].entry.renewal().unwrap().to_bytes().to_vec()
    });
    expected[..8].copy_from_slice(b"\xffrenew\0\x02");
    expected.extend(b"\x0e\x01\x01\0\0\0\0\0\0\0\0\x01\x01\0\x01");
    assert_eq!(actual, expected);
}

#[test]
fn a_renewal_does_not_shorten_parts_that_were_extended_before_their_fold() {
    let mut world = World { version: Version::WithParts, ..two_values(Some(100)) };
    world.renew(0, 50);
    world.put(1, 3, None);
    world.renew(1, 200);
    world.fold_all(1);
    world.deliver_all();
    assert_eq!(world.read(2, 199), [1, 2, 3].into());
}
