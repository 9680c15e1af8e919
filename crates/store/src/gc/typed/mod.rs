//! The part of a collection pass that is specific to typed tables: deleted numbers, expired keys,
//! head rows, and the counters of retired incarnations. [`Horizon`] holds the rules.

mod expired;
mod items;
mod streams;
mod sweeps;

use std::ops::Bound;

use bytes::Bytes;
use meridian_crdt::typed::items::Position;
use meridian_crdt::typed::{Horizon, Part, Reclaim, Rewrite, Seen, Subkey, needs_reset};
use meridian_crdt::{DecodeError, Delta, Dot, DotSet, Evidence, Row};
use meridian_lsm::{Commit, Snapshot};
use meridian_types::RowKey;

use self::expired::KeyExpiry;
use self::items::ItemJudge;
use super::judgement::Judged;
use super::pass::{Collected, Collecting, Collector, Scope};
use super::removal::Rule;
use crate::error::StoreError;
use crate::format::key::end_behind;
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
    /// Whether the next pass is due soon: a head row is between the steps of its removal, or rows
    /// were left unread until an incarnation is retired.
    pub is_retiring: bool,
    /// The rows that it looked at.
    pub visited: u64,
    /// Those of them that must be looked at again.
    pub waiting: u64,
}

/// Judges rows of a typed table in one snapshot.
pub(super) struct TypedPass<'a> {
    collector: &'a Collector<'a>,
    table: &'a Table,
    part: &'a Collecting<'a>,
    judged: &'a Judged,
    snapshot: &'a Snapshot,
    /// The expiry of the key that the pass is in.
    key: Option<KeyExpiry>,
    /// What all head rows hide, known everywhere or not.
    hidden: Cleared<fn(Dot) -> bool>,
    items: ItemJudge<'a>,
}

impl<'a> TypedPass<'a> {
    pub(super) fn new(scope: Scope<'a>, snapshot: &'a Snapshot) -> Self {
        let Scope { collector, table, part, judged } = scope;
        let hidden = Cleared::<fn(Dot) -> bool>::new(|_| true);
        let items = ItemJudge::new(table, judged, snapshot);
        Self { collector, table, part, judged, snapshot, key: None, hidden, items }
    }

    /// Rewrites a row if that frees space. Returns what may go of it, and whether it waits for a
    /// later pass. `cleared` must be at this row.
    pub(super) fn visit(
        &mut self,
        (stored, row): (&Bytes, &Row),
        cleared: &Cleared<impl Fn(Dot) -> bool>,
        done: &mut Reclaimed,
    ) -> Result<(Rule, bool), StoreError> {
        let subkey = self.table.subkey(stored)?.unwrap_or(Subkey::head(None));
        if subkey.part == Part::Head {
            return self.visit_head((stored, row), subkey.field.is_some(), done);
        }
        let reclaim = self.judge(&subkey, (stored, row), cleared)?;
        let is_dead =
            || reclaim != Reclaim::Keep || row.entries().iter().any(|it| cleared.hides(it));
        if streams::is_header(&subkey) && is_dead() {
            let is_live = reclaim == Reclaim::Keep
                && row.entries().iter().any(|it| it.value.is_some() && !cleared.hides(it));
            if is_live || self.may_have_entries(stored, row)? {
                return Ok((Rule::Nothing, !is_live));
            }
        }
        self.apply(reclaim, (stored, row), done)
    }

    /// A head that has rows after it does not wait: the removal of each of them makes it due again.
    fn visit_head(
        &self,
        (stored, row): (&Bytes, &Row),
        is_field: bool,
        done: &mut Reclaimed,
    ) -> Result<(Rule, bool), StoreError> {
        let behind = (Bound::Excluded(stored.clone()), Bound::Excluded(end_behind(stored)));
        let first = self.table.tree.scan(behind, self.snapshot).next().transpose();
        if first.map_err(|cause| self.table.failed(stored, cause))?.is_some() {
            return Ok((Rule::Entries, !is_field && self.clear_expired((stored, row), done)?));
        }
        // A sole replica is compared with nobody. The head of a field is retired first even there,
        // because a command may just have relied on it.
        let is_alone = self.part.others.is_empty() && !is_field;
        let reclaim = match self.horizon().head(row).map_err(self.corrupt(stored))? {
            Reclaim::Rewrite(_) if is_alone => Reclaim::Drop,
            other => other,
        };
        done.is_retiring |= reclaim != Reclaim::Drop && self.horizon().covers(row);
        self.apply(reclaim, (stored, row), done)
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
        let Some(has_expired) = self.has_expired(subkey, (stored, row), &cleared.mask())? else {
            return Ok(Reclaim::Wait);
        };
        if has_expired {
            let left = cleared.left_of(row.clone());
            // An entry that expired by a rule or with a sibling is live to verification, which would
            // take its absence for a loss. One replica therefore deletes it with an ordinary write.
            let is_live = self.liveness(subkey, &cleared.mask()).live(&left).next().is_some();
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

    /// Carries out a rewrite, unless the row has changed since the snapshot.
    fn apply(
        &self,
        reclaim: Reclaim,
        (stored, row): (&Bytes, &Row),
        done: &mut Reclaimed,
    ) -> Result<(Rule, bool), StoreError> {
        match reclaim {
            Reclaim::Keep => return Ok((Rule::Entries, false)),
            Reclaim::Drop => return Ok((Rule::Whole, true)),
            Reclaim::Rewrite(rewrite) => self.rewrite((stored, row), done, |seen| {
                Ok(Some(rewrite.delta(seen.row, seen.clock, seen.dot, seen.stamp)))
            })?,
            _ => {}
        }
        Ok((Rule::Entries, true))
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
            || !self.judged.still_holds(collector.reports, &vnode, self.part)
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
