//! The state behind the lock of the WAL file.

use std::collections::BTreeMap;

use super::queue::Group;
use crate::key::Seqno;
use crate::options::SyncPolicy;
use crate::sync::Mutex;
use crate::sync::atomic::{AtomicU64, Ordering};
use crate::wal::format::CHUNK_HEADER;
use crate::wal::writer::WalWriter;

/// The end of the WAL file. Only the thread that holds it may append.
pub(super) struct Tail {
    pub(super) wal: WalWriter,
    pub(super) spare: Vec<u8>,
    /// Batches written since the last sync began.
    pub(super) batches_unsynced: u32,
    /// The last group in the file.
    pub(super) written: Group,
    /// The last durable group.
    pub(super) synced: Group,
}

impl Tail {
    pub(super) fn new(wal: WalWriter) -> Self {
        Self { wal, spare: vec![0; CHUNK_HEADER], batches_unsynced: 0, written: 0, synced: 0 }
    }

    /// The last group and seqno that `policy` allows to be acknowledged.
    pub(super) fn settled(&self, policy: SyncPolicy) -> (Group, Seqno) {
        match policy {
            SyncPolicy::Always => (self.synced, self.wal.synced()),
            SyncPolicy::Every { .. } | SyncPolicy::Os => (self.written, self.wal.written()),
        }
    }
}

/// Figures of the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WalStats {
    /// The segment written to.
    pub segment: u64,
    /// Its bytes.
    pub segment_bytes: u64,
    /// Its bytes that no sync has covered.
    pub unsynced_bytes: u64,
    /// Bytes that wait to be written to the file.
    pub buffered_bytes: u64,
}

/// The last seqno of each WAL segment that has ended and is not removed yet.
pub(crate) struct SegmentEnds(Mutex<BTreeMap<u64, Seqno>>);

impl SegmentEnds {
    pub(super) fn new(wal: &WalWriter) -> Self {
        let ends = Self(Mutex::new(BTreeMap::new()));
        ends.begun(wal);
        ends
    }

    /// Call this before anything is written to the writer's segment.
    pub(super) fn begun(&self, wal: &WalWriter) {
        self.0.lock().insert(wal.segment() - 1, wal.written());
    }

    /// Forgets the segments below `floor`, and returns their last seqno if that is known.
    pub(crate) fn take_below(&self, floor: u64) -> Option<Seqno> {
        self.0.lock().extract_if(..floor, |_, _| true).map(|(_, last)| last).max()
    }
}

/// A copy of the segment's size for statistics, which must not wait for the disk.
#[derive(Default)]
pub(super) struct Length {
    pub(super) bytes: AtomicU64,
    pub(super) unsynced: AtomicU64,
}

impl Length {
    pub(super) fn show(&self, wal: &WalWriter) {
        self.bytes.store(wal.bytes(), Ordering::Relaxed);
        self.unsynced.store(wal.unsynced_bytes(), Ordering::Relaxed);
    }
}
