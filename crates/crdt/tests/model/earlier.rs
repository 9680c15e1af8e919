//! What replicas had some steps ago, for the check that verification rests on: whatever happens,
//! no version of a sound replica speaks against an earlier one of another.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use meridian_crdt::{ConflictPolicy, Liveness, Row, RowVersion, VnodeClock};
use meridian_types::Millis;

/// Steps after which what a replica had is looked at anew. Each has its own turn, so that all
/// distances occur.
const TURN: usize = 7;

/// A sound replica of this moment: its number, clock and rows.
pub(crate) type Sound<'a> = (usize, &'a VnodeClock, &'a [Row]);

#[derive(Default)]
pub(crate) struct Earlier {
    versions: BTreeMap<usize, Vec<RowVersion>>,
    steps: usize,
}

/// One speaks against the other, and nothing was lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Contradiction {
    earlier: usize,
    later: usize,
    key: usize,
}

impl fmt::Display for Contradiction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:?}")
    }
}

/// The rules of a siblings table whose values never expire.
pub(crate) fn lasting() -> Liveness {
    Liveness::of(ConflictPolicy::Siblings, b"", Millis(0))
}

impl Earlier {
    /// Compares everybody with what the others had, then and now.
    pub(crate) fn check<'a>(
        &mut self,
        sound: impl Iterator<Item = Sound<'a>>,
        liveness: &Liveness,
    ) -> Result<(), Contradiction> {
        let now: BTreeMap<usize, Vec<RowVersion>> = sound
            .map(|(index, clock, rows)| {
                let clock = Arc::new(clock.clone());
                let version = |row: &Row| RowVersion { row: row.clone(), clock: clock.clone() };
                (index, rows.iter().map(version).collect())
            })
            .collect();
        for (&later, rows) in &now {
            for (&earlier, before) in self.versions.iter().chain(&now) {
                for (key, (row, before)) in rows.iter().zip(before).enumerate() {
                    if liveness.contradictions(row, before).is_some_and(|dots| !dots.is_empty()) {
                        return Err(Contradiction { earlier, later, key });
                    }
                }
            }
        }
        self.steps += 1;
        for (index, rows) in now {
            if (self.steps + 2 * index).is_multiple_of(TURN) || !self.versions.contains_key(&index)
            {
                self.versions.insert(index, rows);
            }
        }
        Ok(())
    }
}
