//! The disk of a simulated machine: a node's data directory and its metadata directory. It outlives
//! the node's processes.
//!
//! | Event | Loses |
//! |---|---|
//! | [`Loss::Nothing`]: a process kill | What the process had not written. Unsynced bytes stay at risk from a later power cut |
//! | [`Loss::WrittenBack`]: a power cut | The same, but the next process cannot prove it |
//! | [`Loss::Unsynced`]: a power cut | All unsynced names and bytes |
//! | [`Loss::Torn`]: a power cut | Any part of those: names, file tails, single sectors |
//! | [`Disk::cut_at_sync`] | As a power cut, just before or after a sync that then fails |
//! | [`Disk::wipe`] | A whole directory |
//! | [`Disk::restore`] | What was written to a directory since the snapshot |
//! | [`Disk::rot`] | One bit of the data directory |
//! | [`Disk::fill`], [`Pace::set_slowness`] | Nothing; writes fail or take longer |
//!
//! [`MetadataDir`] says what sled loses. Each event above `rot` leaves the old files to the old
//! process, so its late writes are never seen.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use meridian_store::MemMetadata;
use meridian_types::{Mutation, broken};
use meridian_vfs::{CrashChoice, FaultFs, Fs, MemFs, SyncMoment, read_all};
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64_with_seed;

mod metadata;
mod pace;
#[cfg(test)]
mod tests;

pub use metadata::MetadataDir;
pub use pace::{DiskTiming, Pace};

use super::Draw;

/// What the end of a life takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// The process is killed, the machine stays up.
    Nothing,
    /// A power cut just after the operating system wrote everything back.
    WrittenBack,
    /// A power cut, on a disk that keeps nothing but what it was told to.
    Unsynced,
    /// A power cut, on a disk that has kept some of the rest, by this seed.
    Torn(u64),
}

impl Loss {
    fn applied_to(self, fs: &MemFs) -> MemFs {
        match self {
            Self::Nothing => fs.fork(),
            // The first copy makes everything durable, and the second drops the machine's memory.
            Self::WrittenBack => {
                fs.crash_clone(CrashChoice::KeepEverything).crash_clone(CrashChoice::LoseUnsynced)
            }
            Self::Unsynced => fs.crash_clone(CrashChoice::LoseUnsynced),
            Self::Torn(seed) => fs.crash_clone(CrashChoice::Torn(seed)),
        }
    }
}

/// A part of a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// The data directory.
    Data,
    /// The metadata: identity, catalog, hints.
    Metadata,
    /// All of it.
    Both,
}

impl Part {
    const fn has_data(self) -> bool {
        matches!(self, Self::Data | Self::Both)
    }

    const fn has_metadata(self) -> bool {
        matches!(self, Self::Metadata | Self::Both)
    }
}

/// Where bits rot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rot {
    /// In a file of sorted rows.
    Table,
    /// In a segment of the log behind which there is another one.
    Log,
}

impl Rot {
    fn is_of(self, path: &Path) -> bool {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        match self {
            Self::Table => name.ends_with(".sst"),
            Self::Log => name.starts_with("wal-"),
        }
    }
}

/// A bit that was flipped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rotten {
    /// In which file.
    pub path: PathBuf,
    /// Which of its bits.
    pub bit: u64,
}

/// A disk as it was at some moment. Restored as often as one likes.
#[derive(Clone, Debug)]
pub struct DiskSnapshot(Content);

/// Data and metadata.
#[derive(Clone, Debug, Default)]
struct Content {
    data: MemFs,
    metadata: MetadataDir,
}

impl Content {
    fn after(&self, loss: Loss) -> Self {
        let data = loss.applied_to(&self.data);
        if loss == Loss::Unsynced && broken(Mutation::DropTailOnReplay) {
            drop_tail(&data);
        }
        Self { data, metadata: self.metadata.after(loss) }
    }

    fn file_systems(&self) -> [&MemFs; 2] {
        [&self.data, &self.metadata.durable]
    }
}

/// The state of a power cut that waits for a sync.
#[derive(Debug, Default)]
enum Cut {
    #[default]
    None,
    Armed {
        syncs_left: u64,
        content: Content,
    },
    /// What the cut has left.
    Struck(Content),
}

/// Bytes that a broken disk forgets although they were synced: a few writes.
const FORGOTTEN_BYTES: usize = 400;

/// What no disk may do: the end of the log goes, synced or not.
fn drop_tail(data: &MemFs) {
    let mut files = data.files();
    files.retain(|(path, _)| Rot::Log.is_of(path));
    let Some((path, _)) = files.pop() else { return };
    // Behind what was written there may be room.
    let bytes = read_all(data, &path).unwrap_or_default();
    let end = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    // A file that is gone has no end.
    drop(data.truncate(&path, end.saturating_sub(FORGOTTEN_BYTES)));
}

/// See the module.
#[derive(Debug)]
pub struct Disk {
    content: Content,
    faults: FaultFs,
    pace: Pace,
    cut: Arc<Mutex<Cut>>,
}

impl Disk {
    /// An empty disk. `draw` decides how long each of its operations takes.
    #[must_use]
    pub fn new(timing: DiskTiming, draw: Draw) -> Self {
        let content = Content::default();
        let faults = FaultFs::new(Arc::new(content.data.clone()));
        Self { content, faults, pace: Pace::new(timing, draw), cut: Arc::default() }
    }

    /// The data directory's file system, for a life.
    #[must_use]
    pub fn fs(&self) -> Arc<dyn Fs> {
        Arc::new(self.faults.clone())
    }

