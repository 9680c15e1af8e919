//! Opening and closing.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use meridian_lsm::{Db, Recovery, SyncPolicy, Tree, TreeConfig, WriteBatch};
use meridian_topology::VnodeCount;
use meridian_types::{Hlc, Incarnation, Millis, Mutation, broken};
use meridian_vfs::Fs;
use parking_lot::Mutex;

use super::{Owners, Store};
use crate::cache::CollectionCaches;
use crate::cache::persisted_counts::{load_counts, save_counts};
use crate::cache::persisted_indexes::{load_list_indexes, save_list_indexes};
use crate::due::{self, DueIndex};
use crate::engine::Engine;
use crate::engine::ack_mark::{AckMark, PreviousMark};
use crate::error::StoreError;
use crate::format::merge_operators::RecordMerge;
use crate::format::records::{
    self, AHEAD_KEY, CLOCKS_TREE, ENDED_KEY, IDENTITY_KEY, LIFE_BEFORE_KEY, LIFE_KEY, MARK_KEY,
    PROMISED_KEY,
};
use crate::gc::peer_reports::PeerReports;
use crate::metadata::{Metadata, report_open};
use crate::mint::Minter;
use crate::mint::receipts::{self, Receipts};
use crate::node::LocalNode;
use crate::node::identity::{self, Identity, Life, Record};
use crate::options::{CLOCKS_MEMTABLE_BYTES, CLOCKS_PER_RECENT, StoreOptions};
use crate::recovery::data_loss::{Losses, Room};
use crate::recovery::split::{ClocksTree, count_after};
use crate::recovery::startup::{FoundVnodes, Opened, range};
use crate::tables::catalog::FoundCatalog;
use crate::tables::{Tables, TablesConfig, dropped};
use crate::vnode::recent_dots::RecentDots;
use crate::vnode::retired::RetiredActors;
use crate::vnode::session_waiters::WaitingRoom;
use crate::watch::trim_schedule::TrimSchedule;
use crate::write::conflicts::ConflictTracker;
use crate::write::counter_history::CounterHistory;
use crate::write::{Derived, Writer};

impl Store {
    /// Opens the store in `dir`, or creates it. `fresh_incarnation` is a random number; `now` the
    /// wall clock. Without the blocks that cannot be read: what they held is rebuilt from the other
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
        let mut record = Record::new(identity, &options);
        if let Some(recorded) = identity::load_record(&*metadata)? {
            record.check(&recorded, dir)?;
            record.splits = recorded.splits;
        }
        let mut start =
            Start { fs, dir, metadata, record, options, count, fresh: fresh_incarnation, now };
        let mut suspects = BTreeSet::new();
        loop {
            let (db, recovery) = start.open_engine()?;
            let damage = match start.store(db.clone(), &recovery) {
                Ok(opened) => return Ok(opened),
                Err(damage) => damage,
            };
            // Found by reading it, not by opening it: the next time it is salvaged.
            let file = damage.damaged_file().map(Path::to_owned);
            match file {
                Some(file) if suspects.insert(file.clone()) && db.suspect(&file)? => {}
                _ => return Err(damage),
            }
        }
    }

    /// Shuts down cleanly: it waits for running writes, refuses later ones and makes everything
    /// durable. The next start keeps the incarnation, except after an error or [`Self::end_life`].
    ///
    /// # Errors
    /// The disk refuses: the next start is as after a crash.
    pub fn close(self) -> Result<(), StoreError> {
        let Owners { engine, node, tables, minter, caches, .. } = &*self.owners;
        if !engine.refuse_writes() {
            return Err(StoreError::Closed);
        }
        tables.drain();
        minter.save_last_stamp()?;
        engine.close()?;
        let reserved = minter.ends_with_memory();
        save_counts(node, tables)?;
        save_list_indexes(node, tables, caches.indexes())?;
        node.record_shutdown(reserved)?;
        engine.ack_mark().remove();
        Ok(())
    }

    /// Makes the next start take a new incarnation even after a clean shutdown. The cluster retires
    /// the last incarnation of a node that it has removed.
    pub fn end_life(&self) {
        self.owners.node.end_incarnation();
    }
}

