//! What clients read, and whether a read shows a write or what came after it.

use std::collections::BTreeMap;

use meridian_crdt::Dot;
use meridian_types::{ConflictPolicy, ConsistencyLevel, DcId, Hlc, Millis, ReadClass};

use super::Report;
use crate::history::{
    Answer, Attempt, Key, Need, Observation, Oracle, Seen, Sure, What, Write, WriteKind, overlap,
};
use crate::sim::{Micros, NodeClock};

/// One read of one key.
#[derive(Clone, Debug)]
pub(super) struct Read {
    pub(super) attempt: Attempt,
    pub(super) invoked: Micros,
    pub(super) returned: Micros,
    pub(super) dc: DcId,
    pub(super) level: ConsistencyLevel,
    pub(super) key: Key,
    pub(super) seen: Seen,
}

/// The reads of a run that succeeded.
#[derive(Clone, Debug, Default)]
pub(super) struct Reads {
    asked: BTreeMap<Attempt, (Micros, DcId, ConsistencyLevel)>,
    done: Vec<Read>,
}

impl Reads {
    pub(super) fn observe(&mut self, observation: &Observation) {
        match &observation.what {
            What::Invoked(asked) => {
                self.asked.insert(asked.attempt, (observation.at, asked.dc, asked.level));
            }
            What::Returned { attempt, answer } => {
                let Some((invoked, dc, level)) = self.asked.remove(attempt) else { return };
                let Answer::Read(answers) = answer else { return };
                for answer in answers {
                    let Ok(seen) = answer.result.clone() else { continue };
                    let (attempt, returned, key) = (*attempt, observation.at, answer.key);
                    self.done.push(Read { attempt, invoked, returned, dc, level, key, seen });
                }
            }
            _ => {}
        }
    }

    pub(super) fn done(&self) -> &[Read] {
        &self.done
    }
}

/// Whether a read shows a write, or what came after it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Sight {
    Seen,
    Excused(&'static str),
    Missed(String),
}

/// `stamp` is that of the write as it was acknowledged or seen: a write that was retried elsewhere
/// may have a dot with a higher one, which nobody promised anything of.
pub(super) fn sight(oracle: &Oracle, read: &Read, write: &Write, stamp: Hlc) -> Sight {
    let is_last = |(_, shown): &(_, Hlc)| *shown >= stamp;
    match oracle.setting().policy(read.key) {
        // Of what was written at the same time the last is shown.
        ConflictPolicy::Typed
            if !read.key.shows_siblings() && read.seen.values.iter().any(is_last) =>
        {
            Sight::Seen
        }
        ConflictPolicy::Siblings | ConflictPolicy::Typed => sight_of_sibling(oracle, read, write),
        ConflictPolicy::Lww => sight_of_last(oracle, read, write, stamp),
    }
}

/// Counts a read that must see an acknowledged write, and says how it missed that without an excuse.
pub(super) fn miss(
    oracle: &Oracle,
    read: &Read,
    (write, stamp): (&Write, Hlc),
    report: &mut Report,
) -> Option<String> {
    report.checked += 1;
    match sight(oracle, read, write, stamp) {
        Sight::Seen => {}
        Sight::Excused(why) => report.excuse(why),
        Sight::Missed(_) if oracle.write_may_be_lost(write) => {
            report.excuse("every replica that had the write lost it")
        }
        Sight::Missed(why) => return Some(why),
    }
    None
}

fn sight_of_sibling(oracle: &Oracle, read: &Read, write: &Write) -> Sight {
    let Read { key, seen, returned, .. } = read;
    if seen.values.iter().any(|(name, _)| *name == write.name) {
        return Sight::Seen;
    }
    if write.dots.is_empty() {
        return Sight::Excused("the write's dot was never observed");
    }
    if let Some(token) = &seen.context
        && !write.dots.iter().any(|dot| token.contains(*dot))
        && !(is_at_one(read.level) && may_be_collected(oracle, write, *returned))
    {
        return Sight::Missed("the returned context does not cover the write".to_owned());
    }
    let covers = |dot| {
        let mints = write.dots.iter().filter_map(|dot| oracle.mint(*key, *dot));
        mints.map(|mint| oracle.covers(mint, dot)).max().unwrap_or(Sure::No)
    };
    for (name, stamp) in &seen.values {
        let Some(shown) = oracle.write(*name) else { continue };
        let is_shown = |dot: &Dot| oracle.mint(*key, *dot).is_some_and(|mint| mint.stamp == *stamp);
        if shown.may_have_other_dots() && !shown.dots.iter().any(is_shown) {
            continue;
        }
        let mut dots = shown.dots.iter().peekable();
        if dots.peek().is_some() && dots.all(|dot| covers(*dot) == Sure::Yes) {
            return Sight::Missed(format!(
                "the read returned {}, which the write had replaced",
                shown.name
            ));
        }
    }
    let covered = write.dots.iter().any(|dot| oracle.covered(*key, *dot, *returned).0 > Sure::No);
    if write.is_delete() || covered || may_have_ended(oracle, write, *returned) {
        Sight::Seen
    } else {
        Sight::Missed("the read missed the write, which had not been replaced".to_owned())
    }
}

