//! Whether an operator has paused this node's hinted handoff.

use meridian_types::Millis;

use crate::error::StoreError;
use crate::store::Store;

const KEY: &[u8] = b"hints/paused-until";

impl Store {
    /// Records durably when the last pause of hinted handoff ended; `u64::MAX` while it lasts.
    ///
    /// # Errors
    /// The metadata store failed; the record may or may not have changed.
    pub fn record_handoff_pause(&self, end: Millis) -> Result<(), StoreError> {
        self.inner.check_open()?;
        self.inner.metadata.put(KEY, &end.0.to_be_bytes())?;
        Ok(self.inner.metadata.flush()?)
    }

    /// What [`Self::record_handoff_pause`] recorded last; 0 if it was never called.
    ///
    /// # Errors
    /// The metadata store cannot be read.
    pub fn handoff_pause(&self) -> Result<Millis, StoreError> {
        let stored = self.inner.metadata.get(KEY)?.unwrap_or_default();
        Ok(Millis(<[u8; 8]>::try_from(&stored[..]).map_or(0, u64::from_be_bytes)))
    }
}
