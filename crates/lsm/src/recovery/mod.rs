//! Opening: manifest, orphans, log replay, a new segment.
//!
//! INVARIANT: everything is read and checked before anything is changed; a database that is
//! corrupt is left as it was found. With [`crate::OnDamage::OpenAndReport`] a log with damage is
//! opened all the same: its damaged segments get a second name before anything else is changed, and
//! what could be read is in tables before they lose the first. With
//! [`crate::OnDamage::OpenWithoutTables`] so is one with damaged tables; what is lost is durable in
//! `LOST` before the manifest forgets them.
//!
//! INVARIANT: a file that the manifest does not list is deleted only if the manifest is current
//! (`stale`) and nothing that it needs is damaged. Otherwise the file may be the last copy.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};

use meridian_vfs::Fs;
use parking_lot::{Mutex, RwLock};

use self::files::{Inventory, Opener};
use self::lost::Losses;
use self::replay::replay;
use self::salvage::Salvage;
use crate::commit::log::Log;
use crate::compaction::limiter::Limiter;
use crate::db::{Core, Db, check_config, check_operator, check_options};
use crate::dir::sync_name;
use crate::error::Error;
use crate::flush::trim_log;
use crate::jobs::Jobs;
use crate::key::Seqno;
use crate::options::{DbOptions, OnDamage, TreeConfig};
use crate::table::cache::BlockCache;
use crate::table::reader::Garbage;
use crate::tree::{Shared, Tree, View};
use crate::version::edit::Change;
use crate::version::manifest::{self, Manifest};
use crate::version::state::State;
use crate::version::trees;
use crate::wal::segment;
use crate::wal::writer::WalWriter;

pub(crate) mod files;
pub(crate) mod lost;
mod replay;
pub(crate) mod salvage;
pub(crate) mod stale;

pub use lost::LostTable;
pub use replay::LostRange;

/// What opening a database found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovery {
    /// Whether it was closed in order; a new database counts as such.
    pub clean_shutdown: bool,
    /// Batches found in the log.
    pub replayed_batches: u64,
    /// Operations put back into memtables.
    pub replayed_operations: u64,
    /// Bytes at the end of the log that no sync had covered and that were cut.
    pub torn_tail_bytes: u64,
    /// The log's last segment, which they were in.
    pub torn_file: Option<PathBuf>,
    /// Bytes of an unfinished manifest edit, or of the witness of a finished one, that were cut.
    pub torn_manifest_bytes: u64,
    /// The last write recovered.
    pub last_seqno: Seqno,
    /// What was durable in the log and cannot be read. With [`crate::OnDamage::OpenAndReport`] only
    /// the opening that found it tells; with [`crate::OnDamage::OpenWithoutTables`] every one, until
    /// [`Db::forget_lost`].
    pub lost: Vec<LostRange>,
    /// Unreadable parts of tables; only with [`crate::OnDamage::OpenWithoutTables`], and told by
    /// every opening until [`Db::forget_lost`].
    pub lost_tables: Vec<LostTable>,
    /// Files with damage, kept under a second name by this opening or an earlier one until
    /// somebody removes them: whoever was stopped before it dealt with `lost` finds them here.
    pub set_aside: Vec<PathBuf>,
}

impl Db {
    /// As [`Db::open`], but shows `accept` what is lost before anything is changed.
    ///
    /// # Errors
    /// Those of [`Db::open`] and of `accept`.
    #[doc(hidden)]
    pub fn open_if(
        fs: Arc<dyn Fs>,
        path: &Path,
        options: DbOptions,
        trees: Vec<TreeConfig>,
        accept: &dyn Fn(&Recovery) -> Result<(), Error>,
    ) -> Result<(Self, Recovery), Error> {
        check_options(&options)?;
        trees.iter().try_for_each(check_config)?;
        fs.create_dir_all(path)?;
        sync_name(&*fs, path)?;
        open(fs, path, options, trees, accept)
    }
}

fn open(
    fs: Arc<dyn Fs>,
    dir: &Path,
    options: DbOptions,
    configs: Vec<TreeConfig>,
    accept: &dyn Fn(&Recovery) -> Result<(), Error>,
) -> Result<(Db, Recovery), Error> {
    let lock = fs.lock(&dir.join("LOCK"))?;
    let mut recovery = Recovery::default();
    let (mut state, fresh) = load_state(&*fs, dir, &mut recovery)?;
    let salvages = options.on_damage == OnDamage::OpenWithoutTables;
    let suspects = if salvages { lost::suspects(&*fs, dir)? } else { BTreeSet::new() };
    let shared = Arc::new(Shared::new());
    let cache = Arc::new(BlockCache::new(options.block_cache_bytes));
    let garbage = Arc::new(Garbage::default());
    let is_suspect = &|file: &Path| suspects.contains(file);
    let open = Opener { fs: &*fs, dir, cache: &cache, garbage: &garbage, is_suspect, salvages };
    let (trees, damaged) = build_trees(&open, &state, configs.clone(), &shared)?;
    let end = replay(&*fs, dir, &state, &trees, options.on_damage, &mut recovery)?;
    let is_log_damaged = !recovery.lost.is_empty();
    recovery.clean_shutdown |= fresh;
    recovery.last_seqno = end.last;
    settle_damage(&open, &damaged, &mut state, &mut recovery, accept)?;
    for tree in trees.values().filter(|tree| damaged.iter().any(|it| it.tree.id == tree.id())) {
        let strict = Opener { salvages: false, ..open };
        let version = Arc::new(strict.tree(&state.trees[&tree.id()])?.0);
        tree.update(|view| View { version: version.clone(), ..view.clone() });
    }
    shared.visible.begin(end.last);

    let mut manifest = Manifest::write(fs.clone(), dir, state)?;
    let wal = WalWriter::begin(fs.clone(), dir, end.next_segment, end.previous_len, end.last)?;
    if manifest.state().wal_floor == 0 {
        let segment = end.next_segment;
        manifest.commit(&[Change::WalFloor { segment, last: end.last }])?;
    }
    let next_table = AtomicU64::new(remove_orphans(&*fs, dir, manifest.state())?);
    let noted = trees::load(&*fs, dir)?;
    let is_noted = damaged.is_empty()
        && recovery.lost_tables.is_empty()
        && noted.as_ref().is_some_and(|noted| noted.has_trees_of(manifest.state()));
    let dropped = noted.map_or(0, |noted| noted.state.last_seqno);
    let db = Db {
        core: Arc::new(Core {
            limiter: Limiter::new(options.rate_limit),
            log: Log::new(wal, &options),
            fs,
            dir: dir.to_path_buf(),
            options,
            shared,
            trees: RwLock::new(trees),
            manifest: Mutex::new(manifest),
            unnoted: AtomicBool::new(!is_noted),
            dropped: AtomicU64::new(dropped),
            sealed: AtomicUsize::new(0),
            next_table,
            cache,
            garbage,
            jobs: Jobs::default(),
            now_ms: AtomicU64::new(0),
            _lock: lock,
        }),
    };
    db.create_trees(configs)?;
    if is_log_damaged {
        // From here on nothing needs the damaged segments any more.
        db.core.flush_all()?;
    } else {
        db.core.seal_what_is_full()?;
    }
    trim_log(&db.core)?;
    lost::clear_suspects(&*db.core.fs, &suspects)?;
    Ok((db, recovery))
}

