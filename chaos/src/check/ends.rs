//! A typed key is gone after its deadline, and what is written after that is there.
//!
//! This is the visibility contract for the keys that the typed workload gives a TTL. It depends
//! only on requests and replies.

use super::{Invariant, Report, Violation, elements};
use crate::history::{Final, Key, Oracle};

const NAME: &str = "ends";

/// See the module.
#[derive(Clone, Copy, Debug, Default)]
pub struct Ends;

impl Invariant for Ends {
    fn name(&self) -> &'static str {
        NAME
    }

    fn finish(&mut self, oracle: &Oracle, end: &Final) -> Result<Report, Violation> {
        elements::check(NAME, (oracle, end), Key::may_end)
    }
}
