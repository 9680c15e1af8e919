//! An addition wins over what has not seen it, and a removal over what it has.
//!
//! Property (`docs/data-types.md`, *the types*), of members, fields and scores: in the end every node
//! shows (a) an element that was added when whatever removed it was over; and (b) none of which all
//! additions were known to replicas before these were asked to remove it. What was seen is taken from
//! the times of requests and of acknowledgements, not from what writes say that they replace. An addition
//! that several replicas acknowledge is one, whether or not they wrote anything.
//!
//! (c) Whatever its leading replica had, a removal removes every addition that a read at its level would have
//! seen; see [`elements`]. Keys with a TTL are checked by `ends`.

use meridian_crdt::Dot;

use super::{Invariant, Report, Violation, elements};
use crate::history::{Final, Key, KeyRow, Mint, Need, Oracle, Sure, Write, WriteKind, WriteName};
use crate::sim::Micros;

const NAME: &str = "members";

/// See the module.
#[derive(Clone, Copy, Debug, Default)]
pub struct Members;

impl Invariant for Members {
    fn name(&self) -> &'static str {
        NAME
    }

    fn finish(&mut self, oracle: &Oracle, end: &Final) -> Result<Report, Violation> {
        let mut report = Report::default();
        for (key, node, shown) in oracle.shown().filter(|(key, ..)| key.row == KeyRow::Head) {
            let may_be_judged =
                |row: &Key| row.row != KeyRow::Head && !row.is_number() && !row.may_end();
            for row in key.rows().filter(may_be_judged) {
                let Some((must_show, why)) = judged(oracle, row) else { continue };
                report.checked += 1;
                if shown.rows.contains_key(&row) == must_show {
                    continue;
                }
                return Err(Violation {
                    invariant: NAME,
                    property: match must_show {
                        true => "an element added after all its removals is present",
                        false => {
                            "an element is absent once a removal has observed all its additions"
                        }
                    },
                    key: Some(row),
                    writes: vec![why],
                    at: end.at,
                    what: format!("on {}", oracle.labels().node(node)),
                });
            }
        }
        // Unlike (a) and (b), clause (c) meets every final read.
        report.coverage = elements::check(NAME, (oracle, end), |key| !key.may_end())?.coverage;
        Ok(report)
    }
}

/// Whether an element must be shown, or must not, and the write that it follows from.
fn judged(oracle: &Oracle, row: Key) -> Option<(bool, WriteName)> {
    let (mut added, mut removed) = (Vec::new(), Vec::new());
    for mint in oracle.covering(row) {
        // What nobody knows the name of may be either.
        let write = oracle.write(mint.write?)?;
        match write.kind {
            WriteKind::Put { .. } => added.push((mint, write)),
            WriteKind::Delete => removed.push((mint, write)),
            WriteKind::Add(_) | WriteKind::End(_) => return None,
        }
    }
    let unseen =
        || oracle.changes_of(row).filter(|write| write.dots.is_empty() && write.may_exist());
    added.retain(|(mint, _)| oracle.is_alive(row, mint.dot));
    let is_last = |write: &&Write| {
        let asked = write.invoked();
        let was_over = |(mint, by): &(&Mint, &Write)| was_there_by(mint, by) < asked;
        removed.iter().all(was_over)
            && unseen()
                .filter(|by| by.is_delete())
                .all(|by| by.tries.iter().all(|one| one.deadline < asked))
    };
    let silent = unseen().filter(|write| !write.is_delete() && is_with_several(oracle, write));
    if let Some(stays) = added.iter().map(|(_, write)| *write).chain(silent).find(is_last) {
        return Some((true, stays.name));
    }
    removed.retain(|(mint, _)| oracle.is_alive(row, mint.dot));
    let is_gone = |dot: Dot| {
        let knew = |(mint, by): &&(&Mint, &Write)| knew(oracle, mint, by.invoked(), row, dot);
        removed.iter().find(knew).map(|(mint, _)| *mint)
    };
    let is_replaced =
        |dot: Dot| added.iter().any(|(mint, _)| oracle.covers(mint, dot) == Sure::Yes);
    let mut left = added.iter().filter(|(mint, _)| !is_replaced(mint.dot)).peekable();
    let last = left.peek().and_then(|(mint, _)| is_gone(mint.dot))?.write?;
    let nobody_adds = unseen().all(Write::is_delete);
    (nobody_adds && left.all(|(mint, _)| is_gone(mint.dot).is_some())).then_some((false, last))
}

/// Whether more replicas than the leading one have acknowledged it: no single loss undoes that.
fn is_with_several(oracle: &Oracle, write: &Write) -> bool {
    let by_dc = oracle.setting().replicas_by_dc(write.key);
    write.acked().is_some_and(|(ack, ..)| Need::of(ack.level, ack.dc, &by_dc).total > 1)
}

/// By when a write had its dot at the latest.
fn was_there_by(mint: &Mint, write: &Write) -> Micros {
    let acked = write.acked().map(|(_, at, _)| at);
    mint.on_wire.into_iter().chain(acked).min().unwrap_or(Micros(u64::MAX))
}

/// Whether the replica that did a write had a dot before the write was asked for, and has it still.
fn knew(oracle: &Oracle, by: &Mint, asked: Micros, row: Key, dot: Dot) -> bool {
    let leader = by.dot.actor.node;
    let told = oracle.mint(row, dot).and_then(|mint| mint.told_by(leader, None));
    let mut lost = oracle.place(row, dot).into_iter().flat_map(|place| oracle.losses_of(place));
    told.is_some_and(|at| at < asked) && !lost.any(|loss| loss.node == leader)
}
