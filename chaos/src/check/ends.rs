//! A typed key is gone after its end, and what is written then is there.
//!
//! Properties (`docs/data-types.md`, *the types*), of the keys that clients give ends: in the end (a) no node shows
//! anything of a key whose last end has passed, if all that was written to it was written before; and (b) every node
//! shows what was written after all ends that its leading replica knew of, when no deletion came later.
//!
//! What is neither is not judged: a replica that has not heard of an end writes as if there were none, and who begins a
//! new life clears what he has of the old one. What he has not heard of may be back with it.

use std::collections::BTreeMap;

use meridian_types::Millis;

use super::{Invariant, Report, Violation};
use crate::history::{
    Final, Key, KeyRow, Mint, Observation, Oracle, Shown, Sure, Write, WriteKind, WriteName,
};
use crate::sim::Micros;

const NAME: &str = "ends";

/// See the module.
#[derive(Clone, Copy, Debug, Default)]
pub struct Ends;

/// What a key must show.
#[derive(Clone, Copy, Debug)]
enum Life {
    /// Nothing, since this write.
    IsOver(WriteName),
    /// This row, by this write.
    Began(Key, WriteName),
}

impl Life {
    /// What is wrong with what a node shows, and with which row; nothing where it is right.
    fn wrong(&self, shown: &Shown, key: Key) -> Option<(&'static str, Key)> {
        match self {
            Self::IsOver(_) => {
                (!shown.rows.is_empty()).then_some(("an expired key is absent", key))
            }
            Self::Began(row, _) => (!shown.rows.contains_key(row))
                .then_some(("a write after a key's expiry is visible", *row)),
        }
    }

    fn by(&self) -> WriteName {
        match self {
            Self::IsOver(by) | Self::Began(_, by) => *by,
        }
    }
}

impl Invariant for Ends {
    fn name(&self) -> &'static str {
        NAME
    }

    fn observe(&mut self, _: &Observation) {}

    fn finish(&mut self, oracle: &Oracle, end: &Final) -> Result<Report, Violation> {
        let (mut report, mut lives) = (Report::default(), BTreeMap::new());
        for (key, node, shown) in oracle.shown().filter(|(key, ..)| key.may_end()) {
            let of_key = Ending { oracle, end, key };
            let Some(life) = lives.entry(key).or_insert_with(|| of_key.life()) else { continue };
            report.checked += 1;
            if let Some((property, row)) = life.wrong(shown, key) {
                return Err(Violation {
                    invariant: NAME,
                    property,
                    key: Some(row),
                    writes: vec![life.by()],
                    at: end.at,
                    what: format!("on node {node}"),
                });
            }
        }
        Ok(report)
    }
}

struct Ending<'a> {
    oracle: &'a Oracle,
    end: &'a Final,
    key: Key,
}

impl Ending<'_> {
    fn life(&self) -> Option<Life> {
        self.over().or_else(|| self.began())
    }

    /// The true wall time at a moment.
    fn wall(&self, at: Micros) -> Millis {
        Millis(self.end.wall.0.saturating_sub((self.end.at - at).to_millis()))
    }

    /// Whether something was before now by every clock.
    fn has_passed(&self, then: Millis, now: Millis) -> bool {
        then.plus(self.oracle.setting().skew_ms) < now
    }

    fn was_before(&self, mint: &Mint, ends: Millis) -> bool {
        mint.on_wire.is_some_and(|at| self.has_passed(self.wall(at), ends))
    }

    fn write(&self, mint: &Mint) -> Option<&Write> {
        self.oracle.write(mint.write?)
    }

    fn over(&self) -> Option<Life> {
        let (oracle, head) = (self.oracle, self.key);
        let heads = || oracle.mints_of(head).filter(|mint| oracle.is_alive(head, mint.dot));
        let replaces =
            |by: &Mint, mint: &Mint| by.dot == mint.dot || oracle.covers(by, mint.dot) == Sure::Yes;
        let last = heads().find(|last| heads().all(|mint| replaces(last, mint)))?;
        let write = self.write(last)?;
        // An end that had passed when it was set is a deletion, of what its replica had.
        let WriteKind::End(ends) = write.kind else { return None };
        if ends <= last.stamp.millis() {
            return None;
        }
        let was_before = |mint: &Mint| self.was_before(mint, ends);
        let is_seen = |write: &Write| !write.dots.is_empty() || !write.may_exist();
        let all_before = head.rows().all(|row| {
            let rows = row.row == KeyRow::Head || oracle.mints_of(row).all(was_before);
            rows && oracle.writes_of(row).all(is_seen)
        });
        (all_before && self.has_passed(ends, self.end.wall)).then_some(Life::IsOver(write.name))
    }

    fn began(&self) -> Option<Life> {
        let rows = self.key.rows().filter(|row| row.row != KeyRow::Head);
        let writes = rows.flat_map(|row| self.oracle.mints_of(row));
        let first = writes.filter(|mint| self.oracle.is_alive(mint.key, mint.dot));
        first.filter_map(|mint| self.begins(mint)).next()
    }

    /// Whether a write puts something there that nothing takes away.
    fn begins(&self, mint: &Mint) -> Option<Life> {
        let write = self.write(mint).filter(|write| write.acked().is_some())?;
        if !matches!(write.kind, WriteKind::Put { .. } | WriteKind::Add(_)) {
            return None;
        }
        let asked = write.invoked();
        let (leader, now) = (mint.dot.actor.node, self.wall(asked));
        let knew = |mint: &Mint| mint.told_by(leader, None).is_some_and(|told| told < asked);
        let was_over = |other: &Write| {
            let has_passed = match other.kind {
                WriteKind::Put { .. } | WriteKind::Add(_) => return true,
                WriteKind::Delete => true,
                WriteKind::End(ends) => self.has_passed(ends, now),
            };
            let mut dots = other.dots.iter().filter_map(|dot| self.oracle.mint(other.key, *dot));
            !other.may_exist() || has_passed && !other.dots.is_empty() && dots.all(knew)
        };
        let mut others = self.oracle.changes_of(mint.key);
        others.all(was_over).then_some(Life::Began(mint.key, write.name))
    }
}
