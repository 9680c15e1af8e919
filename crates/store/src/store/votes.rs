//! What a replica stores to order commands: its votes and their dots.

use std::ops::Bound;

use bytes::Bytes;
use meridian_crdt::Dot;
use meridian_lsm::{Commit, WriteBatch};
use meridian_types::{Epoch, KeyspaceId, VnodeId};

use super::Store;
use crate::error::StoreError;
use crate::format::records::{self, VOTES};

impl Store {
    /// The vote record of every vnode that has one. A split copies a record to each child.
    /// It must not run concurrently with [`Self::put_vote_record`].
    ///
    /// # Errors
    /// A record cannot be read.
    pub fn vote_records(&self) -> Result<Vec<(KeyspaceId, VnodeId, Bytes)>, StoreError> {
        let (first, end) = (Bytes::from_static(&VOTES.0), Bytes::from_static(&VOTES.1));
        let (engine, range) = (&self.owners.engine, (Bound::Included(first), Bound::Excluded(end)));
        let read = |(key, record): (Bytes, Bytes)| {
            let place =
                records::read_vote_key(&key).map_err(|it| StoreError::record("vote", &it))?;
            Ok((place.0, place.1, record))
        };
        engine.records().scan(range, &engine.snapshot()).map(|stored| read(stored?)).collect()
    }

    /// Replaces a vnode's vote record, through the same WAL as its rows.
    ///
    /// # Errors
    /// The vnode refuses `epoch`, or the storage engine refuses the write.
    pub fn put_vote_record(
        &self,
        (keyspace, id): (KeyspaceId, VnodeId),
        epoch: Option<Epoch>,
        record: &[u8],
    ) -> Result<Commit, StoreError> {
        let vnodes = self.owners.tables.vnodes_with(keyspace, &[id])?;
        let (mut vnode, mut batch) =
            (self.owners.writer.lock_in_epoch(&vnodes, id, epoch)?, WriteBatch::new());
        batch.put(self.owners.engine.records(), records::vote_key(keyspace, id), record);
        vnode.write(batch).map(|()| vnode.commit())
    }

    /// Ends the hold on a proposed dot of a vnode that has moved away, without counting it as seen.
    pub fn abandon_dot(&self, (keyspace, id): (KeyspaceId, VnodeId), dot: Dot) {
        if let Ok(vnodes) = self.owners.tables.vnodes_with(keyspace, &[id]) {
            let mut vnode = vnodes.lock(id);
            vnode.minted = vnode.minted.max(dot.counter);
        }
        self.owners.minter.release((keyspace, id), dot);
    }
}
