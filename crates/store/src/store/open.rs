//! Opening and closing.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;
use meridian_crdt::Actor;
use meridian_lsm::{Db, Recovery, SyncPolicy, Tree, TreeConfig, Workers, WriteBatch};
use meridian_topology::VnodeCount;
use meridian_types::{Hlc, Incarnation, Millis, Mutation, NodeId, broken};
use meridian_vfs::Fs;
use parking_lot::Mutex;

use super::{Inner, Store};
use crate::collections::counter_history::CounterHistory;
use crate::error::StoreError;
use crate::format::merge_operators::RecordMerge;
use crate::format::records::{
    self, AHEAD_KEY, CLOCKS_TREE, ENDED_KEY, IDENTITY_KEY, LIFE_BEFORE_KEY, LIFE_KEY, MARK_KEY,
    PROMISED_KEY,
};
use crate::meta::ack_mark::{AckMark, PreviousMark};
use crate::meta::identity::{self, Identity, Life, Record};
use crate::meta::metadata::Metadata;
use crate::options::{CLOCKS_MEMTABLE_BYTES, CLOCKS_PER_RECENT, LogMode, StoreOptions};
use crate::recovery::data_loss::{Losses, Room};
use crate::recovery::startup::FoundVnodes;
use crate::rows::reservation_table::Reservations;
use crate::rows::write_ids::WriteIds;
use crate::split::clocks::ClocksTree;
use crate::split::count_after;
use crate::tables::catalog::FoundCatalog;
use crate::tables::dropped;
use crate::tables::hlc::Stamps;
use crate::tables::stats::Counters;
use crate::tables::view::View;
use crate::vnode::dead_ranges::DeadRangeCache;
use crate::vnode::member_index::Orders;
use crate::vnode::recent_dots::Recent;
use crate::vnode::session_waiters::WaitingRoom;
use crate::watch::history::CollectedKeys;

/// What a start found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Opened {
    /// The incarnation that dots are minted under from now on.
    pub incarnation: Incarnation,
    /// Whether it is a new one.
    pub new_incarnation: bool,
    /// Whether the directory is new: neither the data nor the metadata know of an earlier start.
    pub first: bool,
    /// Whether the last start was closed in order; true for the first one.
    pub clean: bool,
    /// Whether the metadata remember a start that the data directory knows nothing of: the data
    /// were wiped, or an older copy was put back. What other replicas hold must be pulled.
    pub data_lost: bool,
    /// Whether the data know of a start and the metadata do not: the metadata were wiped, or
    /// whoever put back a copy said so ([`crate::require_new_incarnation`]). Nothing says that the
    /// data are the newest that there were.
    pub unproven: bool,
    /// Whether acknowledged writes may be missing at the end of the WAL: the last process crashed,
    /// did not sync before acknowledging, and left no proof that the WAL is complete.
    pub tail_lost: bool,
    /// What the disk had and cannot be read any more, for the operator. Those vnodes are rebuilt.
    pub lost: Vec<String>,
    /// Vnodes that begin anew because of it.
    pub reset_vnodes: usize,
    /// Writes found in the log.
    pub recovered_records: u64,
    /// Bytes at the end of the log that no sync had covered and that were cut.
    pub torn_bytes: u64,
}

impl Store {
    /// Opens the store in `dir`, or creates it. `fresh_incarnation` is a random number; `now` the
    /// wall clock. Without the files that cannot be read: what they held is rebuilt from the other
    /// replicas (rule 10).
    ///
    /// # Errors
    /// [`StoreError::Foreign`] for a directory of another node, cluster or ring, and corruption of
    /// what nobody else has: then nothing was changed that another start would miss.
    pub fn open(
        fs: Arc<dyn Fs>,
        dir: &Path,
        metadata: Arc<dyn Metadata>,
        identity: Identity,
        options: StoreOptions,
        fresh_incarnation: Incarnation,
        now: Millis,
    ) -> Result<(Self, Opened), StoreError> {
        let count = options.vnode_count()?;
        options.check_log()?;
        let actor_node = identity.node;
        let mut record = Record::new(identity, &options);
        if let Some(recorded) = identity::load_record(&*metadata)? {
            record.check(&recorded, dir)?;
            record.splits = recorded.splits;
        }
        let mut start = Start {
            fs,
            dir,
            metadata,
            actor_node,
            record,
            options,
            count,
            fresh: fresh_incarnation,
            now,
        };
        let mut suspects = BTreeSet::new();
        loop {
            let (db, recovery) = start.engine()?;
            let damage = match start.store(db.clone(), &recovery) {
                Ok(opened) => return Ok(opened),
                Err(damage) => damage,
            };
            // Found by reading it, not by opening it: the next time it is left out.
            let file = damage.damaged_file().map(Path::to_owned);
            match file {
                Some(file) if suspects.insert(file.clone()) && db.suspect(&file)? => {}
                _ => return Err(damage),
            }
        }
    }

