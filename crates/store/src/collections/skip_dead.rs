//! A scan of a collection that seeks past its known dead ranges and records new ones.

use std::cell::Cell;
use std::ops::Bound;

use bytes::Bytes;
use meridian_crdt::typed::DeadRows;
use meridian_crdt::{CounterSet, DotSet, Entry, Row};
use meridian_types::TableId;

use crate::cache::dead_ranges::{DeadRangeCache, KeyRanges};
use crate::error::StoreError;
use crate::format::key;
use crate::tables::skip_cleared::{Walk, first_key};
use crate::vnode::locks::Vnode;

/// Fewer consecutive dead rows do not start a range.
const MIN_ROWS: u64 = 16;

/// Yields the rows of a [`Walk`], except for dead ones that an earlier scan has passed.
pub(super) struct SkipDead<'a> {
    cache: &'a DeadRangeCache,
    table: TableId,
    vnode: &'a Vnode,
    /// Set when the scan skips a row that another replica may lack.
    has_skipped: &'a Cell<bool>,
    known: KeyRanges,
    walk: Walk<'a>,
    /// The length of a stored key without its subkey.
    key_len: usize,
    /// The result of [`Walk::is_mask_stored`], once it was needed.
    is_mask_stored: Option<bool>,
    /// The gap between keys that the scan has reached, as the start of the range above it.
    position: Bound<Bytes>,
    /// Where `walk` stops; `None` if it must seek first.
    pause: Option<Bytes>,
    /// The scan ends in the gap below this key, in either direction.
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
        (walk, dead): (Walk<'a>, DeadRows),
        (start, end): (Bound<Bytes>, Bytes),
        has_skipped: &'a Cell<bool>,
    ) -> Self {
        let (position, end) = if walk.is_reversed() {
            (Bound::Included(end), first_key(&start))
        } else {
            (start, end)
        };
        Self {
            cache,
            table,
            vnode,
            has_skipped,
            known: cache.take(vnode.id().1, (table, walk.head()), dead),
            key_len: key::head_len(walk.head()).unwrap_or_default(),
            walk,
            is_mask_stored: None,
            run: Run::at(position.clone()),
            position,
            pause: None,
            end,
            is_done: false,
        }
    }

    /// Moves past the known range at the position, and points the walk at the rows before the next.
    fn seek(&mut self) {
        let (ranges, is_reversed) = (&self.known.ranges, self.walk.is_reversed());
        let mut pause = &self.end;
        if !ranges.is_empty() {
            let here = first_key(&self.position);
            let beyond = match is_reversed {
                true => ranges.last_before(&here).filter(|it| *it.1 >= here).map(|it| it.0),
                false => ranges.containing(&here).map(|it| it.1),
            };
            if let Some(beyond) = beyond {
                self.position = Bound::Included(beyond.clone());
                self.run.known_ranges += 1;
                self.is_done = if is_reversed { *beyond <= self.end } else { *beyond >= self.end };
                if !self.known.dots.is_subset(self.vnode.gc.agreed().dots()) {
                    self.has_skipped.set(true);
                }
            }
            pause = match is_reversed {
                true => {
                    ranges.last_before(beyond.unwrap_or(&here)).map_or(pause, |it| it.1.max(pause))
                }
                false => ranges.next_start(&here).map_or(pause, |next| next.min(pause)),
            };
        }
        match is_reversed {
            _ if self.is_done => return,
            true => self.walk.seek(Bound::Included(pause.clone()), first_key(&self.position)),
            false => self.walk.seek(self.position.clone(), pause.clone()),
        }
        self.pause = Some(pause.clone());
    }

    /// Accounts for the rows that the walk passed silently on its way to `reached`.
    fn advance(&mut self, reached: Bound<Bytes>) -> Result<(), StoreError> {
        let (deleted, masked) = self.walk.take_passed();
        if masked > 0 && self.is_mask_stored.is_none() {
            let rest = ascending(first_key(&self.position), self.end.clone());
            self.is_mask_stored = Some(self.walk.is_mask_stored(&rest, &self.known.dead)?);
        }
        if masked == 0 || self.is_mask_stored == Some(true) {
            self.run.rows += deleted + masked;
        } else {
            self.end_run(reached.clone());
        }
        self.position = reached;
        Ok(())
    }

    fn end_run(&mut self, next: Bound<Bytes>) {
        let Run { start, rows, dots, known_ranges } = &self.run;
        let extends_known = *known_ranges > 0 && known_ranges + rows > 1;
        // A later clock can reveal an orphaned entry without a write to its row.
        if (*rows >= MIN_ROWS || extends_known) && !self.vnode.may_have_orphans() {
            self.known.ranges.add(ascending(first_key(start), first_key(&self.position)), *rows);
            self.known.dots.union_with(dots);
        }
        self.run = Run::at(next);
    }

    fn step(&mut self) -> Result<Option<(Bytes, Row)>, StoreError> {
        while !self.is_done {
            if self.pause.is_none() {
                self.seek();
            } else if let Some((stored, row)) = self.walk.next().transpose()? {
                let (below, above) =
                    (Bound::Included(stored.clone()), Bound::Excluded(stored.clone()));
                let (near, far) =
                    if self.walk.is_reversed() { (above, below) } else { (below, above) };
                self.advance(near)?;
                if self.known.dead.contains(&stored[self.key_len..], &row)
                    && !self.walk.is_head(&stored)?
                {
                    self.run.rows += 1;
                    for Entry { dot, .. } in row.entries() {
                        self.run.dots.insert_counters(dot.actor, &CounterSet::up_to(dot.counter));
                    }
                } else {
                    self.end_run(far.clone());
                }
                self.position = far;
                return Ok(Some((stored, row)));
            } else if let Some(pause) = self.pause.take() {
                self.is_done = pause == self.end;
                self.advance(Bound::Included(pause))?;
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

fn ascending(one: Bytes, other: Bytes) -> (Bytes, Bytes) {
    if one <= other { (one, other) } else { (other, one) }
}
