//! Presents a slot transaction of the store as the evaluator's snapshot.

use std::cell::RefCell;
use std::ops::{Bound, Range};

use bytes::Bytes;
use meridian_crdt::typed::{DeadRows, Element, Kind, Mask, Selected, Selection, Tally};
use meridian_crdt::{Dot, DotSet, Row, VnodeClock};
use meridian_evaluator::{Datacenters, Rows, Snapshot};
use meridian_service::{KeyVersion, RequestError, StreamWriter};
use meridian_store::{SlotKey, SlotTransaction, StoreError};
use meridian_types::{ConsistencyLevel, Hlc, RowName};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Evaluator;
use super::observed::Observed;
use super::trial::ReadEntries;
use crate::cluster::TableRef;
use crate::env::block_in_place;
use crate::replica::is_summary_due;
use crate::replica::read::key_version;

pub(super) struct SlotSnapshot<'a, 'lock> {
    pub(super) slot: &'a mut SlotTransaction<'lock>,
    pub(super) evaluator: &'a Evaluator,
    pub(super) table: &'a TableRef,
    /// For error messages.
    pub(super) level: ConsistencyLevel,
    /// Set for a read whose answer is compared with those of other replicas.
    pub(super) observed: Option<RefCell<Observed>>,
    /// Set for a trial.
    pub(super) read_entries: Option<RefCell<ReadEntries>>,
}

impl SlotSnapshot<'_, '_> {
    pub(super) fn error(&self, error: &StoreError) -> RequestError {
        self.evaluator.replica.request_error(error, self.level)
    }

    fn observe(&self, note: impl FnOnce(&mut Observed)) {
        if let Some(observed) = &self.observed {
            note(&mut observed.borrow_mut());
        }
    }

    fn note_read(&self, key: &SlotKey, subkey: &[u8], row: &Row) {
        self.observe(|observed| observed.add(row));
        if let Some(entries) = &self.read_entries {
            entries.borrow_mut().add(self.slot, (key, subkey, row));
        }
    }

    /// The next range read takes the outline of a long item, and asks for a summary if it has none.
    fn note_scanned(&self, key: &SlotKey, subkey: &[u8], row: &Row) {
        if self.table.def.options.merge.is_some()
            && is_summary_due(row, true, self.evaluator.env.wall())
            && let Ok(name) = self.slot.row_key(key, subkey)
        {
            self.evaluator.replica.long_items.note(name.table, &name.key);
        }
    }

    fn noted<'a>(
        &'a self,
        key: SlotKey,
        mut rows: impl Iterator<Item = Result<(Bytes, Row), StoreError>> + 'a,
    ) -> Rows<'a> {
        let rows = std::iter::from_fn(move || {
            let next = rows.next();
            if let Some(Ok((subkey, row))) = &next {
                self.note_read(&key, subkey, row);
                self.note_scanned(&key, subkey, row);
            }
            self.observe(|observed| observed.is_summary |= self.slot.has_skipped_tombstones());
            next
        });
        Box::new(rows.map(|row| row.map_err(|error| self.error(&error))))
    }

    pub(super) fn version(&mut self, key: &[u8], exists: bool) -> Result<KeyVersion, RequestError> {
        let key = self.locate(key)?;
        Ok(key_version(self.slot.watch(&key), self.table.def.id, exists.into()))
    }
}

impl Snapshot for SlotSnapshot<'_, '_> {
    type Key = SlotKey;

    fn locate(&self, key: &[u8]) -> Result<SlotKey, RequestError> {
        self.slot.locate(key).map_err(|error| self.error(&error))
    }

    fn clock(&self) -> &VnodeClock {
        self.slot.clock()
    }

    fn row(&self, key: &SlotKey, subkey: &[u8]) -> Result<Row, RequestError> {
        let row = self.slot.row(key, subkey).map_err(|error| self.error(&error))?;
        self.note_read(key, subkey, &row);
        Ok(row)
    }

