//! The part of a collection pass that is specific to typed tables: deleted numbers, expired keys,
//! head rows, and the counters of retired incarnations. [`Horizon`] holds the rules.

mod expired;
mod items;
mod streams;

use bytes::Bytes;
use meridian_crdt::typed::items::Position;
use meridian_crdt::typed::{
    Horizon, Part, Reclaim, Rewrite, Seen, Subkey, TOMBSTONE_EXPIRY, needs_reset,
};
use meridian_crdt::{DecodeError, Delta, Dot, DotSet, Entry, Evidence, Row};
use meridian_lsm::{Commit, Snapshot};
use meridian_types::RowKey;

use self::expired::KeyExpiry;
use self::items::ItemJudge;
use super::tombstones::{Collected, Collecting, Collector, Judged, Outcome};
use crate::error::StoreError;
use crate::tables::masks::Cleared;
use crate::tables::table::{Place, Table};
use crate::write::group::store_delta;

/// What a pass needs to free the space of typed keys. Every node must be upgraded.
#[derive(Clone, Copy, Debug)]
pub struct Reclaiming<'a> {
    /// The [sweep reports](crate::Store::sweep_reports) of the other replicas, requested after their
    /// stability reports.
    pub reports: &'a [Evidence],
    /// Whether this replica writes the tombstones and folds. One replica per vnode is enough.
    pub rewrites: bool,
    /// No node holds an undelivered write from before this time. It was learned before the stability
    /// reports were requested. LWW tombstones from after it stay, because they may have to win.
    pub pending_since: meridian_types::Millis,
}

/// What a part of a pass did.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Reclaimed {
    /// What was removed, and where to go on.
    pub collected: Collected,
    /// What this replica wrote, for the other replicas.
    pub written: Vec<(RowKey, Delta)>,
    /// Must settle before `written` leaves this node.
    pub commit: Commit,
    /// Whether a head row is between the steps of its removal, so that the next pass is due soon.
    pub is_retiring: bool,
}

/// A head row whose key or field the pass is in.
struct OpenHead {
    stored: Bytes,
    row: Row,
    is_field: bool,
    /// Whether a row behind it stays.
    is_used: bool,
}

/// The state of a pass within one typed table.
pub(super) struct TypedPass<'a> {
    collector: &'a Collector<'a>,
    table: &'a Table,
    part: &'a Collecting<'a>,
    judged: &'a Judged,
    snapshot: &'a Snapshot,
    /// The key's head and the field's, if this part of the pass has seen them.
    heads: Vec<OpenHead>,
    /// The expiry of the key that the pass is in.
    key: Option<KeyExpiry>,
    /// What all head rows hide, known everywhere or not.
    hidden: Cleared<fn(Dot) -> bool>,
    items: ItemJudge<'a>,
}

