//! No acknowledged write is lost.
//!
//! Property (`docs/consistency.md`, *Durability*): (a) a write that was acknowledged at a
//! level is known to a sound replica in the end; whether it shows is `siblings`' business. (b) A
//! process kill loses nothing that the replica had acknowledged, under any sync policy. (c) A power
//! cut loses only what it acknowledged within the sync interval, and nothing with `always`.
//!
//! Excused: a write that as many nodes lost as its level had waited for, each in a way that the sync
//! policy allows or by what was done to its disk; and a write at ONE or ANY that one replica took, so
//! that nobody else saw which it was: a delete, which shows nothing, or what was replaced there before
//! anybody else heard of it.

use meridian_types::ConflictPolicy;

use super::{Invariant, Report, Violation};
use crate::history::{Final, LossCause, Need, Oracle, VnodeDot, Write};

const NAME: &str = "acknowledged";

/// See the module.
#[derive(Clone, Copy, Debug, Default)]
pub struct Acknowledged;

impl Invariant for Acknowledged {
    fn name(&self) -> &'static str {
        NAME
    }

    fn finish(&mut self, oracle: &Oracle, _: &Final) -> Result<Report, Violation> {
        let mut report = Report::default();
        for write in oracle.writes() {
            no_crash_took_it_back(oracle, write, &mut report)?;
            is_known_in_the_end(oracle, write, &mut report)?;
        }
        Ok(report)
    }
}

fn is_known_in_the_end(
    oracle: &Oracle,
    write: &Write,
    report: &mut Report,
) -> Result<(), Violation> {
    let Some((ack, at, _)) = write.acked() else { return Ok(()) };
    report.checked += 1;
    if oracle.carriers(write).iter().any(|dot| oracle.is_alive(write.key, *dot)) {
        return Ok(());
    }
    if oracle.write_may_be_lost(write) {
        report.excuse("every replica that had the write lost it");
        return Ok(());
    }
    let by_dc = oracle.setting().replicas_by_dc(write.key);
    let is_alone = Need::of(ack.level, ack.dc, &by_dc).total <= 1;
    if write.dots.is_empty() && is_alone && may_show_nothing(oracle, write) {
        report.excuse("the write's dot was never observed");
        return Ok(());
    }
    Err(Violation {
        invariant: NAME,
        property: "an acknowledged write survives",
        key: Some(write.key),
        writes: vec![write.name],
        at,
        what: format!(
            "the write was acknowledged at {} by {}, but no intact replica has it",
            ack.level,
            oracle.labels().node(ack.node)
        ),
    })
}

/// Whether a store that has a write may show nothing of it.
fn may_show_nothing(oracle: &Oracle, write: &Write) -> bool {
    // On a siblings table, a put without a context replaces nothing.
    let has_siblings = oracle.setting().policy(write.key) == ConflictPolicy::Siblings;
    let is_lasting = has_siblings && super::reads::ends(oracle, write).is_none();
    let may_replace = |other: &&Write| !is_lasting || other.is_delete() || other.context.is_some();
    let others = oracle.changes_of(write.key).filter(|other| other.name != write.name);
    let mut others = others.filter(may_replace);
    write.is_delete()
        || others.any(|other| other.tries.iter().any(|t| t.deadline >= write.invoked()))
}

fn no_crash_took_it_back(
    oracle: &Oracle,
    write: &Write,
    report: &mut Report,
) -> Result<(), Violation> {
    for dot in &write.dots {
        let place: Option<VnodeDot> = oracle.place(write.key, *dot);
        for loss in place.into_iter().flat_map(|place| oracle.losses_of(place)) {
            report.checked += 1;
            if !oracle.is_permitted(loss, write.key, *dot) {
                let property = if loss.cause == LossCause::Kill {
                    "a process kill loses no acknowledged write"
                } else {
                    "a power cut loses at most the sync interval"
                };
                return Err(Violation {
                    invariant: NAME,
                    property,
                    key: Some(write.key),
                    writes: vec![write.name],
                    at: loss.since,
                    what: format!(
                        "{} lost {}",
                        oracle.labels().node(loss.node),
                        oracle.labels().dot(*dot)
                    ),
                });
            }
        }
    }
    Ok(())
}
