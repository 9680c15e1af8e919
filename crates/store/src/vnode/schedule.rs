//! When a vnode's entries in the due index need attention. It is kept in memory, under the vnode's
//! lock, so that finding work reads nothing and a scan starts after the entries that are deleted.

use meridian_lsm::Seqno;
use meridian_types::Millis;

use super::agenda::Times;

pub(super) const NEVER: Millis = Millis(u64::MAX);

/// A lower bound of the times of the entries in one section of the index.
#[derive(Debug)]
pub(crate) struct Earliest {
    /// `None` from a start until the first search.
    bound: Option<Millis>,
    /// The snapshot of the search that last raised the bound.
    raised_at: Seqno,
    /// The snapshot of the latest search, and the earliest entry that was added after it.
    search: (Seqno, Millis),
}

impl Default for Earliest {
    fn default() -> Self {
        Self { bound: None, raised_at: 0, search: (Seqno::MAX, Millis(0)) }
    }
}

impl Earliest {
    pub(crate) fn note(&mut self, time: Millis) {
        self.bound = self.bound.map(|bound| bound.min(time));
        self.search.1 = self.search.1.min(time);
    }

    pub(crate) const fn is_known(&self) -> bool {
        self.bound.is_some()
    }

    /// The bound, if there is known to be an entry.
    pub(crate) fn first(&self) -> Option<Millis> {
        self.bound.filter(|bound| *bound != NEVER)
    }

    /// Where a scan of a snapshot may start.
    pub(crate) fn floor(&self, snapshot: Seqno) -> Millis {
        self.bound.filter(|_| snapshot >= self.raised_at).unwrap_or_default()
    }

    /// Starts a search for the first entry, in a snapshot that was taken under the same lock.
    pub(crate) fn begin_search(&mut self, snapshot: Seqno) -> Millis {
        self.search = (snapshot, NEVER);
        self.floor(snapshot)
    }

    /// Takes the result of a search, unless a later one has started.
    pub(crate) fn end_search(&mut self, snapshot: Seqno, first: Option<Millis>) {
        if self.search.0 == snapshot {
            self.bound = Some(first.unwrap_or(NEVER).min(self.search.1));
            self.raised_at = snapshot;
        }
    }
}

/// What is due in one vnode, in all tables of its keyspace.
#[derive(Debug)]
pub(crate) struct Schedule {
    pub(crate) near: Earliest,
    pub(crate) far: Earliest,
    /// The stale entries of the seconds before this time are removed.
    pub(crate) pruned: Millis,
    /// When a pass last ended.
    passed: Millis,
    /// Whether something has asked for a pass since the last one began.
    is_asked: bool,
    /// Whether the last pass that began has not ended.
    is_unfinished: bool,
    /// The time of the oldest write that waits for a pass, and the same since the last pass began.
    oldest: [Millis; 2],
}

impl Default for Schedule {
    /// What waits after a start is known only from the index.
    fn default() -> Self {
        let (near, far, pruned, passed) = Default::default();
        let oldest = [NEVER; 2];
        Self { near, far, pruned, passed, is_asked: true, is_unfinished: false, oldest }
    }
}

impl Schedule {
    pub(crate) const fn ask_for_pass(&mut self) {
        self.is_asked = true;
    }

    /// Notes a row that waits for a pass, and when it was written.
    pub(crate) fn note_waiting(&mut self, written: Option<Millis>) {
        self.is_asked = true;
        self.oldest = self.oldest.map(|oldest| oldest.min(written.unwrap_or(NEVER)));
    }

    /// When the vnode has each kind of work. Without a write it has nothing to collect.
    pub(super) fn times(&self, has_writes: bool) -> Times {
        let near = self.near.first().unwrap_or(NEVER);
        let pass = if self.is_asked || self.is_unfinished { Millis(0) } else { near };
        let [pass, backlog] =
            if has_writes { [pass, near.min(self.oldest[0])] } else { [NEVER; 2] };
        // A visit learns the bound after a start.
        [pass, self.far.bound.unwrap_or_default(), near.max(self.passed), backlog]
    }

    pub(crate) const fn begin_pass(&mut self) {
        (self.is_asked, self.is_unfinished, self.oldest[1]) = (false, true, NEVER);
    }

    /// The rows that waited before the running pass still do. After a start their age is unknown,
    /// so it counts from `now`.
    pub(crate) fn leave_unread(&mut self, now: Millis) {
        self.note_waiting(Some(self.oldest[0].min(now)));
    }

    pub(crate) const fn end_pass(&mut self, now: Millis) {
        (self.is_unfinished, self.oldest[0], self.passed) = (false, self.oldest[1], now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bound_never_passes_an_entry_of_the_snapshot_that_is_scanned() {
        let mut earliest = Earliest::default();
        assert_eq!(earliest.begin_search(10), Millis(0));
        earliest.note(Millis(70));
        earliest.end_search(10, Some(Millis(90)));
        assert_eq!(earliest.floor(10), Millis(70), "added during the search");
        assert_eq!(earliest.floor(9), Millis(0), "an older snapshot has the deleted entries");
        earliest.begin_search(11);
        earliest.note(Millis(80));
        earliest.begin_search(12);
        earliest.end_search(11, None);
        assert_eq!(earliest.first(), Some(Millis(70)), "the result of an overtaken search");
        earliest.end_search(12, Some(Millis(80)));
        assert_eq!(earliest.first(), Some(Millis(80)));
    }
}
