//! The newest internode protocol that every member of the cluster is known to support.

use std::sync::atomic::Ordering;

use crate::error::StoreError;
use crate::store::{Inner, Store};

fn key(protocol: u32) -> String {
    format!("cluster/protocol/{protocol}")
}

impl Inner {
    pub(crate) fn all_upgraded(&self) -> bool {
        self.all_upgraded.load(Ordering::Relaxed)
    }
}

impl Store {
    /// Lets the store write row formats that the previous release cannot decode, until it closes.
    pub fn allow_current_formats(&self) {
        self.inner.all_upgraded.store(true, Ordering::Relaxed);
    }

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
