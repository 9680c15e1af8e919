//! The write path. [`Writer`] locks a vnode, and the [`VnodeGuard`] that it returns is the only way
//! to change the vnode's rows, clock or records.

pub(crate) mod boundaries;
pub(crate) mod conflicts;
pub(crate) mod counter_history;
pub(crate) mod group;
pub(crate) mod guard;
mod overwritten;
mod watched;

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use meridian_crdt::Dot;
use meridian_lsm::{Commit, Db, WriteBatch};
use meridian_types::{Epoch, TableId, TableSettings, VnodeId};

use self::conflicts::ConflictTracker;
use self::counter_history::{CounterHistory, Trimmed};
use self::guard::VnodeGuard;
use crate::cache::CollectionCaches;
use crate::due::DueIndex;
use crate::engine::Engine;
use crate::engine::counters::Counters;
use crate::error::StoreError;
use crate::format::due::Section;
use crate::format::key;
use crate::mint::Minter;
use crate::mint::hlc::HlcBounds;
use crate::tables::dropped;
use crate::tables::hot_keys::HotKeys;
use crate::tables::table::{Place, Table};
use crate::vnode::locks::Vnodes;
use crate::vnode::recent_dots::RecentDots;
use crate::vnode::retired::RetiredActors;

/// The most due entries of a dropped vnode that one batch removes.
const DROPPED_ENTRIES: usize = 256;

/// What changed a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeSource {
    /// A delta: from a client, another replica or a hint.
    Write,
    /// Another replica's version of the row: read repair or anti-entropy.
    Repair,
}

/// Learns of changed rows.
pub trait RowObserver: Send + Sync {
    /// Called under the vnode's lock, so it must not wait or call the store.
    fn row_changed(&self, table: TableId, key: Bytes, source: ChangeSource);
}

/// Everything that a stored group updates besides its vnode.
pub(crate) struct Derived {
    pub(crate) caches: Arc<CollectionCaches>,
    pub(crate) due: Arc<DueIndex>,
    pub(crate) recent: Arc<RecentDots>,
    pub(crate) counter_history: Arc<CounterHistory>,
    pub(crate) conflicts: ConflictTracker,
    pub(crate) hot_keys: Arc<HotKeys>,
    pub(crate) counters: Arc<Counters>,
    /// The number of writes between two remembered clocks of a vnode.
    pub(crate) clocks_apart: u64,
}

pub(crate) struct Writer {
    db: Db,
    engine: Arc<Engine>,
    minter: Arc<Minter>,
    retired: RetiredActors,
    derived: Derived,
    observer: OnceLock<Arc<dyn RowObserver>>,
}

impl Writer {
    pub(crate) fn new(
        (db, engine): (Db, Arc<Engine>),
        minter: Arc<Minter>,
        derived: Derived,
    ) -> Self {
        let retired = RetiredActors::new(engine.records().clone());
        Self { db, engine, minter, retired, derived, observer: OnceLock::new() }
    }

    pub(crate) const fn conflicts(&self) -> &ConflictTracker {
        &self.derived.conflicts
    }

    pub(crate) fn due(&self) -> &DueIndex {
        &self.derived.due
    }

    /// Locks a vnode of the ring for writing. Fails if the store is closed.
    pub(crate) fn lock<'a>(
        &'a self,
        vnodes: &'a Vnodes,
        id: VnodeId,
    ) -> Result<VnodeGuard<'a>, StoreError> {
        VnodeGuard::new(self, vnodes.lock(id))
    }

    /// As [`Self::lock`], but also fails if the vnode has moved away.
    pub(crate) fn lock_owned<'a>(
        &'a self,
        vnodes: &'a Vnodes,
        id: VnodeId,
    ) -> Result<VnodeGuard<'a>, StoreError> {
        let guard = self.lock(vnodes, id)?;
        vnodes.check_here(id).map(|()| guard)
    }

    /// As [`Self::lock`], but also fails if the write was planned with an outdated layout.
    pub(crate) fn lock_in_epoch<'a>(
        &'a self,
        vnodes: &'a Vnodes,
        id: VnodeId,
        epoch: Option<Epoch>,
    ) -> Result<VnodeGuard<'a>, StoreError> {
        let guard = self.lock(vnodes, id)?;
        vnodes.admit(id, epoch).map(|()| guard)
    }

    /// Frees the counter checkpoints of a vnode that no write can need. It locks for each batch.
    pub(crate) fn trim_counter_history(
        &self,
        vnodes: &Vnodes,
        id: VnodeId,
        is_stable: impl Fn(Dot) -> bool,
    ) -> Result<Trimmed, StoreError> {
        let write = |batch| self.lock(vnodes, id)?.write_unseen(batch);
        let history = &self.derived.counter_history;
        history.trim((vnodes.keyspace, id), (is_stable, &self.db.snapshot()), write)
    }

    /// Removes the due entries of a vnode whose rows in a table are gone. It locks for each batch.
    pub(crate) fn drop_due_entries(&self, table: &Table, id: VnodeId) -> Result<(), StoreError> {
        let (due, snapshot) = (self.due(), self.db.snapshot().uncached());
        // History entries are in the order of time, and leave when theirs has come.
        let sections = Section::ALL.into_iter().filter(|it| *it != Section::History);
        let spans = sections.map(|section| due.span(section, table.def.id, id));
        let mut entries = spans.flat_map(|span| due.scan(&span, &snapshot)).peekable();
        while entries.peek().is_some() {
            let mut batch = WriteBatch::new();
            for entry in entries.by_ref().take(DROPPED_ENTRIES) {
                due.delete(&mut batch, &entry?);
            }
            self.lock(&table.vnodes, id)?.write_unseen(batch)?;
        }
        Ok(())
    }

    pub(crate) fn observe_cached_rows(&self, observer: Arc<dyn RowObserver>) {
        self.observer.get_or_init(|| observer);
    }

    #[inline]
    fn report_change(&self, place: &Place, source: ChangeSource) {
        if let Some(observer) = self.observer.get()
            && place.table.settings.get(TableSettings::L2).is_some()
            && let Ok(key) = key::key_of(&Bytes::copy_from_slice(&place.key))
        {
            observer.row_changed(place.table.def.id, key, source);
        }
    }

    fn write(&self, mut batch: WriteBatch, bounds: HlcBounds) -> Result<Commit, StoreError> {
        bounds.add_to(&mut batch, self.engine.records());
        let commit = self.db.write(batch).map_err(dropped::explained)?;
        self.minter.hlc().stored(bounds);
        Ok(commit)
    }
}
