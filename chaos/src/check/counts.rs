//! Nodes count what they show.
//!
//! Property (`docs/internals/collections.md`, *counting without a scan*): in the end the number of elements that a
//! node keeps of a key is that of the elements which it shows a reader.
//!
//! Excuses: none.

use super::{Invariant, Report, Violation};
use crate::history::{Final, Oracle};

const NAME: &str = "counts";

/// See the module.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts;

impl Invariant for Counts {
    fn name(&self) -> &'static str {
        NAME
    }

    fn finish(&mut self, oracle: &Oracle, end: &Final) -> Result<Report, Violation> {
        let wrong = oracle.shown().find(|(_, _, shown)| shown.rows.len() as u64 != shown.count);
        if let Some((key, node, shown)) = wrong {
            return Err(Violation {
                invariant: NAME,
                property: "a collection's cardinality matches its elements",
                key: Some(key),
                writes: Vec::new(),
                at: end.at,
                what: format!(
                    "{} reports a cardinality of {} but returns {} elements",
                    oracle.labels().node(node),
                    shown.count,
                    shown.rows.len()
                ),
            });
        }
        Ok(Report { checked: oracle.shown().count() as u64, ..Report::default() })
    }
}
