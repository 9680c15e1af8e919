//! What is shown is what nobody has replaced.
//!
//! Property (crdt model, check A): in the end every sound replica shows, of the writes that any
//! sound replica knows, exactly those that no other of them covers; on an LWW table, the one with
//! the highest (stamp, dot). No sibling is lost, none is false.
//!
//! Excused: what only a write covers whose context nobody saw; what is back because the write that
//! replaced it was lost when nobody else had it (rule 10).

use std::collections::BTreeSet;

use meridian_crdt::Dot;
use meridian_types::{ConflictPolicy, NodeId};

use super::convergence::{only_the_lost_knew, shown};
use super::reads::{deadline_passed, ends};
use super::{Invariant, Report, Violation};
use crate::history::{Final, Key, Mint, Oracle, Sure, VnodeState, WriteKind};
use crate::sim::NodeClock;

const NAME: &str = "siblings";

/// See the module.
#[derive(Clone, Copy, Debug, Default)]
pub struct Siblings;

impl Invariant for Siblings {
    fn name(&self) -> &'static str {
        NAME
    }

    fn finish(&mut self, oracle: &Oracle, end: &Final) -> Result<Report, Violation> {
        let mut report = Report::default();
        for (key, place) in &oracle.setting().keys {
            let Some(table) = oracle.setting().tables.get(&key.table) else { continue };
            let alive: Vec<&Mint> =
                oracle.covering(*key).filter(|mint| oracle.is_alive(*key, mint.dot)).collect();
            for (node, replica) in end.replicas.iter().filter(|(_, replica)| replica.sound) {
                if let Some(vnode) = replica.vnodes.get(&(table.keyspace, place.vnode)) {
                    check(oracle, end, (*key, *node), vnode, &alive, &mut report)?;
                }
            }
        }
        Ok(report)
    }
}

fn check(
    oracle: &Oracle,
    end: &Final,
    (key, node): (Key, NodeId),
    vnode: &VnodeState,
    alive: &[&Mint],
    report: &mut Report,
) -> Result<(), Violation> {
    let shown = shown(vnode.rows.get(&key), end.wall);
    let violation = |property, dots: BTreeSet<Dot>| Violation {
        invariant: NAME,
        property,
        key: Some(key),
        writes: dots.iter().filter_map(|dot| oracle.mint(key, *dot)?.write).collect(),
        at: end.at,
        what: format!("on {}", oracle.labels().node(node)),
    };
    let is_lww = oracle.setting().policy(key) == ConflictPolicy::Lww;
    let winner = alive.iter().map(|mint| (mint.stamp, mint.dot)).max();
    for mint in alive.iter().filter(|mint| mint.key == key) {
        report.checked += 1;
        let replaced = match is_lww {
            true if winner == Some((mint.stamp, mint.dot)) => Sure::No,
            true => Sure::Yes,
            false if shown.contains(&mint.dot) && oracle.is_replaced_by_client(key, mint.dot) => {
                Sure::Yes
            }
            false => alive.iter().map(|by| oracle.covers(by, mint.dot)).max().unwrap_or(Sure::No),
        };
        match (shown.contains(&mint.dot), replaced) {
            (_, Sure::Maybe) => report.excuse("the causal context of a delete was never observed"),
            (true, Sure::No) | (false, Sure::Yes) => {}
            (true, Sure::Yes) if only_the_lost_knew(oracle, key, mint.dot) => {
                report.excuse("the only copy of the overwriting write was lost");
            }
            (true, Sure::Yes) => {
                return Err(violation(
                    "replaced values do not remain as siblings",
                    BTreeSet::from([mint.dot]),
                ));
            }
            (false, Sure::No) if lives(oracle, mint) && !may_have_expired(oracle, mint, end) => {
                return Err(violation("no sibling is lost", BTreeSet::from([mint.dot])));
            }
            (false, Sure::No) => {}
        }
    }
    Ok(())
}

/// Whether a deadline of a typed key has passed since a write began. The collector drops an expired
/// entry without a write; `ends` checks that the deadline applied to it.
fn may_have_expired(oracle: &Oracle, mint: &Mint, end: &Final) -> bool {
    let Some(write) = mint.write.and_then(|name| oracle.write(name)) else { return false };
    deadline_passed(oracle, mint.key, NodeClock::default().wall(write.invoked()), end.at)
}

/// Whether a write's value does not end by itself.
fn lives(oracle: &Oracle, mint: &Mint) -> bool {
    let write = mint.write.and_then(|name| oracle.write(name));
    write.is_some_and(|write| {
        matches!(write.kind, WriteKind::Put { .. } | WriteKind::Add(_))
            && ends(oracle, write).is_none()
    })
}
