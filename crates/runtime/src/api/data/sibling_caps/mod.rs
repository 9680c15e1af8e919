//! Applies the sibling caps of [`SiblingTracker`] to puts, atomic batches and pending ANY writes.

mod tracker;

use std::sync::Arc;

use bytes::Bytes;
use futures::stream;
use futures::stream::StreamExt;
use meridian_coordinator::BatchWrite;
use meridian_crdt::{Context, Entry, Renewal, Row};
use meridian_service::{CallContext, RequestError};
use meridian_store::{LocalWrite, Store, WriteContext};
use meridian_types::{ConflictPolicy, ConsistencyLevel, Millis, Strength, murmur3};

use super::command::ValueCommand;
use super::many::{KEYS_AT_ONCE, MAX_ATOMIC_BYTES};
use super::resolve::RowEdit;
use crate::cluster::TableRef;
use crate::coordinate::{Merger, ReadCoordinator};
use crate::env::Env;
use crate::hints::Hints;
use crate::replica::Edit;
use tracker::{SiblingTracker, Siblings};

/// A value that a client is about to add to a row.
struct NewValue {
    value: Bytes,
    expires: Option<Millis>,
    context: Context,
}

impl NewValue {
    /// The stored values that this write does not supersede.
    fn siblings<'a>(&self, row: &'a Row) -> Vec<&'a Entry> {
        let stays = |entry: &&Entry| entry.value.is_some() && !self.context.contains(entry.dot);
        row.entries().iter().filter(stays).collect()
    }

    fn fits_beside(&self, siblings: &[&Entry]) -> bool {
        let bytes = siblings.iter().filter_map(|entry| entry.value.as_ref()).map(Bytes::len).sum();
        Siblings { count: siblings.len(), bytes }.has_room_for(self.value.len())
    }

    /// Whether this write shows the same bytes as `entry` for at least as long.
    fn repeats(&self, entry: &Entry) -> bool {
        let outlives = self.expires.is_none_or(|new| entry.expires.is_some_and(|old| old <= new));
        outlives && entry.value.as_ref() == Some(&self.value)
    }
}

fn key_hash(table: &TableRef, key: &[u8]) -> u128 {
    murmur3::x64_128(key) ^ u128::from(table.def.id.0)
}

/// The size of a write that can add a sibling. Deletes cannot, nor can writes to other policies.
fn sibling_bytes(table: &TableRef, value: Option<&Bytes>) -> Option<usize> {
    value.filter(|_| table.def.options.policy == ConflictPolicy::Siblings).map(Bytes::len)
}

/// Limits the number and size of a key's siblings.
pub(crate) struct SiblingCaps {
    env: Arc<Env>,
    store: Store,
    hints: Arc<Hints>,
    read_coordinator: Arc<ReadCoordinator>,
    merger: Arc<Merger>,
    tracker: SiblingTracker,
}

impl SiblingCaps {
    pub(crate) fn new(
        env: Arc<Env>,
        store: Store,
        hints: Arc<Hints>,
        read_coordinator: Arc<ReadCoordinator>,
        merger: Arc<Merger>,
    ) -> Self {
        Self { tracker: SiblingTracker::default(), env, store, hints, read_coordinator, merger }
    }

    /// Whether this write must read its row to check the caps.
    pub(super) fn needs_cap_check(
        &self,
        table: &TableRef,
        key: &[u8],
        value: Option<&Bytes>,
    ) -> bool {
        sibling_bytes(table, value)
            .is_some_and(|bytes| self.tracker.needs_check(bytes, || key_hash(table, key)))
    }

    /// Checks a put against this replica's row.
    pub(super) async fn cap_put(
        self: &Arc<Self>,
        table: &TableRef,
        ValueCommand { key, write_id, .. }: &ValueCommand,
        write: &mut RowEdit,
    ) -> Result<(), RequestError> {
        let context = match &write.context {
            WriteContext::None => Context::default(),
            WriteContext::Seen(context) => context.clone(),
            WriteContext::WhatIsHere => return Ok(()),
        };
        // A retry of an applied write must not be reported as not applied.
        let applied = |id| self.store.knows_write(&table.def, key, id, self.env.wall());
        if write_id.is_some_and(applied) {
            return Ok(());
        }
        // The write itself, or the next read, reports an unreadable row.
        let stored = self.store.read(&self.store.row_key(&table.def, key.clone()));
        let (Edit::Put { value, expires }, Ok(stored)) = (&mut write.edit, stored) else {
            return Ok(());
        };
        let new = NewValue { value: value.clone(), expires: expires.flatten(), context };
        let new = self.fit(table, key, &stored.row, new, usize::MAX).await?;
        (*value, write.context) = (new.value, WriteContext::Seen(new.context));
        Ok(())
    }

