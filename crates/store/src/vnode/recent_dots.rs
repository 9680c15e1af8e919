//! Which rows the dots are in that were applied last: a peer that lacks few of them is served by
//! looking these rows up, without a scan of their vnode.
//!
//! Bounded and volatile. Older dots are found through the vnode's past clocks.
//!
//! INVARIANT: what is stored in a vnode is noted under its lock. So whoever asks under the lock that
//! it takes clock and snapshot under hears of that moment.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use meridian_crdt::{Dot, DotSet};
use meridian_types::{KeyspaceId, TableId, VnodeId};
use parking_lot::Mutex;
use smallvec::SmallVec;

/// Locks that all vnodes share: no writer waits for one that notes something of another vnode.
const STRIPES: usize = 16;

/// Bytes that a stripe's dots take at most; all together 8 MiB.
const DOT_BYTES: usize = 512 << 10;

/// A vnode of a keyspace.
pub(crate) type Place = (KeyspaceId, VnodeId);

/// A row, by its table and its stored key.
pub(crate) type StoredRow = (TableId, Bytes);

/// The same for a dot. Most keys are inline, because freeing an old block misses the CPU's cache.
type DotRow = (TableId, SmallVec<u8, 40>);

/// See the module.
#[derive(Debug)]
pub(crate) struct RecentDots(Box<[Mutex<Stripe>]>);

#[derive(Debug, Default)]
struct Stripe {
    /// Dots that it remembers at most.
    most: usize,
    /// The number of each vnode's last dot.
    newest: BTreeMap<Place, u64>,
    /// The dots of all its vnodes, oldest first, so that writes touch memory in sequence.
    dots: VecDeque<AppliedDot>,
    /// The number of the oldest dot; the others follow consecutively.
    first: u64,
    dot_bytes: usize,
}

#[derive(Debug)]
struct AppliedDot {
    dot: Dot,
    row: DotRow,
    /// The number of the same vnode's previous dot, which may have been evicted.
    previous: Option<u64>,
}

impl RecentDots {
    /// Remembers so many dots, all together.
    pub(crate) fn new(dots: usize) -> Self {
        let stripe = || Stripe { most: dots / STRIPES, ..Stripe::default() };
        Self((0..STRIPES).map(|_| Mutex::new(stripe())).collect())
    }

    fn stripe(&self, (keyspace, vnode): Place) -> &Mutex<Stripe> {
        &self.0[(keyspace.0 ^ vnode.0) as usize % STRIPES]
    }

    /// Dots were applied to a row.
    pub(crate) fn applied(&self, place: Place, dots: &DotSet, table: TableId, key: &[u8]) {
        let mut stripe = self.stripe(place).lock();
        for (actor, counters) in dots.actors() {
            for (first, last) in counters.ranges() {
                for counter in first..=last {
                    let row = (table, SmallVec::from(key));
                    stripe.note(place, Dot::new(actor, counter), row);
                }
            }
        }
    }

    /// The rows that have one of some dots; `None` where that is not wholly known.
    pub(crate) fn rows_of(&self, place: Place, dots: &DotSet) -> Option<BTreeSet<StoredRow>> {
        let mut rows = BTreeSet::new();
        let stripe = self.stripe(place).lock();
        stripe.find(place, dots, &mut rows).then_some(rows)
    }

    /// Of the rows that dots were applied to last, those that lie behind the head row of a key.
    pub(crate) fn rows_behind(
        &self,
        place: Place,
        (table, head): (TableId, &[u8]),
    ) -> BTreeSet<Bytes> {
        let stripe = self.stripe(place).lock();
        let rows = stripe.dots_of(place);
        let is_behind = |(of, key): &&DotRow| *of == table && key.starts_with(head);
        rows.map(|applied| &applied.row)
            .filter(is_behind)
            .map(|(_, key)| Bytes::copy_from_slice(key))
            .collect()
    }
}

impl Stripe {
    /// The dots of a vnode, newest first.
    fn dots_of(&self, place: Place) -> impl Iterator<Item = &AppliedDot> {
        let get =
            |number: u64| self.dots.get(usize::try_from(number.checked_sub(self.first)?).ok()?);
        let newest = self.newest.get(&place).and_then(|number| get(*number));
        std::iter::successors(newest, move |applied| get(applied.previous?))
    }

