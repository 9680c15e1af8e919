//! Which additions and revocations a copy of the directory has seen.
//!
//! An addition that a copy has seen, but does not hold, has ended. That makes its revocation
//! redundant, so the directory can forget it (ADR 0119).

use std::collections::{BTreeMap, BTreeSet};

use meridian_types::Millis;
use serde::{Deserialize, Serialize};

/// How many of the newest authors are listed even if none of their changes is left.
pub(crate) const KEPT_AUTHORS: usize = if cfg!(test) { 16 } else { 1_024 };

/// Identifies one addition or revocation: a counter that follows the clock, and its author.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Dot(u64, u64);

/// The source of one process's changes. It must not outlive the process's copy of the directory.
#[derive(Debug)]
pub struct Author {
    random: u32,
    /// Unix seconds of its first change in the upper half, so that ids sort by age.
    id: Option<u64>,
}

impl Author {
    /// An author that has changed nothing yet.
    #[must_use]
    pub const fn new(random: u64) -> Self {
        Self { random: (random >> 32) as u32, id: None }
    }
}

/// A version vector. An unlisted author below `horizon` counts as seen in full.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Seen {
    authors: BTreeMap<u64, u64>,
    horizon: u64,
    /// The author and time of the change that is being made.
    #[serde(skip)]
    editing: Option<(u64, Millis)>,
}

impl Seen {
    pub(crate) fn is_empty(&self) -> bool {
        self.authors.is_empty() && self.horizon == 0
    }

    pub(crate) fn covers(&self, Dot(counter, author): Dot) -> bool {
        self.authors.get(&author).map_or(author < self.horizon, |last| counter <= *last)
    }

    fn has_forgotten(&self, author: u64) -> bool {
        author < self.horizon && !self.authors.contains_key(&author)
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        let known = other.authors.iter().filter(|(author, _)| !self.has_forgotten(**author));
        for (&author, &last) in known.collect::<Vec<_>>() {
            let own = self.authors.entry(author).or_default();
            *own = last.max(*own);
        }
        self.authors.retain(|author, _| !other.has_forgotten(*author));
        self.horizon = self.horizon.max(other.horizon);
    }

    /// Attributes the following changes to `author`. An old author takes a new id long before
    /// another node could forget the present one.
    pub(crate) fn begin(&mut self, author: &mut Author, now: Millis) {
        let is_young =
            |id: &u64| *id >= self.horizon && self.authors.range(*id..).count() <= KEPT_AUTHORS / 2;
        let id = author.id.filter(is_young).unwrap_or_else(|| {
            // A slow clock must not yield an id that is already old.
            let newest = self.authors.keys().next_back().map_or(0, |id| *id).max(self.horizon);
            let seconds = (now.0 / 1_000).max((newest >> 32) + 1).min(u32::MAX.into());
            seconds << 32 | u64::from(author.random)
        });
        (author.id, self.editing) = (Some(id), Some((id, now)));
    }

    /// The dot of the next change, if it has an author.
    pub(crate) fn next(&mut self) -> Option<Dot> {
        let (author, now) = self.editing?;
        let last = self.authors.entry(author).or_default();
        *last = now.0.max(last.saturating_add(1));
        Some(Dot(*last, author))
    }

    /// Ends a change, and forgets the old authors that have no dot in `held`. The first author
    /// stays, to identify the exports of this cluster.
    pub(crate) fn end(&mut self, held: &[Dot]) {
        self.editing = None;
        let needed: BTreeSet<u64> = held.iter().map(|dot| dot.1).collect();
        let old = self.authors.keys().take(self.authors.len().saturating_sub(KEPT_AUTHORS)).skip(1);
        for author in old.filter(|it| !needed.contains(*it)).copied().collect::<Vec<_>>() {
            self.authors.remove(&author);
            self.horizon = self.horizon.max(author.saturating_add(1));
        }
    }

    /// Whether `later` is of the same cluster, and has seen all that this has. A cluster that was
    /// restored from the other's backup shares authors with it, but has changes of its own.
    fn precedes(&self, later: &Self) -> bool {
        self.authors.keys().any(|author| later.authors.contains_key(author))
            && self.authors.iter().all(|(&author, &last)| later.covers(Dot(last, author)))
    }

    /// Prepares the vector of an export for a merge into `own`. Returns `false` if `own` would take
    /// one of its dots for an ended addition, although it may never have seen that dot.
    pub(crate) fn import_into(&mut self, own: &Self, held: &[Dot]) -> bool {
        if !self.precedes(own) && held.iter().any(|dot| own.has_forgotten(dot.1)) {
            return false;
        }
        if !own.precedes(self) {
            // The export's horizon keeps out what has ended there, but says nothing about the
            // authors of this cluster.
            for &author in own.authors.keys().filter(|author| **author < self.horizon) {
                self.authors.entry(author).or_default();
            }
            // The horizon may have been all that covered a dot.
            for Dot(counter, author) in held {
                let last = self.authors.entry(*author).or_default();
                *last = (*last).max(*counter);
            }
        }
        true
    }
}
