//! Turns deltas into the rows of a group.
//!
//! A single delta is stored blind, as a merge operand, if it has no context or its row is much larger.
//! So are a group's additions to a row of a lattice. Any other delta is applied to the stored row, which
//! is then replaced.
//!
//! A group of small deltas can change many large rows, as a touch does. It replaces rows only until it
//! has rewritten [`STORED_VALUE_BYTES`], and stores its other deltas as merge operands. With the
//! [spill](crate::engine::spill) of derived records, its batch is then about as large as its deltas.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_crdt::discards::Discard;
use meridian_crdt::{ConflictPolicy, Context, Delta, DotSet, Entry, Renewal, Row, VnodeClock};
use meridian_lsm::{Commit, WriteBatch};
use meridian_types::{Hlc, TableId};
use smallvec::SmallVec;

use super::conflicts::ConflictTracker;
use super::guard::{Group, NewClock, VnodeGuard};
use super::watched::changes_watched_key;
use super::{ChangeSource, Derived};
use crate::cache::ChangedRow;
use crate::due::needs::Filed;
use crate::error::StoreError;
use crate::format::key::{self, StoredKey};
use crate::mint::hlc::HlcBounds;
use crate::mint::receipts::Receipt;
use crate::tables::indexes::IndexedRow;
use crate::tables::summaries::is_addition;
use crate::tables::table::Place;
use crate::vnode::gc_state::passes;

/// The approximate bytes of a batch for each row, besides its key and values.
const ROW_OVERHEAD: usize = 128;

/// The bytes of stored values that a group may keep in memory, and again that it may rewrite.
const STORED_VALUE_BYTES: usize = 4 << 20;

/// A smaller row is cheaper to replace than to leave with a context, which the collector must strip.
const LARGE_ROW_BYTES: usize = 16 << 10;

/// What is left of [`STORED_VALUE_BYTES`].
struct Allowance(usize);

impl Default for Allowance {
    fn default() -> Self {
        Self(STORED_VALUE_BYTES)
    }
}

impl Allowance {
    /// Deducts the values of these entries, if they fit.
    fn take<'e>(&mut self, entries: impl IntoIterator<Item = &'e Entry>) -> bool {
        let bytes = entries.into_iter().flat_map(|it| &it.value).map(Bytes::len).sum();
        self.0.checked_sub(bytes).map(|left| self.0 = left).is_some()
    }
}

struct StagedRow {
    place: Place,
    /// The stored row, if it has been read and was worth keeping.
    stored: Option<Row>,
    deltas: SmallVec<Delta, 1>,
}

/// A row whose change is in the batch.
struct EncodedRow {
    place: Place,
    dots: DotSet,
    value_bytes: usize,
    is_modified: bool,
    /// The row before and after, while the vnode has collection caches to update.
    versions: Option<Box<(Row, Row)>>,
}

/// The deltas of a transaction before they are stored. The vnode must stay locked until then.
#[derive(Default)]
pub(crate) struct StagedGroup {
    /// In storage order, so each head row precedes the rows that it masks.
    rows: BTreeMap<(TableId, StoredKey), Box<StagedRow>>,
    dots: DotSet,
    top: Hlc,
    bytes: usize,
    kept: Allowance,
}

impl StagedGroup {
    pub(crate) const fn dots(&self) -> &DotSet {
        &self.dots
    }

    /// A row of a typed table as the group leaves it.
    pub(crate) fn row(&self, place: &Place) -> Result<Option<Row>, StoreError> {
        let Some(staged) = self.rows.get(&(place.table.def.id, key::copy(&place.key))) else {
            return Ok(None);
        };
        let mut row = staged.stored.clone().map_or_else(|| place.table.row_now(&place.key), Ok)?;
        staged.deltas.iter().for_each(|it| row.apply(place.table.policy(), it.clone()));
        Ok(Some(row))
    }

    /// Adds a delta whose dot the vnode's clock lacks. `stored` is the row, if the caller has
    /// already read it under the same lock.
    pub(crate) fn add(&mut self, place: Place, delta: Delta, stored: Option<Row>) {
        self.bytes += ROW_OVERHEAD + place.key.len() + value_bytes(&delta);
        self.dots.insert(delta.entry.dot);
        self.top = self.top.max(delta.entry.stamp);
        let row =
            self.rows.entry((place.table.def.id, key::copy(&place.key))).or_insert_with(|| {
                let stored = stored.filter(|row| self.kept.take(row.entries()));
                Box::new(StagedRow { place, stored, deltas: SmallVec::new() })
            });
        row.deltas.push(delta);
    }

