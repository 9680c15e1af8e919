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
            return self.judge_loss(&entries, at, timeline);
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
        entries: &[&Entry],
        at: usize,
        timeline: &Timeline<'_>,
    ) -> Loss {
        let (lost, process) = (entries[at], entries[at].attempt.sender.process);
        let later = entries[at + 1..].iter().filter(|it| timeline.dc(it) != timeline.dc(lost));
        let unaware = later.take_while(|it| !self.has_seen(it, lost, timeline));
        let mut elsewhere = unaware.filter(|it| it.replaces() && it.is_acknowledged());
        // A value that is based on a read in the new datacenter lacks what the lost one added.
        let is_blind = |it: &Entry| {
            it.read.is_none_or(|(node, at)| {
                at < lost.attempt.began || timeline.dc_of(node) == Some(timeline.dc(lost))
            })
        };
        let own =
            elsewhere.clone().find(|it| process.is_some() && it.attempt.sender.process == process);
        if let Some(own) = own {
            let has_moved = is_blind(own) && self.is_one_client(entries, lost, timeline);
            return if has_moved { Loss::Harmless } else { Loss::Certain };
        }
        // A script that starts a program for each request is one client too.
        let may_be_own = elsewhere.next().is_some_and(|next| {
            let since =
                process.and(next.attempt.sender.process).and_then(|it| self.processes.get(&it));
            since.is_none_or(|since| *since > lost.attempt.ended)
                && is_blind(next)
                && timeline.explains_move(lost, next)
        });
        if may_be_own { Loss::UnknownClient } else { Loss::Certain }
    }

    /// A process can hold a client for each datacenter. It acts as one client if it takes a key to
    /// a datacenter that lacks its last write only to leave a fault, or to return from there.
    fn is_one_client(&self, entries: &[&Entry], of: &Entry, timeline: &Timeline<'_>) -> bool {
        let own =
            entries.iter().filter(|it| it.attempt.sender.process == of.attempt.sender.process);
        let own = own.filter(|it| it.replaces() && it.is_acknowledged());
        let mut left = None;
        own.clone().zip(own.skip(1)).all(|(from, to)| {
            if timeline.dc(from) == timeline.dc(to) {
                return true;
            }
            let returns = left.take() == Some(timeline.dc(to));
            let leaves = timeline.explains_move(from, to);
            left = leaves.then(|| timeline.dc(from));
            self.has_seen(to, from, timeline)
                || from.attempt.ended <= to.attempt.began && (leaves || returns)
        })
    }
}
