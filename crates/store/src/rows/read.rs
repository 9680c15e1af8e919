//! Point reads: a row together with the vnode clock of the same instant.

use meridian_crdt::RowVersion;
use meridian_lsm::Commit;
use meridian_types::RowKey;

use crate::error::StoreError;
use crate::recovery::orphans;
use crate::store::Store;

/// What a read found.
#[derive(Clone, Debug)]
pub struct Read {
    /// The row, and the clock that it was read under.
    pub version: RowVersion,
    /// Settled when everything that the version shows is: the last write of the row's vnode, for an
    /// answer says by its clock what it has seen of other rows, too. What a start found is durable.
    pub commit: Commit,
}

impl Store {
    /// The row, and the clock that it was read under: both of one moment (rule 6). What the clock
    /// does not prove is left out (rule 10).
    ///
    /// # Errors
    /// A row that cannot be read is an error and never a missing row.
    pub fn read(&self, row: &RowKey) -> Result<RowVersion, StoreError> {
        Ok(self.read_with_commit(row)?.version)
    }

    /// As [`Self::read`], and what settles all that it shows. Whoever answers for more than this
    /// replica waits for that: a crash can undo an unsettled write, and a later quorum read would
    /// then return an older value.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn read_with_commit(&self, row: &RowKey) -> Result<Read, StoreError> {
        let place = self.inner.locate(row)?;
        let (clock, snapshot, commit, may_have_loose, is_sampled) = {
            let mut vnode = place.table.vnodes.lock(place.vnode);
            let (may_have_loose, is_sampled) = (vnode.may_have_loose(), vnode.load.read());
            let snapshot = self.inner.db.snapshot();
            (vnode.clock().clone(), snapshot, vnode.commit(), may_have_loose, is_sampled)
        };
        let mut row = place.table.row_at(&place.key, &snapshot)?;
        if is_sampled {
            place.table.vnodes.lock(place.vnode).load.sampled_read(&row);
            self.inner.note_key(&place);
        }
        if may_have_loose {
            row = orphans::proven(row, &clock);
        }
        Ok(Read { version: RowVersion { row, clock }, commit: self.inner.for_readers(commit) })
    }
}
