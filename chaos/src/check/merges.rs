//! Readers of a table with a merge function are shown one value of all writes.
//!
//! Property (`docs/merge-functions.md`): in the end every node shows of a key the same value, in which is
//! every acknowledged write that nobody replaced, and nothing that nobody wrote. The values are lists,
//! which the function unites. It lacks every write that a client replaced, and no read shows a write
//! beside its replacement, or beyond its TTL and the sixteenth that a fold may add (`docs/folding.md`).
//!
//! Excused: a write that all its holders have lost (`acknowledged` says when they may).

use std::collections::{BTreeMap, BTreeSet};

use meridian_types::Millis;

use super::reads::{Read, Reads, ends, may_have_ended};
use super::{Invariant, Report, Violation};
use crate::history::{Final, Key, KeyRow, Observation, Oracle, Shown, Write, WriteKind, WriteName};
use crate::sim::NodeClock;

const NAME: &str = "merges";

/// See the module.
#[derive(Clone, Debug, Default)]
pub struct Merges {
    reads: Reads,
}

impl Invariant for Merges {
    fn name(&self) -> &'static str {
        NAME
    }

    fn observe(&mut self, observation: &Observation) {
        self.reads.observe(observation);
    }

    fn finish(&mut self, oracle: &Oracle, end: &Final) -> Result<Report, Violation> {
        let (mut report, mut first) = (Report::default(), BTreeMap::new());
        let merges = |key: Key| oracle.setting().tables.get(&key.table).is_some_and(|it| it.merges);
        for read in self.reads.done().iter().filter(|read| merges(read.key)) {
            check_read(oracle, read)?;
            report.checked += 1;
        }
        // A write can expire between the reads of two nodes.
        let is_lasting = |write: &Write| !may_have_ended(oracle, write, end.at);
        for (key, node, shown) in oracle.shown().filter(|(key, ..)| key.row == KeyRow::Only) {
            let wrong = |property, writes| Violation {
                invariant: NAME,
                property,
                key: Some(key),
                writes,
                at: end.at,
                what: format!(
                    "{} returns {}",
                    oracle.labels().node(node),
                    shown
                        .rows
                        .get(&key)
                        .map_or_else(|| "nothing".to_owned(), |it| it.escape_ascii().to_string())
                ),
            };
            let Some(mut names) = united(shown, key) else {
                return Err(wrong("reads return one merged value", Vec::new()));
            };
            names.retain(|name| oracle.write(*name).is_none_or(is_lasting));
            report.checked += 1;
            if *first.entry(key).or_insert_with(|| names.clone()) != names {
                return Err(wrong("all nodes return the same merged value", Vec::new()));
            }
            let was_asked = |name: &&WriteName| {
                oracle.write(**name).is_some_and(|write| write.key == key && write.may_exist())
            };
            if let Some(name) = names.iter().find(|name| !was_asked(name)) {
                return Err(wrong("the merged value contains only written values", vec![*name]));
            }
            let (present, missing): (Vec<_>, Vec<_>) =
                oracle.writes_of(key).partition(|write| names.contains(&write.name));
            if let Some(write) = present.into_iter().find(|write| must_go(oracle, write)) {
                return Err(wrong("the merged value omits replaced writes", vec![write.name]));
            }
            for write in missing.into_iter().filter(|it| is_lasting(it) && must_stay(oracle, it)) {
                if !oracle.write_may_be_lost(write) {
                    return Err(wrong(
                        "the merged value includes every acknowledged write",
                        vec![write.name],
                    ));
                }
                report.excuse("every replica that had the write lost it");
            }
        }
        Ok(report)
    }
}

/// Requires that a read shows no expired write, and none beside the write that replaced it.
fn check_read(oracle: &Oracle, read: &Read) -> Result<(), Violation> {
    let wrong = |property, writes| Violation {
        invariant: NAME,
        property,
        key: Some(read.key),
        writes,
        at: read.returned,
        what: format!("{} at {} returned it", read.attempt.op, read.level),
    };
    let shown = Vec::from_iter(read.seen.values.iter().filter_map(|(name, _)| oracle.write(*name)));
    let began = NodeClock::default().wall(read.invoked);
    if let Some(write) =
        shown.iter().find(|it| latest_end(oracle, it).is_some_and(|end| end < began))
    {
        return Err(wrong("the merged value omits expired writes", vec![write.name]));
    }
    for by in &shown {
        let Some(context) = &by.context else { continue };
        let is_replaced = |it: &&&Write| {
            it.name != by.name
                && !it.may_have_other_dots()
                && it.dots.iter().all(|dot| context.contains(*dot))
        };
        if let Some(write) = shown.iter().find(is_replaced) {
            return Err(wrong("the merged value omits replaced writes", vec![write.name, by.name]));
        }
    }
    Ok(())
}

/// The writes in the value that a node shows.
fn united(shown: &Shown, key: Key) -> Option<BTreeSet<WriteName>> {
    let Some(list) = shown.rows.get(&key) else { return Some(BTreeSet::new()) };
    let names = WriteName::of_list(list).filter(|_| shown.count == 1)?;
    Some(names.into_iter().collect())
}

/// Whether it was acknowledged, and nobody asked for anything that may replace it.
fn must_stay(oracle: &Oracle, write: &Write) -> bool {
    let replaces = |by: &Write| {
        let seen =
            |context: &meridian_crdt::Context| write.dots.iter().any(|d| context.contains(*d));
        by.name != write.name && (by.is_delete() || by.context.as_ref().is_some_and(seen))
    };
    write.acked().is_some() && !write.is_delete() && !oracle.writes_of(write.key).any(replaces)
}

/// Whether clients have replaced every dot that it may have.
fn must_go(oracle: &Oracle, write: &Write) -> bool {
    !write.may_have_other_dots()
        && write.dots.iter().all(|dot| oracle.is_replaced_by_client(write.key, *dot))
}

/// The true time after which no node may show a write that has a TTL.
fn latest_end(oracle: &Oracle, write: &Write) -> Option<Millis> {
    let (end, skew_ms) = (ends(oracle, write)?, oracle.setting().skew_ms);
    let ttl_ms = end.since(NodeClock::default().wall(write.invoked())) + skew_ms;
    // The table's default TTL starts with the attempt that is stored.
    let start_ms = match write.kind {
        WriteKind::Put { expires: Some(_) } => 0,
        _ => (write.tries.last()?.deadline - write.invoked()).to_millis() + skew_ms,
    };
    Some(end.plus(start_ms + ttl_ms / 16 + skew_ms))
}