impl<'a> TypedPass<'a> {
    pub(super) fn new(
        (collector, table): (&'a Collector<'a>, &'a Table),
        (part, judged): (&'a Collecting<'a>, &'a Judged),
        snapshot: &'a Snapshot,
    ) -> Self {
        let hidden = Cleared::<fn(Dot) -> bool>::new(|_| true);
        let items = ItemJudge::new(table, judged, snapshot);
        Self {
            collector,
            table,
            part,
            judged,
            snapshot,
            heads: Vec::new(),
            key: None,
            hidden,
            items,
        }
    }

    /// Collects what may go of one row. `cleared` must be at this row.
    pub(super) fn visit(
        &mut self,
        (stored, row): (&Bytes, &Row),
        cleared: &Cleared<impl Fn(Dot) -> bool>,
        done: &mut Reclaimed,
    ) -> Result<Outcome, StoreError> {
        self.leave_heads(Some(stored), done)?;
        let subkey = self.table.subkey(stored)?.unwrap_or(Subkey::head(None));
        let reclaim = self.judge(&subkey, (stored, row), cleared)?;
        let is_dead =
            || reclaim != Reclaim::Keep || row.entries().iter().any(|it| cleared.hides(it));
        let is_live = || {
            reclaim == Reclaim::Keep
                && row.entries().iter().any(|it| it.value.is_some() && !cleared.hides(it))
        };
        let is_needed = streams::is_header(&subkey)
            && is_dead()
            && (is_live() || self.may_have_entries(stored, row)?);
        let reclaim = if is_needed { Reclaim::Wait } else { reclaim };
        let outcome = match self.apply(reclaim, (stored, row), done)? {
            Outcome::Stays if !is_needed => {
                let (pass, done) = ((self.table, self.part, self.judged), &mut done.collected);
                self.collector.collect_entries(pass, (stored, row), cleared, done)?
            }
            other => other,
        };
        match outcome {
            Outcome::Stays if subkey.part == Part::Head => {
                let (stored, row, is_field) = (stored.clone(), row.clone(), subkey.field.is_some());
                self.heads.push(OpenHead { stored, row, is_field, is_used: false });
            }
            Outcome::Stays => self.heads.iter_mut().for_each(|head| head.is_used = true),
            Outcome::Gone | Outcome::Void => {}
        }
        Ok(outcome)
    }

    fn judge(
        &mut self,
        subkey: &Subkey,
        (stored, row): (&Bytes, &Row),
        cleared: &Cleared<impl Fn(Dot) -> bool>,
    ) -> Result<Reclaim, StoreError> {
        if let Some(position) = subkey.list_position().and_then(|it| Position::of(it)) {
            let clock = || self.table.vnodes.clock(self.part.vnode).dots().clone();
            return self.items.judge(position, (stored, row), clock);
        }
        if self.has_expired(subkey, (stored, row), &cleared.mask())? {
            let (left, cut) = (cleared.left_of(row.clone()), self.judged.closed);
            // An entry that expired by a rule or with a sibling is live to verification, which would
            // take its absence for a loss. One replica therefore deletes it with an ordinary write.
            let is_live = left.live(cut.max(TOMBSTONE_EXPIRY)).next().is_some();
            return Ok(match self.horizon().covers(row) {
                false => Reclaim::Wait,
                true if is_live => Reclaim::Rewrite(Rewrite::TOMBSTONE),
                true => Reclaim::Drop,
            });
        }
        if subkey.is_bounded() {
            return self.horizon().bounded(row, &cleared.mask()).map_err(self.corrupt(stored));
        }
        if !subkey.is_cell() {
            return Ok(Reclaim::Keep);
        }
        if cleared.waits() {
            self.hidden.go_to(self.table, stored, self.snapshot)?;
        }
        let (known, all) = (cleared.mask(), cleared.waits().then(|| self.hidden.mask()));
        let masks = (&*known, all.as_deref().unwrap_or(&known));
        let reclaim = self.horizon().cell(subkey, row, masks).map_err(self.corrupt(stored))?;
        let may_fold = || self.judged.awaits_retirement && needs_reset(subkey, row) == Ok(true);
        Ok(if reclaim == Reclaim::Keep && may_fold() { Reclaim::Wait } else { reclaim })
    }

    fn horizon(&self) -> &'a Horizon {
        &self.judged.horizon
    }

    fn corrupt<'s>(&'s self, stored: &'s [u8]) -> impl Fn(DecodeError) -> StoreError + 's {
        self.table.undecodable(stored)
    }

    /// Judges the heads that `next` does not lie behind; with `None`, all of them.
    fn leave_heads(
        &mut self,
        next: Option<&Bytes>,
        done: &mut Reclaimed,
    ) -> Result<(), StoreError> {
        let is_left = |head: &mut OpenHead| next.is_none_or(|next| !next.starts_with(&head.stored));
        while let Some(head) = self.heads.pop_if(is_left) {
            let mut outcome = Outcome::Stays;
            if head.is_used {
                self.clear_expired(&head, done)?;
            } else {
                let reclaim = self.horizon().head(&head.row).map_err(self.corrupt(&head.stored))?;
                // A sole replica is compared with nobody. The head of a field is retired first even
                // there, because a command may just have relied on it.
                let is_alone = self.part.others.is_empty() && !head.is_field;
                let reclaim = match reclaim {
                    Reclaim::Rewrite(_) if is_alone => Reclaim::Drop,
                    other => other,
                };
                outcome = self.apply(reclaim, (&head.stored, &head.row), done)?;
                done.is_retiring |= outcome == Outcome::Stays && self.horizon().covers(&head.row);
            }
            if outcome != Outcome::Gone {
                self.heads.iter_mut().for_each(|outer| outer.is_used = true);
            }
        }
        Ok(())
    }

    /// Ends a part of the pass before the row `next`. A head that is still open is judged by a later
    /// pass, which no longer finds the rows that this one removes.
    pub(super) fn pause(
        &mut self,
        next: Option<&Bytes>,
        done: &mut Reclaimed,
    ) -> Result<(), StoreError> {
        self.leave_heads(next, done)?;
        done.collected.left += u64::from(self.heads.iter().any(|head| !head.is_used));
        self.heads.first().map_or(Ok(()), |head| self.clear_expired(head, done))
    }

    /// Carries out a decision, unless the row has changed since the snapshot.
    fn apply(
        &self,
        reclaim: Reclaim,
        (stored, row): (&Bytes, &Row),
        done: &mut Reclaimed,
    ) -> Result<Outcome, StoreError> {
        match reclaim {
            Reclaim::Keep => return Ok(Outcome::Stays),
            Reclaim::Drop => {
                let is_dead = |now: &Row, _: &Entry| now.entries() == row.entries();
                let pass = (self.table, self.part, self.judged);
                let outcome = self.collector.forget(pass, stored, &is_dead, &mut done.collected)?;
                done.collected.left += u64::from(outcome == Outcome::Stays);
                return Ok(outcome);
            }
            Reclaim::Rewrite(rewrite) => self.rewrite((stored, row), done, |seen| {
                Ok(Some(rewrite.delta(seen.row, seen.clock, seen.dot, seen.stamp)))
            })?,
            _ => {}
        }
        done.collected.left += 1;
        Ok(Outcome::Stays)
    }

    fn place(&self, stored: &Bytes) -> Result<(RowKey, Place), StoreError> {
        let key = self.table.position(stored).map_err(self.corrupt(stored))?.key;
        let Collecting { keyspace, vnode, .. } = *self.part;
        let name = RowKey { keyspace, table: self.table.def.id, vnode, key };
        let place = self.collector.tables.locate(&name)?;
        Ok((name, place))
    }

    /// Mints the delta that `build` makes, if this replica is the one that rewrites.
    fn rewrite(
        &self,
        (stored, row): (&Bytes, &Row),
        done: &mut Reclaimed,
        build: impl FnOnce(&Seen<'_>) -> Result<Option<Delta>, StoreError>,
    ) -> Result<(), StoreError> {
        if !self.judged.rewrites {
            return Ok(());
        }
        let (collector, (name, place)) = (self.collector, self.place(stored)?);
        let mut vnode = collector.writer.lock(&self.table.vnodes, place.vnode)?;
        let found = self.table.row_now(stored)?;
        if found.entries() != row.entries()
            || !collector.still_holds(&vnode, self.part, self.judged)
        {
            return Ok(());
        }
        self.table.vnodes.check_here(place.vnode)?;
        let (clock, spared) = (vnode.clock(), &DotSet::default());
        let mut dots = collector.minter.dots(&vnode);
        let (dot, (stamp, bounds)) = (dots.peek()?, collector.minter.hlc().tick(self.part.now));
        let delta = build(&Seen { row: &found, masks: &[], clock, dot, stamp, spared })?;
        let Some(delta) = delta.filter(|delta| dots.mint(&delta.context).is_ok()) else {
            return Ok(());
        };
        // No reader sees this write, so it must not abort a `WATCH`.
        let watches = std::mem::take(&mut vnode.watches);
        done.commit = store_delta(&mut vnode, &place, &delta, Some(found), bounds)?;
        vnode.watches = watches;
        done.written.push((name, delta));
        Ok(())
    }
}