    pub(crate) fn store(
        self,
        vnode: &mut VnodeGuard<'_>,
        bounds: HlcBounds,
    ) -> Result<Commit, StoreError> {
        let Self { rows, dots, top, bytes, .. } = self;
        if rows.is_empty() {
            return Ok(vnode.commit());
        }
        let (mut clock, dots) = (VnodeClock::clone(vnode.clock()), VnodeClock::from(dots));
        clock.join(&dots);
        let mut encoder = Encoder {
            batch: WriteBatch::with_capacity(bytes),
            clock,
            kept: Allowance::default(),
            rewritten: Allowance::default(),
        };
        let rows = rows.into_values().map(|row| encoder.encode(vnode, *row));
        let rows = rows.collect::<Result<Vec<_>, _>>()?;
        let changed = rows.iter().map(|row| ChangedRow {
            place: &row.place,
            dots: &row.dots,
            is_modified: row.is_modified,
            value_bytes: row.value_bytes,
            versions: row.versions.as_deref().map(|(before, after)| (before, after)),
        });
        let Encoder { batch, clock, .. } = encoder;
        let group = Group { batch, dots: dots.dots(), clock: NewClock::Whole(clock), top, bounds };
        let commit = vnode.write_group(group, changed, ChangeSource::Write)?;
        vnode.writer().derived.counters.applied.add_many(rows.len() as u64);
        Ok(commit)
    }
}

/// Fills the batch of a group, with one stored row in memory at a time.
struct Encoder {
    batch: WriteBatch,
    /// The vnode's clock with the group's dots.
    clock: VnodeClock,
    kept: Allowance,
    rewritten: Allowance,
}

impl Encoder {
    fn encode(
        &mut self,
        vnode: &mut VnodeGuard<'_>,
        StagedRow { place, stored, deltas }: StagedRow,
    ) -> Result<EncodedRow, StoreError> {
        let (writer, table) = (vnode.writer(), &*place.table);
        let Derived { counter_history, conflicts, caches, .. } = &writer.derived;
        // A lattice's row holds its history, which additions must neither read nor write again.
        let only_adds = table.def.options.merge.is_some() && deltas.iter().all(is_addition);
        let needs_versions = table.is_typed() && vnode.has_caches();
        let value_bytes = deltas.iter().map(value_bytes).sum();
        if only_adds && !needs_versions && !table.conflicts.keeps() {
            let mut is_modified = false;
            for delta in &deltas {
                is_modified |= changes_watched_key(vnode, &place, delta, None);
                conflicts.note_blind(&place, &delta.entry);
                store_blind(&mut self.batch, &place, vnode, delta)?;
            }
            let dots = deltas.iter().map(|it| it.entry.dot).collect();
            return Ok(EncodedRow { place, dots, value_bytes, is_modified, versions: None });
        }
        let mut row = stored.map_or_else(|| table.row_now(&place.key), Ok)?;
        if needs_versions && !self.kept.take(row.entries()) {
            caches.drop_vnode_caches(vnode);
        }
        let before = (needs_versions && vnode.has_caches()).then(|| row.clone());
        let mut filed = Filed::of(table, &place.key, &row);
        let (mut dots, mut is_modified, mut discarded) = (DotSet::default(), false, Vec::new());
        for delta in &deltas {
            let staged = (!dots.is_empty()).then_some(&row);
            is_modified |= changes_watched_key(vnode, &place, delta, staged);
            dots.insert(delta.entry.dot);
            discarded.extend(apply(conflicts, &place, &mut row, delta));
        }
        vnode.keep_discarded(&mut self.batch, &place, discarded)?;
        counter_history.record_checkpoints((&mut self.batch, vnode), (&place, &row), &dots)?;
        row.strip(&self.clock);
        let is_stored = |it: &Entry| !dots.contains(it.dot);
        if !only_adds && self.rewritten.take(row.entries().iter().filter(|it| is_stored(it))) {
            table.put(&mut self.batch, &place.key, &row);
        } else {
            let mut operand = Row::default();
            deltas.iter().for_each(|it| operand.absorb(table.policy(), it.clone().into_row()));
            operand.copy_write_contexts(&row);
            self.batch.merge(&table.tree, &place.key, operand.to_bytes());
            deltas.iter().for_each(|it| table.summaries.follow(&mut self.batch, &place.key, it));
            // The engine cannot strip the contexts that it joins. The collector will.
            filed.has_context = false;
            vnode.file_row(&mut self.batch, (table, &place.key), &operand, &filed)?;
        }
        vnode.derive(&mut self.batch, (&place, &row), (&filed, &is_stored))?;
        let versions = before.map(|before| Box::new((before, row)));
        Ok(EncodedRow { place, dots, value_bytes, is_modified, versions })
    }
}