    /// Checks an atomic batch before it is logged, because a logged batch cannot be refused. The
    /// coordinator need not be a replica, so it reads the rows at ONE.
    pub(super) async fn cap_batch(
        self: &Arc<Self>,
        call: &CallContext,
        tables: &[Arc<TableRef>],
        writes: &mut [BatchWrite],
    ) -> Result<(), RequestError> {
        let size = |it: &BatchWrite| it.row.key.len() + it.value.as_ref().map_or(0, Bytes::len);
        let mut room = MAX_ATOMIC_BYTES.saturating_sub(writes.iter().map(size).sum());
        let mut reads = Vec::new();
        for (table, write) in tables.iter().zip(writes) {
            if self.needs_cap_check(table, &write.row.key, write.value.as_ref()) {
                reads.push(async move {
                    let (key, level) = (write.row.key.clone(), ConsistencyLevel::One);
                    let read =
                        self.read_coordinator.get_row(call, table, key, level, false, None).ok()?;
                    Some((table, write, read.answer().await.ok()?.row))
                });
            }
        }
        let mut reads = stream::iter(reads).buffered(KEYS_AT_ONCE);
        while let Some(read) = reads.next().await {
            // Rebuilding replicas accept writes before they answer reads.
            let Some((table, write, row)) = read else { continue };
            let Some(value) = write.value.clone() else { continue };
            room += value.len();
            let new = NewValue { value, expires: write.expires, context: write.context.clone() };
            let new = self.fit(table, &write.row.key, &row, new, room).await?;
            room -= new.value.len();
            (write.value, write.context) = (Some(new.value), new.context);
        }
        Ok(())
    }

    /// Counts an ANY write that found no replica. Its row cannot be read, so the caps apply to
    /// the key's pending writes on this node.
    pub(super) fn cap_pending(
        &self,
        table: &TableRef,
        key: &[u8],
        write: &LocalWrite,
    ) -> Result<(), RequestError> {
        let Some(bytes) = sibling_bytes(table, write.value.as_ref()) else { return Ok(()) };
        if self.hints.log().counters().intents == 0 {
            self.tracker.clear_pending();
        }
        let added = self.tracker.add_pending(key_hash(table, key), bytes);
        added.map_err(|full| RequestError::Siblings { count: full.count })
    }

    /// Makes a write fit into `row` without changing what readers see, or refuses it.
    async fn fit(
        self: &Arc<Self>,
        table: &TableRef,
        key: &[u8],
        row: &Row,
        mut new: NewValue,
        max_merged_bytes: usize,
    ) -> Result<NewValue, RequestError> {
        if Renewal::from_write(Some(&new.value), new.expires).is_some() {
            return Ok(new);
        }
        let row = row.renewed();
        let siblings = new.siblings(&row);
        let fits = new.fits_beside(&siblings);
        self.tracker.looked(key_hash(table, key), !fits);
        if fits {
            return Ok(new);
        }
        // Readers see neither duplicates nor expired values, so the write may supersede them.
        let now = self.env.wall();
        let (hidden, live): (Vec<&Entry>, Vec<&Entry>) =
            siblings.into_iter().partition(|entry| new.repeats(entry) || !entry.is_visible(now));
        hidden.iter().for_each(|entry| new.context.insert(entry.dot));
        if new.fits_beside(&live) || hidden.iter().any(|entry| new.repeats(entry)) {
            return Ok(new);
        }
        let merged = self.lattice_join(table, &live, &new).await;
        let merged = merged.filter(|merged| merged.len() <= max_merged_bytes);
        new.value = merged.ok_or(RequestError::Siblings { count: live.len() })?;
        live.iter().for_each(|entry| new.context.insert(entry.dot));
        Ok(new)
    }

    /// Merges the siblings into the new value. Only a lattice gives readers the same result
    /// afterwards, and only if none of the values expires.
    async fn lattice_join(
        self: &Arc<Self>,
        table: &TableRef,
        siblings: &[&Entry],
        new: &NewValue,
    ) -> Option<Bytes> {
        let merge = table.def.options.merge.as_ref()?;
        let expires = new.expires.is_some() || siblings.iter().any(|entry| entry.expires.is_some());
        if expires || self.merger.strength_of(&merge.function)? != Strength::Lattice {
            return None;
        }
        let mut values: Vec<_> = siblings.iter().filter_map(|entry| entry.value.clone()).collect();
        values.push(new.value.clone());
        let merged = self.merger.merge(&merge.function, values).await.ok()?;
        self.env.options().limits.check_value(merged.len()).is_ok().then_some(merged)
    }
}
