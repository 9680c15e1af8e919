//! Counts concurrent writes, and records those that last-write-wins discards (ADR 0100).
//!
//! Every replica meets the same two writes. So that the nodes' counts add up, only the node that
//! minted a certain one of them counts.

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use meridian_crdt::discards::{self, Discard, Discards};
use meridian_crdt::typed::items::Position;
use meridian_crdt::{ConflictPolicy, Context, Delta, Dot, DotSet, Entry, Row};
use meridian_lsm::{Tree, WriteBatch};
use meridian_types::{Millis, NodeId, TableId};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::engine::spill::Spill;
use crate::error::StoreError;
use crate::format::key::head_len;
use crate::format::records::DISCARDED;
use crate::tables::table::Place;

/// The most new siblings of one joined row that count as conflicts.
const COUNTED_PER_JOIN: usize = 128;

const RECENT_ROWS: usize = 1 << 14;

/// A recent write is one word: 20 bits of its row's hash, whether this node minted it, and its time.
const IS_OWN: u64 = 1 << 43;
const TIME: u64 = IS_OWN - 1;
const HASH: u64 = !(IS_OWN | TIME);

pub(crate) struct ConflictTracker {
    node: NodeId,
    records: Tree,
    /// The last write of recently written rows. It stands in for a row that is not read.
    recent: Box<[AtomicU64]>,
    /// A recent wall time, because joins are not told one.
    now: AtomicU64,
}

impl ConflictTracker {
    pub(crate) fn new(node: NodeId, records: Tree, now: Millis) -> Self {
        let recent = (0..RECENT_ROWS).map(|_| AtomicU64::new(0)).collect();
        Self { node, records, recent, now: now.0.into() }
    }

    pub(crate) fn set_time(&self, now: Millis) {
        self.now.store(now.0, Ordering::Relaxed);
    }

    /// Notes a delta that is stored without reading its row.
    pub(super) fn note_blind(&self, place: &Place, entry: &Entry) {
        let Some(last) = self.remember(place, entry) else { return };
        let is_concurrent = match self.is_own(entry) {
            true => place.table.conflicts.policy == ConflictPolicy::Siblings && is_value(entry),
            false => last & IS_OWN != 0 && entry.stamp.millis().0 < last & TIME,
        };
        if is_concurrent {
            place.table.conflicts.count.add();
        }
    }

    /// Notes a delta that has been applied to a row of siblings. Returns the writes to keep.
    pub(super) fn note_applied(&self, place: &Place, after: &Row, delta: &Delta) -> Vec<Discard> {
        self.remember(place, &delta.entry);
        self.note_sibling(place, after, delta.entry.dot, &delta.context)
    }

    /// Applies a delta to the row of an LWW table. Returns the writes to keep.
    pub(super) fn apply_lww(&self, place: &Place, row: &mut Row, delta: &Delta) -> Vec<Discard> {
        self.remember(place, &delta.entry);
        let other = match place.table.conflicts.keeps() {
            true => discards::row_of(delta),
            false => Row::new([delta.entry.clone()], Context::default()),
        };
        let lost = self.note_lww(place, row, &other);
        row.absorb(ConflictPolicy::Lww, other);
        lost
    }

    /// Notes the join of a peer's row, which has brought the dots `news`. Returns the writes to keep.
    pub(crate) fn note_joined(
        &self,
        place: &Place,
        [before, other, after]: [&Row; 3],
        news: &DotSet,
    ) -> Vec<Discard> {
        let is_new = |it: &&Entry| news.contains(it.dot) && !it.is_renewal();
        let mut new = other.entries().iter().filter(is_new).peekable();
        if before.entries().is_empty() || new.peek().is_none() {
            return Vec::new();
        }
        if place.table.policy() == ConflictPolicy::Lww {
            return self.note_lww(place, before, other);
        }
        if after.entries().len() < 2 {
            return Vec::new();
        }
        let dots = before.entries().iter().map(|it| it.dot);
        let replaced: Context = dots.filter(|dot| after.entry(*dot).is_none()).collect();
        // Each takes a pass over the row, and a lattice's history can bring thousands.
        let new =
            new.take(if place.table.conflicts.keeps() { usize::MAX } else { COUNTED_PER_JOIN });
        new.flat_map(|it| self.note_sibling(place, after, it.dot, &replaced)).collect()
    }

    fn note_lww(&self, place: &Place, stored: &Row, other: &Row) -> Vec<Discard> {
        let table = &place.table.conflicts;
        let lost = table.keeps().then(|| Discard::between(stored, other)).flatten();
        let counts =
            match [stored, other].map(|row| row.entries().iter().find(|it| !it.is_renewal())) {
                _ if table.keeps() => lost.as_ref().is_some_and(|it| self.is_own(&it.loser.entry)),
                // Without contexts, only the winner's node knows that it had not seen the other write.
                [Some(old), Some(new)] => {
                    self.is_own(old) && !self.is_own(new) && new.stamp < old.stamp
                }
                _ => false,
            };
        if counts {
            table.count.add();
        }
        Vec::from_iter(lost)
    }

