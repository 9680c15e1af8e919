//! A read sees what was acknowledged before it, and reads do not go back.
//!
//! Properties (Lamport, *On interprocess communication*: a regular register, per key; crdt model,
//! check B; `docs/consistency.md`): (a) *regular*: a read that began after a write was acknowledged
//! shows it, or what replaced it, wherever their levels have a replica in common; (b) *monotonic*: a
//! read above ONE that began after another one ended shows what that one showed, or what replaced it,
//! wherever their levels have a replica in common, whoever read. *local* is both of these at
//! LOCAL_QUORUM within a datacenter, also while it is cut off.
//!
//! Excused: a write that all its holders have lost (`acknowledged` says when they may); values that
//! end by themselves; writes whose dot nobody ever saw.

use std::collections::{BTreeMap, BTreeSet};

use meridian_types::{ConsistencyLevel, DcId, Hlc};

use super::reads::{Read, Reads, Sight, miss, reaches_majority, sight};
use super::{Invariant, Report, Treatment, Violation};
use crate::history::{Final, Key, Need, Observation, Oracle, WriteName, overlap};
use crate::sim::Micros;

/// Which levels are looked at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// All that have a replica in common, except those of the other scope.
    Everywhere,
    /// LOCAL_QUORUM with LOCAL_QUORUM in the same datacenter.
    Datacenter,
}

type Level = (ConsistencyLevel, DcId);

/// Which levels have a replica in common, of the keys that were asked about.
#[derive(Default)]
struct Overlaps(BTreeMap<(Key, Level, Level), bool>);

impl Overlaps {
    /// Whether a scope has two levels, and they have a replica of a key in common.
    fn has(&mut self, oracle: &Oracle, scope: Scope, key: Key, one: Level, other: Level) -> bool {
        let local = one == other && one.0 == ConsistencyLevel::LocalQuorum;
        local == (scope == Scope::Datacenter)
            && *self.0.entry((key, one, other)).or_insert_with(|| {
                let by_dc = oracle.setting().replicas_by_dc(key);
                let need = |(level, dc)| Need::of(level, dc, &by_dc);
                overlap(&need(one), &need(other), &by_dc)
            })
    }

    /// Counts a read, given the levels of the `earlier` operations on its key. The scopes divide one
    /// property between them, so the wider one counts the reads of both.
    fn count(
        &mut self,
        oracle: &Oracle,
        scope: Scope,
        read: &Read,
        earlier: &BTreeSet<Level>,
        report: &mut Report,
    ) {
        if scope == Scope::Datacenter {
            return;
        }
        let (here, replicas) = ((read.level, read.dc), oracle.setting().replicas_by_dc(read.key));
        let mut is_bound =
            |scope| earlier.iter().any(|it| self.has(oracle, scope, read.key, *it, here));
        let is_weak = |level: &Level| !reaches_majority(*level, &replicas);
        let is_written = !earlier.is_empty() || !read.seen.values.is_empty();
        let treatment = if is_bound(Scope::Everywhere) || is_bound(Scope::Datacenter) {
            Treatment::Judged
        } else if is_written && is_weak(&here) || earlier.iter().any(is_weak) {
            Treatment::BELOW_QUORUM
        } else {
            Treatment::Exempt
        };
        report.coverage.count(treatment, 1);
    }
}

impl Scope {
    fn name(self, everywhere: &'static str) -> &'static str {
        match self {
            Self::Everywhere => everywhere,
            Self::Datacenter => "local",
        }
    }
}

fn missed(
    oracle: &Oracle,
    invariant: &'static str,
    property: &'static str,
    read: &Read,
    write: WriteName,
    why: &str,
) -> Violation {
    Violation {
        invariant,
        property,
        key: Some(read.key),
        writes: vec![write],
        at: read.returned,
        what: format!(
            "{} at {} in {}: {why}",
            read.attempt.op,
            read.level,
            oracle.labels().dc(read.dc)
        ),
    }
}

/// See the module, (a).
#[derive(Clone, Debug)]
pub struct Regular {
    scope: Scope,
    reads: Reads,
}

impl Regular {
    /// Of these levels.
    #[must_use]
    pub fn new(scope: Scope) -> Self {
        Self { scope, reads: Reads::default() }
    }
}

impl Invariant for Regular {
    fn name(&self) -> &'static str {
        self.scope.name("regular")
    }

