//! Measures the merge operands that lie on top of each other in a memtable.

use crate::key::ValueKind;

/// What an operand costs a merge beyond its bytes.
const OPERAND_OVERHEAD: u32 = 256;

/// A version of a key, with the operands between it and the value below them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Chain {
    /// Their number, which wraps around.
    pub(super) operands: u16,
    /// How many bytes larger than they the value is. It is 0 if the value is in another source.
    pub(super) room: u32,
}

impl Chain {
    /// The chain of a new version. Only an operand asks for the chain `below` it.
    pub(super) fn of(kind: ValueKind, bytes: usize, below: impl FnOnce() -> Self) -> Self {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        if kind != ValueKind::Merge {
            return Self { operands: 0, room: bytes };
        }
        let Self { operands, room } = below();
        let room = room.saturating_sub(bytes).saturating_sub(OPERAND_OVERHEAD);
        Self { operands: operands.wrapping_add(1), room }
    }

    /// Whether its writer, who checks `every` so many operands, should collapse it. That copies the
    /// value, so it waits until the operands are as large as the value.
    pub(crate) fn is_due(self, every: u32) -> bool {
        let operands = u32::from(self.operands);
        operands > 0 && operands.is_multiple_of(every) && self.room == 0
    }
}
