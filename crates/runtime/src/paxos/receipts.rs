//! The receipts of serial writes, which outlast their IDs in a busy register.

use bytes::Bytes;
use meridian_register::KeyState;
use meridian_service::{Results, TransactionOutcome};
use meridian_types::{Hlc, RowKey, WriteId};
use meridian_wire::replica::encode_reply;

use super::DecidedWrite;
use crate::replica::Replica;

/// Stores a receipt for each client's ID among a key's decided writes.
pub(crate) fn store_receipts(replica: &Replica, key: &RowKey, decided: &[(WriteId, Hlc)]) {
    for &(id, stamp) in decided.iter().filter(|(id, _)| !id.is_internal()) {
        // A retry builds its reply from the timestamp.
        let results = Some(Results::Replies(Bytes::new()));
        let reply = encode_reply(TransactionOutcome { stamp, results, ..<_>::default() });
        replica.store_receipt((key, id), (None, &reply));
    }
}

/// The writes that an acceptor's `earlier` vote lists and its `later` vote has dropped.
///
/// They are decided even if neither vote is known to be: a proposer drops IDs only from a value
/// whose deltas it has found in the rows, and a write without deltas needs no decision to be true.
/// A vote that does not descend from the earlier one proves nothing.
pub(super) fn dropped_writes(earlier: &KeyState, later: &KeyState) -> Vec<(WriteId, Hlc)> {
    let length = earlier.lineage.length();
    let descends = length > 0 && later.lineage.at(length) == earlier.lineage.at(length);
    let both = DecidedWrite::in_state(earlier).zip(DecidedWrite::in_state(later));
    let Some((DecidedWrite { mut recent, .. }, later)) = both else { return Vec::new() };
    // A register drops its oldest IDs. A shared one shows descent further back than the lineage.
    let first_kept = recent.iter().position(|it| Some(it) == later.recent.first());
    recent.truncate(first_kept.unwrap_or(if descends { recent.len() } else { 0 }));
    recent
}

#[cfg(test)]
mod tests {
    use super::*;

    fn writes(numbers: &[u8]) -> Vec<(WriteId, Hlc)> {
        numbers.iter().map(|n| (WriteId::from_bytes([*n; 16]), Hlc((*n).into()))).collect()
    }

    fn after(state: &KeyState, round: u8, recent: &[u8]) -> KeyState {
        let write = DecidedWrite { recent: writes(recent), ..DecidedWrite::default() };
        state.written(WriteId::from_bytes([round; 16]), Some(write.to_bytes()))
    }

    #[test]
    fn only_a_descendant_of_a_vote_drops_its_writes() {
        let first = after(&KeyState::default(), 1, &[1, 2]);
        let second = after(&first, 2, &[1, 2, 3]);
        assert_eq!(dropped_writes(&first, &second), []);
        assert_eq!(dropped_writes(&second, &after(&second, 3, &[3, 4])), writes(&[1, 2]));
        assert_eq!(dropped_writes(&first, &after(&second, 3, &[4, 5])), writes(&[1, 2]));
        let distant = (10..30).fold(second.clone(), |state, round| after(&state, round, &[3, 4]));
        assert_eq!(dropped_writes(&second, &distant), writes(&[1, 2]));
        // Write 3 has lost.
        let rival = after(&after(&first, 4, &[2, 6]), 5, &[6, 7]);
        assert_eq!(dropped_writes(&second, &rival), []);
    }
}
