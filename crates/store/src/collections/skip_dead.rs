//! A scan of a collection that seeks past its known dead ranges and records new ones.

use std::cell::Cell;
use std::ops::Bound;

use bytes::Bytes;
use meridian_crdt::typed::TOMBSTONE_EXPIRY;
use meridian_crdt::{CounterSet, DotSet, Entry, Row};
use meridian_types::TableId;

use crate::cache::dead_ranges::{DeadRangeCache, DeadRanges};
use crate::error::StoreError;
use crate::format::key;
use crate::tables::skip_cleared::Walk;
use crate::vnode::locks::Vnode;

/// Fewer consecutive dead rows do not start a range.
const MIN_ROWS: u64 = 16;

/// Yields the rows of a [`Walk`], except for tombstones that an earlier scan has passed.
pub(super) struct SkipDead<'a> {
    cache: &'a DeadRangeCache,
    table: TableId,
    vnode: &'a Vnode,
    /// Set when the scan skips a tombstone that another replica may lack.
    has_skipped: &'a Cell<bool>,
    known: DeadRanges,
    walk: Walk<'a>,
    /// Where the rows that are not yet examined start.
    position: Bound<Bytes>,
    /// Where `walk` stops; `None` if it must seek first.
    pause: Option<Bytes>,
    end: Bytes,
    run: Run,
    is_done: bool,
}

/// The dead rows just before the position of a scan.
struct Run {
    start: Bound<Bytes>,
    rows: u64,
    dots: DotSet,
    known_ranges: u64,
}

impl Run {
    fn at(start: Bound<Bytes>) -> Self {
        Self { start, rows: 0, dots: DotSet::default(), known_ranges: 0 }
    }
}

impl<'a> SkipDead<'a> {
    pub(super) fn new(
        (cache, table, vnode): (&'a DeadRangeCache, TableId, &'a Vnode),
        walk: Walk<'a>,
        (position, end): (Bound<Bytes>, Bytes),
        has_skipped: &'a Cell<bool>,
    ) -> Self {
        let known = cache.take(vnode.id().1, table, walk.head()).unwrap_or_default();
        let (run, pause, is_done) = (Run::at(position.clone()), None, false);
        Self { cache, table, vnode, has_skipped, known, walk, position, pause, end, run, is_done }
    }

    /// Moves past the known range at the position, and points the walk at the rows before the next.
    fn seek(&mut self) {
        let mut pause = &self.end;
        if !self.known.is_empty() {
            let first = first_key(&self.position);
            if let Some((_, end)) = self.known.containing(&first) {
                self.position = Bound::Included(end.clone());
                self.run.known_ranges += 1;
                self.is_done = *end >= self.end;
                if !self.known.dots().is_subset(self.vnode.gc.agreed().dots()) {
                    self.has_skipped.set(true);
                }
            }
            pause = self.known.next_start(&first).map_or(pause, |next| next.min(pause));
        }
        if !self.is_done {
            self.walk.seek(self.position.clone(), pause.clone());
            self.pause = Some(pause.clone());
        }
    }

    /// Accounts for the rows that the walk passed silently on its way to `reached`.
    fn advance(&mut self, reached: &Bytes) -> Result<(), StoreError> {
        match self.walk.take_dead_rows()? {
            Some(rows) => self.run.rows += rows,
            None => self.end_run(Bound::Included(reached.clone())),
        }
        self.position = Bound::Included(reached.clone());
        Ok(())
    }

    fn end_run(&mut self, next: Bound<Bytes>) {
        let Run { start, rows, dots, known_ranges } = &self.run;
        let extends_known = *known_ranges > 0 && known_ranges + rows > 1;
        // A later clock can reveal an orphaned entry without a write to its row.
        if (*rows >= MIN_ROWS || extends_known) && !self.vnode.may_have_orphans() {
            self.known.add((first_key(start), first_key(&self.position)), *rows, dots);
        }
        self.run = Run::at(next);
    }

    fn step(&mut self) -> Result<Option<(Bytes, Row)>, StoreError> {
        while !self.is_done {
            if self.pause.is_none() {
                self.seek();
            } else if let Some((stored, row)) = self.walk.next().transpose()? {
                self.advance(&stored)?;
                if row.entries().iter().all(is_tombstone) && !self.walk.is_head(&stored)? {
                    self.run.rows += 1;
                    for Entry { dot, .. } in row.entries() {
                        self.run.dots.insert_counters(dot.actor, &CounterSet::up_to(dot.counter));
                    }
                } else {
                    self.end_run(Bound::Excluded(stored.clone()));
                }
                self.position = Bound::Excluded(stored.clone());
                return Ok(Some((stored, row)));
            } else if let Some(pause) = self.pause.take() {
                self.advance(&pause)?;
                self.is_done = pause == self.end;
            }
        }
        Ok(None)
    }
}

impl Iterator for SkipDead<'_> {
    type Item = Result<(Bytes, Row), StoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        // A failed walk looks like one that found nothing more.
        self.step().inspect_err(|_| self.is_done = true).transpose()
    }
}

impl Drop for SkipDead<'_> {
    fn drop(&mut self) {
        self.end_run(Bound::Unbounded);
        let known = std::mem::take(&mut self.known);
        self.cache.put(self.vnode.id().1, self.table, self.walk.head(), known);
    }
}

fn is_tombstone(entry: &Entry) -> bool {
    entry.value.is_none() || entry.expires == Some(TOMBSTONE_EXPIRY)
}

fn first_key(start: &Bound<Bytes>) -> Bytes {
    match start {
        Bound::Included(first) => first.clone(),
        Bound::Excluded(before) => key::successor(before),
        Bound::Unbounded => Bytes::new(),
    }
}
