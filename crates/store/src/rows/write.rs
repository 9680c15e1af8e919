//! Writes of plain values that this replica leads.

use std::collections::BTreeSet;

use bytes::Bytes;
use meridian_crdt::summary::Summary;
use meridian_crdt::{ConflictPolicy, Context, Delta, Entry, Fold, Renewal, Row, discards};
use meridian_lsm::{Commit, WriteBatch};
use meridian_types::{Epoch, Hlc, Limits, Millis, RowKey, WriteId};

use super::bulk_reader::BulkReader;
use crate::engine::Engine;
use crate::error::StoreError;
use crate::mint::Minter;
use crate::mint::future_timestamps::stamp_not_below;
use crate::mint::hlc::HlcBounds;
use crate::tables::Tables;
use crate::tables::table::{Place, proven};
use crate::vnode::locks::Vnode;
use crate::write::Writer;
use crate::write::group::{StagedGroup, store_delta};
use crate::write::guard::refuse_premature;

/// What a write replaces.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum WriteContext {
    /// Nothing: it becomes a sibling of whatever is there.
    #[default]
    None,
    /// The versions in the client's causal context.
    Seen(Context),
    /// What this replica has at the moment of the write: for writers that have not read.
    WhatIsHere,
}

/// A write that this replica is the leading one for. An LWW table ignores the context, unless it
/// keeps discarded writes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LocalWrite {
    /// The value; `None` deletes.
    pub value: Option<Bytes>,
    /// When the value stops being visible. A table's default TTL is up to the caller.
    pub expires: Option<Millis>,
    /// What the write replaces.
    pub context: WriteContext,
    /// The write ID, so that a retry gets the same dot.
    pub write_id: Option<WriteId>,
    /// On LWW tables, when the stored row's timestamp is too far ahead for the HLC: whether the
    /// write is refused. Otherwise it wins with a timestamp that is also in the future.
    pub must_win: bool,
    /// The layout that the write was planned with. `None`: the epoch fence is not checked.
    pub epoch: Option<Epoch>,
    /// The write is refused if the HLC has passed this timestamp.
    pub not_after: Option<Hlc>,
}

/// A minted write.
#[derive(Clone, Debug)]
pub struct Minted {
    /// The change, for the other replicas. Send it when the commit is settled: what the policy
    /// `Always` has not synced is not there yet.
    pub delta: Delta,
    /// Whether an earlier try had minted it, and nothing was written now.
    pub retried: bool,
    /// What to wait for before it is acknowledged.
    pub commit: Commit,
}

/// A value for [`crate::Store::mint_group`].
#[derive(Clone, Debug)]
pub struct NewValue {
    /// The row.
    pub row: RowKey,
    /// The value.
    pub value: Bytes,
    /// When the value stops being visible.
    pub expires: Option<Millis>,
}

/// Mints and stores plain values.
pub(crate) struct LocalWrites<'a> {
    pub(crate) engine: &'a Engine,
    pub(crate) tables: &'a Tables,
    pub(crate) minter: &'a Minter,
    pub(crate) writer: &'a Writer,
}