/// Whether a level reaches a majority of its datacenter's replicas, or of all.
pub(super) fn reaches_majority(
    (level, dc): (ConsistencyLevel, DcId),
    replicas: &BTreeMap<DcId, usize>,
) -> bool {
    let need = |level| Need::of(level, dc, replicas);
    let quorums = [ConsistencyLevel::LocalQuorum, ConsistencyLevel::Quorum];
    quorums.into_iter().any(|quorum| overlap(&need(level), &need(quorum), replicas))
}

pub(super) fn is_at_one(level: ConsistencyLevel) -> bool {
    ReadClass::of(level) == ReadClass::One
}

/// Whether a write, or one that replaced it, may have been collected before a moment. The context
/// of a read or command at ONE names only what the stored entries replaced.
pub(super) fn may_be_collected(oracle: &Oracle, write: &Write, at: Micros) -> bool {
    let is_gone =
        |it: &Write| it.invoked() <= at && (it.is_delete() || may_have_ended(oracle, it, at));
    let replacing = oracle
        .covering(write.key)
        .filter(|by| write.dots.iter().any(|dot| oracle.covers(by, *dot) > Sure::No));
    is_gone(write) || replacing.filter_map(|by| oracle.write(by.write?)).any(is_gone)
}

fn sight_of_last(oracle: &Oracle, read: &Read, write: &Write, stamp: Hlc) -> Sight {
    let shown = read.seen.values.iter().map(|(_, stamp)| *stamp).max();
    match shown {
        Some(shown) if shown >= stamp => Sight::Seen,
        Some(shown) => {
            Sight::Missed(format!("the read returned timestamp {shown}, but the write has {stamp}"))
        }
        None if write.is_delete() || may_have_ended(oracle, write, read.returned) => Sight::Seen,
        None => {
            let ends = |by: &Write| {
                let ends = by.is_delete() || may_have_ended(oracle, by, read.returned);
                ends && by.may_exist() && by.invoked() <= read.returned
            };
            let later = |by: &Write| stamp_of(oracle, by).is_none_or(|by| by >= stamp);
            if oracle.writes_of(read.key).any(|by| ends(by) && later(by)) {
                Sight::Seen
            } else {
                Sight::Missed(
                    "the read returned no value, but the key had not been deleted".to_owned(),
                )
            }
        }
    }
}

/// The highest that it may have.
fn stamp_of(oracle: &Oracle, write: &Write) -> Option<Hlc> {
    let minted = write.dots.iter().filter_map(|dot| oracle.mint(write.key, *dot));
    minted.map(|mint| mint.stamp).chain(write.acked().map(|(_, _, stamp)| stamp)).max()
}

/// When a write's value ends by itself, by a clock that was right when it was written.
pub(super) fn ends(oracle: &Oracle, write: &Write) -> Option<Millis> {
    match write.kind {
        WriteKind::Put { expires: Some(at) } => Some(at),
        _ => {
            let ttl = oracle.setting().tables.get(&write.key.table)?.ttl_ms?;
            Some(NodeClock::default().wall(write.invoked()).plus(ttl))
        }
    }
}

/// Whether a write's value had ended by itself at a moment, by the clock of any node.
pub(super) fn may_have_ended(oracle: &Oracle, write: &Write, at: Micros) -> bool {
    let latest = NodeClock::default().wall(at).plus(oracle.setting().skew_ms);
    ends(oracle, write).is_some_and(|ends| ends <= latest)
}

/// Whether a deadline of a typed key passed between `since` and `at`, by the clock of any node.
pub(super) fn deadline_passed(oracle: &Oracle, key: Key, since: Millis, at: Micros) -> bool {
    let skew = oracle.setting().skew_ms;
    let latest = NodeClock::default().wall(at).plus(skew);
    let passed = |end: Millis| since <= end.plus(skew) && end <= latest;
    oracle.writes_of(key.head()).any(|it| matches!(it.kind, WriteKind::End(end) if passed(end)))
}