/// Applies a delta of a group to its row, and returns the writes that it discards.
fn apply(conflicts: &ConflictTracker, place: &Place, row: &mut Row, delta: &Delta) -> Vec<Discard> {
    match place.table.policy() {
        ConflictPolicy::Lww => conflicts.apply_lww(place, row, delta),
        policy if place.table.conflicts.policy == ConflictPolicy::Typed => {
            row.apply_keeping_lineage(policy, delta.clone());
            Vec::new()
        }
        policy => {
            // Write contexts supersede folded values.
            match place.table.def.options.merge {
                Some(_) => row.apply_keeping_context(policy, delta.clone()),
                None => row.apply_keeping_lineage(policy, delta.clone()),
            }
            conflicts.note_applied(place, row, delta)
        }
    }
}

fn value_bytes(delta: &Delta) -> usize {
    delta.entry.value.as_ref().map_or(0, Bytes::len)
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
    let value_bytes = value_bytes(delta);
    let other_bytes = ROW_OVERHEAD + vnode.receipt.as_ref().map_or(0, Receipt::bytes);
    let mut batch = WriteBatch::with_capacity(place.key.len() + value_bytes + other_bytes);
    let (conflicts, is_lww) = (writer.conflicts(), table.policy() == ConflictPolicy::Lww);
    let needs_no_row = is_lww || delta.context.is_empty();
    let is_light = !needs_no_row && is_light(place, delta);
    let is_blind = (needs_no_row || is_light) && !table.conflicts.keeps();
    let has_caches = table.is_typed() && vnode.has_caches();
    let (mut before, mut after, mut clock) = (None, None, NewClock::With(dot));
    let mut filed = Filed::default();
    // Only the row tells whether a write with a context has made a sibling, which its minter counts.
    if has_caches || !is_blind || is_light && conflicts.is_own(&delta.entry) {
        let row = after.insert(stored.map_or_else(|| table.row_now(&place.key), Ok)?);
        filed = if is_blind { filed } else { Filed::of(table, &place.key, row) };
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
        vnode.keep_discarded(&mut batch, place, discarded)?;
    } else {
        conflicts.note_blind(place, &delta.entry);
    }
    let dots = &DotSet::from_iter([dot]);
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
        vnode.put_row(&mut batch, (place, row), (&filed, &|it: &Entry| it.dot != dot))?;
    } else {
        writer.derived.counters.blind.add();
        store_blind(&mut batch, place, vnode, delta)?;
    }
    let versions = before.as_ref().zip(after.as_ref());
    let is_modified = changes_watched_key(vnode, place, delta, None);
    let row = ChangedRow { place, dots, is_modified, value_bytes, versions };
    let group = Group { batch, dots, clock, top: delta.entry.stamp, bounds };
    vnode.write_group(group, std::iter::once(row), ChangeSource::Write)
}

/// Whether a value is small beside its row. The row is replaced again once its operands are about as
/// large as it, so that a write costs a multiple of its own size.
fn is_light(Place { table, key, .. }: &Place, delta: &Delta) -> bool {
    !table.is_typed()
        && delta.entry.is_plain_value()
        && table.tree.operand_room(key) >= LARGE_ROW_BYTES + 4 * value_bytes(delta)
}

/// Adds a delta to a batch without reading its row.
fn store_blind(
    batch: &mut WriteBatch,
    place: &Place,
    vnode: &mut VnodeGuard<'_>,
    delta: &Delta,
) -> Result<(), StoreError> {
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
    table.summaries.follow(batch, &place.key, delta);
    let keeps_context = table.policy() != ConflictPolicy::Lww && !delta.context.is_empty();
    let is_merged = table.def.options.merge.is_some();
    if table.is_typed() || is_merged || passes(&delta.entry) || keeps_context {
        let context = if keeps_context { delta.context.clone() } else { Context::default() };
        let row = Row::new([delta.entry.clone()], context);
        vnode.file_row(batch, (table, &place.key), &row, &Filed::default())?;
    }
    if table.indexes.has_any() && delta.entry.expires == Some(Renewal::EXPIRES) {
        table.indexes.revive_row(table, &place.key);
    }
    vnode.index_values(
        batch,
        table,
        IndexedRow::new(&place.key, std::slice::from_ref(&delta.entry)),
    )
}
