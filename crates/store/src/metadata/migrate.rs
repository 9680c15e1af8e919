//! Migrates the first layout of the metadata directory, in which one `sled` database held everything.
//!
//! The old database is authoritative as long as its file `db` exists, and an interrupted copy starts
//! again from the beginning. Removing that file commits the migration. A directory then takes its
//! name, so that an older binary fails to start instead of running with empty Paxos state.

use std::io::{self, ErrorKind};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;

use meridian_vfs::Fs;

use super::HintMemory;
use super::durable::Durable;
use super::sled_db::SLED_CACHE_BYTES;
use super::{
    DURABLE_DIR, META_TREE, MetadataError, MetadataTree, REGISTERS_TREE, SLED_DIR, remove_dir,
};

const OLD_LOG: &str = "db";

/// Where the files of a damaged database are kept for the operator.
const DAMAGED_DIR: &str = "damaged";

/// Migrates `dir` if necessary. The caller holds its lock.
pub(super) fn run(fs: Arc<dyn Fs>, dir: &Path, memory: HintMemory) -> Result<(), MetadataError> {
    let old_log = dir.join(OLD_LOG);
    if old_log.is_dir() {
        return Ok(());
    }
    let failed = |cause| MetadataError::failed(dir, "migrate it", cause);
    if old_log.try_exists().map_err(failed)? {
        tracing::info!(dir = %dir.display(), "migrating the metadata directory");
        let target = dir.join(DURABLE_DIR);
        remove_dir(&target)?;
        remove_dir(&dir.join(SLED_DIR))?;
        let copied = Durable::open(Arc::clone(&fs), &target, memory.memtable_bytes())
            .and_then(|durable| copy(dir, &durable.with_threads()?));
        // A partial copy may have filled the disk. If it stays, the next attempt removes it.
        let is_intact = copied.inspect_err(|_| drop(remove_dir(&target)))?;
        if !is_intact {
            std::fs::create_dir_all(dir.join(DAMAGED_DIR)).map_err(failed)?;
        }
        retire(dir, OLD_LOG).map_err(failed)?;
    }
    fs.sync_dir(dir).map_err(|cause| MetadataError::failed(dir, "migrate it", cause))?;
    for entry in std::fs::read_dir(dir).map_err(failed)? {
        let name = entry.map_err(failed)?.file_name();
        let name = name.to_string_lossy();
        if name == "conf" || name == "blobs" || name.starts_with("snap.") {
            retire(dir, &name).map_err(failed)?;
        }
    }
    std::fs::create_dir(old_log).map_err(failed)
}

/// Deletes a part of the old database, or sets it aside if the database was damaged.
fn retire(dir: &Path, name: &str) -> io::Result<()> {
    let (path, damaged) = (dir.join(name), dir.join(DAMAGED_DIR));
    if damaged.is_dir() {
        std::fs::rename(path, damaged.join(name))
    } else if path.is_dir() {
        std::fs::remove_dir_all(path)
    } else {
        std::fs::remove_file(path)
    }
}

/// Copies everything readable, durably. Returns whether the old database was intact.
fn copy(dir: &Path, durable: &Durable) -> Result<bool, MetadataError> {
    let config =
        sled::Config::new().path(dir).cache_capacity(SLED_CACHE_BYTES).flush_every_ms(None);
    let Some(old) = read(dir, || config.open())? else { return Ok(false) };
    let mut damaged = Vec::new();
    for name in old.tree_names().into_iter().filter(|name| *name != old.name()) {
        let name = String::from_utf8_lossy(&name).into_owned();
        if !copy_tree(dir, &old, &name, &*durable.tree(&name)?)? {
            damaged.push(name);
        }
    }
    // An acceptor that has lost any vote must not keep its incarnation. Without these trees the
    // node starts as it does after a loss of its metadata.
    let identity = [META_TREE, REGISTERS_TREE];
    if damaged.iter().any(|name| identity.contains(&name.as_str())) {
        identity.into_iter().try_for_each(|name| durable.drop_tree(name))?;
    }
    durable.sync()?;
    Ok(damaged.is_empty())
}

fn copy_tree(
    dir: &Path,
    old: &sled::Db,
    name: &str,
    target: &dyn MetadataTree,
) -> Result<bool, MetadataError> {
    let Some(mut entries) = read(dir, || Ok(old.open_tree(name)?.iter()))? else {
        return Ok(false);
    };
    while let Some(entry) = read(dir, || entries.next().transpose())? {
        let Some((key, value)) = entry else { return Ok(true) };
        target.insert(&key, &value)?;
    }
    Ok(false)
}

/// Returns `None` for damage. An error that may pass, such as a held lock, stops the migration.
fn read<T>(dir: &Path, call: impl FnOnce() -> sled::Result<T>) -> Result<Option<T>, MetadataError> {
    let damage = [ErrorKind::NotFound, ErrorKind::UnexpectedEof, ErrorKind::InvalidData];
    let error = match catch_unwind(AssertUnwindSafe(call)) {
        Ok(Ok(result)) => return Ok(Some(result)),
        Ok(Err(sled::Error::Io(cause))) if !damage.contains(&cause.kind()) => {
            return Err(MetadataError::failed(dir, "migrate it", cause));
        }
        Ok(Err(cause)) => cause.to_string(),
        Err(_panic) => "sled panicked".to_owned(),
    };
    tracing::error!(
        error,
        kept_in = %dir.join(DAMAGED_DIR).display(),
        "the old metadata database is damaged; the node starts without the unreadable part"
    );
    Ok(None)
}