    fn observe(&mut self, observation: &Observation) {
        self.reads.observe(observation);
    }

    fn finish(&mut self, oracle: &Oracle, _: &Final) -> Result<Report, Violation> {
        let (mut report, mut overlaps) = (Report::default(), Overlaps::default());
        for read in self.reads.done() {
            let mut earlier = BTreeSet::new();
            for write in oracle.changes_of(read.key) {
                let Some((ack, at, stamp)) = write.acked() else { continue };
                let levels = ((ack.level, ack.dc), (read.level, read.dc));
                earlier.extend((at < read.invoked).then_some(levels.0));
                if at >= read.invoked
                    || !overlaps.has(oracle, self.scope, read.key, levels.0, levels.1)
                {
                    continue;
                }
                if let Some(why) = miss(oracle, read, (write, stamp), &mut report) {
                    let property = "a read sees earlier acknowledged writes";
                    return Err(missed(oracle, self.name(), property, read, write.name, &why));
                }
            }
            overlaps.count(oracle, self.scope, read, &earlier, &mut report);
        }
        Ok(report)
    }
}

/// See the module, (b).
#[derive(Clone, Debug)]
pub struct Monotonic {
    scope: Scope,
    reads: Reads,
}

impl Monotonic {
    /// Of these levels.
    #[must_use]
    pub fn new(scope: Scope) -> Self {
        Self { scope, reads: Reads::default() }
    }

    /// What was shown when first, at which level.
    fn shown(&self) -> BTreeMap<Key, BTreeMap<(WriteName, Hlc, Level), Micros>> {
        let mut shown: BTreeMap<Key, BTreeMap<_, Micros>> = BTreeMap::new();
        let repairing = self.reads.done().iter().filter(|read| {
            !matches!(read.level, ConsistencyLevel::One | ConsistencyLevel::LocalOne)
        });
        for read in repairing {
            for (write, stamp) in &read.seen.values {
                let of_key = shown.entry(read.key).or_default();
                let what = (*write, *stamp, (read.level, read.dc));
                let first = of_key.entry(what).or_insert(read.returned);
                *first = read.returned.min(*first);
            }
        }
        shown
    }
}

impl Invariant for Monotonic {
    fn name(&self) -> &'static str {
        self.scope.name("monotonic")
    }

    fn observe(&mut self, observation: &Observation) {
        self.reads.observe(observation);
    }

    fn finish(&mut self, oracle: &Oracle, _: &Final) -> Result<Report, Violation> {
        let (mut report, mut overlaps) = (Report::default(), Overlaps::default());
        let shown = self.shown();
        for read in self.reads.done() {
            let mut earlier = BTreeSet::new();
            for ((name, stamp, level), at) in shown.get(&read.key).into_iter().flatten() {
                let Some(write) = oracle.write(*name) else { continue };
                let here = (read.level, read.dc);
                earlier.extend((*at < read.invoked).then_some(*level));
                if *at >= read.invoked || !overlaps.has(oracle, self.scope, read.key, *level, here)
                {
                    continue;
                }
                report.checked += 1;
                let may_be_lost = || {
                    let by_dc = oracle.setting().replicas_by_dc(read.key);
                    let holders = Need::of(level.0, level.1, &by_dc).total;
                    write.dots.iter().any(|dot| oracle.may_be_lost(read.key, *dot, holders))
                };
                match sight(oracle, read, write, *stamp) {
                    Sight::Seen => {}
                    Sight::Excused(why) => report.excuse(why),
                    Sight::Missed(_) if may_be_lost() => {
                        report.excuse("every replica that had the write lost it");
                    }
                    Sight::Missed(why) => {
                        let property = "reads are monotonic";
                        return Err(missed(oracle, self.name(), property, read, *name, &why));
                    }
                }
            }
            overlaps.count(oracle, self.scope, read, &earlier, &mut report);
        }
        Ok(report)
    }
}
