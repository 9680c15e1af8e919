//! What a writer had seen.

use crate::{Covers, Dot, DotSet, VnodeClock};

/// A causal context: the dots whose effects its holder has seen.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Context {
    pub(crate) seen: DotSet,
    /// See [`Self::prerequisite`]. It is boxed because nearly no context has one.
    pub(crate) prerequisite: Option<Box<Dot>>,
}

impl Context {
    /// Whether nothing was seen.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.seen.is_empty()
    }

    /// Whether `dot` was seen.
    #[must_use]
    pub fn contains(&self, dot: Dot) -> bool {
        self.seen.contains(dot)
    }

    /// Adds one dot.
    pub fn insert(&mut self, dot: Dot) {
        self.seen.insert(dot);
    }

    /// Adds everything of `other`.
    pub fn union_with(&mut self, other: &Self) {
        self.seen.union_with(&other.seen);
    }

    /// Keeps only the dots that `other` has too.
    pub fn intersect_with(&mut self, other: &Self) {
        self.seen = other.seen.intersection(&self.seen);
    }

    /// What is left to remember for a replica with this clock: everything that its contiguous base
    /// does not cover (rule 5).
    #[must_use]
    pub fn stripped(&self, clock: &VnodeClock) -> Self {
        self.seen.above_base_of(&clock.seen).into()
    }

    /// The write that replaces what this context's holder has seen besides its dots. A replica must
    /// have it before it applies a write with this context. The contexts in a row have none.
    #[doc(hidden)]
    #[must_use]
    pub fn prerequisite(&self) -> Option<Dot> {
        self.prerequisite.as_deref().copied()
    }

    /// Sets the [prerequisite](Self::prerequisite).
    #[doc(hidden)]
    #[must_use]
    pub fn after(self, prerequisite: Option<Dot>) -> Self {
        Self { prerequisite: prerequisite.map(Box::new), ..self }
    }

    /// The dots, by actor.
    #[must_use]
    pub fn dots(&self) -> &DotSet {
        &self.seen
    }
}

impl From<DotSet> for Context {
    fn from(seen: DotSet) -> Self {
        Self { seen, prerequisite: None }
    }
}

impl FromIterator<Dot> for Context {
    fn from_iter<I: IntoIterator<Item = Dot>>(dots: I) -> Self {
        DotSet::from_iter(dots).into()
    }
}

impl Covers for Context {
    fn covers(&self, dot: Dot) -> bool {
        self.contains(dot)
    }
}
