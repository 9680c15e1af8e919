//! Random histories, judged only by the replies that clients get.

use std::collections::BTreeSet;

use meridian_base::random::SplitMix64;
use meridian_crdt::typed::stream::{Entry, StreamId};

use super::world::{DCS, World};

const HISTORIES: u64 = 200;
const STEPS: usize = 90;

type Ids = BTreeSet<StreamId>;

fn ids(reply: &str) -> Ids {
    let words = reply.split(' ').filter(|it| it.contains('-') && *it != "0-0");
    words.filter_map(|it| StreamId::parse(it.as_bytes(), 0)).collect()
}

/// What happens to the group.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Changes {
    /// It is created once.
    None,
    /// All datacenters create and set it.
    Set,
    /// They also destroy it, delete the key and rename other streams onto it.
    All,
    /// Only the first datacenter does any of that, so its last command decides.
    Ordered,
}

#[derive(Default)]
struct Oracle {
    added: [Ids; DCS],
    /// The entries that a rename or restore has added.
    brought: Ids,
    removed: Ids,
    /// Whether the last change has left a group.
    has_group: bool,
    /// The entries that the group need not deliver any more since it was last set.
    done: Ids,
    /// Those that it must not deliver, because it was set past them.
    skipped: Ids,
    /// Whether it was last set to `$`, and whether it ever was.
    is_at_end: bool,
    was_at_end: bool,
    /// The entries that any incarnation of the group has delivered, or was set past.
    ever_done: Ids,
    delivered: [Ids; DCS],
    acknowledged: Ids,
    /// What a client that follows the stream with `XREAD` has got.
    followed: [Ids; DCS],
}

struct History {
    world: World,
    random: SplitMix64,
    oracle: Oracle,
    changes: Changes,
    /// The number of datacenters that append.
    writers: usize,
    /// Whether a transaction's rows can arrive one by one.
    splits: bool,
    /// Whether renames and restores bring entries.
    brings: bool,
    /// Numbers the stream that is renamed next.
    source: usize,
}

impl History {
    fn new(seed: u64) -> Self {
        let (mut world, mut random) = (World::before_upgrade(), SplitMix64::new(seed));
        let changes =
            [Changes::None, Changes::Set, Changes::All, Changes::Ordered][random.index(4)];
        let (writers, splits) = (1 + random.index(DCS), random.below(2) == 0);
        world.is_at_one = random.below(4) == 0;
        world.log.push(format!("seed {seed}, {changes:?}, at ONE: {}", world.is_at_one));
        let (oracle, brings) = (Oracle::default(), random.below(2) == 0);
        Self { world, random, oracle, changes, writers, splits, brings, source: 0 }
    }

    fn stored(&mut self, dc: usize) -> Ids {
        ids(&self.world.run(dc, "XRANGE s - +"))
    }

    fn added(&self) -> Ids {
        self.oracle.added.iter().flatten().chain(&self.oracle.brought).copied().collect()
    }

    fn step(&mut self) {
        let (dc, added) = (self.random.index(DCS), Vec::from_iter(self.added()));
        let id = added.get(self.random.index(added.len().max(1))).copied().unwrap_or_default();
        match self.random.below(32) {
            0..5 => {
                let dc = dc % self.writers;
                // An ID that is not from the clock begins an incarnation.
                let explicit = format!("{}-99999999", self.world.now.0);
                let id = if self.random.below(8) == 0 { &explicit } else { "*" };
                self.oracle.added[dc].extend(ids(&self.world.run(dc, &format!("XADD s {id} f v"))));
            }
            5..9 => drop(self.read(dc, 2)),
            9 => {
                if self.world.run(dc, &format!("XACK s g {id}")) == "1" {
                    self.oracle.acknowledged.insert(id);
                }
            }
            10 => drop(self.world.run(dc, &format!("XCLAIM s g bob 0 {id}"))),
            11 => {
                let dropped = ids(&self.world.run(dc, "XAUTOCLAIM s g bob 99999 0"));
                assert!(dropped.is_subset(&self.oracle.removed), "a live entry is called deleted");
            }
            12 => {
                let reply = self.world.run(dc, "XREADGROUP GROUP g ann STREAMS s 0");
                for id in &ids(&reply) - &self.oracle.removed {
                    assert!(reply.contains(&format!("{id} f v")), "{id} is called deleted");
                }
            }
            13 if self.random.below(2) == 0 => self.remove(dc, &format!("XDEL s {id}")),
            13 => self.remove(dc, "XTRIM s MAXLEN 4"),
            14 => self.follow(dc),
            15..18 => self.change(if self.changes == Changes::Ordered { 0 } else { dc }),
            18..22 if self.brings && self.changes == Changes::All => self.bring(dc),
            18 if self.brings => self.restore(dc),
            _ => self.receive(dc),
        }
    }