/// The manifest's state; and whether there was no database yet.
fn load_state(fs: &dyn Fs, dir: &Path, recovery: &mut Recovery) -> Result<(State, bool), Error> {
    if let Some(loaded) = Manifest::load(fs, dir)? {
        if let Some(what) = stale::missing_edits(fs, dir, &loaded)? {
            return Err(Error::corruption(manifest::path(dir), 0, what));
        }
        recovery.torn_manifest_bytes = loaded.torn;
        return Ok((loaded.state, false));
    }
    let is_data = |name: &PathBuf| {
        let data = ["log", "sst", "blob"];
        name.extension().is_some_and(|extension| data.iter().any(|data| extension == *data))
    };
    if let Some(name) = fs.list(dir)?.iter().find(|name| is_data(name)) {
        let what = format!("the manifest is missing although {} exists", name.display());
        return Err(Error::corruption(manifest::path(dir), 0, what));
    }
    Ok((State { next_tree: 1, next_table: 1, ..State::default() }, true))
}

/// Records the losses, salvages the damaged tables and keeps the damaged files, all before a new
/// manifest hides them.
fn settle_damage(
    &Opener { fs, dir, salvages, .. }: &Opener<'_>,
    damaged: &[Salvage],
    state: &mut State,
    recovery: &mut Recovery,
    accept: &dyn Fn(&Recovery) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut kept: BTreeSet<PathBuf> = recovery.lost.iter().map(|it| it.file.clone()).collect();
    let mut losses = Losses::load(fs, dir)?;
    let tables = damaged.iter().flat_map(Salvage::losses).collect();
    losses.add(Losses { ranges: std::mem::take(&mut recovery.lost), tables });
    recovery.clean_shutdown &= losses.is_empty();
    (recovery.lost, recovery.lost_tables) = (losses.ranges.clone(), losses.tables.clone());
    accept(recovery)?;
    if salvages && !losses.is_empty() {
        losses.save(fs, dir)?;
    }
    if !kept.is_empty() || !damaged.is_empty() {
        state.next_table = Inventory::take(fs, dir, state)?.next_id;
        damaged.iter().try_for_each(|table| table.apply(fs, dir, state))?;
        kept.extend(Inventory::take(fs, dir, state)?.unlisted);
    }
    recovery.set_aside = lost::set_aside(fs, dir, &kept)?;
    Ok(())
}

/// The trees with their intact tables, and the damaged tables.
fn build_trees(
    open: &Opener<'_>,
    state: &State,
    mut configs: Vec<TreeConfig>,
    shared: &Arc<Shared>,
) -> Result<(BTreeMap<String, Tree>, Vec<Salvage>), Error> {
    let (mut trees, mut damaged) = (BTreeMap::new(), Vec::new());
    for (&id, tree) in &state.trees {
        let named = configs.iter().position(|config| config.name == tree.record.name);
        let config = match named {
            Some(at) => configs.swap_remove(at),
            None => tree.record.config(),
        };
        if named.is_some() {
            check_operator(&config, Some(&tree.record))?;
        }
        let (version, salvages) = open.tree(tree)?;
        damaged.extend(salvages);
        let tree = Tree::new(id, config, version, shared.clone());
        trees.insert(tree.name().to_owned(), tree);
    }
    Ok((trees, damaged))
}

/// Removes what no manifest needs: old segments, and tables and blob files that a crash left half
/// made. Returns an id that no such file ever had.
fn remove_orphans(fs: &dyn Fs, dir: &Path, state: &State) -> Result<u64, Error> {
    for id in segment::list(fs, dir)?.into_iter().filter(|id| *id < state.wal_floor) {
        fs.remove(&segment::path(dir, id))?;
    }
    let Inventory { unlisted, next_id, .. } = Inventory::take(fs, dir, state)?;
    unlisted.iter().try_for_each(|file| fs.remove(file))?;
    // A table that comes back would be taken for one of a version if the manifest is lost.
    if !unlisted.is_empty() {
        fs.sync_dir(dir)?;
    }
    Ok(next_id)
}
