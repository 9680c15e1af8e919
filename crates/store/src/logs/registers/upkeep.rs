//! Marks of tables, and the removal of registers that are no longer needed.

use std::ops::Bound;
use std::sync::atomic::Ordering;

use meridian_types::TableId;
use meridian_types::varint::{DecodeError, Reader};

use super::{FLOOR, KeptVotes, RegisterError, Registers, TABLE, VOTES, VnodeRegisters, stripe};

impl Registers {
    /// The marks of all tables that have one.
    ///
    /// # Errors
    /// The database cannot be read.
    pub fn table_marks(&self) -> Result<Vec<(TableId, u8)>, RegisterError> {
        let mut marks = Vec::new();
        self.tree.visit(Bound::Included(&[TABLE]), &mut |name, mark| {
            let (&[TABLE, a, b, c, d], &[mark]) = (name, mark) else { return false };
            marks.push((TableId(u32::from_be_bytes([a, b, c, d])), mark));
            true
        })?;
        Ok(marks)
    }

    /// Raises a table's mark durably. A lower mark changes nothing.
    ///
    /// # Errors
    /// As [`Self::answer`].
    pub fn mark_table(&self, table: TableId, mark: u8) -> Result<(), RegisterError> {
        let name = [&[TABLE][..], &table.0.to_be_bytes()].concat();
        self.change(&name, |stored| {
            let is_higher = stored.is_none_or(|stored| stored.first() < Some(&mark));
            Ok((is_higher.then(|| vec![mark]), ()))
        })
    }

    /// A ballot counter that is at least as high as every promise in a removed register.
    #[must_use]
    pub fn floor(&self) -> u64 {
        self.floor.load(Ordering::Acquire)
    }

    /// Raises the floor durably, and then removes those registers that still have these votes.
    ///
    /// # Errors
    /// As [`Self::answer`]; some registers may be removed.
    pub fn remove(
        &self,
        of: VnodeRegisters,
        registers: &[KeptVotes],
        floor: u64,
    ) -> Result<(), RegisterError> {
        self.change(&[FLOOR], |stored| {
            let is_higher = read_floor(stored.as_deref())? < floor;
            Ok((is_higher.then(|| floor.to_be_bytes().to_vec()), ()))
        })?;
        self.floor.fetch_max(floor, Ordering::AcqRel);
        for KeptVotes { table, key, votes } in registers {
            let name = [&of.name(VOTES, self.splits)[..], &table.0.to_be_bytes(), key].concat();
            let _record = stripe(&self.records, &name).lock();
            self.check_current()?;
            if self.tree.get(&name)?.as_ref() == Some(votes) {
                self.tree.remove(&name)?;
            }
        }
        Ok(self.flush()?)
    }
}

pub(super) fn read_floor(stored: Option<&[u8]>) -> Result<u64, DecodeError> {
    stored.map_or(Ok(0), |bytes| Reader::new(bytes).fixed_u64("ballot floor"))
}