    /// Works on another stream, renames that onto `s`, or restores an entry.
    fn bring(&mut self, dc: usize) {
        let old = format!("old{}", self.source);
        match self.random.below(8) {
            0..4 => drop(self.world.run(dc % self.writers, &format!("XADD {old} * f v"))),
            4 => {
                self.world.run(dc, &format!("XGROUP CREATE {old} g 0"));
                let read = format!("XREADGROUP GROUP g ann COUNT 2 STREAMS {old} >");
                self.oracle.ever_done.extend(ids(&self.world.run(dc, &read)));
            }
            5 => self.restore(dc),
            _ => {
                let moved = ids(&self.world.run(dc, &format!("XRANGE {old} - +")));
                if !moved.is_empty() {
                    self.remove(dc, &format!("RENAME {old} s"));
                    self.oracle.brought.extend(moved);
                    (self.oracle.has_group, self.source) = (false, self.source + 1);
                }
            }
        }
    }

    /// Restores an entry of any origin. It is older than the history or, unless a group may be set to
    /// its ID, ahead of it.
    fn restore(&mut self, dc: usize) {
        let id = match self.changes == Changes::None && self.random.below(2) == 0 {
            true => StreamId::new(self.world.now.0 + 20, 999_999),
            false => StreamId::new(1 + self.random.below(999), 0),
        };
        let origin = self.random.index(DCS);
        if self.oracle.brought.insert(id) {
            let (origin, fields) = (origin.try_into().unwrap(), vec!["f".into(), "v".into()]);
            let entry = Entry { id, origin, previous: StreamId::MIN, fields };
            self.world.log.push(format!("saved: {id} of {origin}"));
            self.world.restore(dc, vec![entry.to_row()]);
            self.oracle.done.extend(self.oracle.is_at_end.then_some(id));
            self.oracle.ever_done.extend(self.oracle.was_at_end.then_some(id));
        }
    }

    fn receive(&mut self, dc: usize) {
        let from = (dc + 1 + self.random.index(DCS - 1)) % DCS;
        let rows = &self.world.dcs[from].rows;
        if self.splits && !rows.is_empty() && self.random.below(4) == 0 {
            let name = rows.keys().nth(self.random.index(rows.len())).unwrap().clone();
            return self.world.repair(from, dc, name);
        }
        let replica = &mut self.world.dcs[dc];
        if replica.in_flight.is_empty() {
            return;
        }
        let mut deltas = replica.in_flight.remove(self.random.index(replica.in_flight.len()));
        if self.splits && self.random.below(2) == 0 {
            replica.in_flight.push(deltas.clone());
            deltas.retain(|_| self.random.below(2) == 0);
        }
        let dots = deltas.iter().map(|it| (it.1.entry.dot.actor.node.0, it.1.entry.dot.counter));
        self.world.log.push(format!("{dc} receives {:?}", Vec::from_iter(dots)));
        replica.apply(deltas);
    }

    fn read(&mut self, dc: usize, count: usize) -> Ids {
        let command = format!("XREADGROUP GROUP g ann COUNT {count} STREAMS s >");
        let got = ids(&self.world.run(dc, &command));
        let is_new = self.are_new(&got, &self.oracle.delivered[dc]);
        assert!(is_new || self.changes != Changes::None, "a datacenter repeats a delivery");
        self.oracle.delivered[dc].extend(&got);
        self.oracle.done.extend(&got);
        self.oracle.ever_done.extend(&got);
        got
    }

    /// A restore may repeat the deliveries up to its highest entry.
    fn are_new(&self, got: &Ids, delivered: &Ids) -> bool {
        got.intersection(delivered).all(|id| Some(id) <= self.oracle.brought.last())
    }

    fn follow(&mut self, dc: usize) {
        let last = self.oracle.followed[dc].last().copied().unwrap_or_default();
        self.oracle.followed[dc]
            .extend(ids(&self.world.run(dc, &format!("XREAD STREAMS s {last}"))));
    }