    /// Closes the store in order: everything is durable, and the next start keeps the incarnation, but after
    /// [`Self::end_life`].
    /// Waits for writes that have begun; later ones are refused.
    ///
    /// # Errors
    /// The disk refuses: the next start is as after a crash.
    pub fn close(self) -> Result<(), StoreError> {
        let inner = &*self.inner;
        if inner.closed.swap(true, Ordering::SeqCst) {
            return Err(StoreError::Closed);
        }
        // Whoever looked before the swap holds the lock of a vnode, or that of catalog changes.
        drop(inner.catalog_change.lock());
        inner.view().keyspaces.values().for_each(|vnodes| vnodes.drain());
        inner.view().dropped_keyspaces.values().for_each(|vnodes| vnodes.drain());
        let mut batch = WriteBatch::new();
        let mark = inner.stamps.last();
        batch.put(&inner.clocks, MARK_KEY, records::stamp_to_bytes(mark));
        inner.db.write(batch)?;
        let workers = inner.workers.lock().take();
        drop(workers);
        drop(inner.driver.lock().take());
        inner.db.clone().close()?;
        // A dot that was given out is known to nobody here afterwards; another life cannot reuse it.
        let reserved = !inner.reservations.is_empty();
        inner.save_counts()?;
        inner.save_list_indexes()?;
        inner.save_contexts()?;
        let closed = !inner.life_ends.load(Ordering::SeqCst);
        Life { closed, reserved, ..inner.life }.save(&*inner.metadata)?;
        inner.ack_mark.remove();
        Ok(())
    }

    /// Has the next start begin another life, as after a crash, also when this one is closed in order: for a node that the
    /// others have forgotten. They close its last life, which it must not go on with (rule 13).
    pub fn end_life(&self) {
        self.inner.life_ends.store(true, Ordering::SeqCst);
    }
}

/// What a start is given.
pub(super) struct Start<'a> {
    pub(super) fs: Arc<dyn Fs>,
    pub(super) dir: &'a Path,
    pub(super) metadata: Arc<dyn Metadata>,
    pub(super) actor_node: NodeId,
    pub(super) record: Record,
    pub(super) options: StoreOptions,
    pub(super) count: VnodeCount,
    pub(super) fresh: Incarnation,
    pub(super) now: Millis,
}

