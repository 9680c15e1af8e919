//! What was added to a number counts once.
//!
//! Properties (`docs/data-types.md`, *numbers*, and the tables there): (a) in the end every node shows of a number
//! the sum of all that was added since it was deleted, each addition once, and perhaps of some whose outcome nobody
//! knows (that an acknowledged one is known is `acknowledged`'s business); (b) a replica that has an addition, since
//! it started, does not do it again for who tries again.
//!
//! Excused: an addition that was tried again on a replica which had not heard of the first try, as when
//! the one that did it had died. It is two writes, and counts twice. And numbers of which a change was never on the
//! wire, so that nobody saw what it had seen.

use std::collections::{BTreeMap, BTreeSet};

use meridian_crdt::{Actor, Dot};

use super::{Invariant, Report, Treatment, Violation};
use crate::history::{Final, Key, Mint, Observation, Oracle, Shown, What, Write, WriteKind};
use crate::sim::Micros;

const NAME: &str = "numbers";

/// See the module.
#[derive(Clone, Debug, Default)]
pub struct Numbers {
    /// When lives of nodes began.
    began: BTreeMap<Actor, Micros>,
}

impl Invariant for Numbers {
    fn name(&self) -> &'static str {
        NAME
    }

    fn observe(&mut self, observation: &Observation) {
        if let What::Started { node, incarnation } = observation.what {
            self.began.insert(Actor { node, incarnation }, observation.at);
        }
    }

    fn finish(&mut self, oracle: &Oracle, end: &Final) -> Result<Report, Violation> {
        let mut report = Report::default();
        for write in oracle.writes().filter(|write| matches!(write.kind, WriteKind::Add(_))) {
            report.checked += 1;
            if write.dots.len() > 1 {
                self.was_new_to_each(oracle, write)?;
                report.excuse("the increment was retried on a replica that had not seen it");
            }
        }
        let mut known = BTreeMap::new();
        for (key, node, shown) in oracle.shown() {
            for row in key.rows().filter(|row| row.is_number()) {
                if key.may_end() {
                    report.coverage.count(Treatment::Exempt, 1);
                    continue;
                }
                report.checked += 1;
                let Some(sums) = known.entry(row).or_insert_with(|| sums(oracle, row)) else {
                    report.excuse(
                        "the causal context of an update was never observed, or a clear was lost",
                    );
                    report.coverage.count(Treatment::Unjudged("the expected sum is unknown"), 1);
                    continue;
                };
                report.coverage.count(Treatment::Judged, 1);
                let number = number(shown, row);
                if !number.is_some_and(|number| sums.contains(&number)) {
                    return Err(Violation {
                        invariant: NAME,
                        property: "each increment counts once",
                        key: Some(row),
                        writes: Vec::new(),
                        at: end.at,
                        what: format!(
                            "{} returns {}; expected one of {sums:?}",
                            oracle.labels().node(node),
                            number.map_or_else(|| "no number".to_owned(), |it| it.to_string())
                        ),
                    });
                }
            }
        }
        Ok(report)
    }
}

impl Numbers {
    /// Of an addition that was done twice: the replica that did it again did not have it.
    fn was_new_to_each(&self, oracle: &Oracle, write: &Write) -> Result<(), Violation> {
        let mints: Vec<_> =
            write.dots.iter().filter_map(|dot| oracle.mint(write.key, *dot)).collect();
        for again in &mints {
            let Some(at) = again.on_wire else { continue };
            let asked =
                write.tries.iter().map(|one| one.invoked).filter(|asked| *asked <= at).max();
            let began = self.began.get(&again.dot.actor).copied();
            let had = |first: &&&Mint| {
                let told = first.told_by(again.dot.actor.node, began);
                first.dot != again.dot && told.is_some_and(|told| Some(told) < asked)
            };
            if let Some(first) = mints.iter().find(had) {
                return Err(Violation {
                    invariant: NAME,
                    property: "a replica deduplicates a retried increment",
                    key: Some(write.key),
                    writes: vec![write.name],
                    at,
                    what: format!(
                        "the increment was applied as {} and again as {}",
                        oracle.labels().dot(first.dot),
                        oracle.labels().dot(again.dot)
                    ),
                });
            }
        }
        Ok(())
    }
}

/// `None` for what is no number.
fn number(shown: &Shown, key: Key) -> Option<i64> {
    let Some(text) = shown.rows.get(&key) else { return Some(0) };
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// What a write left in its row: the additions that are in its sum, and those that a deletion has taken out.
#[derive(Clone, Debug, Default)]
struct Left {
    held: BTreeSet<Dot>,
    deleted: BTreeSet<Dot>,
}

impl Left {
    fn join(&mut self, other: &Self) {
        self.held.extend(&other.held);
        self.deleted.extend(&other.deleted);
    }
}

/// What each write to a row left; `None` if the context of one was never on the wire.
fn all_left(oracle: &Oracle, key: Key) -> Option<BTreeMap<Dot, Left>> {
    let mut mints: Vec<_> = oracle.mints_of(key).collect();
    mints.sort_by_key(|mint| (mint.stamp, mint.dot));
    let mut left: BTreeMap<Dot, Left> = BTreeMap::new();
    for mint in mints {
        let context = mint.context.as_ref()?;
        let mut own = Left::default();
        left.iter().filter(|(dot, _)| context.contains(**dot)).for_each(|(_, seen)| own.join(seen));
        match mint.write.and_then(|name| oracle.write(name)).map(|write| write.kind) {
            Some(WriteKind::Add(_)) => drop(own.held.insert(mint.dot)),
            Some(_) => own.deleted.clone_from(&own.held),
            // The collector rewrote the row, which must not change the number.
            None => {}
        }
        left.insert(mint.dot, own);
    }
    Some(left)
}

/// What the number may be; `None` where nobody can say.
fn sums(oracle: &Oracle, key: Key) -> Option<BTreeSet<i64>> {
    let (left, mut shown) = (all_left(oracle, key)?, Left::default());
    left.iter().filter(|(dot, _)| oracle.is_alive(key, **dot)).for_each(|(_, it)| shown.join(it));
    let (kept, lost): (Vec<_>, Vec<_>) =
        oracle.mints_of(key.head()).partition(|clear| oracle.is_alive(key, clear.dot));
    for (dot, left) in &left {
        if kept.iter().any(|clear| clear.cleared.contains(*dot)) {
            shown.deleted.extend(&left.held);
        }
    }
    // A later increment may or may not have preserved the effect of a clear that was lost.
    let is_open = |dot: &Dot| lost.iter().any(|clear| clear.cleared.contains(*dot));
    if shown.held.difference(&shown.deleted).any(is_open) {
        return None;
    }
    let by = |dot: &Dot| match oracle.write(oracle.mint(key, *dot)?.write?)?.kind {
        WriteKind::Add(by) => Some(by),
        _ => None,
    };
    let sum = shown.held.difference(&shown.deleted).filter_map(by).sum();
    let unseen = oracle.writes_of(key).filter(|write| write.dots.is_empty() && write.may_exist());
    let open = unseen.filter_map(|write| match write.kind {
        WriteKind::Add(by) => Some(by),
        _ => None,
    });
    Some(open.fold(BTreeSet::from([sum]), |sums, by| {
        let with = sums.iter().map(|sum| sum + by).collect();
        &sums | &with
    }))
}
