//! The [`Checkpoint`]s of the counters in collections, kept until no concurrent `DEL` or `EXPIRE` can
//! arrive. They are local to a replica. `docs/formats/store.md` describes the records.

use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use meridian_crdt::typed::{Checkpoint, Kind, Subkey};
use meridian_crdt::{Actor, DecodeError, Dot, DotSet, Row};
use meridian_lsm::{Snapshot, Tree, WriteBatch};
use meridian_types::varint::Reader;
use meridian_types::{Incarnation, KeyspaceId, NodeId, RowName, VnodeId};

use crate::error::StoreError;
use crate::format::key::{end_behind, head_len};
use crate::format::records;
use crate::tables::Tables;
use crate::tables::table::{Place, Table};
use crate::vnode::locks::Vnode;

/// The bytes of a key before the row: kind, keyspace, vnode and table.
const PREFIX_BYTES: usize = 13;
/// The bytes of the counter that ends a key.
const COUNTER_BYTES: usize = 8;
/// The bytes of the terminator of an escaped row.
const TERMINATOR_BYTES: usize = 2;
/// The size at which a batch of deletions is written.
const TRIM_BYTES: usize = 256 << 10;
const WHAT: &str = "checkpoint of a counter";

/// The checkpoints of one row that some clear or `EXPIRE` ends at.
pub(crate) struct RowCheckpoints {
    pub(crate) stored_key: Bytes,
    pub(crate) checkpoints: Vec<Checkpoint>,
}

/// The result of [`CounterHistory::trim`].
#[derive(Default)]
pub(crate) struct Trimmed {
    pub(crate) removed: u64,
    pub(crate) kept: u64,
}

pub(crate) struct CounterHistory {
    tree: Tree,
    tables: Arc<Tables>,
    is_enabled: AtomicBool,
}

impl CounterHistory {
    pub(crate) fn new(tree: Tree, tables: Arc<Tables>) -> Self {
        Self { tree, tables, is_enabled: AtomicBool::new(false) }
    }

    pub(crate) fn enable(&self) {
        self.is_enabled.store(true, Ordering::Relaxed);
    }

    /// Whether a table's counters have a history. Within one datacenter, commands have one order.
    pub(crate) fn covers(&self, table: &Table) -> bool {
        table.is_typed()
            && self.is_enabled.load(Ordering::Relaxed)
            && self.tables.view().multi_dc.contains(&table.def.keyspace)
    }

    /// Adds the checkpoints of a row's new entries to `batch`. A string needs none, because its
    /// `DEL` or `EXPIRE` always carries its totals.
    pub(crate) fn record_checkpoints(
        &self,
        (batch, vnode): (&mut WriteBatch, &mut Vnode),
        (place, row): (&Place, &Row),
        new: &DotSet,
    ) -> Result<(), StoreError> {
        let is_string =
            || head_len(&place.key).is_some_and(|len| place.key[len..] == [Kind::Value as u8]);
        if !self.covers(&place.table) || is_string() {
            return Ok(());
        }
        let entries = row.entries().iter().filter(|entry| new.contains(entry.dot));
        let mut checkpoints = entries.filter_map(Checkpoint::of).peekable();
        let is_in_collection =
            |it: Subkey| it.is_cell() && (it.field.is_some() || it.kind() != Some(Kind::Value));
        if checkpoints.peek().is_none()
            || !place.table.subkey(&place.key)?.is_some_and(is_in_collection)
        {
            return Ok(());
        }
        for checkpoint in checkpoints {
            self.record(batch, place, &checkpoint);
            vnode.ask_for_pass();
        }
        Ok(())
    }

    fn record(&self, batch: &mut WriteBatch, place: &Place, checkpoint: &Checkpoint) {
        let Dot { actor, counter } = checkpoint.run;
        let mut key = row_prefix(place);
        key.extend_from_slice(&actor.node.0.to_be_bytes());
        for number in [actor.incarnation.0, counter, checkpoint.next.counter] {
            key.extend_from_slice(&number.to_be_bytes());
        }
        batch.put(&self.tree, key, checkpoint.total_to_bytes());
    }