    /// The metadata directory, for one process.
    #[must_use]
    pub fn metadata_dir(&self) -> MetadataDir {
        self.content.metadata.clone()
    }

    /// The sled tier of [`Self::metadata_dir`]. A power cut can take even its flushed changes.
    #[must_use]
    pub fn metadata(&self) -> MemMetadata {
        self.content.metadata.sled()
    }

    /// The data directory's files, past all faults.
    #[must_use]
    pub fn data(&self) -> &MemFs {
        &self.content.data
    }

    /// Makes chosen calls of this life fail.
    #[must_use]
    pub fn faults(&self) -> &FaultFs {
        &self.faults
    }

    /// How long things take. Shared with the disk.
    #[must_use]
    pub fn pace(&self) -> Pace {
        self.pace.clone()
    }

    /// Lets the data have at most so many bytes; `None` ends that. Stays over the ends of lives.
    /// What was given room before goes into that still: of the log 64 KiB or more.
    pub fn set_quota(&self, bytes: Option<u64>) {
        self.content.data.set_quota(bytes);
    }

    /// Lets each directory grow by at most `bytes_left`; `None` lifts the limit.
    pub fn fill(&self, bytes_left: Option<u64>) {
        for fs in self.content.file_systems() {
            fs.set_quota(bytes_left.map(|left| fs.used() + left));
        }
    }

    /// Ends a process. If [`Self::cut_at_sync`] has struck, its loss applies instead of this one.
    pub fn crash(&mut self, loss: Loss) {
        let content = self.ended(loss);
        self.put(content);
    }

    fn ended(&self, loss: Loss) -> Content {
        match std::mem::take(&mut *self.cut.lock()) {
            Cut::Struck(content) => content,
            Cut::None | Cut::Armed { .. } => self.content.after(loss),
        }
    }

    /// Cuts the power before or after the `nth` sync from now, counted from 1 over both directories.
    /// That sync and all later operations fail, so the node acknowledges nothing that the disk does
    /// not keep. The world sees [`Self::is_cut`] and ends the process.
    pub fn cut_at_sync(&self, nth: u64, moment: SyncMoment, loss: Loss) {
        *self.cut.lock() = Cut::Armed { syncs_left: nth, content: self.content.clone() };
        for fs in self.content.file_systems() {
            // Weak, because the cut refers to the file system that owns this hook.
            let cut = Arc::downgrade(&self.cut);
            fs.set_sync_hook(move |_, point| {
                let Some(cut) = cut.upgrade().filter(|_| point.moment == moment) else { return };
                let cut = &mut *cut.lock();
                let Cut::Armed { syncs_left, content } = cut else { return };
                *syncs_left = syncs_left.saturating_sub(1);
                if *syncs_left == 0 {
                    content.file_systems().into_iter().for_each(MemFs::cut_power);
                    content.metadata.sled.set_failing(true);
                    *cut = Cut::Struck(content.after(loss));
                }
            });
        }
    }

    /// Cancels a [`Self::cut_at_sync`] that has not struck.
    pub fn cancel_cut(&self) {
        if !self.is_cut() {
            *self.cut.lock() = Cut::None;
        }
    }

    /// Whether [`Self::cut_at_sync`] has struck and the process has not been ended yet.
    #[must_use]
    pub fn is_cut(&self) -> bool {
        matches!(*self.cut.lock(), Cut::Struck(_))
    }

    /// Empties a part; the rest is as after [`Loss::Nothing`].
    pub fn wipe(&mut self, part: Part) {
        self.replace(part, Content::default());
    }

    /// An atomic copy of the disk, including unsynced bytes.
    #[must_use]
    pub fn snapshot(&self) -> DiskSnapshot {
        DiskSnapshot(self.content.after(Loss::Nothing))
    }

    /// Restores a part durably; the rest is as after [`Loss::Nothing`].
    pub fn restore(&mut self, snapshot: &DiskSnapshot, part: Part) {
        self.replace(part, snapshot.0.after(Loss::WrittenBack));
    }

    fn replace(&mut self, part: Part, new: Content) {
        let mut content = self.ended(Loss::Nothing);
        for (new, old) in new.file_systems().into_iter().zip(self.content.file_systems()) {
            new.set_quota(old.quota());
        }
        if part.has_data() {
            content.data = new.data;
        }
        if part.has_metadata() {
            content.metadata = new.metadata;
        }
        self.put(content);
    }

    /// Flips a bit of a file, drawn from the seed: each block of each such file as likely as the
    /// others. `None` where there is no such file.
    #[must_use]
    pub fn rot(&self, rot: Rot, seed: u64) -> Option<Rotten> {
        let mut files = self.content.data.files();
        files.retain(|(path, len)| rot.is_of(path) && *len > 0);
        if rot == Rot::Log {
            // Their names are in the order of their ages.
            files.pop();
        }
        let bits: u64 = files.iter().map(|(_, len)| len * 8).sum();
        let mut bit = xxh3_64_with_seed(b"rot", seed).checked_rem(bits)?;
        for (path, len) in files {
            if bit < len * 8 {
                self.content.data.flip_bit(&path, bit).ok()?;
                return Some(Rotten { path, bit });
            }
            bit -= len * 8;
        }
        None
    }

    fn put(&mut self, content: Content) {
        // Detaches the hooks of the old process.
        self.cut = Arc::default();
        self.faults = FaultFs::new(Arc::new(content.data.clone()));
        self.content = content;
    }
}
