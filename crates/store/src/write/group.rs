//! Turns deltas into the rows of a group.
//!
//! A single delta without a context is stored blind, as a merge operand. Any other delta is applied
//! to the stored row, which is then replaced.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use bytes::Bytes;
use meridian_crdt::discards::Discard;
use meridian_crdt::{ConflictPolicy, Context, Delta, DotSet, Renewal, Row, VnodeClock};
use meridian_lsm::{Commit, WriteBatch};
use meridian_types::{Hlc, TableId};

use super::guard::{Group, NewClock, VnodeGuard};
use super::watched::changes_watched_key;
use super::{ChangeSource, Derived};
use crate::cache::ChangedRow;
use crate::error::StoreError;
use crate::format::key::{self, StoredKey};
use crate::mint::hlc::HlcBounds;
use crate::tables::table::Place;

/// The approximate bytes of a batch for each row, besides its key and values.
const ROW_OVERHEAD: usize = 128;

struct StagedRow {
    place: Place,
    /// The stored row. It is kept only while the vnode has collection caches to update.
    before: Option<Row>,
    after: Row,
    dots: DotSet,
    value_bytes: usize,
    is_modified: bool,
    discarded: Vec<Discard>,
}

/// The deltas of a transaction before they are stored. The vnode must stay locked until then.
#[derive(Default)]
pub(crate) struct StagedGroup {
    /// In storage order, so each head row precedes the rows that it masks.
    rows: BTreeMap<(TableId, StoredKey), Box<StagedRow>>,
    dots: DotSet,
    top: Hlc,
    bytes: usize,
}

impl StagedGroup {
    pub(crate) const fn dots(&self) -> &DotSet {
        &self.dots
    }

    /// A row as the group leaves it.
    pub(crate) fn row(&self, place: &Place) -> Option<&Row> {
        self.rows.get(&(place.table.def.id, key::copy(&place.key))).map(|row| &row.after)
    }

    /// Adds a delta whose dot the vnode's clock lacks. `stored` is the row, if the caller has
    /// already read it under the same lock.
    pub(crate) fn add(
        &mut self,
        vnode: &VnodeGuard<'_>,
        place: Place,
        delta: Delta,
        stored: Option<Row>,
    ) -> Result<(), StoreError> {
        let value_bytes = delta.entry.value.as_ref().map_or(0, Bytes::len);
        self.bytes += ROW_OVERHEAD + place.key.len() + value_bytes;
        let row = match self.rows.entry((place.table.def.id, key::copy(&place.key))) {
            Entry::Occupied(row) => row.into_mut(),
            Entry::Vacant(free) => {
                let after = stored.map_or_else(|| place.table.row_now(&place.key), Ok)?;
                let has_caches = vnode.has_caches();
                let (before, dots) = (has_caches.then(|| after.clone()), DotSet::default());
                free.insert(Box::new(StagedRow {
                    place,
                    before,
                    after,
                    dots,
                    value_bytes: 0,
                    is_modified: false,
                    discarded: Vec::new(),
                }))
            }
        };
        self.dots.insert(delta.entry.dot);
        self.top = self.top.max(delta.entry.stamp);
        let staged = (!row.dots.is_empty()).then_some(&row.after);
        row.is_modified |= changes_watched_key(vnode, &row.place, &delta, staged);
        row.dots.insert(delta.entry.dot);
        row.value_bytes += value_bytes;
        let (StagedRow { place, after, discarded, .. }, conflicts) =
            (&mut **row, vnode.writer().conflicts());
        match place.table.policy() {
            ConflictPolicy::Lww => discarded.extend(conflicts.apply_lww(place, after, &delta)),
            policy if place.table.conflicts.policy == ConflictPolicy::Typed => {
                after.apply_keeping_lineage(policy, delta);
            }
            policy => {
                // Write contexts supersede folded values.
                match place.table.def.options.merge {
                    Some(_) => after.apply_keeping_context(policy, delta.clone()),
                    None => after.apply_keeping_lineage(policy, delta.clone()),
                }
                discarded.extend(conflicts.note_applied(place, after, &delta));
            }
        }
        Ok(())
    }