impl Start<'_> {
    fn engine(&self) -> Result<(Db, Recovery), StoreError> {
        let clocks = TreeConfig {
            memtable_bytes: CLOCKS_MEMTABLE_BYTES.min(self.options.memtable_bytes),
            ..TreeConfig::new(CLOCKS_TREE).with_merge(Arc::new(RecordMerge))
        };
        Ok(Db::open(self.fs.clone(), self.dir, self.options.db(), vec![clocks])?)
    }

    fn store(&mut self, db: Db, recovery: &Recovery) -> Result<(Store, Opened), StoreError> {
        let found_catalog = FoundCatalog::load(&*self.metadata, &*self.fs, self.dir)?;
        let clocks = clocks_tree(&db)?;
        db.set_time(self.now.0);
        let mut found = Found::load(&clocks, &self.record, self.dir)?;
        // Either directory may be the older copy.
        let tree = ClocksTree { db: &db, tree: &clocks };
        self.record.splits = self.record.splits.max(found.splits).max(tree.unfinished()?);
        self.count = count_after(self.options.vnode_count()?, self.record.splits)?;
        let last = Life::load(&*self.metadata)?;
        // Lives are closed by their order (rule 13).
        let before = found.ended.iter().copied().chain(last.map(|last| last.incarnation)).max();
        let fresh = before.map_or(self.fresh, |before| self.fresh.behind(before));
        let life = Life {
            synced: self.options.sync == SyncPolicy::Always,
            ..Life::next(last, found.life, recovery.clean_shutdown, fresh)
        };
        let previous_mark = PreviousMark::open(&*self.fs, self.dir);
        let same_start = found.life.filter(|life| last.is_some_and(|last| last.life == *life));
        let has_all_acked = previous_mark.is_covered(same_start, recovery.last_seqno);
        let catalog = &found_catalog.all;
        dropped::remove(&db, catalog)?;
        let room = Room { db: &db, clocks: &clocks, catalog, count: self.count };
        let losses = Losses::of(recovery, catalog, self.count)?;
        let was_split = self.finish_split(&tree, &found, &losses)?;
        let mut opened = opened(&life, last, &found, recovery, &losses);
        opened.tail_lost &= !has_all_acked || broken(Mutation::KillDropsCache);
        let vnodes;
        (vnodes, found.mark, found.ahead) = self.vnodes(&room, &losses, &mut found, &mut opened)?;
        let ack_mark = previous_mark.renew(life.life);
        let inner = self.inner((db, clocks), (&found, vnodes), (last, life), ack_mark);
        // Cached counts and contexts name the vnodes of the ring that they were saved on.
        let has_caches = opened.clean && !opened.data_lost && !was_split;
        self.activate(&inner, found_catalog, last, has_caches)?;
        Ok((Store { inner: Arc::new(inner) }, opened))
    }

    /// Brings the clocks tree to the recorded ring, and returns whether that changed it.
    pub(super) fn finish_split(
        &self,
        clocks: &ClocksTree<'_>,
        found: &Found,
        losses: &Losses,
    ) -> Result<bool, StoreError> {
        if self.record.splits > 0 && losses.are_everywhere() {
            clocks.clear(&self.record, self.count)?;
            return Ok(true);
        }
        let from = found.splits;
        // A new directory gets its identity with the first start.
        if from < self.record.splits && found.life.is_some() {
            clocks.split(from, &self.record, self.count)?;
        }
        Ok(from < self.record.splits)
    }

    /// The in-memory state of a store that has no catalog yet.
    pub(super) fn inner(
        &self,
        (db, clocks): (Db, Tree),
        (found, vnodes): (&Found, FoundVnodes),
        (last, life): (Option<Life>, Life),
        ack_mark: Arc<AckMark>,
    ) -> Inner {
        let (mark, options) = (found.mark, &self.options);
        let floor = mark.max(found.ahead);
        Inner {
            stamps: Stamps::new(mark.max(found.promised), options.max_clock_ahead_ms, self.now),
            reservations: Reservations::default(),
            waiting: WaitingRoom::default(),
            told: Mutex::default(),
            ended: ended_lives(found, last, life),
            promised_before: found.promised,
            write_ids: WriteIds::new(options.write_id_table_bytes, options.write_id_ttl_ms),
            counted_anew: options.counted_anew,
            recent: Recent::new(options.recent_dots),
            collected_keys: CollectedKeys::default(),
            clocks_apart: options.recent_dots as u64 / CLOCKS_PER_RECENT,
            actor: Actor { node: self.actor_node, incarnation: life.incarnation },
            view: ArcSwap::from_pointee(View {
                catalog: Arc::default(),
                tables: BTreeMap::new(),
                dropped: BTreeSet::new(),
                multi_dc: BTreeSet::new(),
                dropped_keyspaces: BTreeMap::new(),
                keyspaces: vnodes.into_keyspaces(self.count, floor, life.incarnation, &self.fs),
            }),
            floor,
            fs: self.fs.clone(),
            dir: self.dir.to_owned(),
            partitioner: options.partitioner,
            memtable_bytes: options.memtable_bytes,
            catalog_change: Mutex::new(()),
            closed: AtomicBool::new(false),
            life_ends: AtomicBool::new(false),
            all_upgraded: AtomicBool::new(false),
            damage: Mutex::new(None),
            workers: Mutex::new(None),
            driver: Mutex::new(None),
            counters: Counters::default(),
            orders: Orders::default(),
            dead_ranges: DeadRangeCache::default(),
            row_observer: std::sync::OnceLock::new(),
            top_keys: Mutex::default(),
            ack_mark,
            db,
            counter_history: CounterHistory::new(clocks.clone()),
            clocks,
            metadata: self.metadata.clone(),
            count: self.count,
            record: self.record.clone(),
            life,
        }
    }

    /// Installs the catalog, makes this start durable and starts the background threads.
    fn activate(
        &self,
        inner: &Inner,
        catalog: FoundCatalog,
        last: Option<Life>,
        has_caches: bool,
    ) -> Result<(), StoreError> {
        let catalog = catalog.save(&*self.metadata, &*self.fs, self.dir)?;
        inner.db.set_row_cache_bytes(self.options.block_cache_bytes);
        inner.install(Arc::new(catalog))?;
        inner.remove_dropped_keyspaces()?;
        if let Some(last) = last.filter(|_| has_caches) {
            inner.take_up_counts(last)?;
            inner.load_list_indexes(last)?;
            inner.take_up_contexts(last)?;
        }
        inner.begin_life(&self.record, last)?;
        inner.ack_mark.follow(&inner.db);
        inner.begin_work(&self.options)
    }

    /// What is there of each vnode, and the marks of stamps, when losses are dealt with.
    fn vnodes(
        &self,
        room: &Room<'_>,
        losses: &Losses,
        found: &mut Found,
        opened: &mut Opened,
    ) -> Result<(FoundVnodes, Hlc, Hlc), StoreError> {
        room.configure()?;
        let mut vnodes = FoundVnodes::load(room.clocks, &room.db.snapshot(), self.count)?;
        vnodes.judge(opened);
        // A life that had to begin a reset left it to this one.
        for name in vnodes.resetting() {
            vnodes.reset(name, opened.incarnation);
        }
        if losses.are_told {
            if losses.are_everywhere() && !found.ended.contains(&UNKNOWN_LIFE) {
                // Some may be missing in the list.
                found.ended.push(UNKNOWN_LIFE);
                let mut batch = WriteBatch::new();
                batch.put(room.clocks, ENDED_KEY, records::lives_to_bytes(&found.ended));
                room.db.write(batch)?;
            }
            room.begin_resets(losses, &mut vnodes, opened.incarnation)?;
        } else {
            vnodes.record(room.db, room.clocks)?;
        }
        opened.reset_vnodes = vnodes.resetting().len();
        let top = room.end_resets(&mut vnodes)?;
        let latest = self.now.plus(self.options.max_clock_ahead_ms);
        let (mark, ahead) = room.raise_marks(top, (found.mark, found.ahead), latest)?;
        Ok((vnodes, mark, ahead))
    }
}

