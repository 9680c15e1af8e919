//! What a request does to a key, an item or a field.

use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64;

use crate::application::grants::Row;
use crate::application::shown;

/// An effect and its place, which is `None` if that may be any key. A field counts as an item.
pub(in crate::application) type Note = (Option<Row>, Effect);

/// See the module.
#[derive(Clone, Debug)]
pub(in crate::application) enum Effect {
    /// Of two concurrent ones, only one stays.
    Assign {
        text: String,
        /// `None` if the value is not known.
        hash: Option<u64>,
        ttl: Option<Duration>,
        /// Whether it applies only if there is a value already.
        needs_value: bool,
    },
    Remove(Removal),
    /// A change that merges with concurrent ones, such as an increment.
    Update {
        text: String,
        hash: u64,
        /// Whether it adds something that outlives a delete which has not seen it.
        adds: bool,
        again: Again,
    },
    /// Sets the TTL, or removes it.
    Expire(Option<Duration>),
    /// A condition that the search for double grants compares.
    Grant,
    /// A condition that it cannot compare, such as that of a pop.
    Decide,
    /// It may assign and decide, as a script does.
    Unknown,
}

/// Whether a delete wrote a tombstone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::application) enum Removal {
    Written,
    /// It found nothing, and so wrote nothing.
    Missed,
    /// It is one of those two, as a Redis `DEL` is until its reply tells.
    IfFound,
    /// It removes some of a partition's items.
    Range,
}

/// What a second run of a request does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::application) enum Again {
    Nothing,
    Unknown,
    Applies,
}

impl Effect {
    /// A put, or a delete if there is no value.
    pub(in crate::application) fn put(value: Option<&[u8]>, ttl: Option<Duration>) -> Self {
        let assign = |value| Self::assign(value, Some(xxh3_64(value)), ttl);
        value.map_or(Self::Remove(Removal::Written), assign)
    }

    /// The assignment of a score, which is the same however its number is spelled.
    pub(in crate::application) fn score(text: &[u8]) -> Self {
        let score = std::str::from_utf8(text).ok().and_then(|it| it.parse::<f64>().ok());
        // The sum turns -0 into 0.
        let score = score.map(|it| (it + 0.0).to_string());
        Self::put(Some(score.as_ref().map_or(text, String::as_bytes)), None)
    }

    /// An assignment of which only a description is known.
    pub(in crate::application) fn rewrite(description: &[u8], ttl: Option<Duration>) -> Self {
        Self::assign(description, None, ttl)
    }

    fn assign(text: &[u8], hash: Option<u64>, ttl: Option<Duration>) -> Self {
        Self::Assign { text: shown(text), hash, ttl, needs_value: false }
    }

    /// An increment or a new element. Equal requests must have equal descriptions.
    pub(in crate::application) fn addition(description: &[u8], again: Again) -> Self {
        Self::Update { text: shown(description), hash: xxh3_64(description), adds: true, again }
    }

    /// Any other update, such as a pop.
    pub(in crate::application) fn step(description: &[u8], again: Again) -> Self {
        Self::Update { text: shown(description), hash: xxh3_64(description), adds: false, again }
    }

    /// Notes that an assignment applies only if there is a value already.
    pub(in crate::application) fn require_value(&mut self) {
        if let Self::Assign { needs_value, .. } = self {
            *needs_value = true;
        }
    }

    /// Notes that a second run does no more than `most`.
    pub(in crate::application) fn limit_again(&mut self, most: Again) {
        if let Self::Update { again, .. } = self {
            *again = most.min(*again);
        }
    }

    pub(in crate::application) fn is_update(&self) -> bool {
        matches!(self, Self::Update { .. })
    }

    /// The value or the request, as a finding shows it.
    pub(super) fn text(&self) -> Option<&String> {
        match self {
            Self::Assign { text, .. } | Self::Update { text, .. } => Some(text),
            _ => None,
        }
    }
}
