//! A store in memory that runs evaluations and counts what they read.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::typed::{DeadRows, Element, Kind, Mask, Selected, Selection, Tally};
use meridian_crdt::{ConflictPolicy, Delta, Dot, DotSet, Row, VnodeClock};
use meridian_evaluator::{
    Datacenters, Evaluation, Preparation, Rows, Settings, Snapshot, Stop, Write,
};
use meridian_service::{Outcome, Request, RequestError};
use meridian_store::{
    Identity, MemMetadata, SlotKey, SlotTransaction, SlotWrite, Store, StoreOptions,
};
use meridian_types::catalog::Version;
use meridian_types::{
    Catalog, DcId, Hlc, Incarnation, Millis, NodeId, RowKey, TableDef, TableOptions,
};
use meridian_vfs::MemFs;

use crate::{START, key, table};

pub(crate) type Group = Vec<(RowKey, Delta)>;

/// What the last evaluation read from the store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Cost {
    pub(crate) point_reads: usize,
    pub(crate) scans: usize,
    pub(crate) scanned_rows: usize,
}

pub(crate) struct Replica {
    pub(crate) store: Store,
    pub(crate) table: Arc<TableDef>,
    pub(crate) now: Cell<Millis>,
    pub(crate) cost: Cell<Cost>,
    pub(crate) preparations: Cell<usize>,
    disk: (u32, Arc<MemFs>, Arc<MemMetadata>),
}

impl Replica {
    pub(crate) fn new(node: u32) -> Self {
        Self::open((node, Arc::new(MemFs::new()), Arc::new(MemMetadata::new())))
    }

    /// Shuts down cleanly and starts again.
    pub(crate) fn restarted(self) -> Self {
        self.store.close().unwrap();
        Self::open(self.disk)
    }

    fn open(disk: (u32, Arc<MemFs>, Arc<MemMetadata>)) -> Self {
        let (node, fs, metadata) = disk.clone();
        let identity = Identity {
            cluster: "test".to_owned(),
            node: NodeId(node),
            node_name: format!("us-{node}"),
            dc: "us".to_owned(),
            rack: "a".to_owned(),
        };
        // `counted_anew: 0` caches the count of every collection.
        let options = StoreOptions { workers: 0, counted_anew: 0, ..StoreOptions::default() };
        let (store, _) =
            Store::open(fs, Path::new("/data"), metadata, identity, options, Incarnation(1), START)
                .unwrap();
        let (mut catalog, version) = (Catalog::default(), Version::default());
        catalog.create_keyspace("ks", BTreeMap::from([("us".to_owned(), 3)]), version).unwrap();
        let options = TableOptions { policy: ConflictPolicy::Typed, ..TableOptions::default() };
        catalog.create_table(&table(), options, version).unwrap();
        store.join_catalog(&catalog).unwrap();
        let table = store.table(catalog.table(&table()).unwrap().id).unwrap();
        let (now, cost, preparations) = (Cell::new(START), Cell::default(), Cell::default());
        Self { store, table, now, cost, preparations, disk }
    }

    /// Runs `program`, preparing collections as it asks, and stores its deltas if it succeeds.
    pub(crate) fn transact<T>(
        &self,
        program: impl Fn(&mut Evaluation<'_, Source<'_, '_>>) -> Result<T, Stop>,
    ) -> Result<(T, Group), RequestError> {
        let (place, name, now) =
            ((self.table.id, self.store.vnode_of(&key("k"))), table(), self.now.get());
        loop {
            self.cost.take();
            let attempt = self.store.with_slot(place, None, now, |slot| {
                let mut source = Source { slot, cost: &self.cost, stamp: None, held_dots: 0 };
                let mut evaluation = Evaluation::new(&mut source, Settings::new(&name, now));
                let result = program(&mut evaluation)?;
                let write =
                    |Write { key, name, delta, stored, .. }| SlotWrite { key, name, delta, stored };
                let writes = evaluation.finish().into_iter().map(write).collect();
                Ok((result, slot.commit(writes).unwrap()))
            });
            match attempt.unwrap() {
                Err(Stop::Needs(preparation)) => self.prepare(&preparation),
                done => return done.map_err(Stop::into_error),
            }
        }
    }

    /// Lends the rows to `look`, and stores nothing.
    pub(crate) fn with_source<T>(&self, look: impl FnOnce(&mut Source<'_, '_>) -> T) -> T {
        let (place, cost) = ((self.table.id, self.store.vnode_of(&key("k"))), &self.cost);
        let stamp = Some(Hlc::new(self.now.get(), 0));
        self.store
            .with_slot(place, None, self.now.get(), |slot| {
                look(&mut Source { slot, cost, stamp, held_dots: 0 })
            })
            .unwrap()
    }

    fn prepare(&self, Preparation { key, kind, selection, .. }: &Preparation) {
        self.preparations.set(self.preparations.get() + 1);
        assert!(self.preparations.get() < 10, "a preparation must help");
        match selection {
            Some(selection) => self.store.arrange(&self.table, key, *kind, selection).unwrap(),
            None => self.store.cache_count(&self.table, key, *kind, self.now.get()).unwrap(),
        }
    }

    /// Runs requests as one program that must succeed.
    pub(crate) fn run(&self, requests: &[Request]) -> (Vec<Outcome>, Group) {
        self.transact(|evaluation| {
            requests.iter().map(|it| evaluation.command(&key_command(it))).collect()
        })
        .unwrap()
    }

    pub(crate) fn one(&self, request: &Request) -> Result<Outcome, RequestError> {
        Ok(self.transact(|evaluation| evaluation.command(&key_command(request)))?.0)
    }
}

pub(crate) struct Source<'a, 'lock> {
    slot: &'a mut SlotTransaction<'lock>,
    cost: &'a Cell<Cost>,
    /// Replaces the clock, so that two evaluations can be compared.
    stamp: Option<Hlc>,
    /// The number of dots that undecided writes have taken.
    pub(crate) held_dots: u64,
}

impl Source<'_, '_> {
    fn charge(&self, add: impl FnOnce(&mut Cost)) {
        let mut cost = self.cost.get();
        add(&mut cost);
        self.cost.set(cost);
    }
}

impl Snapshot for Source<'_, '_> {
    type Key = SlotKey;

