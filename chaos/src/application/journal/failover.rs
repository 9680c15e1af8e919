//! Tells a lost write from one that its own client replaced after failing over.

use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64;

use super::{Effect, Entry, Journal, Loss, Row, Timeline};

impl Journal {
    /// Judges a write that a table lists as discarded. `written_ms` is its timestamp and
    /// `current_ms` that of the key's value, by clocks that are up to `skew` off.
    pub(crate) fn judge_discarded(
        &self,
        (table, key, sort_key): (&str, &[u8], Option<&[u8]>),
        (datacenter, written_ms, value): (&str, u64, Option<&[u8]>),
        (current_ms, skew): (Option<u64>, Duration),
        timeline: &Timeline<'_>,
    ) -> Loss {
        let row = Row { sort_key: sort_key.map(<[u8]>::to_vec), ..Row::new(table, key) };
        let entries = Vec::from_iter(self.rows.get(&row).into_iter().flatten());
        let instant = |ms: u64, earlier_by| {
            let since_start = Duration::from_millis(ms.saturating_sub(timeline.start.wall.0));
            timeline.start.instant + since_start.saturating_sub(earlier_by)
        };
        let (written, wanted) = (instant(written_ms, Duration::ZERO), value.map(xxh3_64));
        let same = entries.iter().enumerate().filter(|(_, it)| {
            timeline.dc_name(it) == datacenter
                && match it.effect {
                    Effect::Assign { hash, .. } => value.is_some() && hash == wanted,
                    Effect::Remove => value.is_none(),
                    _ => false,
                }
        });
        let distance = |it: &Entry| it.attempt.began.max(written) - it.attempt.began.min(written);
        if let Some((at, _)) = same.min_by_key(|(_, it)| distance(it)) {
            return self.judge_loss(&row, &entries, at, timeline);
        }
        // Without the request, only the faults can rule out a failover.
        let replaced = current_ms.map(|ms| instant(ms, Duration::ZERO) + skew);
        match timeline.may_have_left(datacenter, instant(written_ms, skew), replaced) {
            true => Loss::UnseenClient,
            false => Loss::Certain,
        }
    }

    /// Whether the loss of one of a key's writes is damage.
    pub(super) fn judge_loss(
        &self,
        row: &Row,
        entries: &[&Entry],
        at: usize,
        timeline: &Timeline<'_>,
    ) -> Loss {
        let lost = entries[at];
        let later = entries[at + 1..].iter().filter(|it| timeline.dc(it) != timeline.dc(lost));
        let unaware = later.take_while(|it| !self.has_seen(it, lost, timeline));
        let mut elsewhere = unaware.filter(|it| it.replaces() && it.is_acknowledged());
        // A value that is based on a read in the new datacenter lacks what the lost one added.
        let by_reads = |write: &Entry| {
            let reads = self.reads_before(row, write).filter(|(reader, _)| {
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
        if let Some(own) = elsewhere.clone().find(|it| it.has_process_of(lost)) {
            return by_reads(own).max(self.judge_moves(entries, lost, timeline));
        }
        let may_be_own = elsewhere.next().is_some_and(|next| {
            self.may_be_from(next, lost.process(), lost.attempt.ended)
                && by_reads(next) != Loss::Certain
                && timeline.explains_move(lost, next)
        });
        if may_be_own { Loss::UnknownClient } else { Loss::Certain }
    }

    /// A process can hold a client for each datacenter. It acts as one client if it takes a key to
    /// a datacenter that lacks its last write only to leave a fault, or to return from there.
    fn judge_moves(&self, entries: &[&Entry], of: &Entry, timeline: &Timeline<'_>) -> Loss {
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
                _ if self.has_seen(to, from, timeline) || returns && is_in_turn => Loss::Harmless,
                true => self.judge_leaving(from, to, timeline),
                false => Loss::Certain,
            });
        }
        worst
    }

    /// Whether it was a fault that took a process from one write's datacenter to the next one's.
    fn judge_leaving(&self, from: &Entry, to: &Entry, timeline: &Timeline<'_>) -> Loss {
        let Some(process) = from.process().and_then(|it| self.processes.get(&it)) else {
            return Loss::UnknownFailover;
        };
        let is_near = |node, write: &Entry| timeline.dc_of(node) == Some(timeline.dc(write));
        let was_using = |write| {
            let mut uses = process.uses.iter();
            uses.any(|(node, at)| is_near(*node, write) && timeline.precedes_moves(*at))
        };
        let contacts = process.contacts.iter().filter(|(node, _)| is_near(**node, from));
        let has_met_fault = contacts.flat_map(|(_, all)| all).any(|&(began, ended)| {
            let (began, ended) = (began.max(from.attempt.began), ended.min(to.attempt.began));
            began <= ended && timeline.may_move(timeline.dc(from), began, ended)
        });
        match was_using(from) && was_using(to) {
            true => Loss::Certain,
            false if has_met_fault => Loss::Harmless,
            false => Loss::UnknownFailover,
        }
    }
}
