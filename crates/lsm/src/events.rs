//! Counts the paths that only some loads take, so that random tests can prove that they took them.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::db::Db;

macro_rules! events {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        #[derive(Clone, Copy, Debug)]
        pub(crate) enum Event {
            $($(#[$doc])* $name,)*
        }

        const NAMES: &[&str] = &[$(stringify!($name)),*];
    };
}

events! {
    /// A memtable was sealed because it was full.
    FullMemtable,
    /// A memtable was sealed because all together were too large.
    Relief,
    /// A write was delayed.
    Slowdown,
    /// A write had to wait for a flush or compaction.
    Stop,
    /// A chain of merge operands was replaced by its value.
    Collapse,
    /// WAL segments were released.
    WalTrim,
    /// A flush or compaction left no SSTable.
    NoOutput,
    /// SSTables changed their level without a rewrite.
    Move,
    /// SSTables were dropped without a rewrite.
    Drop,
    /// A compaction was divided into parts.
    Parts,
    /// A compaction in parts failed.
    FailedParts,
    /// A worker ran a part of another thread's compaction.
    SharedPart,
    /// A value was moved out of a blob file that is mostly garbage.
    BlobCollection,
    /// The disk had no room for a manifest edit.
    FullManifest,
    /// The disk had no room for `TREES`.
    FullNote,
}

#[derive(Debug, Default)]
pub(crate) struct Events([AtomicU64; NAMES.len()]);

impl Events {
    pub(crate) fn count(&self, event: Event) {
        self.0[event as usize].fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn get(&self, event: Event) -> u64 {
        self.0[event as usize].load(Ordering::Relaxed)
    }
}

impl Db {
    /// The name of each rare path, and how often it was taken since the database was opened.
    #[doc(hidden)]
    pub fn events(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let counts = self.core.shared.events.0.iter().map(|it| it.load(Ordering::Relaxed));
        NAMES.iter().copied().zip(counts)
    }
}
