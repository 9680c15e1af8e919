//! The written batches that their coordinator has yet to complete.

use std::collections::VecDeque;

use bytes::Bytes;
use meridian_coordinator::message::{LoggedBatch, NamedWrite};
use meridian_types::{BatchId, Millis};

/// The limits of one of the batchlog's lanes.
const MAX_BATCHES: usize = 1_024;
const MAX_BYTES: usize = 8 << 20;

#[derive(Debug, Default)]
pub(crate) struct Finishing {
    /// Each with the time at which it was written.
    batches: VecDeque<(LoggedBatch, Millis)>,
    bytes: usize,
}

impl Finishing {
    /// A full queue drops the batch, which the batchlog nodes then replay.
    pub(super) fn push(&mut self, batch: LoggedBatch, since: Millis) {
        if self.len() < MAX_BATCHES && self.bytes < MAX_BYTES {
            self.bytes += size(&batch);
            self.batches.push_back((batch, since));
        }
    }

    pub(super) fn take(&mut self, most: usize) -> Vec<(LoggedBatch, Millis)> {
        let oldest = self.batches.drain(..most.min(self.batches.len()));
        oldest.inspect(|(batch, _)| self.bytes -= size(batch)).collect()
    }

    pub(super) fn contains(&self, id: BatchId) -> bool {
        self.batches.iter().any(|(batch, _)| batch.id == id)
    }

    pub(super) fn len(&self) -> usize {
        self.batches.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }
}

fn size(batch: &LoggedBatch) -> usize {
    let of =
        |it: &NamedWrite| it.row.key.len() + it.delta.entry.value.as_ref().map_or(0, Bytes::len);
    batch.writes.iter().map(|write| size_of::<NamedWrite>() + of(write)).sum()
}