impl LocalWrites<'_> {
    /// Unless the write `is_stored`, its dot is only held.
    pub(crate) fn mint(
        &self,
        row: &RowKey,
        write: LocalWrite,
        is_stored: bool,
        now: Millis,
    ) -> Result<Minted, StoreError> {
        let place = self.tables.locate(row)?;
        Limits::DEFAULT.check_value(write.value.as_ref().map_or(0, Bytes::len))?;
        let mut vnode = self.writer.lock_in_epoch(&place.table.vnodes, place.vnode, write.epoch)?;
        if let Some(delta) =
            self.minter.earlier_delta(write.write_id, &place, write.value.as_ref(), now)
        {
            return Ok(Minted { delta, retried: true, commit: vnode.commit() });
        }
        self.minter
            .follow_renewed(Renewal::from_write(write.value.as_ref(), write.expires), now)?;
        let (context, stored) = context_of(&place, &vnode, write.context)?;
        // Under the vnode lock, so that timestamps rise with counters.
        let (stamp, bounds) = self.minter.winning_stamp(&place, &vnode, write.must_win, now)?;
        check_limit(stamp, bounds, write.not_after)?;
        let dot = self.minter.dots(&vnode).mint(&context)?;
        let entry = Entry { dot, stamp, expires: write.expires, value: write.value };
        let delta = Delta { entry, context };
        if !is_stored {
            self.minter.hold(&vnode, dot)?;
            return Ok(Minted { delta, retried: false, commit: vnode.commit() });
        }
        vnode.receipt = self.minter.row_receipt(write.write_id, (&place, &delta), now);
        let commit = store_delta(&mut vnode, &place, &delta, stored, bounds)?;
        self.minter.remember(write.write_id, &place, &delta, now);
        Ok(Minted { delta, retried: false, commit })
    }

    pub(crate) fn propose(
        &self,
        row: &RowKey,
        write: LocalWrite,
        above: Hlc,
        now: Millis,
    ) -> Result<Delta, StoreError> {
        let place = self.tables.locate(row)?;
        let vnode = self.writer.lock_in_epoch(&place.table.vnodes, place.vnode, write.epoch)?;
        let mut dots = self.minter.dots(&vnode);
        let dot = dots.peek()?;
        let context = context_of(&place, &vnode, write.context)?.0;
        let (mut stamp, bounds) = self.minter.winning_stamp(&place, &vnode, false, now)?;
        check_limit(stamp, bounds, write.not_after)?;
        if stamp <= above {
            self.minter.hlc().observe(above, now)?;
            stamp = self.minter.hlc().tick(now).0;
        }
        let entry = Entry { dot, stamp, expires: write.expires, value: write.value };
        let delta = Delta { entry, context };
        dots.mint_for(&delta)?;
        self.minter.hold(&vnode, dot)?;
        Ok(delta)
    }

    pub(crate) fn stamp_not_below(
        &self,
        row: &RowKey,
        lowest: Hlc,
    ) -> Result<Option<Hlc>, StoreError> {
        let place = self.tables.locate(row)?;
        let vnode = self.writer.lock_owned(&place.table.vnodes, place.vnode)?;
        stamp_not_below(&place, &vnode, lowest)
    }

    pub(crate) fn mint_fold(
        &self,
        row: &RowKey,
        (fold, merged): (&Fold, Bytes),
        epoch: Epoch,
        now: Millis,
    ) -> Result<(Vec<Delta>, Commit), StoreError> {
        let place = self.tables.locate(row)?;
        Limits::DEFAULT.check_value(merged.len())?;
        let mut vnode = self.writer.lock_in_epoch(&place.table.vnodes, place.vnode, Some(epoch))?;
        let stored = place.table.row_now(&place.key)?;
        if !fold.applies_to(&proven(stored.clone(), vnode.clock()), now) {
            return Ok((Vec::new(), vnode.commit()));
        }
        let mut dots = self.minter.dots(&vnode);
        let record = fold.record_delta(dots.mint(fold.context())?, dots.peek()?);
        let deltas = vec![record, fold.value_delta(dots.mint(fold.context())?, merged)];
        let (mut staged, mut stored) = (StagedGroup::default(), Some(stored));
        for delta in &deltas {
            staged.add(place.clone(), delta.clone(), stored.take());
        }
        Ok((deltas, staged.store(&mut vnode, HlcBounds::default())?))
    }

    pub(crate) fn store_summary(&self, row: &RowKey, summary: Summary) -> Result<bool, StoreError> {
        let place = self.tables.locate(row)?;
        let vnode = self.writer.lock_owned(&place.table.vnodes, place.vnode)?;
        if vnode.may_have_orphans() {
            return Ok(false);
        }
        let (table, mut batch) = (&place.table, WriteBatch::new());
        let outline = table.summaries.outline_at(&place.key, &self.engine.snapshot())?;
        let outline = match outline.and_then(|it| it.under(summary.clone())) {
            Some(outline) => Some(outline),
            None => table.row_now(&place.key)?.under(summary),
        };
        let Some(outline) = outline else { return Ok(false) };
        table.summaries.put(&mut batch, &place.key, &outline);
        if !batch.is_empty() {
            vnode.write_unseen(batch)?;
        }
        Ok(true)
    }

    pub(crate) fn mint_group(
        &self,
        values: Vec<NewValue>,
        (epoch, skip_stored): (Option<Epoch>, bool),
        now: Millis,
    ) -> Result<(Vec<(RowKey, Delta)>, Commit), StoreError> {
        let Some(first) = values.first() else { return Ok((Vec::new(), Commit::default())) };
        let (id, table) = (first.row.vnode, first.row.table);
        let stored_table = self.tables.locate(&first.row)?.table;
        let mut places = Vec::with_capacity(values.len());
        for NewValue { row, value, .. } in &values {
            Limits::DEFAULT.check_value(value.len())?;
            if row.table != table {
                return Err(StoreError::UnknownTable(row.table));
            }
            if row.vnode != id {
                return Err(StoreError::WrongVnode { given: id, actual: row.vnode });
            }
            places.push(self.tables.locate(row)?);
        }
        let mut vnode = self.writer.lock_in_epoch(&stored_table.vnodes, id, epoch)?;
        stored_table.vnodes.check_here(id)?;
        let mut dots = self.minter.dots(&vnode);
        let (mut staged, mut bounds) = (StagedGroup::default(), HlcBounds::default());
        let reader = BulkReader::new(self.engine, places.iter());
        let mut held = (None, BTreeSet::new());
        let mut group: Vec<(RowKey, Delta)> = Vec::with_capacity(values.len());
        for (NewValue { row, value, expires }, place) in values.into_iter().zip(places) {
            if skip_stored {
                // The values of one row are adjacent.
                if held.0.as_ref() != Some(&row.key) {
                    let stored = proven(reader.row(&place)?, vnode.clock());
                    let renewed = stored.renewed();
                    let values = renewed.entries().iter().map(|it| (it.value.clone(), it.expires));
                    held = (Some(row.key.clone()), values.collect());
                }
                if held.1.contains(&(Some(value.clone()), expires)) {
                    continue;
                }
            }
            let stored = reader.row_to_stage(&place)?;
            let dot = dots.mint(&Context::default())?;
            let (stamp, more) = self.minter.winning_stamp(&place, &vnode, false, now)?;
            bounds = bounds.max(more);
            let entry = Entry { dot, stamp, expires, value: Some(value) };
            let delta = Delta { entry, context: Context::default() };
            staged.add(place, delta.clone(), stored);
            group.push((row, delta));
        }
        Ok((group, staged.store(&mut vnode, bounds)?))
    }
}