    fn note_sibling(&self, place: &Place, row: &Row, new: Dot, seen: &Context) -> Vec<Discard> {
        let (table, entries) = (&place.table.conflicts, row.entries());
        if entries.len() < 2 || !has_policy(place) {
            return Vec::new();
        }
        let Some(entry) = row.entry(new).filter(|it| is_value(it)) else { return Vec::new() };
        // The delete of an LWW item is an expired value.
        let competes = |it: &&Entry| {
            it.is_visible(entry.stamp.millis())
                || table.policy == ConflictPolicy::Lww && is_value(it)
        };
        let others = entries.iter().filter(|it| it.dot != new).filter(competes);
        if let Some(other) = others.max_by_key(|it| it.stamp)
            && self.is_own(if other.stamp > entry.stamp { other } else { entry })
            && entries.iter().all(|it| it.describes_fold().is_none_or(|fold| fold != new))
        {
            table.count.add();
        }
        if table.keeps() { Discard::in_item(&row.renewed(), new, seen) } else { Vec::new() }
    }

    /// Returns the write that was remembered for the row before.
    fn remember(&self, place: &Place, entry: &Entry) -> Option<u64> {
        if !has_policy(place) || entry.is_renewal() {
            return None;
        }
        let hash = xxh3_64_with_seed(&place.key, place.table.def.id.0.into());
        let slot = self.recent.get(usize::try_from(hash % RECENT_ROWS as u64).ok()?)?;
        let last =
            Some(slot.load(Ordering::Relaxed)).filter(|it| *it != 0 && (it ^ hash) & HASH == 0);
        let (time, is_own) = (entry.stamp.millis().0 & TIME, self.is_own(entry));
        let has_siblings = place.table.conflicts.policy == ConflictPolicy::Siblings;
        if has_siblings && (entry.value.is_none() || entry.expires.is_some()) {
            // The next write may find no value.
            slot.store(0, Ordering::Relaxed);
        } else if is_own || has_siblings && last.is_none_or(|it| it & TIME <= time) {
            slot.store((hash & HASH) | (u64::from(is_own) * IS_OWN) | time, Ordering::Relaxed);
        }
        last
    }

    pub(super) fn is_own(&self, entry: &Entry) -> bool {
        entry.dot.actor.node == self.node
    }

    /// Records discarded writes. A record that precedes its row is found again when the write is
    /// repeated, and then counts once.
    pub(super) fn keep(
        &self,
        spill: &mut Spill<'_>,
        place: &Place,
        mut lost: Vec<Discard>,
    ) -> Result<(), StoreError> {
        if lost.is_empty() {
            return Ok(());
        }
        let now = Millis(self.now.load(Ordering::Relaxed));
        lost.iter_mut().for_each(|it| it.at = it.at.max(now));
        let key = record_key(place.table.def.id, &place.key);
        let stored = self.records.get_latest(&key)?;
        let kept = stored.as_ref().map(decode).transpose()?.unwrap_or_default();
        let kept = Discards::of(&[kept.all(), &lost].concat());
        let bytes = stored.as_ref().map_or(0, Bytes::len)
            + lost.iter().flat_map(|it| &it.loser.entry.value).map(Bytes::len).sum::<usize>();
        spill.add(bytes, |batch| self.replace(batch, &key, &kept))
    }

    /// Changes a record. The caller holds the lock of its row's vnode.
    pub(crate) fn update(
        &self,
        batch: &mut WriteBatch,
        key: &[u8],
        change: impl FnOnce(&mut Discards),
    ) -> Result<(), StoreError> {
        let stored = self.records.get_latest(key)?;
        let mut kept = stored.as_ref().map(decode).transpose()?.unwrap_or_default();
        change(&mut kept);
        if stored.is_some() || !kept.all().is_empty() {
            self.replace(batch, key, &kept);
        }
        Ok(())
    }

    fn replace(&self, batch: &mut WriteBatch, key: &[u8], kept: &Discards) {
        if kept.all().is_empty() {
            batch.delete(&self.records, key);
        } else {
            batch.put(&self.records, key, kept.to_bytes());
        }
    }
}

pub(crate) fn record_key(table: TableId, stored: &[u8]) -> Bytes {
    [&[DISCARDED][..], &table.0.to_be_bytes(), stored].concat().into()
}

pub(crate) fn decode(record: &Bytes) -> Result<Discards, StoreError> {
    Discards::from_bytes(record).map_err(|cause| StoreError::record("discarded writes", &cause))
}

fn is_value(entry: &Entry) -> bool {
    entry.value.is_some() && !entry.is_renewal() && entry.describes_fold().is_none()
}

/// Whether the row is a plain key or an item. The rows of data types merge by themselves.
#[inline]
fn has_policy(Place { table, key, .. }: &Place) -> bool {
    let position = || Position::of_encoded(&key[head_len(key)?..]);
    table.conflicts.policy != ConflictPolicy::Typed
        && (!table.is_typed() || matches!(position(), Some(Position::Item(..))))
}
