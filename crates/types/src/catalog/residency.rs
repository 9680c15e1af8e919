//! The datacenters that a keyspace's data must not leave.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Catalog, Version};
use crate::KeyspaceId;

/// The later one wins. One without datacenters has lifted the restriction.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Residency {
    version: Version,
    datacenters: BTreeSet<String>,
}

impl Catalog {
    /// The only datacenters that may store, cache or log a keyspace, if it is restricted.
    #[must_use]
    pub fn residency(&self, keyspace: KeyspaceId) -> Option<&BTreeSet<String>> {
        self.residencies.get(&keyspace.0).map(|it| &it.datacenters).filter(|it| !it.is_empty())
    }

    /// Restricts a keyspace to some datacenters, or without any lifts its restriction.
    #[doc(hidden)]
    pub fn set_residency(
        &mut self,
        keyspace: KeyspaceId,
        datacenters: BTreeSet<String>,
        version: Version,
    ) {
        let before = self.residencies.get(&keyspace.0).map(|it| it.version).unwrap_or_default();
        self.restore_residency(keyspace, datacenters, version.after(before));
    }

    /// Includes the lifted ones.
    #[doc(hidden)]
    pub fn residencies(&self) -> impl Iterator<Item = (KeyspaceId, &BTreeSet<String>, Version)> {
        self.residencies.iter().map(|(id, it)| (KeyspaceId(*id), &it.datacenters, it.version))
    }

    /// Joins one of another catalog's [`Self::residencies`].
    #[doc(hidden)]
    pub fn restore_residency(
        &mut self,
        keyspace: KeyspaceId,
        datacenters: BTreeSet<String>,
        version: Version,
    ) {
        let own = self.residencies.entry(keyspace.0).or_default();
        *own = std::mem::take(own).max(Residency { version, datacenters });
    }

    pub(super) fn drop_orphaned_residencies(&mut self) {
        self.residencies.retain(|id, _| self.keyspaces.values().any(|def| def.id.0 == *id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stale_catalog_restores_neither_a_lifted_restriction_nor_that_of_a_dropped_keyspace() {
        let (mut stale, version) = (Catalog::default(), Version::default());
        let id = stale.create_keyspace("app", [("eu".to_owned(), 1)].into(), version).unwrap().id;
        let mut unaware = stale.clone();
        stale.set_residency(id, ["eu".to_owned()].into(), version);
        assert!(unaware.join(&stale) && unaware.residency(id).is_some());
        let (mut lifted, mut dropped) = (stale.clone(), stale.clone());
        lifted.set_residency(id, BTreeSet::new(), version);
        dropped.drop_keyspace("app");
        for mut later in [lifted, dropped] {
            assert!(!later.join(&stale));
            assert_eq!(later.residency(id), None);
        }
    }
}
