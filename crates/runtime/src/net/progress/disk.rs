//! The work with which a node answers a probe.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use tokio::sync::Mutex;

use super::ProgressChecks;
use crate::env::Spawner;

const FILE: &str = "PROBE";

/// Writes, syncs and reads one block. A hanging disk occupies at most one thread.
#[derive(Default)]
pub(crate) struct DiskProbe {
    /// Unset on a simulated disk, where any job takes the disk's time.
    path: OnceLock<PathBuf>,
    started: AtomicU64,
    running: Arc<Mutex<()>>,
}

impl ProgressChecks {
    pub(super) fn use_data_dir(&self) {
        self.disk.path.get_or_init(|| self.env.options().data_dir.join(FILE));
    }

    /// Waits for the end of a probe that starts after this call.
    pub(super) async fn probe_disk(self: &Arc<Self>) {
        let earlier = self.disk.started.load(Ordering::Relaxed);
        let running = Arc::clone(&self.disk.running).lock_owned().await;
        if self.disk.started.fetch_max(earlier + 1, Ordering::Relaxed) > earlier {
            return;
        }
        let job = move |this: &Arc<Self>| {
            // A disk that fails keeps nobody waiting, and the store reports it.
            if let Some(Err(error)) = this.disk.path.get().map(|path| rewrite(path)) {
                tracing::debug!(%error, "cannot probe the disk");
            }
            drop(running);
        };
        let _stopping = self.off_thread(job).await;
    }
}

/// In place, so that the file system has no metadata to commit.
fn rewrite(path: &Path) -> io::Result<()> {
    let file = File::options().read(true).write(true).create(true).truncate(false).open(path)?;
    let mut block = [1; 512];
    file.write_all_at(&block, 0)?;
    file.sync_data()?;
    file.read_exact_at(&mut block, 0)
}
