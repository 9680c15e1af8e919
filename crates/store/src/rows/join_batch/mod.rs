//! Rows of a vnode that are joined together: under its lock once, and stored in one batch with their
//! dots. A pull of a whole vnode would else copy and store its clock for every row.

mod loss;

use meridian_crdt::typed::may_lose_boundary;
use meridian_crdt::{ConflictPolicy, Context, Dot, DotSet, Row, VnodeClock};
use meridian_lsm::{Commit, WriteBatch};
use meridian_types::{Hlc, VnodeId};
use parking_lot::MutexGuard;

use super::observer::ChangeSource;
use super::write::refuse_behind_pull;
use crate::collections::cardinality::Tallied;
use crate::error::StoreError;
use crate::recovery::orphans::put_stored;
use crate::store::Inner;
use crate::tables::hlc::Carried;
use crate::tables::view::Place;
use crate::vnode::gc_state::passes;
use crate::vnode::locks::{Vnode, Vnodes};

pub(crate) use self::loss::Source;

/// Rows that are joined together at most: writers of the vnode wait for as long.
const JOINED_TOGETHER: usize = 64;

/// Bytes after which no other row is joined with them. What is here already of a row may be far larger than what comes,
/// and a batch takes so much at most.
const JOINED_BYTES: usize = 256 << 10;

/// A row may be stored no sooner than [`Self::store`] is called; after an error some are, and others not.
pub(crate) struct Joining<'a> {
    inner: &'a Inner,
    vnodes: &'a Vnodes,
    vnode: MutexGuard<'a, Vnode>,
    /// The vnode's, with the dots of the rows.
    clock: VnodeClock,
    batch: WriteBatch,
    carried: Carried,
    /// No entry that comes has a higher stamp.
    top: Hlc,
    rows: Vec<JoinedRow>,
    /// How many more rows may be looked at under this lock.
    room: usize,
    /// The full pull that brings the rows, if one does.
    by: Option<u64>,
    /// The hash slot of the row that was joined last.
    slot: Option<u16>,
}

/// A row that waits to be stored.
struct JoinedRow {
    place: Place,
    /// Its dots that the clock did not have.
    news: DotSet,
    has_context: bool,
    tallied: Tallied,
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

impl<'a> Joining<'a> {
    /// Locks the vnode until the rows are stored.
    pub(crate) fn begin(
        inner: &'a Inner,
        vnodes: &'a Vnodes,
        id: VnodeId,
        by: Option<u64>,
    ) -> Result<Self, StoreError> {
        let mut joining = Self {
            inner,
            vnodes,
            vnode: vnodes.lock(id),
            clock: VnodeClock::default(),
            batch: WriteBatch::new(),
            carried: Carried::default(),
            top: Hlc::ZERO,
            rows: Vec::new(),
            room: 0,
            by,
            slot: None,
        };
        joining.look()?;
        Ok(joining)
    }

    /// The vnode as it is, when its lock was taken.
    fn look(&mut self) -> Result<(), StoreError> {
        self.inner.check_open()?;
        self.vnodes.check_here(self.vnode.id().1)?;
        self.clock.clone_from(self.vnode.clock());
        // Elements of typed keys are summed up from what is stored before and after a row changes.
        let is_summed_up = !self.vnode.tallies.is_empty() || self.vnode.has_orders;
        self.room = if is_summed_up { 1 } else { JOINED_TOGETHER };
        Ok(())
    }

    /// Stores the rows, and lets waiting threads take the vnode unless the next row is of the same
    /// slot: a reader must not see a part of the rows that one command wrote.
    fn make_room(&mut self, next_slot: u16) -> Result<(), StoreError> {
        self.store()?;
        if self.slot != Some(next_slot) {
            MutexGuard::bump(&mut self.vnode);
        }
        self.look()
    }

    /// Stores the boundaries that a head row with new entries needs; see [`Inner::missing_boundaries`].
    fn restore_boundaries(&mut self, place: &Place, other: &Row) -> Result<(), StoreError> {
        if other.entries().iter().all(|entry| self.clock.contains(entry.dot)) {
            return Ok(());
        }
        let at = (place, &*self.vnode);
        let missing = self.inner.missing_boundaries(at, other.entries(), |_| false)?;
        if missing.is_empty() {
            return Ok(());
        }
        self.store()?;
        self.inner.store_boundaries(&mut self.vnode, &missing)?;
        self.look()
    }

    fn has(&self, place: &Place) -> bool {
        let is_same = |of: &Place| of.table.def.id == place.table.def.id && of.key == place.key;
        self.rows.iter().any(|row| is_same(&row.place))
    }

