//! This node's copy of the user directory, which the store does not interpret.

use bytes::Bytes;

use crate::error::StoreError;
use crate::store::Store;

const KEY: &[u8] = b"cluster/users";

impl Store {
    /// Replaces the encoded user directory durably.
    ///
    /// # Errors
    /// The metadata store cannot be written; either version may be there after a restart.
    pub fn record_users(&self, directory: &[u8]) -> Result<(), StoreError> {
        self.inner.check_open()?;
        self.inner.metadata.put(KEY, directory)?;
        Ok(self.inner.metadata.flush()?)
    }

    /// What [`Self::record_users`] recorded last; empty if it was never called.
    ///
    /// # Errors
    /// The metadata store cannot be read.
    pub fn users(&self) -> Result<Bytes, StoreError> {
        Ok(self.inner.metadata.get(KEY)?.unwrap_or_default())
    }
}
