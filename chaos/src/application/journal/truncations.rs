//! The requests that empty tables. They remove every earlier write, whether or not they saw it.

use tokio::time::Instant;

use super::{Attempt, Entry, Fate, Timeline};

/// What a request truncates or drops.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::application) enum Emptied {
    Table(String),
    /// The numbered Redis databases.
    Databases,
    /// Perhaps any table, because the request could not be decoded.
    Unknown,
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Truncations {
    all: Vec<(Emptied, Attempt)>,
    bytes: usize,
}

impl Truncations {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn record(&mut self, emptied: Emptied, attempt: Attempt) {
        let name = if let Emptied::Table(name) = &emptied { name.capacity() } else { 0 };
        self.bytes += 2 * size_of::<(Emptied, Attempt)>() + name;
        self.all.push((emptied, attempt));
    }

    /// When a table last may have been emptied.
    pub(super) fn last(&self, table: &str) -> Option<Instant> {
        self.of(table).map(|(_, it)| it.ended).max()
    }

    fn of(&self, table: &str) -> impl Iterator<Item = &(Emptied, Attempt)> {
        self.all.iter().filter(move |(emptied, _)| match emptied {
            Emptied::Table(name) => name == table,
            Emptied::Databases => table.starts_with("redis.db"),
            Emptied::Unknown => true,
        })
    }

    /// Whether a truncation removed `write`, and `later` then went to the new table.
    pub(super) fn is_between(
        &self,
        table: &str,
        [write, later]: [&Entry; 2],
        timeline: &Timeline<'_>,
    ) -> bool {
        self.of(table).any(|(emptied, it)| {
            *emptied != Emptied::Unknown
                && it.fate == Fate::Acknowledged
                && write.attempt.ended <= it.began
                && it.ended <= later.attempt.began
                // A node that is cut off keeps writing to the old table.
                && (timeline.dc(it) == timeline.dc(later) || timeline.is_calm(it, &later.attempt))
        })
    }

    /// Whether a truncation may have run between two writes.
    pub(super) fn may_be_between(&self, table: &str, [write, later]: [&Entry; 2]) -> bool {
        self.may_be_within(table, write.attempt.began, later.attempt.ended)
    }

    /// Whether a truncation may have run between two times.
    pub(super) fn may_be_within(&self, table: &str, after: Instant, before: Instant) -> bool {
        self.of(table).any(|(_, it)| {
            it.fate != Fate::Failed
                && it.began <= before
                && (it.fate == Fate::Open || after <= it.ended)
        })
    }
}
