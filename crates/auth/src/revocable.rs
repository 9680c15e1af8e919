//! A value whose removal wins over every change that did not know of the removal.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::seen::{Dot, Seen};

/// What the two copies in a merge had seen before it.
#[derive(Clone, Copy)]
pub(crate) struct Sides<'a> {
    pub(crate) ours: &'a Seen,
    pub(crate) theirs: &'a Seen,
}

/// A merge under which all copies converge.
pub(crate) trait Merge: Clone {
    fn merge(&mut self, other: &Self, sides: Sides<'_>);

    /// Of two separate additions, the one with the higher rank wins.
    fn rank(&self) -> Option<(u64, u64)> {
        None
    }
}

/// The record of an entry's addition and revocations.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct History {
    /// The random ids that revoked values without a dot. Nothing else shows that those have ended.
    permanent: BTreeSet<u64>,
    /// Revocations of values with a dot. They are kept for a while, to defeat concurrent additions.
    pub(crate) recent: BTreeSet<Dot>,
    /// The addition of the present value.
    pub(crate) added: Option<Dot>,
    /// Whether a value without a dot has lost to a change with one, and so must stay out.
    closed: bool,
}

impl History {
    pub(crate) fn permanent_revocations(&self) -> usize {
        self.permanent.len()
    }

    /// Whether the value with this history outlasts a merge with `other`.
    fn survives(&self, other: &Self, sides: Sides<'_>) -> bool {
        let has_ended = match self.added {
            Some(dot) => other.added != Some(dot) && sides.theirs.covers(dot),
            None => other.closed && !self.closed,
        };
        !has_ended
            && self.permanent.is_superset(&other.permanent)
            && other.recent.iter().all(|dot| sides.ours.covers(*dot))
    }
}

/// An optional value and its history. A merge keeps a value only if its side knew all revocations of
/// the other side, and the other side has not seen it end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Encoded<T>", into = "Encoded<T>")]
#[serde(bound(serialize = "T: Clone + Serialize", deserialize = "T: Deserialize<'de>"))]
pub(crate) struct Revocable<T> {
    pub(crate) history: History,
    pub(crate) value: Option<T>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Encoded<T> {
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    revocations: BTreeSet<u64>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    recent: BTreeSet<Dot>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    added: Option<Dot>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    closed: bool,
    value: Option<T>,
}

impl<T> From<Encoded<T>> for Revocable<T> {
    fn from(Encoded { revocations, recent, added, closed, value }: Encoded<T>) -> Self {
        let added = added.filter(|_| value.is_some());
        Self { history: History { permanent: revocations, recent, added, closed }, value }
    }
}

impl<T> From<Revocable<T>> for Encoded<T> {
    fn from(Revocable { history, value }: Revocable<T>) -> Self {
        let History { permanent, recent, added, closed } = history;
        Self { revocations: permanent, recent, added, closed, value }
    }
}

impl<T> Default for Revocable<T> {
    fn default() -> Self {
        Self { history: History::default(), value: None }
    }
}

impl<T> Revocable<T> {
    /// Sets the value, unless there is one. A repeated grant must not outlast a revocation.
    pub(crate) fn add(&mut self, value: T, seen: &mut Seen) {
        if self.value.is_none() {
            (self.value, self.history.added) = (Some(value), seen.next());
        }
    }

    /// Removes the value, if there is one. If it can be set again, `id` must be unique in the cluster.
    pub(crate) fn revoke(&mut self, id: u64, seen: &mut Seen) {
        if self.value.take().is_none() {
            return;
        }
        match self.history.added.take().and_then(|_| seen.next()) {
            Some(dot) => self.history.recent.insert(dot),
            None => self.history.permanent.insert(id),
        };
    }

    /// Whether the entry says no more than its absence would.
    pub(crate) fn is_empty(&self) -> bool {
        self.value.is_none() && self.history == History::default()
    }
}

impl<T: Merge> Merge for Revocable<T> {
    fn merge(&mut self, other: &Self, sides: Sides<'_>) {
        let (own, their) = (&self.history, &other.history);
        let swapped = Sides { ours: sides.theirs, theirs: sides.ours };
        // Whether a side has a value without a dot, which no permanent revocation ends.
        let is_open = |it: &Self, against: &History| {
            it.value.is_some()
                && it.history.added.is_none()
                && it.history.permanent.is_superset(&against.permanent)
        };
        let was_open = is_open(self, their) || is_open(other, own);
        let ours = self.value.take().filter(|_| own.survives(their, sides));
        let theirs = other.value.as_ref().filter(|_| their.survives(own, swapped));
        let (value, added) = match (ours, theirs) {
            (Some(mut ours), Some(theirs)) if own.added == their.added => {
                ours.merge(theirs, sides);
                (Some(ours), own.added)
            }
            (Some(ours), theirs)
                if theirs.is_none_or(|it| (it.rank(), their.added) < (ours.rank(), own.added)) =>
            {
                (Some(ours), own.added)
            }
            (_, theirs) => (theirs.cloned(), theirs.and(their.added)),
        };
        let kept = |dot: &&Dot| their.recent.contains(*dot) || !sides.theirs.covers(**dot);
        let unseen = their.recent.iter().filter(|dot| !sides.ours.covers(**dot));
        self.history = History {
            permanent: &own.permanent | &their.permanent,
            recent: own.recent.iter().filter(kept).chain(unseen).copied().collect(),
            added,
            closed: own.closed || their.closed || was_open && (value.is_none() || added.is_some()),
        };
        self.value = value;
    }
}

impl<K: Ord + Clone, T: Merge> Merge for BTreeMap<K, Revocable<T>> {
    fn merge(&mut self, other: &Self, sides: Sides<'_>) {
        for key in other.keys() {
            self.entry(key.clone()).or_default();
        }
        let absent = Revocable::default();
        self.retain(|key, entry| {
            entry.merge(other.get(key).unwrap_or(&absent), sides);
            !entry.is_empty()
        });
    }
}