    pub(crate) fn store(
        self,
        vnode: &mut VnodeGuard<'_>,
        bounds: HlcBounds,
    ) -> Result<Commit, StoreError> {
        let Self { mut rows, dots, top, bytes } = self;
        if rows.is_empty() {
            return Ok(vnode.commit());
        }
        let Derived { counter_history, counters, conflicts, .. } = &vnode.writer().derived;
        let (mut clock, dots) = (VnodeClock::clone(vnode.clock()), VnodeClock::from(dots));
        let mut batch = WriteBatch::with_capacity(bytes);
        clock.join(&dots);
        for row in rows.values_mut() {
            let StagedRow { place, after, dots: new, discarded, .. } = &mut **row;
            conflicts.keep(&mut batch, place, std::mem::take(discarded))?;
            counter_history.record_checkpoints((&mut batch, vnode), (place, after), new)?;
            after.strip(&clock);
            vnode.put_row(&mut batch, place, after)?;
        }
        let changed = rows.values().map(|row| ChangedRow {
            place: &row.place,
            dots: &row.dots,
            is_modified: row.is_modified,
            has_context: Some(!row.after.context().is_empty()),
            value_bytes: row.value_bytes,
            versions: row.before.as_ref().zip(Some(&row.after)),
        });
        let group = Group { batch, dots: dots.dots(), clock: NewClock::Whole(clock), top, bounds };
        let commit = vnode.write_group(group, changed, ChangeSource::Write)?;
        counters.applied.add_many(rows.len() as u64);
        Ok(commit)
    }
}

/// Stores a group of one delta whose dot the clock lacks. `stored` is as in [`StagedGroup::add`].
pub(crate) fn store_delta(
    vnode: &mut VnodeGuard<'_>,
    place: &Place,
    delta: &Delta,
    stored: Option<Row>,
    bounds: HlcBounds,
) -> Result<Commit, StoreError> {
    let (writer, table, dot) = (vnode.writer(), &*place.table, delta.entry.dot);
    let value_bytes = delta.entry.value.as_ref().map_or(0, Bytes::len);
    let mut batch = WriteBatch::with_capacity(ROW_OVERHEAD + place.key.len() + value_bytes);
    let (conflicts, is_lww) = (writer.conflicts(), table.policy() == ConflictPolicy::Lww);
    let is_blind = (is_lww || delta.context.is_empty()) && !table.conflicts.keeps();
    let has_caches = table.is_typed() && vnode.has_caches();
    let (mut before, mut after, mut clock) = (None, None, NewClock::With(dot));
    if has_caches || !is_blind {
        let row = after.insert(stored.map_or_else(|| table.row_now(&place.key), Ok)?);
        before = has_caches.then(|| row.clone());
        let discarded = if is_lww {
            conflicts.apply_lww(place, row, delta)
        } else {
            match table.is_typed() && table.def.options.merge.is_none() {
                false => row.apply_keeping_context(table.policy(), delta.clone()),
                true => row.apply_stripped(delta, vnode.clock()),
            }
            conflicts.note_applied(place, row, delta)
        };
        conflicts.keep(&mut batch, place, discarded)?;
    } else {
        conflicts.note_blind(place, &delta.entry);
    }
    let (mut has_context, dots) = (None, &DotSet::from_iter([dot]));
    if let Some(row) = after.as_mut().filter(|_| !is_blind) {
        writer.derived.counters.applied.add();
        writer.derived.counter_history.record_checkpoints(
            (&mut batch, vnode),
            (place, row),
            dots,
        )?;
        row.strip(vnode.clock());
        if !row.context().is_empty() {
            let whole = vnode.clock_with(dot);
            row.strip(&whole);
            clock = NewClock::Whole(whole);
        }
        has_context = Some(!row.context().is_empty());
        vnode.put_row(&mut batch, place, row)?;
    } else {
        writer.derived.counters.blind.add();
        store_blind(&mut batch, place, vnode, delta);
        vnode.gc.note_entry(&delta.entry);
        if table.may_clear(&place.key)? {
            vnode.gc.set_garbage(true);
        }
    }
    let versions = before.as_ref().zip(after.as_ref());
    let is_modified = changes_watched_key(vnode, place, delta, None);
    let row = ChangedRow { place, dots, is_modified, has_context, value_bytes, versions };
    let group = Group { batch, dots, clock, top: delta.entry.stamp, bounds };
    vnode.write_group(group, std::iter::once(row), ChangeSource::Write)
}

/// Adds a delta to a batch without reading its row.
fn store_blind(batch: &mut WriteBatch, place: &Place, vnode: &VnodeGuard<'_>, delta: &Delta) {
    let operand = if place.table.policy() != ConflictPolicy::Lww {
        let mut row = Row::default();
        row.apply_keeping_context(place.table.policy(), delta.clone());
        row.to_bytes()
    } else if delta.context.is_empty() {
        delta.to_bytes()
    } else {
        // An LWW row ignores the writer's context.
        Row::new([delta.entry.clone()], Context::default()).to_bytes()
    };
    let table = &place.table;
    let replaces = table.policy() == ConflictPolicy::Lww && !delta.entry.is_renewal();
    if replaces && vnode.is_above_all(delta.entry.stamp) {
        // A put spares readers the merge with older versions.
        batch.put(&table.tree, &place.key, operand);
    } else {
        batch.merge(&table.tree, &place.key, operand);
    }
    if table.indexes.has_any() && delta.entry.expires == Some(Renewal::EXPIRES) {
        table.indexes.revive_row(table, &place.key);
    }
    vnode.index_values(batch, (table, &place.key), std::slice::from_ref(&delta.entry));
}
