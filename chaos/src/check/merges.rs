//! Readers of a table with a merge function are shown one value of all writes.
//!
//! Property (`docs/merge-functions.md`): in the end every node shows of a key the same value, in which is
//! every acknowledged write that nobody replaced, and nothing that nobody wrote. The values are lists,
//! which the function unites.
//!
//! Excused: a write that all its holders have lost (`acknowledged` says when they may).

use std::collections::{BTreeMap, BTreeSet};

use super::{Invariant, Report, Violation};
use crate::history::{Final, Key, KeyRow, Oracle, Shown, Write, WriteName};

const NAME: &str = "merges";

/// See the module.
#[derive(Clone, Copy, Debug, Default)]
pub struct Merges;

impl Invariant for Merges {
    fn name(&self) -> &'static str {
        NAME
    }

    fn finish(&mut self, oracle: &Oracle, end: &Final) -> Result<Report, Violation> {
        let (mut report, mut first) = (Report::default(), BTreeMap::new());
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
            let Some(names) = united(shown, key) else {
                return Err(wrong("reads return one merged value", Vec::new()));
            };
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
            let missing = oracle.writes_of(key).filter(|write| !names.contains(&write.name));
            for write in missing.filter(|write| must_stay(oracle, write)) {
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