    /// Joins what another replica has of a row. `theirs` is all that it covers.
    pub(super) fn join_version(
        &mut self,
        place: Place,
        other: &Row,
        theirs: &Context,
        source: Source<'_>,
    ) -> Result<Joined, StoreError> {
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
        if self.room == 0 || self.batch.bytes() >= JOINED_BYTES || self.has(&place) {
            self.make_room(place.token.slot())?;
        }
        self.restore_boundaries(&place, other)?;
        self.slot = Some(place.token.slot());
        self.room -= 1;
        let Self { inner, vnode, clock, batch, by, .. } = self;
        let before = place.table.row_now(&place.key)?;
        let dots = || other.entries().iter().map(|entry| entry.dot);
        for dot in dots().filter(|dot| before.entry(*dot).is_none()) {
            if !vnode.clock().contains(dot) {
                refuse_behind_pull(vnode, &place, dot, *by)?;
            }
        }
        let mut after = before.clone();
        join(place.table.policy(), &mut after, clock);
        inner.keep_unreplaced((&place, &**vnode), (other, source), &before, &mut after);
        let mut known: Vec<Dot> = before.entries().iter().map(|entry| entry.dot).collect();
        if place.table.is_typed()
            && after != before
            && after.entries().iter().any(may_lose_boundary)
        {
            let minting = (&mut *clock, &mut self.carried);
            for copy in inner.keep_boundaries((&place, &**vnode), &after, minting)? {
                known.push(copy.entry.dot);
                self.top = self.top.max(copy.entry.stamp);
                after.apply(ConflictPolicy::Typed, copy);
            }
        }
        let is_new = |dot: &Dot| clock.contains(*dot) && !vnode.clock().contains(*dot);
        let news: DotSet = dots().chain(known).filter(is_new).collect();
        let has_dots = !news.is_empty();
        if after != before || has_dots {
            inner.refuse_fenced(vnode, &news)?;
            let tallied = inner.tally_before(&place, vnode)?;
            if after != before {
                vnode.forgetting.note(&after);
                if place.table.may_clear(&place.key)? {
                    vnode.forgetting.set_debris(true);
                    // Unlike a write, a join can shrink a mask.
                    inner.dead_ranges.take(place.vnode, place.table.def.id, &place.key);
                }
                put_stored(batch, &place.table.tree, &place.key, &after);
                inner.note_forgotten(batch, vnode, &place, (&before, &after));
            }
            for stamp in other.entries().iter().map(|entry| entry.stamp) {
                self.carried = self.carried.max(inner.stamps.follow(stamp));
                self.top = self.top.max(stamp);
            }
            let has_context = !after.context().is_empty();
            self.rows.push(JoinedRow { place, news, has_context, tallied });
        }
        Ok(Joined { before, after, has_dots })
    }

    /// Stores the rows; settled when what they are now is.
    pub(crate) fn store(&mut self) -> Result<Commit, StoreError> {
        let Self { inner, vnode, clock, .. } = self;
        let (rows, mut batch) = (std::mem::take(&mut self.rows), std::mem::take(&mut self.batch));
        if rows.is_empty() {
            return Ok(vnode.commit());
        }
        // The clock is given away: whoever joins another row looks at the vnode again.
        self.room = 0;
        let mut news = DotSet::default();
        rows.iter().for_each(|row| news.union_with(&row.news));
        let (has_news, whole) = (!news.is_empty(), vnode.is_clock_due());
        if has_news {
            inner.store_dots(&mut batch, vnode.id(), &news, whole.then_some(&*clock));
        }
        let commit = inner.write_in(vnode, batch, std::mem::take(&mut self.carried))?;
        if has_news {
            vnode.clock_stored(whole);
            vnode.replace(std::mem::take(clock));
            vnode.remember(commit.seqno(), inner.clocks_apart);
        }
        vnode.raise(self.top);
        for JoinedRow { place, news, has_context, tallied } in rows {
            inner.note_stored(vnode.id(), &place, &news, Some(has_context));
            inner.report_change(&place, ChangeSource::Repair);
            inner.counters.joined.add();
            inner.tally_after(&place, vnode, tallied)?;
        }
        Ok(commit)
    }
}

impl Inner {
    /// What others forgot goes here as well when their row is joined: who lacks it must see it go from this replica,
    /// too ([`crate::Store::lacks_forgotten`]). The record is stored with the row.
    fn note_forgotten(
        &self,
        batch: &mut WriteBatch,
        vnode: &mut Vnode,
        place: &Place,
        (before, after): (&Row, &Row),
    ) {
        let went = before.entries().iter().filter(|entry| after.entry(entry.dot).is_none());
        let went: DotSet = went.filter(|entry| passes(entry)).map(|entry| entry.dot).collect();
        self.collected_keys.note(vnode, place.table.def.id, &place.key, &went);
        // What was overwritten is covered by what came.
        if after.entries().iter().any(|entry| before.entry(entry.dot).is_none()) {
            return;
        }
        self.note_agreed(batch, vnode, &went.into());
    }
}
