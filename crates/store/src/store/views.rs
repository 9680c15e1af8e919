//! Snapshots of a vnode, from which watches and backups read its changes.

use super::Store;
use crate::error::StoreError;
use crate::watch::changes::{ChangePage, Changes, ChangesSince, Listing, VnodeView};
use crate::watch::expiring::{ExpirySearch, ViewedKeys};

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

    /// Does [`Self::view_changes`] and [`Self::changed_keys`] in one step.
    #[doc(hidden)]
    pub fn viewed_keys(
        &self,
        wanted: &ChangesSince<'_>,
        listing: Listing,
    ) -> Result<Result<ViewedKeys, Changes>, StoreError> {
        self.changes().viewed_keys(wanted, listing)
    }

    /// Lists a page of the keys of which a part may have expired.
    #[doc(hidden)]
    pub fn expiring_keys(
        &self,
        wanted: &ChangesSince<'_>,
        search: ExpirySearch,
    ) -> Result<Result<ViewedKeys, Changes>, StoreError> {
        self.changes().expiring_keys(wanted, search)
    }
}
