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
use meridian_types::{ConflictPolicy, ConsistencyLevel, Millis, murmur3};

use super::folding::Folder;
use crate::cluster::TableRef;
use crate::command::{KEYS_AT_ONCE, RowEdit, ValueCommand};
use crate::env::Env;
use crate::hints::Hints;
use crate::load::Budget;
use crate::read::RowReader;
use crate::replica::{Edit, Siblings};
use tracker::SiblingTracker;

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
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) hints: Arc<Hints>,
    pub(crate) row_reader: Arc<RowReader>,
    pub(crate) folder: Arc<Folder>,
    pub(crate) tracker: SiblingTracker,
}

impl SiblingCaps {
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
        &self,
        budget: &Budget,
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
        let name = self.store.row_key(&table.def, key.clone());
        if self.folder.has_room(table, &name).await {
            self.tracker.looked(key_hash(table, key), false);
            return Ok(());
        }
        let stored = self.store.read(&name);
        let (Edit::Put { value, expires }, Ok(stored)) = (&write.edit, stored) else {
            return Ok(());
        };
        let new = NewValue { value: value.clone(), expires: expires.flatten(), context };
        write.context = WriteContext::Seen(self.fit(budget, table, key, stored.row, new).await?);
        Ok(())
    }

    /// Checks an atomic batch before it is logged, because a logged batch cannot be refused. The
    /// coordinator need not be a replica, so it reads the rows at ONE.
    pub(super) async fn cap_batch(
        &self,
        call: &CallContext,
        tables: &[Arc<TableRef>],
        writes: &mut [BatchWrite],
    ) -> Result<(), RequestError> {
        let (budget, mut reads) = (Budget::new(call, self.env.now()), Vec::new());
        for (table, write) in tables.iter().zip(writes) {
            if self.needs_cap_check(table, &write.row.key, write.value.as_ref()) {
                reads.push(async move {
                    let row = self.crowded_row(call, table, &write.row.key).await?;
                    Some((table, write, row))
                });
            }
        }
        let mut reads = stream::iter(reads).buffered(KEYS_AT_ONCE);
        while let Some(read) = reads.next().await {
            // Rebuilding replicas accept writes before they answer reads.
            let Some((table, write, row)) = read else { continue };
            let Some(value) = write.value.clone() else { continue };
            let new = NewValue { value, expires: write.expires, context: write.context.clone() };
            write.context = self.fit(&budget, table, &write.row.key, row, new).await?;
        }
        Ok(())
    }

    /// Reads a row at ONE. `None` if that fails, or if its outline shows that it has room.
    async fn crowded_row(&self, call: &CallContext, table: &TableRef, key: &Bytes) -> Option<Row> {
        let (budget, how) = (Budget::new(call, self.env.now()), (ConsistencyLevel::One, false));
        let read =
            |function| self.row_reader.read_summarised(&budget, (table, key), how, None, function);
        let row = read(self.row_reader.outline_function(table)).await.ok()?.row;
        if row.summary().is_none() {
            return Some(row);
        }
        if self.folder.is_far_from_full(table, key, row.extent()) {
            self.tracker.looked(key_hash(table, key), false);
            return None;
        }
        Some(read(None).await.ok()?.row)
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

    /// Makes a write fit into `row` without losing a value, or refuses it. Returns the
    /// context to write with.
    async fn fit(
        &self,
        budget: &Budget,
        table: &TableRef,
        key: &Bytes,
        mut row: Row,
        mut new: NewValue,
    ) -> Result<Context, RequestError> {
        if Renewal::from_write(Some(&new.value), new.expires).is_some() {
            return Ok(new.context);
        }
        let (is_lattice, view) = (self.folder.lattice(table).is_some(), row.renewed());
        let has_room =
            if is_lattice { Siblings::lattice_has_room_for } else { Siblings::has_room_for };
        let (siblings, hash) = (Siblings::of(new.siblings(&view)), key_hash(table, key));
        let fits = has_room(siblings, new.value.len());
        // Before the fold, so that the key's other writers wait for it too.
        self.tracker.looked(hash, !fits);
        if is_lattice {
            self.tracker.rest(hash, Siblings::of(row.entries()).bytes);
            let name = self.store.row_key(&table.def, key.clone());
            let folded = self.folder.make_room(&name, &new.context);
            row = self.row_reader.in_time(budget, table, folded).await?.unwrap_or(row);
        }
        if fits {
            return Ok(new.context);
        }
        // The write may supersede expired values. Only a lattice cannot count its duplicates.
        let (view, now) = (row.renewed(), self.env.wall());
        let repeats = |entry: &Entry| is_lattice && new.repeats(entry);
        let (hidden, live): (Vec<&Entry>, Vec<&Entry>) =
            new.siblings(&view).into_iter().partition(|it| repeats(it) || !it.is_visible(now));
        let has_duplicate = hidden.iter().any(|it| repeats(it));
        new.context.union_with(&row.context_dropping(&hidden.iter().map(|it| it.dot).collect()));
        let live = Siblings::of(live);
        if has_room(live, new.value.len()) || has_duplicate {
            return Ok(new.context);
        }
        Err(RequestError::Siblings { count: live.count })
    }
}