    /// Adds the rows of some dots; whether all of them are known.
    fn find(&self, place: Place, wanted: &DotSet, rows: &mut BTreeSet<StoredRow>) -> bool {
        let count = usize::try_from(wanted.len()).unwrap_or(usize::MAX);
        if count > self.dots.len() {
            return false;
        }
        // A retired incarnation matches dots that `count` does not include.
        let count = if wanted.closings().next().is_some() { usize::MAX } else { count };
        let mut found = DotSet::default();
        let matches =
            self.dots_of(place).filter(|it| wanted.contains(it.dot) && found.insert(it.dot));
        rows.extend(matches.take(count).map(|it| (it.row.0, Bytes::copy_from_slice(&it.row.1))));
        found.len() == wanted.len()
    }

    fn note(&mut self, place: Place, dot: Dot, row: DotRow) {
        while self.dots.len() >= self.most || self.dot_bytes + size(&row) > DOT_BYTES {
            let Some(oldest) = self.dots.pop_front() else { return };
            self.first += 1;
            self.dot_bytes -= size(&oldest.row);
        }
        self.dot_bytes += size(&row);
        let previous = self.newest.insert(place, self.first + self.dots.len() as u64);
        self.dots.push_back(AppliedDot { dot, row, previous });
    }
}

fn size((_, key): &DotRow) -> usize {
    size_of::<(Dot, StoredRow)>() + key.len()
}

#[cfg(test)]
mod tests {
    use meridian_crdt::Actor;
    use meridian_types::{Incarnation, NodeId};

    use super::*;

    /// Of a stripe.
    const DOTS: usize = 4_096;
    const PLACE: Place = (KeyspaceId(1), VnodeId(2));

    fn dots(counters: impl IntoIterator<Item = u64>) -> DotSet {
        let actor = Actor { node: NodeId(1), incarnation: Incarnation(1) };
        counters.into_iter().map(|counter| Dot::new(actor, counter)).collect()
    }

    fn row(key: &str) -> StoredRow {
        (TableId(1), Bytes::copy_from_slice(key.as_bytes()))
    }

    fn found(
        recent: &RecentDots,
        counters: impl IntoIterator<Item = u64>,
    ) -> Option<Vec<StoredRow>> {
        Some(recent.rows_of(PLACE, &dots(counters))?.into_iter().collect())
    }

    #[test]
    fn finds_rows_of_dots_where_all_are_known() {
        let recent = RecentDots::new(DOTS * STRIPES);
        recent.applied(PLACE, &dots([1]), TableId(1), b"a");
        recent.applied(PLACE, &dots([2, 3]), TableId(1), b"b");
        assert_eq!(found(&recent, [1, 3]), Some(vec![row("a"), row("b")]));
        assert_eq!(found(&recent, [2]), Some(vec![row("b")]));
        assert_eq!(found(&recent, [2, 4]), None);
        assert_eq!(recent.rows_of((KeyspaceId(1), VnodeId(3)), &dots([1])), None);
    }

    #[test]
    fn remembers_the_last_of_them_and_takes_no_more_memory() {
        let recent = RecentDots::new(DOTS * STRIPES);
        let other = (KeyspaceId(1), VnodeId(2 + u32::try_from(STRIPES).unwrap()));
        recent.applied(PLACE, &dots([1]), TableId(1), b"a");
        for counter in 1..=DOTS as u64 {
            recent.applied(other, &dots([counter]), TableId(1), b"b");
        }
        assert_eq!(found(&recent, [1]), None);
        assert_eq!(recent.stripe(PLACE).lock().dots.len(), DOTS);
        recent.applied(PLACE, &dots([2]), TableId(1), &vec![0; DOT_BYTES]);
        let stripe = recent.stripe(PLACE).lock();
        assert_eq!((stripe.dots.len(), stripe.dot_bytes), (0, 0));
    }

    #[test]
    fn vnodes_that_are_filled_in_turn_free_their_room() {
        let recent = RecentDots::new(DOTS * STRIPES);
        for vnode in (2..512).step_by(STRIPES) {
            recent.applied((PLACE.0, VnodeId(vnode)), &dots(1..=DOTS as u64), TableId(1), b"a");
        }
        let stripe = recent.stripe(PLACE).lock();
        let room = stripe.dots.capacity();
        assert!(room <= 4 * DOTS, "{room}");
    }
}