/// What a start is given.
pub(super) struct Start<'a> {
    pub(super) fs: Arc<dyn Fs>,
    pub(super) dir: &'a Path,
    pub(super) metadata: Arc<dyn Metadata>,
    pub(super) record: Record,
    pub(super) options: StoreOptions,
    pub(super) count: VnodeCount,
    pub(super) fresh: Incarnation,
    pub(super) now: Millis,
}

impl Start<'_> {
    fn open_engine(&self) -> Result<(Db, Recovery), StoreError> {
        let clocks = TreeConfig {
            memtable_bytes: CLOCKS_MEMTABLE_BYTES.min(self.options.memtable_bytes),
            ..TreeConfig::new(CLOCKS_TREE).with_merge(Arc::new(RecordMerge))
        };
        let trees = [clocks].into_iter().chain(receipts::tree_configs(&self.options));
        let trees = trees.chain(due::tree_configs(&self.options)).collect();
        Ok(report_open(Db::open(self.fs.clone(), self.dir, self.options.db(), trees))?)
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
        check_records(&db, &clocks)?;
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
        crate::tables::summaries::drop_damaged(&db, recovery)?;
        let room = Room { db: &db, clocks: &clocks, catalog, count: self.count };
        let losses = Losses::of(recovery, catalog, self.count, self.record.splits)?;
        let was_split = self.finish_split(&tree, &found, &losses)?;
        let mut opened = opened(&life, last, &found, recovery, &losses);
        opened.tail_lost &= !has_all_acked || broken(Mutation::KillDropsCache);
        if previous_mark.is_ahead(same_start, recovery.last_seqno) {
            tracing::error!(dir = %self.dir.display(), "the WAL has lost its last writes");
            opened.tail_lost = true;
        }
        // Even a synced WAL is incomplete in a snapshot of a running node.
        if !(opened.clean || has_all_acked) || opened.data_lost {
            self.metadata.remove(super::node::STARTS_KEY)?;
        }
        if opened.data_lost && self.metadata.get(super::node::FIRST_INCARNATION_KEY)?.is_some() {
            self.metadata.remove(super::node::FIRST_INCARNATION_KEY)?;
        }
        if recovery.lost_tables.iter().any(|lost| receipts::is_tree(&lost.tree)) {
            Receipts::new(db.clone(), &self.options, self.now).note_loss(self.now)?;
        }
        let (vnodes, due) = self.recover(&room, &losses, &mut found, &mut opened)?;
        let ack_mark = previous_mark.renew(life.life);
        let owners = self.owners((db, clocks, due), (&found, vnodes), (last, life), ack_mark);
        // Cached counts name the vnodes of the ring that they were saved on.
        let has_caches = opened.clean && !opened.data_lost && !was_split;
        self.activate(&owners, found_catalog, last, has_caches)?;
        owners.minter.receipts().start(self.now);
        Ok((Store { owners: Arc::new(owners) }, opened))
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
    pub(super) fn owners(
        &self,
        (db, clocks, due): (Db, Tree, DueIndex),
        (found, vnodes): (&Found, FoundVnodes),
        (last, life): (Option<Life>, Life),
        ack_mark: Arc<AckMark>,
    ) -> Owners {
        let Self { fs, options, count, .. } = self;
        let engine = Arc::new(Engine::new(db.clone(), clocks.clone(), ack_mark, life.synced));
        let storage = || (db.clone(), engine.clone());
        let (record, ended) = (self.record.clone(), ended_lives(found, last, life));
        let node = Arc::new(LocalNode::new(storage(), self.metadata.clone(), record, life, ended));
        let config = TablesConfig {
            fs: fs.clone(),
            dir: self.dir.to_owned(),
            partitioner: options.partitioner,
            count: *count,
            memtable_bytes: options.memtable_bytes,
            floor: found.mark.max(found.ahead),
        };
        let keyspaces = vnodes.into_keyspaces(*count, config.floor, life.incarnation, fs);
        let tables = Arc::new(Tables::new(storage(), node.clone(), config, keyspaces));
        let marks = (found.mark, found.promised);
        let minter = Arc::new(Minter::new(storage(), node.actor(), marks, options, self.now));
        let derived = Derived {
            caches: Arc::new(CollectionCaches::new(engine.clone(), options.counted_anew)),
            due: Arc::new(due),
            recent: Arc::new(RecentDots::new(options.recent_dots)),
            counter_history: Arc::new(CounterHistory::new(clocks.clone(), tables.clone())),
            conflicts: ConflictTracker::new(node.actor().node, clocks.clone(), self.now),
            hot_keys: Arc::default(),
            counters: Arc::default(),
            clocks_apart: self.clocks_apart(),
        };
        Owners {
            caches: derived.caches.clone(),
            due: derived.due.clone(),
            tending: Mutex::default(),
            recent: derived.recent.clone(),
            counter_history: derived.counter_history.clone(),
            hot_keys: derived.hot_keys.clone(),
            counters: derived.counters.clone(),
            writer: Writer::new(storage(), minter.clone(), derived),
            retired: RetiredActors::new(clocks),
            reports: PeerReports::default(),
            waiting: WaitingRoom::default(),
            trims: TrimSchedule::default(),
            db,
            engine,
            node,
            tables,
            minter,
        }
    }

    const fn clocks_apart(&self) -> u64 {
        self.options.recent_dots as u64 / CLOCKS_PER_RECENT
    }

    /// Installs the catalog, makes this start durable and starts the background threads.
    fn activate(
        &self,
        Owners { db, engine, node, tables, caches, due, .. }: &Owners,
        catalog: FoundCatalog,
        last: Option<Life>,
        has_caches: bool,
    ) -> Result<(), StoreError> {
        let catalog = catalog.save(&*self.metadata, &*self.fs, self.dir)?;
        db.set_row_cache_bytes(self.options.block_cache_bytes);
        tables.install(Arc::new(catalog))?;
        tables.remove_dropped_keyspaces()?;
        if let Some(last) = last.filter(|_| has_caches) {
            load_counts(node, tables, last)?;
            load_list_indexes(node, tables, caches.indexes(), last)?;
        }
        node.record_start(last, due.start_record(node.life().life))?;
        engine.start(&self.options)
    }

    /// Deals with losses, and has the due index built again if it may lack entries.
    fn recover(
        &self,
        room: &Room<'_>,
        losses: &Losses,
        found: &mut Found,
        opened: &mut Opened,
    ) -> Result<(FoundVnodes, DueIndex), StoreError> {
        let due = DueIndex::open(room.db, self.options.vnode_count()?, self.count)?;
        // This must be stored before the engine forgets what it has lost.
        if !losses.told.is_empty() || !due.was_maintained_by(found.life)? {
            due.rebuild()?;
        }
        let vnodes;
        (vnodes, found.mark, found.ahead) = self.vnodes(room, losses, found, opened)?;
        if opened.reset_vnodes > 0 {
            due.rebuild()?;
        }
        Ok((vnodes, due))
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

/// Reads the records that the node loads once the store is open, when damage would fail its start.
fn check_records(db: &Db, clocks: &Tree) -> Result<(), StoreError> {
    let mut votes = clocks.scan(range(records::VOTES), &db.snapshot());
    Ok(votes.try_for_each(|vote| vote.map(drop))?)
}

fn clocks_tree(db: &Db) -> Result<Tree, StoreError> {
    db.tree(CLOCKS_TREE).ok_or_else(|| StoreError::CorruptRecord {
        record: "list of trees".to_owned(),
        cause: "the vnode clock tree is missing".to_owned(),
    })
}