/// The store's own records, as the storage engine has them.
pub(super) struct Found {
    /// The number of splits of the ring that the records describe.
    splits: u8,
    life: Option<u64>,
    /// The life that the metadata name where they do not know of `life` yet.
    life_before: Option<u64>,
    mark: Hlc,
    ahead: Hlc,
    promised: Hlc,
    /// The lives that had ended when the last one began.
    ended: Vec<Incarnation>,
}

impl Found {
    pub(super) fn load(clocks: &Tree, record: &Record, dir: &Path) -> Result<Self, StoreError> {
        let recorded = clocks.get_latest(&IDENTITY_KEY)?;
        let recorded = recorded.map(|bytes| Record::from_bytes(&bytes)).transpose()?;
        recorded.iter().try_for_each(|recorded| record.check(recorded, dir))?;
        let splits = recorded.map_or(0, |recorded| recorded.splits);
        let number = |key: &[u8], what: &'static str| {
            let stored = clocks.get_latest(key)?;
            let number = stored.map(|bytes| records::number_from_bytes(what, &bytes)).transpose();
            number.map_err(|cause| StoreError::record(what, &cause))
        };
        let life = number(&LIFE_KEY, "life")?;
        let life_before = number(&LIFE_BEFORE_KEY, "previous incarnation")?;
        let mark = Hlc(number(&MARK_KEY, "timestamp high-water mark")?.unwrap_or(0));
        let ahead = Hlc(number(&AHEAD_KEY, "future timestamp high-water mark")?.unwrap_or(0));
        let promised = Hlc(number(&PROMISED_KEY, "closed timestamp")?.unwrap_or(0));
        let ended = clocks.get_latest(&ENDED_KEY)?;
        let ended = ended.map(|bytes| records::lives_from_bytes(&bytes)).transpose();
        let ended =
            ended.map_err(|cause| StoreError::record("list of ended incarnations", &cause))?;
        let ended = ended.unwrap_or_default();
        Ok(Self { splits, life, life_before, mark, ahead, promised, ended })
    }
}