    fn remove(&mut self, dc: usize, command: &str) {
        let before = self.stored(dc);
        self.world.run(dc, command);
        let after = self.stored(dc);
        self.oracle.removed.extend(&before - &after);
    }

    fn change(&mut self, dc: usize) {
        let kinds = match self.changes {
            Changes::None => return,
            Changes::Set => 6,
            Changes::All | Changes::Ordered => 8,
        };
        let start = ["0", "0", "$"][self.random.index(3)];
        match self.random.below(kinds) {
            0..3 => self.set(dc, &format!("CREATE s g {start} MKSTREAM")),
            3..5 => self.set(dc, &format!("SETID s g {start}")),
            5 => {
                let top = self.stored(dc).last().copied().unwrap_or_default();
                self.world.run(dc, &format!("XSETID s {top}"));
            }
            kind => {
                self.remove(dc, if kind == 6 { "XGROUP DESTROY s g" } else { "DEL s" });
                self.oracle.has_group = false;
            }
        }
    }

    fn set(&mut self, dc: usize, how: &str) {
        // Equal commands of two datacenters would count as one.
        if self.world.run(dc, &format!("XGROUP {how} ENTRIESREAD {dc}")) == "OK" {
            self.oracle.has_group = true;
            (self.oracle.done, self.oracle.skipped) = match how.contains('$') {
                true => (self.added(), self.oracle.added[dc].clone()),
                false => Default::default(),
            };
            self.oracle.is_at_end = how.contains('$');
            self.oracle.was_at_end |= self.oracle.is_at_end;
            self.oracle.ever_done.extend(&self.oracle.done);
        }
    }

    fn check(&mut self) {
        self.world.heal();
        let (live, dc) = (&self.added() - &self.oracle.removed, self.random.index(DCS));
        let states = [0, 1, 2].map(|dc| self.world.run(dc, "XINFO STREAM s FULL COUNT 0"));
        assert!(states.iter().all(|it| *it == states[0]), "the datacenters differ");
        assert_eq!(self.stored(dc), live);
        assert_eq!(ids(&self.world.run(dc, "XREVRANGE s + -")), live);

        let pending = self.world.run(dc, "XPENDING s g - + 999");
        let delivered: Ids = self.oracle.delivered.iter().flatten().copied().collect();
        if matches!(self.changes, Changes::None | Changes::Set) {
            let open = &(&delivered & &live) - &self.oracle.acknowledged;
            assert!(open.is_subset(&ids(&pending)), "an unacknowledged delivery is lost");
        }
        let rest = self.read(dc, 999);
        if self.oracle.has_group {
            assert!(!pending.starts_with("NOGROUP"), "the group is lost");
            assert!(live.is_subset(&self.oracle.done), "the group skips an entry");
        }
        if !pending.starts_with("NOGROUP") {
            assert!(live.is_subset(&self.oracle.ever_done), "a surviving group skips an entry");
        }
        if self.changes == Changes::None {
            assert!(self.are_new(&rest, &delivered), "deliveries do not add up");
        }
        if self.changes == Changes::Ordered {
            assert!(self.oracle.has_group || pending.starts_with("NOGROUP"), "the group is back");
            assert!(rest.is_disjoint(&self.oracle.skipped), "the group has moved back");
        }
        let sweep = "XAUTOCLAIM s g bob 99999 0;XPENDING s g - + 999";
        assert!(ids(&self.world.run(dc, sweep)).is_subset(&live), "a deleted entry stays pending");
        let anew = "XGROUP CREATE s new 0 MKSTREAM;XREADGROUP GROUP new ann STREAMS s >";
        assert_eq!(ids(&self.world.run(dc, anew)), live, "a new group skips an entry");
        if self.writers == 1 && !self.world.is_at_one && self.oracle.brought.is_empty() {
            self.follow(dc);
            assert!(live.is_subset(&self.oracle.followed[dc]), "XREAD skips an entry");
        }
    }
}

#[test]
fn streams_lose_nothing_in_whatever_order_deltas_arrive() {
    let count =
        std::env::var("MERIDIAN_MODEL_HISTORIES").map_or(HISTORIES, |it| it.parse().unwrap());
    for seed in 0..count {
        let mut history = History::new(seed);
        history.set(0, "CREATE s g 0 MKSTREAM");
        let upgrade = [0, 0, STEPS / 2, STEPS][history.random.index(4)];
        (0..upgrade).for_each(|_| history.step());
        history.world.upgrade(1);
        (upgrade..STEPS).for_each(|_| history.step());
        history.check();
    }
}
