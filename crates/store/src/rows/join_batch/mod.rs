//! Joins many rows of a vnode as one group, so that a pull does not store the clock for each row.

pub(crate) mod loss;

use std::sync::Arc;

use meridian_crdt::typed::{is_tombstone, may_lose_boundary};
use meridian_crdt::{ConflictPolicy, Context, Delta, Dot, DotSet, Entry, Row, VnodeClock};
use meridian_lsm::{Commit, Snapshot, WriteBatch};
use meridian_types::{Hlc, VnodeId};

use self::loss::{Source, keep_unreplaced};
use super::repair::Joiner;
use crate::cache::ChangedRow;
use crate::due::needs::Filed;
use crate::error::StoreError;
use crate::format::key;
use crate::mint::hlc::HlcBounds;
use crate::tables::skip_cleared::holds_range_tombstones;
use crate::tables::table::Place;
use crate::vnode::gc_state::passes;
use crate::vnode::locks::Vnodes;
use crate::watch::history::{CollectedKeys, UNDATED};
use crate::write::ChangeSource;
use crate::write::group::StagedGroup;
use crate::write::guard::{Group, NewClock, VnodeGuard, refuse_behind_pull};

/// Rows that are joined together at most: writers of the vnode wait for as long.
pub(super) const JOINED_TOGETHER: usize = 64;

/// Bytes after which no other row is joined with them. What is here already of a row may be far larger than what comes,
/// and a batch takes so much at most.
pub(super) const JOINED_BYTES: usize = 256 << 10;

/// A row may be stored no sooner than [`Self::store`] is called; after an error some are, and others not.
pub(crate) struct JoinBatch<'a> {
    joiner: &'a Joiner<'a>,
    vnodes: &'a Vnodes,
    vnode: VnodeGuard<'a>,
    /// The vnode's, with the dots of the rows.
    clock: VnodeClock,
    batch: WriteBatch,
    /// Pulled rows must not displace those of clients from the row cache.
    snapshot: Snapshot,
    bounds: HlcBounds,
    /// No entry that comes has a higher stamp.
    top: Hlc,
    rows: Vec<JoinedRow>,
    /// How many more rows may be looked at under this lock.
    room: usize,
    /// The full pull that brings the rows, if one does.
    by: Option<u64>,
    /// The hash slot of the row that was joined last.
    slot: Option<u16>,
    /// Whether other threads must wait for all rows.
    pub(crate) keeps_lock: bool,
}

/// A row that waits to be stored.
struct JoinedRow {
    place: Place,
    /// Its dots that the clock did not have.
    news: DotSet,
    is_modified: bool,
    /// The row before and after, if the vnode has caches to update.
    versions: Option<(Row, Row)>,
}

/// What a join does to a row.
pub(crate) struct Joined {
    pub(crate) before: Row,
    pub(crate) after: Row,
    /// Whether it brings dots that the clock did not have.
    pub(crate) has_dots: bool,
}

impl Joined {
    pub(super) fn is_news(&self) -> bool {
        self.has_dots || self.before != self.after
    }
}

impl<'a> JoinBatch<'a> {
    /// Locks the vnode until the rows are stored.
    pub(crate) fn begin(
        joiner: &'a Joiner<'a>,
        vnodes: &'a Vnodes,
        id: VnodeId,
        by: Option<u64>,
    ) -> Result<Self, StoreError> {
        let mut joining = Self {
            joiner,
            vnodes,
            vnode: joiner.writer.lock(vnodes, id)?,
            clock: VnodeClock::default(),
            batch: WriteBatch::new(),
            snapshot: joiner.engine.snapshot(),
            bounds: HlcBounds::default(),
            top: Hlc::ZERO,
            rows: Vec::new(),
            room: 0,
            by,
            slot: None,
            keeps_lock: false,
        };
        joining.look()?;
        Ok(joining)
    }

