//! The newest internode protocol that every member of the cluster is known to support.

use std::sync::atomic::Ordering;

use crate::error::StoreError;
use crate::store::{Inner, Store};

/// Holds 1 while a store that this version created has met no node of an older one.
const NEW_MEMBER_KEY: &[u8] = b"cluster/new-member";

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

    /// Records durably whether this node has only ever been in a cluster of the current version.
    ///
    /// # Errors
    /// The metadata store failed; the record may or may not have changed.
    pub fn record_new_member(&self, is_new: bool) -> Result<(), StoreError> {
        self.inner.check_open()?;
        self.inner.metadata.put(NEW_MEMBER_KEY, &[u8::from(is_new)])?;
        Ok(self.inner.metadata.flush()?)
    }

    /// What [`Self::record_new_member`] recorded last; `false` for a store of the first release.
    ///
    /// # Errors
    /// The metadata store cannot be read.
    pub fn is_new_member(&self) -> Result<bool, StoreError> {
        Ok(self.inner.metadata.get(NEW_MEMBER_KEY)?.is_some_and(|value| value[..] == [1]))
    }

    /// Whether [`Self::record_cluster_protocol`] was called with this version.
    ///
    /// # Errors
    /// The metadata store cannot be read.
    pub fn has_cluster_protocol(&self, protocol: u32) -> Result<bool, StoreError> {
        Ok(self.inner.metadata.get(key(protocol).as_bytes())?.is_some())
    }
}
