//! The receipts of serial writes, which outlast their IDs in a busy register.
//!
//! INVARIANT: an acceptor has the receipts of all but the last [`ROUND_REQUESTS`] IDs that its vote
//! lists. A register drops only such IDs of a decided value, so a majority has their receipts.

use bytes::Bytes;
use meridian_register::{KeyState, Vote};
use meridian_service::{Results, TransactionOutcome};
use meridian_types::{Hlc, RowKey, WriteId};
use meridian_wire::replica::encode_reply;

use super::DecidedWrite;
use crate::replica::Replica;

/// The most requests in one round.
pub(crate) const ROUND_REQUESTS: usize = 64;

/// Stores a receipt for each client's ID among a key's decided writes.
pub(crate) fn store_receipts(replica: &Replica, key: &RowKey, decided: &[(WriteId, Hlc)]) {
    for &(id, stamp) in decided.iter().filter(|(id, _)| !id.is_internal()) {
        // A retry builds its reply from the timestamp.
        let results = Some(Results::Replies(Bytes::new()));
        let reply = encode_reply(TransactionOutcome { stamp, results, ..<_>::default() });
        replica.store_receipt((key, id), (None, &reply));
    }
}

/// The writes whose receipts an acceptor must store when it replaces its `earlier` vote.
pub(super) fn due_receipts(
    earlier: Option<&Vote<KeyState>>,
    later: &Vote<KeyState>,
) -> Vec<(WriteId, Hlc)> {
    let mut due = older_writes(&later.value);
    let Some(earlier) = earlier else { return due };
    let before = older_writes(&earlier.value);
    let shared = due.iter().position(|it| Some(it) == before.last()).map_or(0, |at| at + 1);
    due.drain(..shared);
    // A vote of another epoch may be a copy, which came without receipts.
    if earlier.ballot.epoch == later.ballot.epoch { due } else { [before, due].concat() }
}

/// The listed writes that are too far back to belong to the last round.
///
/// They are decided even if this value is not: a proposer builds only on a value whose deltas it
/// has found in the rows, and a write without deltas needs no decision to be true.
fn older_writes(state: &KeyState) -> Vec<(WriteId, Hlc)> {
    let mut recent = DecidedWrite::in_state(state).unwrap_or_default().recent;
    recent.truncate(recent.len().saturating_sub(ROUND_REQUESTS));
    recent
}
