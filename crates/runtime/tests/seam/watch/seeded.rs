//! Random writes, faults and reconnections. The mirror must end equal to the table.

use meridian_base::random::SplitMix64;

use super::*;

const KEYS: u64 = 24;
const STEPS: usize = 120;

/// Four nodes with three replicas, and a fifth in another datacenter.
const NODES: u32 = 5;

struct Run {
    watched: Watched,
    mirror: Mirror,
    /// The node that serves the mirror.
    at: u32,
    random: SplitMix64,
    /// The nodes that have lost power, and so cannot vouch for what they delivered before.
    cut: Vec<u32>,
    expiries: usize,
}

impl Run {
    fn node(&mut self) -> u32 {
        1 + u32::try_from(self.random.below(NODES.into())).unwrap()
    }

    /// Takes events as a client should: it resumes after errors, and starts over if it is told to.
    fn follow(&mut self, most: usize, millis: u64) {
        let mut result = Ok(());
        if self.mirror.stream.is_none() {
            self.at = self.node();
            result = self.mirror.connect(&self.watched.cluster, self.at);
        }
        match result.and_then(|()| self.mirror.take(&self.watched.cluster, most, millis)) {
            Err(error) if error.is_cursor_expired() => {
                let is_due = |node| error.to_string().contains(&format!("{node} may have lost"));
                self.expiries += usize::from(!self.cut.iter().any(is_due));
                self.mirror = Mirror::new(WatchedKeys::ALL, true);
            }
            Err(error) => assert!(error.is_retryable(), "{error}"),
            Ok(()) => {}
        }
    }

    fn step(&mut self, step: usize) {
        let (node, world) = (self.node(), Arc::clone(&self.watched.cluster.world));
        match self.random.below(20) {
            0..=8 => {
                let key = format!("key-{}", self.random.below(KEYS));
                let value = (self.random.below(3) > 0).then(|| step.to_string());
                let level = [ConsistencyLevel::One, LocalQuorum][self.random.index(2)];
                // A write that fails may or may not apply; the final read decides.
                drop(self.watched.write((node, level), &key, value.as_deref()));
            }
            9..=13 => {
                let (most, millis) = (1 + self.random.index(8), self.random.below(1_500));
                self.follow(most, millis);
            }
            14 => self.mirror.stream = None,
            15 => *world.island.lock() = [NodeId(node), NodeId(self.node())].into(),
            16 => world.island.lock().clear(),
            fault @ (17 | 18) => {
                if node == self.at {
                    self.mirror.stream = None;
                }
                self.watched.life += 1;
                self.cut.extend((fault == 17).then_some(node));
                match fault {
                    17 => self.watched.cluster.cut(NodeId(node), self.watched.life),
                    _ => self.watched.restart(NodeId(node)),
                }
                world.pass(200);
            }
            _ => world.pass(self.random.below(8_000)),
        }
    }
}

/// Returns whether the cursor never expired.
fn run(seed: u64, policy: ConflictPolicy) -> bool {
    let dcs = [(DcId(1), "dc", NODES - 1), (DcId(2), "far", 1)];
    let watched = Watched::new(&dcs, &[("dc", 3), ("far", 1)], policy);
    let mirror = Mirror::of_table(&watched.cluster, 1);
    let mut run =
        Run { watched, mirror, at: 1, random: SplitMix64::new(seed), cut: Vec::new(), expiries: 0 };
    if seed.is_multiple_of(2) {
        run.watched.cluster.leave(1, NodeId(4));
    }
    (0..STEPS).for_each(|step| run.step(step));
    run.watched.cluster.world.island.lock().clear();
    (0..4).for_each(|_| run.follow(usize::MAX, 10_000));
    let expected = run.watched.read((0..KEYS).map(|key| format!("key-{key}")));
    assert!(run.mirror.stream.is_some(), "seed {seed}, {policy:?}: the watch does not recover");
    assert_eq!(run.mirror.contents, expected, "seed {seed}, {policy:?}");
    run.expiries == 0
}

#[expect(clippy::disallowed_methods, reason = "a longer search is started by hand")]
fn no_gaps(policy: ConflictPolicy) {
    let seeds = std::env::var("MERIDIAN_WATCH_SEEDS").map_or(3, |text| text.parse().unwrap());
    let unbroken = (0..seeds).filter(|seed| run(*seed, policy)).count() as u64;
    assert!(2 * unbroken > seeds, "only {unbroken} of {seeds} watches kept their cursor");
}

#[test]
fn a_siblings_table_is_mirrored_through_restarts_and_partitions() {
    no_gaps(ConflictPolicy::Siblings);
}

#[test]
fn an_lww_table_is_mirrored_through_restarts_and_partitions() {
    no_gaps(ConflictPolicy::Lww);
}

#[test]
fn a_typed_table_is_mirrored_through_restarts_and_partitions() {
    no_gaps(ConflictPolicy::Typed);
}
