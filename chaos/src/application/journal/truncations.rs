//! The requests that empty tables. They remove every earlier write, whether or not they saw it.

use tokio::time::Instant;

use super::{Attempt, Entry, Fate, Journal, Timeline};

/// What a request truncates or drops.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::application) enum Emptied {
    Table(String),
    /// The numbered Redis databases.
    Databases,
    /// Perhaps any table, because the request could not be decoded.
    Unknown,
}

impl Journal {
    pub(in crate::application) fn truncated(&mut self, emptied: Emptied, attempt: Attempt) {
        if !self.is_full() {
            let name = if let Emptied::Table(name) = &emptied { name.capacity() } else { 0 };
            self.bytes += 2 * size_of::<(Emptied, Attempt)>() + name;
            self.truncations.push((emptied, attempt));
        }
    }

    /// When a table last may have been emptied, which loses the records of its conflicts too.
    pub(crate) fn last_truncation(&self, table: &str) -> Option<Instant> {
        self.truncations_of(table).map(|(_, it)| it.ended).max()
    }

    fn truncations_of(&self, table: &str) -> impl Iterator<Item = &(Emptied, Attempt)> {
        self.truncations.iter().filter(move |(emptied, _)| match emptied {
            Emptied::Table(name) => name == table,
            Emptied::Databases => table.starts_with("redis.db"),
            Emptied::Unknown => true,
        })
    }

    /// Whether a truncation removed `write`, and `later` then went to the new table.
    pub(super) fn is_truncated_between(
        &self,
        table: &str,
        [write, later]: [&Entry; 2],
        timeline: &Timeline<'_>,
    ) -> bool {
        self.truncations_of(table).any(|(emptied, it)| {
            *emptied != Emptied::Unknown
                && it.fate == Fate::Acknowledged
                && write.attempt.ended <= it.began
                && it.ended <= later.attempt.began
                // A node that is cut off keeps writing to the old table.
                && (timeline.dc(it) == timeline.dc(later) || timeline.is_calm(it, &later.attempt))
        })
    }

    /// Whether a truncation may have run between two writes.
    pub(super) fn may_be_truncated_between(
        &self,
        table: &str,
        [write, later]: [&Entry; 2],
    ) -> bool {
        self.truncations_of(table).any(|(_, it)| {
            it.fate != Fate::Failed
                && it.began <= later.attempt.ended
                && (it.fate == Fate::Open || write.attempt.began <= it.ended)
        })
    }
}