/// A life whose name is lost.
const UNKNOWN_LIFE: Incarnation = Incarnation(0);

/// The last life of this node that has ended, as far as it knows: others may have writes of it, and
/// of those before it, that it has not.
fn ended_lives(found: &Found, last: Option<Life>, now: Life) -> Vec<Incarnation> {
    let mut ended = found.ended.clone();
    let before = match (last, found.life) {
        (Some(last), _) => Some(last.incarnation),
        // The metadata were lost, and its name with them.
        (None, Some(_)) => Some(UNKNOWN_LIFE),
        (None, None) => None,
    };
    ended.extend(before.filter(|before| *before != now.incarnation));
    ended.into_iter().max().into_iter().collect()
}

fn opened(
    life: &Life,
    last: Option<Life>,
    found: &Found,
    recovery: &Recovery,
    losses: &Losses,
) -> Opened {
    let clean = recovery.clean_shutdown && last.is_none_or(|last| last.closed);
    // The engine calls no stop a tidy one that it lost something since; its log was whole all the same.
    let is_whole = clean || losses.are_told && last.is_some_and(|last| last.closed);
    let known = |last: Life| [found.life, found.life_before].contains(&Some(last.life));
    Opened {
        incarnation: life.incarnation,
        new_incarnation: last.is_none_or(|last| last.incarnation != life.incarnation),
        first: last.is_none() && found.life.is_none(),
        clean,
        data_lost: last.is_some_and(|last| !known(last)),
        unproven: last.is_none() && found.life.is_some(),
        tail_lost: !is_whole && last.is_none_or(|last| !last.synced),
        lost: losses.told.clone(),
        reset_vnodes: 0,
        recovered_records: recovery.replayed_batches,
        torn_bytes: recovery.torn_tail_bytes,
    }
}

impl Inner {
    fn begin_work(&self, options: &StoreOptions) -> Result<(), StoreError> {
        if options.workers > 0 {
            let workers = Workers::start(&self.db, options.workers).map_err(StoreError::Threads)?;
            *self.workers.lock() = Some(workers);
        }
        if options.log == LogMode::Driven {
            *self.driver.lock() = self.db.log_driver();
        }
        Ok(())
    }

    /// Makes this start's life durable on both sides, before the first dot. `last` is what the
    /// metadata name.
    pub(super) fn begin_life(&self, record: &Record, last: Option<Life>) -> Result<(), StoreError> {
        let mut batch = WriteBatch::new();
        batch.put(&self.clocks, IDENTITY_KEY, record.to_bytes());
        batch.put(&self.clocks, LIFE_KEY, records::number_to_bytes(self.life.life));
        match last {
            Some(last) => {
                batch.put(&self.clocks, LIFE_BEFORE_KEY, records::number_to_bytes(last.life));
            }
            None => batch.delete(&self.clocks, LIFE_BEFORE_KEY),
        }
        if !self.ended.is_empty() {
            batch.put(&self.clocks, ENDED_KEY, records::lives_to_bytes(&self.ended));
        }
        self.db.write(batch)?;
        self.db.sync()?;
        identity::save_record(&*self.metadata, record)?;
        self.life.save(&*self.metadata)
    }
}

fn clocks_tree(db: &Db) -> Result<Tree, StoreError> {
    db.tree(CLOCKS_TREE).ok_or_else(|| StoreError::CorruptRecord {
        record: "list of trees".to_owned(),
        cause: "the vnode clock tree is missing".to_owned(),
    })
}
