//! What readers merge of an item, from its row or its [outline](crate::summary).

use bytes::Bytes;
use meridian_types::{ConflictPolicy, Millis};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::{encoded_dots, values};
use crate::{DotSet, Entry, Row};

/// Identifies the merged value of an item by the version of the function and by what range
/// tombstones hide. They are in another row, whose changes do not discard the item's summary.
#[must_use]
pub fn merge_id(function: u64, hidden: &DotSet) -> u64 {
    xxh3_64_with_seed(&hidden.to_bytes(), function)
}

/// The [values] of an item, of which the first may stand for many.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct MergeInputs {
    /// As [`Row::merge_inputs`].
    pub values: Vec<Entry>,
    /// The encoded dots of all the values that they stand for.
    pub dots: Bytes,
}

impl MergeInputs {
    /// `None` for an outline that has no merged value with this [`merge_id`] at `now`.
    #[must_use]
    pub fn of(
        policy: ConflictPolicy,
        row: &Row,
        (id, hidden): (Option<u64>, &DotSet),
        now: Millis,
    ) -> Option<Self> {
        let Some(summary) = row.summary() else {
            let values = values(policy, row, hidden, now);
            return Some(Self {
                dots: encoded_dots(DotSet::default(), values.iter()).into(),
                values,
            });
        };
        let (mut values, mut dots) = (row.merge_inputs(id?, now)?, summary.merged_dots()?.clone());
        let mut new = values.split_off(1);
        new.retain(|it| !hidden.contains(it.dot));
        if !new.is_empty() {
            dots = encoded_dots(DotSet::from_bytes(&dots).ok()?, new.iter()).into();
        }
        values.append(&mut new);
        Some(Self { values, dots })
    }

    /// The item's [version](super::version).
    #[must_use]
    pub fn version(&self) -> u64 {
        xxh3_64(&self.dots)
    }
}
