//! Snapshots of a vnode, from which watches and backups read its changes.

use super::Store;
use crate::error::StoreError;
use crate::watch::changes::{ChangePage, Changes, ChangesSince, Listing, VnodeView};

impl Store {
    /// Takes a snapshot of a vnode, or returns why its changes cannot be listed.
    ///
    /// # Errors
    /// There is no such table or vnode.
    pub fn view_changes(
        &self,
        wanted: &ChangesSince<'_>,
        listing: Listing,
    ) -> Result<Result<VnodeView, Changes>, StoreError> {
        self.changes().view(wanted, listing)
    }

    /// Lists a page of the changed keys in a snapshot that was taken for `wanted`.
    ///
    /// # Errors
    /// A row cannot be read.
    pub fn changed_keys(
        &self,
        view: &VnodeView,
        wanted: &ChangesSince<'_>,
    ) -> Result<ChangePage, StoreError> {
        self.changes().keys(view, wanted)
    }
}
