//! A name is one write.
//!
//! Property (rules 3 and 11): (a) a dot names one write of one key, ever; (b) a reader is shown a
//! write once, however often it was stored; (c) a life of a node mints a write once, however often it
//! is tried there; (d) a write whose attempts all need a majority of one datacenter is minted once, and
//! never if its first attempt changed nothing. What was added to a number is `numbers`' business.
//!
//! Excused of (c): the writes of atomic batches. Their dots are reserved before anything is written,
//! for one try of the batch; another try of it, while the first is only kept, has dots of its own.
//!
//! Until a write is acknowledged, a replica that loses it may have been the only one to know it, and
//! the attempts of a batch may overlap. In those cases (d) applies from the acknowledgement on.
//!
//! Histories are far shorter than names are remembered, in time and in bytes.

use std::collections::{BTreeMap, BTreeSet};

use meridian_crdt::Dot;
use meridian_types::ConsistencyLevel;

use super::{Invariant, Report, Violation};
use crate::history::{Answer, Final, Need, Observation, Oracle, Try, What, Write};

const NAME: &str = "counters";

/// See the module.
#[derive(Clone, Debug, Default)]
pub struct Counters {
    reads: u64,
    twice: Option<Violation>,
}

impl Invariant for Counters {
    fn name(&self) -> &'static str {
        NAME
    }

    fn observe(&mut self, observation: &Observation) {
        let What::Returned { answer: Answer::Read(answers), .. } = &observation.what else {
            return;
        };
        for answer in answers {
            self.reads += 1;
            let Ok(seen) = &answer.result else { continue };
            let mut once = BTreeSet::new();
            let again = seen.values.iter().map(|(write, _)| *write).find(|w| !once.insert(*w));
            if let (Some(write), None) = (again, &self.twice) {
                self.twice = Some(Violation {
                    invariant: NAME,
                    property: "a read returns each write at most once",
                    key: Some(answer.key),
                    writes: vec![write],
                    at: observation.at,
                    what: "one reply contains the write twice".to_owned(),
                });
            }
        }
    }

    fn finish(&mut self, oracle: &Oracle, end: &Final) -> Result<Report, Violation> {
        if let Some(reused) = oracle.reused().first() {
            return Err(Violation {
                invariant: NAME,
                property: "a dot identifies one write",
                key: Some(reused.one.0),
                writes: reused.one.1.into_iter().chain(reused.other.1).collect(),
                at: end.at,
                what: format!(
                    "{} also identifies a write to {}",
                    oracle.labels().dot(reused.dot.dot),
                    oracle.labels().key(reused.other.0)
                ),
            });
        }
        for write in oracle.writes().filter(|write| write.batch.is_none()) {
            let mut lives = BTreeSet::new();
            // Who deletes a typed key may write two of its rows.
            let row = |dot| oracle.mint(write.key, dot).map(|mint| mint.key);
            let again = write.dots.iter().find(|dot| !lives.insert((dot.actor, row(**dot))));
            if let Some(dot) = again {
                return Err(Violation {
                    invariant: NAME,
                    property: "an incarnation assigns one dot per write",
                    key: Some(write.key),
                    writes: vec![write.name],
                    at: write.invoked(),
                    what: format!(
                        "{} is the write's second dot from that incarnation",
                        oracle.labels().dot(*dot)
                    ),
                });
            }
        }
        for write in oracle.writes().filter(|write| must_apply_once(oracle, write)) {
            if let Some(what) = second_effect(oracle, write) {
                return Err(Violation {
                    invariant: NAME,
                    property: "a repeated write applies once",
                    key: Some(write.key),
                    writes: vec![write.name],
                    at: write.tries.last().map_or(end.at, |last| last.invoked),
                    what,
                });
            }
        }
        let checked = self.reads + oracle.writes().count() as u64;
        self.twice.take().map_or(Ok(Report { checked, ..Report::default() }), Err)
    }
}

fn must_apply_once(oracle: &Oracle, write: &Write) -> bool {
    // A node repeats a forwarded write too, so one try can have several attempts.
    let Some((first, last)) = write.tries.first().zip(write.tries.last()) else { return false };
    let by_dc = oracle.setting().replicas_by_dc(write.key);
    let local = by_dc.get(&first.dc).copied().unwrap_or(0);
    let remote = by_dc.values().sum::<usize>() - local;
    let is_recognisable = |one: &Try| {
        let need = Need::of(one.level, one.dc, &by_dc);
        let here = need.in_dc.get(&one.dc).copied().unwrap_or(0);
        let has_home = [first.level, one.level] == [ConsistencyLevel::Quorum; 2];
        one.dc == first.dc && (has_home || 2 * here.max(need.total.saturating_sub(remote)) > local)
    };
    if !write.tries.iter().all(is_recognisable) {
        return false;
    }
    let is_lost_somewhere = |dot: &Dot| {
        oracle.place(write.key, *dot).is_some_and(|it| oracle.losses_of(it).next().is_some())
    };
    let is_settled = write.acked().is_some_and(|(acked, at, _)| {
        acked.attempt == first.attempt
            && at <= last.invoked
            && !write.dots.iter().any(|dot| oracle.is_fragile(write.key, *dot))
    });
    is_settled || (write.batch.is_none() && !write.dots.iter().any(is_lost_somewhere))
}

fn second_effect(oracle: &Oracle, write: &Write) -> Option<String> {
    if write.tries.first().is_some_and(|first| oracle.changed_nothing(first.attempt)) {
        let dot = write.dots.first()?;
        return Some(format!(
            "the write changed nothing, and was then applied as {}",
            oracle.labels().dot(*dot)
        ));
    }
    let mut by_row = BTreeMap::new();
    write.dots.iter().find_map(|dot| {
        let other = by_row.insert(oracle.mint(write.key, *dot)?.key, dot)?;
        Some(format!(
            "the write was applied as {} and as {}",
            oracle.labels().dot(*other),
            oracle.labels().dot(*dot)
        ))
    })
}