/// The successor of a row from the future does not come from the HLC, and would never meet a limit.
fn check_limit(stamp: Hlc, bounds: HlcBounds, limit: Option<Hlc>) -> Result<(), StoreError> {
    let is_late = limit.is_some_and(|limit| stamp > limit) && !bounds.is_ahead();
    if is_late { Err(StoreError::StampTooLate) } else { Ok(()) }
}

/// The context of a new delta, and the stored row if it had to be read.
pub(crate) fn context_of(
    place: &Place,
    vnode: &Vnode,
    context: WriteContext,
) -> Result<(Context, Option<Row>), StoreError> {
    match (place.table.policy(), context) {
        (ConflictPolicy::Lww, context) if place.table.conflicts.keeps() => {
            let row = place.table.row_now(&place.key)?;
            let mut seen = row.reader_context(vnode.clock());
            if let WriteContext::Seen(context) = context {
                seen.union_with(&context);
            }
            Ok((discards::context_over(&row, seen), None))
        }
        (ConflictPolicy::Lww, _) | (_, WriteContext::None) => Ok((Context::default(), None)),
        (_, WriteContext::Seen(context)) => {
            refuse_premature(vnode, &context).map(|()| (context, None))
        }
        (_, WriteContext::WhatIsHere) => {
            let row = place.table.row_now(&place.key)?;
            let context = match vnode.may_have_orphans() {
                true => proven(row.clone(), vnode.clock()).reader_context(vnode.clock()),
                false => row.reader_context(vnode.clock()),
            };
            Ok((context, Some(row)))
        }
    }
}
