//! Keeps what is derived from rows, such as index entries, from inflating their WAL batch.
//!
//! A small write can derive a thousand times its size. Once the batch is full, derived records are
//! written ahead of it in batches of their own. The WAL is a prefix of the history, so neither a
//! reader nor a crash finds a row without its records. The rows themselves stay atomic.
//!
//! INVARIANT: a record that goes through a [`Spill`] is harmless if its row is never stored.

use meridian_lsm::WriteBatch;

use crate::error::StoreError;

/// A batch takes derived records up to this size.
const BATCH_BYTES: usize = 2 << 20;

/// A batch of rows, and the way past it.
pub(crate) struct Spill<'a> {
    pub(crate) batch: &'a mut WriteBatch,
    pub(crate) write_ahead: &'a dyn Fn(WriteBatch) -> Result<(), StoreError>,
}

impl Spill<'_> {
    pub(crate) fn has_room_for(&self, bytes: usize) -> bool {
        self.batch.bytes() + bytes <= BATCH_BYTES
    }

    /// Stores the records of `fill`, about `bytes` in all, with the batch or before it.
    pub(crate) fn add(
        &mut self,
        bytes: usize,
        fill: impl FnOnce(&mut WriteBatch),
    ) -> Result<(), StoreError> {
        if self.has_room_for(bytes) {
            fill(self.batch);
            return Ok(());
        }
        let mut piece = WriteBatch::new();
        fill(&mut piece);
        (self.write_ahead)(piece)
    }
}
