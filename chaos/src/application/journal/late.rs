//! Finds the writes that ran after their clients had given up on them, and undid a later write.

use meridian_types::ConsistencyLevel::{Any, LocalOne, One, Three, Two};

use super::losses::{Slot, Suspect};
use super::{Effect, Entry, Loss};

impl<'a> Slot<'a> {
    /// The most serious case of a write that landed after one that was sent later.
    pub(super) fn late_write(&self) -> Option<Suspect<'a>> {
        (0..self.entries.len()).filter_map(|at| self.undone_by(at)).max_by_key(|it| it.0)
    }

    fn undone_by(&self, at: usize) -> Option<Suspect<'a>> {
        let (Self { journal, timeline, entries, table, .. }, late) = (self, self.entries[at]);
        let (until, later) = (timeline.lands_by(late)?, &entries[at + 1..]);
        let meanwhile = later[..later.partition_point(|it| it.attempt.began < until)].iter();
        let meanwhile = meanwhile.copied().filter(|it| {
            // The replies of one node do not tell which request it ran first.
            let has_overtaken =
                it.attempt.node != late.attempt.node && it.attempt.ended < late.attempt.ended;
            it.is_acknowledged() && it.replaces() && (has_overtaken || !late.is_acknowledged())
        });
        let lost = meanwhile.clone().next_back().filter(|it| differ(late, it))?;
        let is_recognised = |it: &Entry| {
            it.has_id_of(late)
                && timeline.dc(it) == timeline.dc(late)
                && !matches!(it.attempt.sender.level, Some(Any | One | LocalOne | Two | Three))
        };
        if meanwhile.clone().any(is_recognised) {
            return None;
        }
        let is_retried = meanwhile.clone().any(|it| it.has_process_of(late) && !differ(late, it));
        let is_certain = is_retried
            && late.is_acknowledged()
            && lost.has_process_of(late)
            && timeline.ran_after(late, lost)
            && table.destroys(late, lost)
            && !journal.may_be_truncated_between(table.table, [late, late]);
        // A client that waits for its reply makes an ordinary overwrite.
        let may_have_given_up = !late.is_acknowledged()
            || late.attempt.sender.has_closed
            || is_retried
            || journal.may_be_from(lost, late.process(), late.attempt.began);
        let loss = if is_certain { Loss::Certain } else { Loss::LateWrite };
        may_have_given_up.then_some((loss, lost, late))
    }
}

/// Whether two writes that assign or remove may leave different values.
fn differ(a: &Entry, b: &Entry) -> bool {
    match (&a.effect, &b.effect) {
        (Effect::Assign { hash: a, .. }, Effect::Assign { hash: b, .. }) => a.is_none() || a != b,
        (Effect::Assign { .. }, Effect::Remove) => true,
        (Effect::Remove, Effect::Assign { .. }) => true,
        (Effect::Assign { .. } | Effect::Remove, Effect::Unknown) => true,
        _ => false,
    }
}
