//! Adds what the requests show to a write that a table lists as discarded.

use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64;

use super::failover::Failovers;
use super::{Effect, Entry, Journal, Loss, Row, Timeline};
use crate::history::FoundWrite;

/// A write that a table lists as discarded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Discarded<'a> {
    pub(crate) table: &'a str,
    pub(crate) key: &'a [u8],
    pub(crate) sort_key: Option<&'a [u8]>,
    pub(crate) datacenter: &'a str,
    pub(crate) value: Option<&'a [u8]>,
    pub(crate) written_ms: u64,
    /// The timestamp of the key's current value.
    pub(crate) current_ms: Option<u64>,
    /// How far the clocks that gave those two may be off.
    pub(crate) skew: Duration,
}

impl Discarded<'_> {
    /// Whether its loss is damage, and the write to which it lost, if that was seen.
    pub(crate) fn judge(
        &self,
        journal: &Journal,
        timeline: &Timeline<'_>,
    ) -> (Loss, Option<FoundWrite>) {
        let Self { table, key, sort_key, datacenter, value, skew, .. } = *self;
        let row = Row { sort_key: sort_key.map(<[u8]>::to_vec), ..Row::new(table, key) };
        let entries = Vec::from_iter(journal.entries(&row));
        let instant = |ms: u64, earlier_by| {
            let since_start = Duration::from_millis(ms.saturating_sub(timeline.start.wall.0));
            timeline.start.instant + since_start.saturating_sub(earlier_by)
        };
        let (written, wanted) = (instant(self.written_ms, Duration::ZERO), value.map(xxh3_64));
        let same = entries.iter().enumerate().filter(|(_, it)| {
            timeline.dc_name(it) == datacenter
                && match it.effect {
                    Effect::Assign { hash, .. } => value.is_some() && hash == wanted,
                    Effect::Remove(_) => value.is_none(),
                    _ => false,
                }
        });
        let distance = |it: &Entry| it.attempt.began.max(written) - it.attempt.began.min(written);
        let at = same.min_by_key(|(_, it)| distance(it)).map(|(at, _)| at);
        let earliest = instant(self.written_ms, skew);
        let replaced = self.current_ms.map(|ms| instant(ms, Duration::ZERO) + skew);
        // Without all requests, only the faults can rule out a failover.
        let lacks_requests = at.is_none() || journal.is_blind_between(earliest, replaced);
        let most = match lacks_requests && timeline.may_have_left(datacenter, earliest, replaced) {
            true => Loss::UnseenClient,
            false => Loss::Certain,
        };
        let Some(at) = at else { return (most, None) };
        let failovers = Failovers { journal, timeline };
        let loss = failovers.judge_loss(&row, &entries, at);
        let mut rivals = failovers.rivals(&entries, at);
        let certain = rivals.clone().filter(|it| timeline.has_missed(it, entries[at])).last();
        let winner = certain.or_else(|| rivals.next());
        (loss.min(most), winner.map(|it| it.found("won", timeline)))
    }
}
