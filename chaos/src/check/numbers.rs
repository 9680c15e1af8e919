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

use super::{Invariant, Report, Violation};
use crate::history::{Final, Key, Mint, Observation, Oracle, Shown, Sure, What, Write, WriteKind};
use crate::sim::Micros;

const NAME: &str = "numbers";

/// What has not come by itself after this time may have been brought by a pull or a repair.
const BROUGHT_AFTER: Micros = Micros::from_millis(200);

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
        for (key, node, shown) in oracle.shown().filter(|(key, ..)| !key.may_end()) {
            for row in key.rows().filter(|row| row.is_number()) {
                report.checked += 1;
                let Some(sums) = known.entry(row).or_insert_with(|| sums(oracle, row)) else {
                    report.excuse("the causal context of an update was never observed");
                    continue;
                };
                let number = number(shown, row);
                if !number.is_some_and(|number| sums.contains(&number)) {
                    return Err(Violation {
                        invariant: NAME,
                        property: "each increment counts once",
                        key: Some(row),
                        writes: Vec::new(),
                        at: end.at,
                        what: format!("node {node} returns {number:?}; expected one of {sums:?}"),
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
                        first.dot, again.dot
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

/// The writes to a row, in an order in which each comes after what it has seen.
struct Row<'a> {
    oracle: &'a Oracle,
    mints: Vec<&'a Mint>,
    /// The writes that deleted the whole key.
    clears: Vec<&'a Mint>,
}

impl<'a> Row<'a> {
    fn of(oracle: &'a Oracle, key: Key) -> Self {
        let mut mints: Vec<_> = oracle.mints_of(key).collect();
        mints.sort_by_key(|mint| (mint.stamp, mint.dot));
        let clears = oracle.mints_of(key.head()).filter(|mint| !mint.cleared.is_empty()).collect();
        Self { oracle, mints, clears }
    }

    /// What those of some writes left that no other one of them replaces. What was cleared is out of sight for who
    /// knows of the clear.
    fn join_of(
        &self,
        seen: impl Fn(&Mint) -> bool,
        clears_seen: impl Fn(&Mint) -> bool,
        left: &BTreeMap<Dot, Left>,
    ) -> Left {
        let seen: Vec<_> = self.mints.iter().filter(|mint| seen(mint)).collect();
        let clears: Vec<_> = self.clears.iter().filter(|clear| clears_seen(clear)).collect();
        let mut joined = Left::default();
        for mint in &seen {
            let is_replaced = seen.iter().any(|by| self.oracle.covers(by, mint.dot) == Sure::Yes);
            if !is_replaced && !clears.iter().any(|clear| clear.cleared.contains(mint.dot)) {
                left.get(&mint.dot).into_iter().for_each(|left| joined.join(left));
            }
        }
        joined
    }

    /// What each write left; `None` where it was not seen what one of them had seen.
    fn all_left(&self) -> Option<BTreeMap<Dot, Left>> {
        let mut left = BTreeMap::new();
        for mint in &self.mints {
            let (context, write) = (mint.context.as_ref()?, self.oracle.write(mint.write?)?);
            let seen = |other: &Mint| other.dot != mint.dot && context.contains(other.dot);
            let is_addition = matches!(write.kind, WriteKind::Add(_));
            // Who deletes a number also says how much he has seen of what was cleared before.
            let asked = write.invoked();
            let has_seen = |clear: &Mint| is_addition && self.had(mint, clear, asked) == Sure::Yes;
            let matters = |clear: &&&Mint| {
                self.mints.iter().any(|other| seen(other) && clear.cleared.contains(other.dot))
            };
            let is_unsure = |clear: &&Mint| self.had(mint, clear, asked) == Sure::Maybe;
            if is_addition && self.clears.iter().filter(matters).any(is_unsure) {
                return None;
            }
            let mut own = self.join_of(seen, has_seen, &left);
            match is_addition {
                true => drop(own.held.insert(mint.dot)),
                false => own.deleted.clone_from(&own.held),
            }
            left.insert(mint.dot, own);
        }
        Some(left)
    }

    /// Whether the replica that did a write knew of a clear. It may have heard of it between doing the write and
    /// sending it, which can take long where much is to be sent; and a pull or a repair brings it before anybody says
    /// so.
    fn had(&self, mint: &Mint, clear: &Mint, asked: Micros) -> Sure {
        let told = clear.told_by(mint.dot.actor.node, None);
        let context = mint.context.as_ref();
        match told.filter(|at| Some(*at) <= mint.on_wire) {
            _ if context.is_some_and(|context| context.contains(clear.dot)) => Sure::Yes,
            Some(_) if clear.cleared.contains(mint.dot) => Sure::No,
            Some(told) if told < asked => Sure::Yes,
            Some(_) => Sure::Maybe,
            None if clear.on_wire.is_none() || clear.cleared.contains(mint.dot) => Sure::No,
            None if clear.on_wire.map(|at| at + BROUGHT_AFTER) < mint.on_wire => Sure::Maybe,
            None => Sure::No,
        }
    }
}

/// What the number may be; `None` where nobody can say.
fn sums(oracle: &Oracle, key: Key) -> Option<BTreeSet<i64>> {
    let row = Row::of(oracle, key);
    let is_alive = |mint: &Mint| oracle.is_alive(mint.key, mint.dot);
    let shown = row.join_of(is_alive, is_alive, &row.all_left()?);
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
