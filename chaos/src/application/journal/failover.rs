//! Tells a lost write from one that its own client replaced after failing over.

use super::{Entry, Journal, Loss, Row, Timeline};

/// See the module.
#[derive(Clone, Copy)]
pub(super) struct Failovers<'a> {
    pub(super) journal: &'a Journal,
    pub(super) timeline: &'a Timeline<'a>,
}

impl<'a> Failovers<'a> {
    /// The other datacenters' writes that may have replaced the one at `at` without having seen it.
    pub(super) fn rivals(
        self,
        entries: &'a [&'a Entry],
        at: usize,
    ) -> impl Iterator<Item = &'a Entry> + Clone {
        let (Self { journal, timeline }, lost) = (self, entries[at]);
        let later = entries[at + 1..].iter().copied();
        let elsewhere = later.filter(move |it| timeline.dc(it) != timeline.dc(lost));
        let unaware = elsewhere.take_while(move |it| !journal.has_seen(it, lost, timeline));
        unaware.filter(|it| it.replaces() && it.is_acknowledged())
    }

    /// Whether the loss of one of a key's writes is damage.
    pub(super) fn judge_loss(self, row: &Row, entries: &[&Entry], at: usize) -> Loss {
        let Self { journal, timeline } = self;
        let (lost, mut rivals) = (entries[at], self.rivals(entries, at));
        // A value that is based on a read in the new datacenter lacks what the lost one added.
        let by_reads = |write: &Entry| {
            let reads = journal.clients.reads_before(row, write).filter(|(reader, _)| {
                reader.process.is_some()
                    && reader.process == write.process()
                    && timeline.dc_of(reader.node) != Some(timeline.dc(lost))
            });
            match reads.map(|(_, at)| at).max() {
                None => Loss::Harmless,
                Some(at) if at < lost.attempt.began => Loss::UnknownBasis,
                Some(_) => Loss::Certain,
            }
        };
        if let Some(own) = rivals.clone().find(|it| it.has_process_of(lost)) {
            return by_reads(own).max(self.judge_moves(entries, lost));
        }
        let may_be_own = rivals.next().is_some_and(|next| {
            journal.clients.may_be_from(next, lost.process(), lost.attempt.ended)
                && by_reads(next) != Loss::Certain
                && timeline.explains_move(lost, next)
        });
        if may_be_own { Loss::UnknownClient } else { Loss::Certain }
    }

    /// A process can hold a client for each datacenter. It acts as one client if it takes a key to
    /// a datacenter that lacks its last write only to leave a fault, or to return from there.
    fn judge_moves(self, entries: &[&Entry], of: &Entry) -> Loss {
        let Self { journal, timeline } = self;
        let own = entries.iter().filter(|it| it.has_process_of(of));
        let (mut worst, mut left, mut last) = (Loss::Harmless, None, None::<&Entry>);
        for &to in own.filter(|it| it.replaces() && it.is_acknowledged()) {
            let Some(from) = last.replace(to).filter(|it| timeline.dc(it) != timeline.dc(to))
            else {
                continue;
            };
            let returns = left.take() == Some(timeline.dc(to));
            // The reply to a write that it gave up can come after the next write.
            let is_in_turn = from.attempt.ended <= to.attempt.began;
            let leaves =
                is_in_turn && timeline.explains_move(from, to) || timeline.is_overtaken(from, to);
            left = leaves.then(|| timeline.dc(from));
            worst = worst.max(match leaves {
                _ if journal.has_seen(to, from, timeline) || returns && is_in_turn => {
                    Loss::Harmless
                }
                true => self.judge_leaving(from, to),
                false => Loss::Certain,
            });
        }
        worst
    }

    /// Whether it was a fault that took a process from one write's datacenter to the next one's.
    fn judge_leaving(self, from: &Entry, to: &Entry) -> Loss {
        let Self { journal, timeline } = self;
        let Some(process) = journal.clients.process_of(from) else {
            return Loss::UnknownFailover;
        };
        let is_near = |node, write: &Entry| timeline.dc_of(node) == Some(timeline.dc(write));
        let was_using = |write| {
            process.uses().any(|(node, at)| is_near(node, write) && timeline.precedes_moves(at))
        };
        let has_met_fault = process.had_contact(|node, began, ended| {
            let (began, ended) = (began.max(from.attempt.began), ended.min(to.attempt.began));
            is_near(node, from)
                && began <= ended
                && timeline.may_move(timeline.dc(from), began, ended)
        });
        match was_using(from) && was_using(to) {
            true => Loss::Certain,
            false if has_met_fault => Loss::Harmless,
            false => Loss::UnknownFailover,
        }
    }
}
