//! Divides the memory budget for hints among its users.

/// How much memory a node uses for hints, however many of them are on disk. Default 128 MiB.
///
/// Half is for hints that wait to be written. The rest is for `sled`, and for the memtables, block
/// cache and buffers of the durable tier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HintMemory(usize);

impl HintMemory {
    /// A budget in bytes. Values below 8 MiB count as 8 MiB.
    #[must_use]
    pub fn new(bytes: usize) -> Self {
        Self(bytes.max(8 << 20))
    }

    /// The limit on hints that wait to be appended to the log.
    #[must_use]
    pub fn queue_bytes(self) -> usize {
        self.0 / 2
    }

    pub(crate) fn memtable_bytes(self) -> usize {
        self.0 / 8
    }

    pub(crate) fn sled_bytes(self) -> u64 {
        self.0 as u64 / 8
    }
}

impl Default for HintMemory {
    fn default() -> Self {
        Self(128 << 20)
    }
}
