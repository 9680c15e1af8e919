//! Disk space that a node sets aside so that it can start on a full disk.
//!
//! Startup writes a manifest, a WAL segment and the new incarnation. The node deletes the reserve
//! before that and takes back the remainder before it accepts requests, so that the next start
//! finds a reserve too.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use meridian_vfs::{DiskRoom, Fs, IoError, StdFs};

use super::host::Host;

const FILE: &str = "RESERVE";

const RESERVE_BYTES: u64 = 16 << 20;

const REFILL_EVERY_MS: u64 = 1_000;

#[derive(Clone, Debug)]
pub(crate) struct DiskReserve {
    dir: PathBuf,
}

impl DiskReserve {
    pub(crate) fn new(dir: &Path) -> Self {
        Self { dir: dir.to_owned() }
    }

    /// Runs `startup`, with the reserved space if the disk is full.
    pub(crate) async fn lend_to<T, E>(
        &self,
        startup: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let was_released = self.release_if_disk_is_full();
        let started = startup.await;
        if was_released || started.is_ok() {
            self.refill();
        }
        started
    }

    fn release_if_disk_is_full(&self) -> bool {
        let fs = StdFs::new();
        let is_full = fs.room(&self.dir).is_some_and(|disk| disk.free < target_bytes(disk));
        let is_released = is_full && fs.remove(&self.dir.join(FILE)).is_ok();
        if is_released {
            tracing::warn!(
                dir = %self.dir.display(),
                "the disk is full; starting on reserved space"
            );
            // A journaling file system reuses the blocks only after a commit. If that fails, so
            // does the startup, with its own error.
            drop(fs.sync_dir(&self.dir));
        }
        is_released
    }

    /// Grows the reserve as far as the free space allows.
    fn refill(&self) {
        if let Err(error) = self.grow() {
            tracing::debug!(%error, "cannot refill the disk reserve");
        }
    }

    fn grow(&self) -> Result<(), IoError> {
        let (fs, path) = (StdFs::new(), self.dir.join(FILE));
        let Some(disk) = fs.room(&self.dir) else { return Ok(()) };
        let file = if fs.exists(&path)? { fs.open_append(&path)? } else { fs.create(&path)? };
        match target_bytes(disk).saturating_sub(file.len()?).min(disk.free) {
            0 => Ok(()),
            missing => file.reserve(missing),
        }
    }

    pub(crate) async fn keep_filled(self, host: Arc<dyn Host>) {
        loop {
            host.pause(REFILL_EVERY_MS).await;
            let (reserve, (done, finished)) = (self.clone(), tokio::sync::oneshot::channel::<()>());
            host.block(Box::new(move || {
                reserve.refill();
                drop(done);
            }));
            let _closed = finished.await;
        }
    }
}

fn target_bytes(disk: DiskRoom) -> u64 {
    RESERVE_BYTES.min(disk.all / 16)
}
