//! The keys that a transaction may read or write, by which it conflicts with staged parts.

use bytes::Bytes;
use meridian_command::{Program, Transaction};
use meridian_coordinator::leadership::SlotHold;
use meridian_types::{Partitioner, TableId, Token};

use super::interpreters::Interpreters;

/// The keys that a transaction declares or watches.
pub(crate) fn keys_of(transaction: &Transaction) -> impl Iterator<Item = &Bytes> {
    let watched = transaction.watched.iter().map(|(key, _)| key);
    transaction.keys.iter().chain(watched)
}

pub(crate) struct Footprint {
    partitioner: Partitioner,
    pub(super) table: TableId,
    /// The distinct tokens of [`keys_of`], ascending.
    pub(crate) tokens: Vec<Token>,
    /// Whether it extends to all other keys in their slots.
    pub(crate) has_whole_slots: bool,
}

impl Footprint {
    pub(super) fn new(
        partitioner: Partitioner,
        (table, transaction): (TableId, &Transaction),
        interpreters: &Interpreters,
    ) -> Self {
        let mut tokens = Vec::from_iter(keys_of(transaction).map(|key| partitioner.token(key)));
        tokens.sort_unstable();
        tokens.dedup();
        let is_declared = |key: &Bytes| tokens.binary_search(&partitioner.token(key)).is_ok();
        let declares_all = match &transaction.program {
            Program::Keys(commands) => commands.iter().all(|it| it.uses_only(is_declared)),
            Program::List(command) => command.keys().all(is_declared),
            Program::Commands(commands) => interpreters.declares_all_keys(commands),
            Program::Merged(_)
            | Program::ReadItems(_)
            | Program::WriteItems { .. }
            | Program::Steps { .. }
            | Program::GetBounded(_)
            | Program::AddBounded { .. }
            | Program::GiveShare { .. }
            | Program::ReclaimShares(_) => true,
        };
        Self { partitioner, table, tokens, has_whole_slots: !declares_all }
    }

    pub(crate) fn conflicts_with(&self, hold: &SlotHold) -> bool {
        let meets = if self.has_whole_slots { SlotHold::is_in_slot } else { SlotHold::covers };
        self.tokens.iter().any(|token| meets(hold, self.partitioner, self.table, *token))
    }

    /// The slot of a token.
    pub(super) fn slot_of(&self, token: Token) -> u128 {
        SlotHold::slot_of(self.partitioner, token)
    }
}
