//! Decides how long a get waits for its replicas to agree before it fetches a row's history.
//!
//! On a busy key, one replica often summarises writes that are still on their way to another. Whole
//! rows would settle that, but moving them delays replication, so that more gets need them.

use meridian_types::Millis;

use crate::load::Budget;

const FIRST_PAUSE_MS: u64 = 5;

/// A get waits about as long as it would take to fetch the rows, at this rate.
const FETCHED_BYTES_PER_MS: u64 = 64 << 10;

/// The pauses of one get.
#[derive(Default)]
pub(super) struct CatchUp {
    waited_ms: u64,
}

impl CatchUp {
    /// When to ask for outlines again; `None` if it is time to fetch rows of this size.
    pub(super) fn next_try(
        &mut self,
        bytes: usize,
        budget: &Budget,
        now: Millis,
    ) -> Option<Millis> {
        let pause = self.waited_ms + FIRST_PAUSE_MS;
        self.waited_ms += pause;
        // Half of the request's time stays for the rows.
        let has_time = budget.spent_ms(now) + 2 * pause < budget.deadline().since(now);
        let is_cheaper = self.waited_ms <= bytes as u64 / FETCHED_BYTES_PER_MS;
        (has_time && is_cheaper).then(|| now.plus(pause))
    }
}