    /// For each run in the rows behind a head row, the last checkpoint in each `observed` set.
    /// The cost is a few seeks per run, however many checkpoints the run has.
    pub(crate) fn find(
        &self,
        head: &Place,
        observed: &[DotSet],
        at: &Snapshot,
    ) -> Result<Vec<RowCheckpoints>, StoreError> {
        let mut prefix = row_prefix(head);
        prefix.truncate(prefix.len() - TERMINATOR_BYTES);
        let (end, mut start) = (end_behind(&prefix), Bytes::from(prefix));
        let mut found: Vec<RowCheckpoints> = Vec::new();
        while let Some(first) = self.scan(start, end.clone(), at).next() {
            let Record { key, stored_key, checkpoint } = first?;
            let run = &key[..key.len() - COUNTER_BYTES];
            let mut checkpoints = Vec::new();
            for set in observed {
                let last = self.last_observed((run, checkpoint.run.actor), set, at)?;
                checkpoints.extend(last.filter(|it| !checkpoints.contains(it)));
            }
            match found.last_mut().filter(|row| row.stored_key == stored_key) {
                Some(row) => row.checkpoints.append(&mut checkpoints),
                None if checkpoints.is_empty() => {}
                None => found.push(RowCheckpoints { stored_key, checkpoints }),
            }
            start = end_behind(run);
        }
        Ok(found)
    }

    fn last_observed(
        &self,
        (run, actor): (&[u8], Actor),
        observed: &DotSet,
        at: &Snapshot,
    ) -> Result<Option<Checkpoint>, StoreError> {
        let Some(counters) = observed.counters(actor) else { return Ok(None) };
        let start = [run, &counters.base().saturating_add(1).to_be_bytes()].concat();
        let mut last = None;
        for record in self.scan(start.into(), end_behind(run), at) {
            let checkpoint = record?.checkpoint;
            if checkpoint.last.counter > counters.highest() {
                break;
            }
            if observed.contains(checkpoint.last) {
                last = Some(checkpoint);
            }
        }
        Ok(last)
    }

    /// Deletes a vnode's checkpoints whose next increment `is_stable`, in batches given to `write`.
    pub(crate) fn trim(
        &self,
        (keyspace, vnode): (KeyspaceId, VnodeId),
        (is_stable, at): (impl Fn(Dot) -> bool, &Snapshot),
        write: impl Fn(WriteBatch) -> Result<(), StoreError>,
    ) -> Result<Trimmed, StoreError> {
        let prefix = records::checkpoints_key(keyspace, vnode);
        let (mut trimmed, mut batch) = (Trimmed::default(), WriteBatch::new());
        for record in self.scan(Bytes::copy_from_slice(&prefix), end_behind(&prefix), at) {
            let Record { key, checkpoint, .. } = record?;
            if !is_stable(checkpoint.next) {
                trimmed.kept += 1;
                continue;
            }
            batch.delete(&self.tree, key);
            trimmed.removed += 1;
            if batch.bytes() >= TRIM_BYTES {
                write(std::mem::replace(&mut batch, WriteBatch::new()))?;
            }
        }
        if !batch.is_empty() {
            write(batch)?;
        }
        Ok(trimmed)
    }

    fn scan(
        &self,
        start: Bytes,
        end: Bytes,
        at: &Snapshot,
    ) -> impl Iterator<Item = Result<Record, StoreError>> {
        self.tree.scan((Bound::Included(start), Bound::Excluded(end)), at).map(|stored| {
            let (key, value) = stored?;
            Record::decode(key, &value).map_err(|cause| StoreError::CorruptRecord {
                record: WHAT.into(),
                cause: cause.to_string(),
            })
        })
    }
}

struct Record {
    key: Bytes,
    stored_key: Bytes,
    checkpoint: Checkpoint,
}

impl Record {
    fn decode(key: Bytes, value: &Bytes) -> Result<Self, DecodeError> {
        let invalid = || DecodeError::Invalid { at: 0, what: WHAT };
        let row = key.slice(PREFIX_BYTES.min(key.len())..);
        let (stored_key, rest) = RowName::split(&row).ok_or_else(invalid)?;
        let (node, rest) = rest.split_first_chunk().ok_or_else(invalid)?;
        let (node, mut reader) = (NodeId(u32::from_be_bytes(*node)), Reader::new(rest));
        let actor = Actor { node, incarnation: Incarnation(reader.fixed_u64(WHAT)?) };
        let (run, next) = (Dot::new(actor, reader.fixed_u64(WHAT)?), reader.fixed_u64(WHAT)?);
        reader.finish()?;
        Ok(Self { checkpoint: Checkpoint::from_bytes(run, next, value)?, key, stored_key })
    }
}

/// The start of the keys of a row's checkpoints.
fn row_prefix(place: &Place) -> Vec<u8> {
    let table = &place.table.def;
    let mut key = records::checkpoints_key(table.keyspace, place.vnode).to_vec();
    key.extend_from_slice(&table.id.0.to_be_bytes());
    RowName::put_key(&place.key, |part| key.extend_from_slice(part));
    key
}
