//! The volatile slots of a [`MemFs`].

use std::path::PathBuf;

use super::MemFs;
use crate::VolatileSlot;

#[derive(Debug)]
pub(super) struct MemSlot {
    pub(super) fs: MemFs,
    pub(super) dir: PathBuf,
}

impl VolatileSlot for MemSlot {
    fn load(&self) -> Option<[u64; 2]> {
        self.fs.shared.slots.lock().get(&self.dir).copied()
    }

    fn store(&self, value: [u64; 2]) {
        self.fs.shared.slots.lock().insert(self.dir.clone(), value);
    }

    fn remove(&self) {
        self.fs.shared.slots.lock().remove(&self.dir);
    }
}