    fn outline(
        &self,
        key: &SlotKey,
        subkey: &[u8],
        merged: Option<u64>,
    ) -> Result<Row, RequestError> {
        // A trial has no reply.
        let needed = merged.filter(|_| self.read_entries.is_none());
        let row =
            self.slot.outline((key, subkey), |it, now| needed.is_none_or(|id| it.serves(id, now)));
        let row = row.map_err(|error| self.error(&error))?;
        self.note_read(key, subkey, &row);
        let name = || self.slot.row_key(key, subkey).ok();
        match merged {
            Some(_) => self.evaluator.replica.note_outline(&row, needed.is_some(), name),
            None => self.evaluator.replica.note_measured(&row, false, name),
        }
        Ok(row)
    }

    fn long_row(&self, key: &[u8], subkeys: &Range<Bytes>, reverse: bool) -> Option<Bytes> {
        let names = RowName::join(key, &subkeys.start)..RowName::join(key, &subkeys.end);
        let name = self.evaluator.replica.long_items.first(self.table.def.id, names, reverse)?;
        Some(RowName::split(&name)?.1)
    }

    fn scan_without<'a>(
        &'a self,
        key: &SlotKey,
        head: (&[u8], Mask),
        range: (Bound<&[u8]>, Option<&[u8]>),
        dead: DeadRows,
    ) -> Rows<'a> {
        self.noted(key.clone(), self.slot.scan_without(key, head, range, dead))
    }

    fn scan_back<'a>(
        &'a self,
        key: &SlotKey,
        mask: Mask,
        range: &Range<Bytes>,
        dead: DeadRows,
    ) -> Rows<'a> {
        self.noted(key.clone(), self.slot.scan_back(key, mask, range, dead))
    }

    fn is_known_empty(&self, key: &SlotKey, below: Option<Kind>) -> bool {
        self.slot.is_known_empty(key, below)
    }

    fn written_after_expiry(&self, key: &SlotKey, head: &Row) -> Result<DotSet, RequestError> {
        self.slot.written_after_expiry(key, head).map_err(|error| self.error(&error))
    }

    fn first_dot(&self) -> Result<Dot, RequestError> {
        self.slot.first_dot().map_err(|error| self.error(&error))
    }

    fn next_stamp(&mut self) -> Hlc {
        self.slot.next_stamp()
    }

    fn run_long(work: &mut dyn FnMut()) {
        block_in_place(work);
    }

    fn is_watched(&self, key: &SlotKey) -> bool {
        self.slot.is_watched(key)
    }

    fn stream_writer(&self) -> StreamWriter {
        let (cluster, own) = (&self.evaluator.replica.cluster, self.evaluator.env.dc());
        let lane = cluster.topology().dcs().iter().map(|dc| u32::from(dc.id < own)).sum();
        let (def, name) = (&self.table.def, &self.evaluator.env.options().cluster);
        let seed = xxh3_64_with_seed(name.as_bytes(), def.id.0.into());
        let table = 1 | xxh3_64_with_seed(&def.version.stamp.0.to_be_bytes(), seed);
        StreamWriter { origin: own.0.into(), lane, table }
    }

    fn datacenters(&self) -> &dyn Datacenters {
        self
    }

    fn random(&mut self) -> u64 {
        self.evaluator.env.random()
    }

    fn cached_count(&self, key: &SlotKey, kind: Kind) -> Option<Tally> {
        self.observe(|observed| observed.is_summary = true);
        self.slot.cached_count(key, kind)
    }

    fn open_index(
        &mut self,
        key: &SlotKey,
        kind: Kind,
        selection: &Selection,
    ) -> Result<bool, RequestError> {
        self.observe(|observed| observed.is_summary = true);
        self.slot.open_index(key, kind, selection).map_err(|error| self.error(&error))
    }

    fn open_empty_index(&mut self, key: &SlotKey, kind: Kind, selection: &Selection) {
        self.slot.open_empty_index(key, kind, selection);
    }

    fn edit_index(&mut self, key: &SlotKey, kind: Kind, member: Element, is_present: bool) {
        self.slot.edit_index(key, kind, member, is_present);
    }

    fn select(
        &mut self,
        key: &SlotKey,
        selection: (Kind, &Selection),
        named: Option<&Element>,
    ) -> Option<Selected> {
        self.slot.select(key, selection, named)
    }

    fn witness(&self, key: &SlotKey) -> Option<Bytes> {
        self.observe(|observed| observed.is_summary = true);
        self.slot.witness(key)
    }

    fn set_witness(&mut self, key: &SlotKey, subkey: &[u8]) {
        self.slot.set_witness(key, subkey);
    }
}
