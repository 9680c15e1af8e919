//! The newest internode protocol that every member of the cluster is known to support.

use crate::error::StoreError;
use crate::store::Store;

fn key(protocol: u32) -> String {
    format!("cluster/protocol/{protocol}")
}

impl Store {
    /// Records durably that every member supports this protocol version.
    ///
    /// # Errors
    /// The metadata store failed; the record may or may not exist.
    pub fn record_cluster_protocol(&self, protocol: u32) -> Result<(), StoreError> {
        self.inner.check_open()?;
        self.inner.metadata.put(key(protocol).as_bytes(), b"")?;
        Ok(self.inner.metadata.flush()?)
    }

    /// Whether [`Self::record_cluster_protocol`] was called with this version.
    ///
    /// # Errors
    /// The metadata store cannot be read.
    pub fn has_cluster_protocol(&self, protocol: u32) -> Result<bool, StoreError> {
        Ok(self.inner.metadata.get(key(protocol).as_bytes())?.is_some())
    }
}