    pub(crate) fn vnode(&mut self) -> &mut VnodeGuard<'a> {
        &mut self.vnode
    }

    /// The vnode as it is, when its lock was taken.
    fn look(&mut self) -> Result<(), StoreError> {
        self.vnodes.check_here(self.vnode.id().1)?;
        self.clock.clone_from(self.vnode.clock());
        self.snapshot = self.joiner.engine.snapshot().uncached();
        // The caches need the rows of a group in storage order, which a peer may not keep.
        self.room = if self.vnode.has_caches() { 1 } else { JOINED_TOGETHER };
        Ok(())
    }

    /// Stores the rows, and lets waiting threads take the vnode unless the next row is of the same
    /// slot: a reader must not see a part of the rows that one command wrote.
    fn make_room(&mut self, next_slot: u16) -> Result<(), StoreError> {
        self.store()?;
        if self.slot != Some(next_slot) && !self.keeps_lock {
            self.vnode.yield_lock()?;
        }
        self.look()
    }

    /// Stores the boundaries that a head row with new entries needs.
    fn restore_boundaries(&mut self, place: &Place, other: &Row) -> Result<(), StoreError> {
        if other.entries().iter().all(|entry| self.clock.contains(entry.dot)) {
            return Ok(());
        }
        let at = (place, &*self.vnode);
        let missing = self.joiner.boundaries.missing_boundaries(at, other.entries(), |_| false)?;
        if missing.is_empty() {
            return Ok(());
        }
        self.store()?;
        self.joiner.boundaries.store_boundaries(&mut self.vnode, &missing)?;
        self.look()
    }

    /// Rows come in storage order. One that does not may be in the batch already.
    fn is_out_of_order(&self, place: &Place) -> bool {
        self.rows.last().is_some_and(|JoinedRow { place: last, .. }| {
            (last.table.def.id, &last.key) >= (place.table.def.id, &place.key)
        })
    }

    /// Stores additions as the writes themselves are stored, without reading their row. Returns
    /// whether one was new.
    pub(super) fn add(&mut self, place: &Place, additions: &[Entry]) -> Result<bool, StoreError> {
        self.make_room(place.token.slot())?;
        self.slot = Some(place.token.slot());
        let (mut group, mut bounds) = (StagedGroup::default(), HlcBounds::default());
        for entry in additions.iter().filter(|it| !self.clock.contains(it.dot)) {
            refuse_behind_pull(&self.vnode, place, entry.dot, self.by)?;
            bounds = bounds.max(self.joiner.minter.hlc().follow(entry.stamp));
            let delta = Delta { entry: entry.clone(), context: Context::default() };
            group.add(place.clone(), delta, None);
        }
        let is_news = !group.dots().is_empty();
        self.joiner.retired.refuse_fenced(&self.vnode, group.dots())?;
        group.store(&mut self.vnode, bounds)?;
        self.look().map(|()| is_news)
    }

    /// Joins what another replica has of a row. `theirs` is all that it covers.
    pub(super) fn join_version(
        &mut self,
        place: Place,
        other: &Row,
        theirs: &Context,
        source: Source<'_>,
    ) -> Result<Joined, StoreError> {
        assert!(other.summary().is_none(), "an outline would remove what it leaves out");
        self.join(place, other, source, |policy, row, clock| match policy {
            ConflictPolicy::Siblings | ConflictPolicy::Typed => {
                row.join_answer(policy, clock, other, theirs);
            }
            // What was read before all had forgotten it must not come back (rule 12).
            ConflictPolicy::Lww => row.sweep(policy, clock, other, &VnodeClock::default()),
        })
    }

    /// Joins something of another replica's with the row that is there. `other` is what may bring
    /// stamps. After an error this is to be dropped.
    pub(crate) fn join(
        &mut self,
        place: Place,
        other: &Row,
        source: Source<'_>,
        join: impl FnOnce(ConflictPolicy, &mut Row, &mut VnodeClock),
    ) -> Result<Joined, StoreError> {
        if self.room == 0 || self.batch.bytes() >= JOINED_BYTES || self.is_out_of_order(&place) {
            self.make_room(place.token.slot())?;
        }
        let (set_aside, stored) = (Arc::clone(&place.table.set_aside), key::copy(&place.key));
        set_aside.contain(&stored, || self.join_row(place, other, source, join))
    }

    fn join_row(
        &mut self,
        place: Place,
        other: &Row,
        source: Source<'_>,
        join: impl FnOnce(ConflictPolicy, &mut Row, &mut VnodeClock),
    ) -> Result<Joined, StoreError> {
        self.restore_boundaries(&place, other)?;
        self.slot = Some(place.token.slot());
        self.room -= 1;
        let Self { joiner, vnode, clock, batch, by, snapshot, .. } = self;
        let before = place.table.row_at(&place.key, snapshot)?;
        let dots = || other.entries().iter().map(|entry| entry.dot);
        for dot in dots().filter(|dot| before.entry(*dot).is_none()) {
            if !vnode.clock().contains(dot) {
                refuse_behind_pull(vnode, &place, dot, *by)?;
            }
        }
        let stream = vnode.passing.streamed_by(*by);
        let is_streamed = matches!((source, stream), (Source::FullPull(page), Some(first)) if page == &**first)
            && (before.is_empty() || before == *other)
            && other.context().is_empty()
            && dots().all(|dot| !clock.contains(dot));
        let mut after = if is_streamed { other.clone() } else { before.clone() };
        if !is_streamed {
            join(place.table.policy(), &mut after, clock);
        }
        let owners = (joiner.engine, joiner.minter);
        keep_unreplaced(owners, (&place, &**vnode), (other, source), &before, &mut after);
        let mut known: Vec<Dot> = before.entries().iter().map(|entry| entry.dot).collect();
        if place.table.is_typed()
            && after != before
            && after.entries().iter().any(may_lose_boundary)
        {
            let minting = (&mut *clock, &mut self.bounds);
            for copy in joiner.boundaries.keep_boundaries((&place, &**vnode), &after, minting)? {
                known.push(copy.entry.dot);
                self.top = self.top.max(copy.entry.stamp);
                after.apply(ConflictPolicy::Typed, copy);
            }
        }
        let is_new = |dot: &Dot| clock.contains(*dot) && !vnode.clock().contains(*dot);
        let news: DotSet = dots().chain(known).filter(is_new).collect();
        let has_dots = !news.is_empty();
        if after != before || has_dots {
            joiner.retired.refuse_fenced(vnode, &news)?;
            let conflicts = joiner.writer.conflicts();
            let discarded = conflicts.note_joined(&place, [&before, other, &after], &news);
            vnode.keep_discarded(batch, &place, discarded)?;
            if after != before {
                let filed = &Filed::of(&place.table, &place.key, &before);
                let is_stored = &|it: &Entry| before.entry(it.dot) == Some(it);
                vnode.put_row(batch, (&place, &after), (filed, is_stored))?;
                place.table.summaries.carry_over(batch, (&place.key, &after), snapshot)?;
                if place.table.may_clear(&place.key)? || holds_range_tombstones(&place.key) {
                    // Unlike a write, a join can shrink a mask.
                    joiner.caches.dead_ranges().clear_key(
                        place.vnode,
                        place.table.def.id,
                        &place.key,
                    );
                }
                note_collected(joiner, batch, vnode, &place, (&before, &after))?;
            }
            for stamp in other.entries().iter().map(|entry| entry.stamp) {
                self.bounds = self.bounds.max(joiner.minter.hlc().follow(stamp));
                self.top = self.top.max(stamp);
            }
            let versions = vnode.has_caches().then(|| (before.clone(), after.clone()));
            let [old, new] =
                [&before, &after].map(|row| row.entries().iter().filter(|it| !is_tombstone(it)));
            let is_modified = has_dots || old.ne(new);
            self.rows.push(JoinedRow { place, news, is_modified, versions });
        }
        Ok(Joined { before, after, has_dots })
    }

    /// Stores the rows; settled when what they are now is.
    pub(crate) fn store(&mut self) -> Result<Commit, StoreError> {
        let Self { joiner, vnode, clock, .. } = self;
        let (rows, batch) = (std::mem::take(&mut self.rows), std::mem::take(&mut self.batch));
        if rows.is_empty() {
            return Ok(vnode.commit());
        }
        // The clock is given away: whoever joins another row looks at the vnode again.
        self.room = 0;
        let mut news = DotSet::default();
        rows.iter().for_each(|row| news.union_with(&row.news));
        let changed = rows.iter().map(|row| ChangedRow {
            place: &row.place,
            dots: &row.news,
            is_modified: row.is_modified,
            value_bytes: 0,
            versions: row.versions.as_ref().map(|(before, after)| (before, after)),
        });
        let (clock, bounds) =
            (NewClock::Whole(std::mem::take(clock)), std::mem::take(&mut self.bounds));
        let group = Group { batch, dots: &news, clock, top: self.top, bounds };
        let commit = vnode.write_group(group, changed, ChangeSource::Repair)?;
        joiner.counters.joined.add_many(rows.len() as u64);
        Ok(commit)
    }
}

/// Records the tombstones that a join removed because the peer had collected them, as if they
/// had been collected here.
fn note_collected(
    joiner: &Joiner<'_>,
    batch: &mut WriteBatch,
    vnode: &mut VnodeGuard<'_>,
    place: &Place,
    (before, after): (&Row, &Row),
) -> Result<(), StoreError> {
    let went = before.entries().iter().filter(|entry| after.entry(entry.dot).is_none());
    let went: DotSet = went.filter(|entry| passes(entry)).map(|entry| entry.dot).collect();
    CollectedKeys(joiner.engine.records()).note(
        vnode,
        (place.table.def.id, &place.key),
        &went,
        UNDATED,
    )?;
    joiner.counters.undated_keys.add_many(went.len());
    // What was overwritten is covered by what came.
    if after.entries().iter().all(|entry| before.entry(entry.dot).is_some()) {
        vnode.note_agreed(batch, &went.into());
    }
    Ok(())
}
