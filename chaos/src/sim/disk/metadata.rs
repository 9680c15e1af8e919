//! The metadata directory of a simulated machine.
//!
//! The durable tier is the real one, on a simulated file system. sled needs real files and threads,
//! so a model takes its place and loses what sled can lose: a kill takes the changes since its last
//! flush, and a power cut also takes flushed ones, because sled's flush is not an `fsync`.

use std::path::Path;
use std::sync::Arc;

use meridian_store::{HintMemory, MemMetadata, MetadataError, SledMetadata};
use meridian_vfs::MemFs;

use super::Loss;

/// The files of the metadata directory, as one process sees them. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct MetadataDir {
    pub(super) durable: MemFs,
    pub(super) sled: MemMetadata,
    /// An earlier state of sled that has reached the disk. Never written to.
    sled_on_disk: MemMetadata,
}

impl MetadataDir {
    /// Opens the metadata store, as a starting node does.
    ///
    /// # Errors
    /// The disk is full or without power, or the store is already open.
    pub fn open(&self) -> Result<SledMetadata, MetadataError> {
        let fs = Arc::new(self.durable.clone());
        SledMetadata::simulated(fs, Path::new("/meta"), self.sled.clone(), HintMemory::default())
    }

    /// The model of sled.
    #[must_use]
    pub fn sled(&self) -> MemMetadata {
        self.sled.clone()
    }

    /// What the next process finds.
    pub(super) fn after(&self, loss: Loss) -> Self {
        let sled = match loss {
            Loss::Nothing | Loss::WrittenBack => self.sled.crash_clone(),
            Loss::Unsynced => self.sled_on_disk.copy(),
            Loss::Torn(seed) => match seed % 3 {
                0 => self.sled_on_disk.copy(),
                1 => self.sled.crash_clone_keeping(seed),
                // A damaged database is deleted when the node starts.
                _ => MemMetadata::new(),
            },
        };
        // Taking the state at each start lets a later power cut bring back delivered hints and old
        // metadata, as well as lose new ones.
        Self { durable: loss.applied_to(&self.durable), sled_on_disk: sled.copy(), sled }
    }
}
