//! Decides how long a get waits for its replicas to agree before it fetches a row's history.
//!
//! On a busy key, one replica often summarises writes that are still on their way to another. Whole
//! rows would settle that, but moving them delays replication, so that more gets need them. The
//! same holds while a fold is on its way. One get at a time fetches a row, and its repair serves the others.

use std::collections::BTreeSet;

use bytes::Bytes;
use meridian_types::{Millis, TableId};
use parking_lot::Mutex;

use crate::load::Budget;

const FIRST_PAUSE_MS: u64 = 5;
const MAX_PAUSE_MS: u64 = 80;

/// A get waits about as long as it would take to fetch the rows, at this rate.
const FETCHED_BYTES_PER_MS: u64 = 64 << 10;

/// The rows whose history a get is fetching. The number of admitted requests bounds them.
#[derive(Default)]
pub(crate) struct HistoryFetches(Mutex<BTreeSet<(TableId, Bytes)>>);

/// The pauses of one get, and then its turn to fetch the row.
pub(super) struct CatchUp<'a> {
    fetches: &'a HistoryFetches,
    row: (TableId, &'a Bytes),
    waited_ms: u64,
    has_turn: bool,
}

impl<'a> CatchUp<'a> {
    pub(super) const fn new(fetches: &'a HistoryFetches, row: (TableId, &'a Bytes)) -> Self {
        Self { fetches, row, waited_ms: 0, has_turn: false }
    }

    /// When to ask for outlines again; `None` if it is time to fetch rows of this size.
    pub(super) fn next_try(
        &mut self,
        bytes: usize,
        budget: &Budget,
        now: Millis,
    ) -> Option<Millis> {
        let pause = (self.waited_ms + FIRST_PAUSE_MS).min(MAX_PAUSE_MS);
        self.waited_ms += pause;
        // Half of the request's time stays for the rows.
        let has_time = budget.spent_ms(now) + 2 * pause < budget.deadline().since(now);
        let fetch_ms = bytes as u64 / FETCHED_BYTES_PER_MS;
        let must_wait = self.waited_ms <= fetch_ms || fetch_ms > 0 && !self.take_turn();
        (has_time && must_wait).then(|| now.plus(pause))
    }

    fn take_turn(&mut self) -> bool {
        debug_assert!(!self.has_turn, "a get fetches a row once");
        self.has_turn = self.fetches.0.lock().insert((self.row.0, self.row.1.clone()));
        self.has_turn
    }
}

impl Drop for CatchUp<'_> {
    fn drop(&mut self) {
        if self.has_turn {
            self.fetches.0.lock().remove(&(self.row.0, self.row.1.clone()));
        }
    }
}
