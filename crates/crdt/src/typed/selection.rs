//! Members of a set or a sorted set that a reader wants, by where they lie in its order.

use std::ops::Bound;

use bytes::Bytes;

use super::Element;

/// Selects members by position. Replicas with the same members return the same selection.
#[derive(Clone, Debug, PartialEq)]
pub struct Selection {
    /// The range to select from.
    pub span: Span,
    /// Whether to use descending order.
    pub reversed: bool,
    /// The number of members to skip.
    pub skip: u64,
    /// The maximum number of members to return, up to [`Self::MAX_COUNT`].
    pub count: u64,
}

/// A part of a set or a sorted set.
#[derive(Clone, Debug, PartialEq)]
pub enum Span {
    /// All members.
    All,
    /// Members with a score in this range.
    Scores(Bound<f64>, Bound<f64>),
    /// One member. The returned count is its rank.
    Member(Bytes),
    /// Random members.
    Random {
        /// The seed that determines the choice.
        seed: u64,
        /// Whether one may be selected more than once.
        repeats: bool,
    },
}

impl Selection {
    /// Most members of one selection: they travel in one answer.
    pub const MAX_COUNT: u64 = 1_000;
}

/// What a [`Selection`] found.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Selected {
    /// The members, in the order that was asked for.
    pub members: Vec<Element>,
    /// How many the span has.
    pub count: u64,
}
