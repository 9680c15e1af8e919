//! The total of a run at one increment, which a replica saves before the run merges that increment.
//!
//! A clear or an `EXPIRE` that arrives later may have observed the run exactly up to there. The
//! checkpoint then becomes the [`Boundary`] that splits the merged step.

use bytes::Bytes;
use meridian_types::Hlc;
use meridian_types::varint::DecodeError;

use super::expiry::observed_by_rules;
use super::{Boundary, Cell, Head, cell, is_tombstone};
use crate::{Dot, DotSet, Entry};

/// The total of a run between two of its increments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    /// The run's first increment, which identifies it.
    pub run: Dot,
    /// The last increment in the total.
    pub last: Dot,
    /// The increment after it. A write that has seen this one has no use for the checkpoint.
    pub next: Dot,
    total: Cell,
}

impl Checkpoint {
    /// The checkpoint that an increment pushes out of its run's exact steps, if it does.
    #[must_use]
    pub fn of(entry: &Entry) -> Option<Self> {
        if !cell::is_current(entry) || is_tombstone(entry) {
            return None;
        }
        let (run, next, total) = Cell::of([entry]).ok()?.into_checkpoint(entry.dot)?;
        Self::new(run, next, total)
    }

    fn new(run: Dot, next: u64, total: Cell) -> Option<Self> {
        let last = total.counting_dots().next()?;
        Some(Self { run, last, next: Dot::new(run.actor, next), total })
    }

    /// The total, encoded as a cell.
    #[must_use]
    pub fn total_to_bytes(&self) -> Bytes {
        self.total.to_bytes((Hlc::ZERO, self.run))
    }

    /// Reads a checkpoint from its run, the counter of the next increment and the encoded total.
    ///
    /// # Errors
    /// Bytes that no total encodes to.
    pub fn from_bytes(run: Dot, next: u64, total: &Bytes) -> Result<Self, DecodeError> {
        Self::new(run, next, Cell::from_bytes(total, (Hlc::ZERO, run))?)
            .ok_or(DecodeError::Invalid { at: 0, what: "checkpoint of a counter" })
    }

    /// The boundary at this checkpoint.
    #[must_use]
    pub fn into_boundary(self) -> Boundary {
        Boundary(self.total)
    }
}

/// The sets of writes that the entries of a head row clear or give a deadline.
///
/// # Errors
/// A value that no head encodes to.
pub fn observed_by(head: &[Entry]) -> Result<Vec<DotSet>, DecodeError> {
    let mut sets = observed_by_rules(head)?;
    sets.push(Head::of(head)?.cleared);
    sets.retain(|set| !set.is_empty());
    Ok(sets)
}
