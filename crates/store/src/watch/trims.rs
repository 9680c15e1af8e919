//! What a watcher has missed of a partition's range deletes.

use std::ops::Range;

use bytes::Bytes;
use meridian_crdt::typed::items::{self, Deleted, Position, SortRange, Trim, TrimLog};
use meridian_crdt::typed::{TOMBSTONE_EXPIRY, is_tombstone};
use meridian_crdt::{DecodeError, DotSet, Row};
use meridian_types::ConflictPolicy;

#[derive(Default)]
pub(super) struct WatchedTrims {
    deleted: Deleted,
    seen: Vec<Trim>,
    missed: Vec<Trim>,
}

impl WatchedTrims {
    /// Reads a partition's first row. Without `seen`, every hidden value counts as missed.
    pub(super) fn new(first: &Row, seen: Option<&DotSet>) -> Result<Self, DecodeError> {
        let (seen, missed) = match seen {
            Some(seen) => {
                TrimLog::of(first)?.trims().iter().cloned().partition(|it| it.is_seen(seen))
            }
            None => (Vec::new(), vec![Trim::new(SortRange::default(), DotSet::default())]),
        };
        Ok(Self { deleted: Deleted::of(first)?, seen, missed })
    }

    /// Ascending ranges of subkeys, each with the writes that the missed trims may have hidden there.
    pub(super) fn newly_hidden(&self, policy: ConflictPolicy) -> Vec<(Range<Bytes>, NewlyHidden)> {
        let whole = SortRange::default().divided_by(self.missed.iter().map(|it| &it.range));
        let parts = whole.iter().flat_map(|part| self.deleted.divide(part));
        let hidden_in = |part: SortRange| {
            let trims = self.missed.iter().filter(|it| it.range.contains(&part.start));
            let before =
                trims.map(|it| it.hidden_before.clone()).reduce(|a, b| a.intersection(&b))?;
            let now = Some(self.deleted.at(&part.start)).filter(|now| !now.is_subset(&before))?;
            Some((items::subkeys(policy, &part), NewlyHidden { before, now }))
        };
        parts.filter_map(hidden_in).collect()
    }

    /// Whether the unseen writes of a row only removed values whose deletes the watcher has had.
    pub(super) fn is_only_swept(&self, subkey: &[u8], row: &Row, seen: &DotSet) -> bool {
        let Some(Position::Item(_, name)) = Position::of_encoded(subkey) else { return false };
        let is_in = |trims: &[Trim]| trims.iter().any(|it| it.range.contains(name));
        let mut unseen = row.entries().iter().filter(|it| !seen.contains(it.dot)).peekable();
        unseen.peek().is_some()
            && unseen.all(items::is_sweep)
            && is_in(&self.seen)
            && !is_in(&self.missed)
    }
}

/// The writes that were hidden in a range before some trims, and those that are now.
#[derive(Default)]
pub(super) struct NewlyHidden {
    before: DotSet,
    now: DotSet,
}

impl NewlyHidden {
    pub(super) fn changes(&self, row: &Row) -> bool {
        let [before, now] = [&self.before, &self.now].map(|it| items::hidden_in(row, it));
        let values =
            || row.entries().iter().filter(|it| it.value.is_some() && !before.contains(it.dot));
        values().any(|it| now.contains(it.dot)) && !values().all(is_tombstone)
            || row.has_split_fold(&now, TOMBSTONE_EXPIRY)
    }
}

#[cfg(test)]
mod tests {
    use meridian_crdt::typed::Rewrite;
    use meridian_crdt::typed::items::RangeTombstone;
    use meridian_crdt::{Actor, Context, Dot, VnodeClock};
    use meridian_types::{Hlc, Incarnation, NodeId};

    use super::*;

    #[test]
    fn a_sweep_is_news_only_to_a_watcher_that_missed_its_trim() {
        let dot = |n| Dot::new(Actor { node: NodeId(1), incarnation: Incarnation(1) }, n);
        let row = |write: Rewrite, n| {
            let delta = write.delta(&Row::default(), &VnodeClock::default(), dot(n), Hlc(n));
            Row::new([delta.entry], Context::default())
        };
        let (range, cleared) = (SortRange::prefix("a".into()), DotSet::from_iter([dot(1)]));
        let (mut log, mut deleted) = (TrimLog::default(), Deleted::default());
        log.push(Trim::new(range.clone(), DotSet::default()));
        deleted.add(RangeTombstone { range, cleared, swept: None });
        let first = row(Rewrite::assigning(log.into_value(&deleted)), 2);
        let is_news = |seen: u64, name: &[u8], write: fn(Context) -> Rewrite| {
            let seen = DotSet::from_iter((1..=seen).map(dot));
            let subkey = Position::Item(ConflictPolicy::Lww, name).encoded();
            let trims = WatchedTrims::new(&first, Some(&seen)).unwrap();
            !trims.is_only_swept(&subkey, &row(write(Context::default()), 3), &seen)
        };
        assert!(!is_news(2, b"a", Rewrite::sweeping));
        assert!(is_news(1, b"a", Rewrite::sweeping));
        assert!(is_news(2, b"b", Rewrite::sweeping));
        assert!(is_news(2, b"a", Rewrite::deleting));
    }
}
