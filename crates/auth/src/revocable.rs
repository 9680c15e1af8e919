//! A value whose removal wins over every change that did not know of the removal.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// A commutative, associative and idempotent merge.
pub(crate) trait Merge: Clone {
    fn merge(&mut self, other: &Self);
}

/// An optional value and the ids of its revocations. A merge keeps a value only if its side knew all
/// revocations of the other side.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Revocable<T> {
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    revocations: BTreeSet<u64>,
    pub(crate) value: Option<T>,
}

impl<T> Default for Revocable<T> {
    fn default() -> Self {
        Self { revocations: BTreeSet::new(), value: None }
    }
}

impl<T> Revocable<T> {
    /// Removes the value. If it can be set again, `id` must be unique in the cluster.
    pub(crate) fn revoke(&mut self, id: u64) {
        self.revocations.insert(id);
        self.value = None;
    }
}

impl<T: Merge> Merge for Revocable<T> {
    fn merge(&mut self, other: &Self) {
        let ours = self.value.take().filter(|_| self.revocations.is_superset(&other.revocations));
        let theirs =
            other.value.as_ref().filter(|_| other.revocations.is_superset(&self.revocations));
        self.value = match (ours, theirs) {
            (Some(mut ours), Some(theirs)) => {
                ours.merge(theirs);
                Some(ours)
            }
            (ours, theirs) => ours.or_else(|| theirs.cloned()),
        };
        self.revocations.extend(&other.revocations);
    }
}

impl<K: Ord + Clone, T: Merge> Merge for std::collections::BTreeMap<K, Revocable<T>> {
    fn merge(&mut self, other: &Self) {
        for (key, theirs) in other {
            self.entry(key.clone()).or_default().merge(theirs);
        }
    }
}