    fn locate(&self, key: &[u8]) -> Result<SlotKey, RequestError> {
        let refused = |why: String| RequestError::InvalidArgument { what: "keys", why };
        self.slot.locate(key).map_err(|error| refused(error.to_string()))
    }

    fn clock(&self) -> &VnodeClock {
        self.slot.clock()
    }

    fn row(&self, key: &SlotKey, subkey: &[u8]) -> Result<Row, RequestError> {
        self.charge(|cost| cost.point_reads += 1);
        Ok(self.slot.row(key, subkey).unwrap())
    }

    fn scan_without<'a>(
        &'a self,
        key: &SlotKey,
        head: (&[u8], Mask),
        range: (Bound<&[u8]>, Option<&[u8]>),
        dead: DeadRows,
    ) -> Rows<'a> {
        self.charge(|cost| cost.scans += 1);
        Box::new(self.slot.scan_without(key, head, range, dead).map(|row| {
            self.charge(|cost| cost.scanned_rows += 1);
            Ok(row.unwrap())
        }))
    }

    fn scan_back<'a>(
        &'a self,
        key: &SlotKey,
        mask: Mask,
        range: &std::ops::Range<Bytes>,
        dead: DeadRows,
    ) -> Rows<'a> {
        Box::new(self.slot.scan_back(key, mask, range, dead).map(|row| {
            self.charge(|cost| cost.scanned_rows += 1);
            Ok(row.unwrap())
        }))
    }

    fn written_after_expiry(&self, key: &SlotKey, head: &Row) -> Result<DotSet, RequestError> {
        Ok(self.slot.written_after_expiry(key, head).unwrap())
    }

    fn first_dot(&self) -> Result<Dot, RequestError> {
        let Dot { actor, counter } = self.slot.first_dot().unwrap();
        Ok(Dot::new(actor, counter + self.held_dots))
    }

    fn next_stamp(&mut self) -> Hlc {
        self.stamp.unwrap_or_else(|| self.slot.next_stamp())
    }

    fn datacenters(&self) -> &dyn Datacenters {
        self
    }

    /// Constant, so that replicas with the same members pop the same ones.
    fn random(&mut self) -> u64 {
        7
    }

    fn cached_count(&self, key: &SlotKey, kind: Kind) -> Option<Tally> {
        self.slot.cached_count(key, kind)
    }

    fn open_index(
        &mut self,
        key: &SlotKey,
        kind: Kind,
        selection: &Selection,
    ) -> Result<bool, RequestError> {
        Ok(self.slot.open_index(key, kind, selection).unwrap())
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
        self.slot.witness(key)
    }

    fn set_witness(&mut self, key: &SlotKey, subkey: &[u8]) {
        self.slot.set_witness(key, subkey);
    }
}

/// Each of the nodes 1 to 3 is a datacenter. The third counts as departed when a test reclaims.
impl Datacenters for Source<'_, '_> {
    fn own(&self) -> DcId {
        DcId(self.first_dot().unwrap().actor.node.0.try_into().unwrap())
    }

    fn holders(&self) -> Vec<DcId> {
        (1..=3).map(DcId).collect()
    }

    fn is_reachable(&self, _: DcId) -> bool {
        true
    }

    fn has_departed(&self, dc: DcId) -> bool {
        dc == DcId(3)
    }

    fn name(&self, dc: DcId) -> String {
        dc.0.to_string()
    }

    fn ask(&self, _: DcId, _: &Bytes, _: u64, _: u64) {}
}

pub(crate) fn key_command(request: &Request) -> meridian_command::KeyCommand {
    request.clone().try_into().unwrap()
}

pub(crate) fn key_commands(requests: &[Request]) -> Vec<meridian_command::KeyCommand> {
    requests.iter().map(key_command).collect()
}
