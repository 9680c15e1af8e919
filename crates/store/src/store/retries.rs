//! What a replica knows of earlier attempts of a write.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_crdt::{Delta, VnodeClock};
use meridian_types::{KeyspaceId, Millis, RowKey, TableDef, TableId, VnodeId, WriteId};

use super::Store;
use crate::error::StoreError;
use crate::mint::receipts::pages::{ReceiptPage, Selection};
use crate::mint::write_ids::{KnownWrite, SavedReply};

impl Store {
    fn recall_row(&self, row: &RowKey, id: WriteId, now: Millis) -> Option<KnownWrite> {
        let tables = &self.owners.tables;
        let token = tables.checked_token(tables.view().tables.get(&row.table)?, row).ok()?;
        self.owners.minter.recall((id, row.table, token), now)
    }

    /// The delta that an earlier attempt with this write ID wrote to a row, if it is remembered.
    #[must_use]
    pub fn earlier_delta(&self, row: &RowKey, id: WriteId, now: Millis) -> Option<Delta> {
        self.earlier_write(row, (id, None), now)
    }

    /// As [`Self::earlier_delta`]. With the write's value, it also finds an old or large one.
    #[doc(hidden)]
    #[must_use]
    pub fn earlier_write(
        &self,
        row: &RowKey,
        (id, value): (WriteId, Option<&Bytes>),
        now: Millis,
    ) -> Option<Delta> {
        self.owners.minter.delta_of(&self.recall_row(row, id, now)?, id, value)
    }

    /// As [`Self::earlier_write`], with the value's fingerprint in its place.
    #[doc(hidden)]
    #[must_use]
    pub fn earlier_stripped(
        &self,
        row: &RowKey,
        (id, fingerprint): (WriteId, Option<&Bytes>),
        now: Millis,
    ) -> Option<Delta> {
        // A client may have used the ID for another value.
        let stripped = self.recall_row(row, id, now)?.into_stripped();
        stripped.filter(|it| it.entry.value.as_ref() == fingerprint)
    }

    /// The delta that another attempt of the same write has stored here instead of `delta`.
    #[doc(hidden)]
    #[must_use]
    pub fn rival_delta(
        &self,
        row: &RowKey,
        delta: &Delta,
        id: WriteId,
        now: Millis,
    ) -> Option<Delta> {
        let known = self.earlier_write(row, (id, delta.entry.value.as_ref()), now);
        known.filter(|it| it.entry.dot != delta.entry.dot)
    }

    /// Whether this replica remembers a write to the key with this write ID.
    #[must_use]
    pub fn knows_write(&self, table: &TableDef, key: &[u8], id: WriteId, now: Millis) -> bool {
        self.recall_command((table.id, key, id), now).0.is_some()
    }

    /// Remembers an applied command by its table, first key and write ID.
    pub fn remember_command(
        &self,
        (table, key, id): (TableId, &[u8], WriteId),
        deltas: &[(RowKey, Delta)],
        reply: Option<SavedReply>,
        now: Millis,
    ) {
        let name = (id, table, self.owners.tables.token(key));
        self.owners.minter.write_ids().note_group(name, deltas, reply, now);
    }

    /// What is remembered of a command, and the time after which none like it has been forgotten.
    #[must_use]
    pub fn recall_command(
        &self,
        (table, key, id): (TableId, &[u8], WriteId),
        now: Millis,
    ) -> (Option<KnownWrite>, Millis) {
        let (minter, name) = (&self.owners.minter, (id, table, self.owners.tables.token(key)));
        (minter.recall(name, now), minter.write_ids().forgotten_until(id))
    }

    /// Stores the receipt of an applied command, before [`Self::remember_command`]. `reply` may be empty.
    ///
    /// # Errors
    /// The storage engine refuses the write.
    #[doc(hidden)]
    pub fn store_receipt(
        &self,
        (row, id): (&RowKey, WriteId),
        (delta, reply): (Option<&Delta>, &[u8]),
        now: Millis,
    ) -> Result<(), StoreError> {
        let vnodes = self.owners.tables.vnodes_with(row.keyspace, &[row.vnode])?;
        let mut vnode = self.owners.writer.lock_owned(&vnodes, row.vnode)?;
        let name = (id, row.table, self.owners.tables.token(&row.key));
        if reply.is_empty() && self.owners.minter.recall(name, now).is_some() {
            return Ok(());
        }
        vnode.receipt = self.owners.minter.receipt(name, (delta, reply), now);
        vnode.store_receipt()
    }

    /// The receipts of some vnodes after a position, which is empty for the first page.
    ///
    /// # Errors
    /// The keyspace is unknown, or the receipts cannot be read.
    #[doc(hidden)]
    pub fn receipt_page(
        &self,
        keyspace: KeyspaceId,
        vnodes: &[VnodeId],
        after: &[u8],
    ) -> Result<ReceiptPage, StoreError> {
        self.owners.tables.vnodes(keyspace)?;
        let wanted = Selection::new(&self.owners.tables, keyspace, vnodes);
        self.owners.minter.receipts().page(&wanted, after)
    }

    /// Stores the receipts of another replica's page. `pulled` has the clock up to which each vnode's
    /// rows have been pulled from that replica.
    ///
    /// # Errors
    /// The page is malformed, or the storage engine fails.
    #[doc(hidden)]
    pub fn adopt_receipts(
        &self,
        keyspace: KeyspaceId,
        pulled: &BTreeMap<VnodeId, VnodeClock>,
        receipts: &[u8],
    ) -> Result<(), StoreError> {
        self.owners.engine.check_open()?;
        self.owners.minter.receipts().adopt(&self.owners.tables, keyspace, pulled, receipts)
    }

    /// Records that this node may lack the receipts of writes up to a time.
    ///
    /// # Errors
    /// The storage engine refuses the write.
    #[doc(hidden)]
    pub fn note_lost_receipts(&self, until: Millis) -> Result<(), StoreError> {
        self.owners.engine.check_open()?;
        self.owners.minter.receipts().note_loss(until)
    }

    /// The time up to which receipts may be missing even in a vnode that serves quorum reads, or 0.
    /// A lookup that fails counts as a loss, so ask after it.
    #[doc(hidden)]
    #[must_use]
    pub fn receipts_lost_at(&self) -> Millis {
        self.owners.minter.receipts().lost_at()
    }

    /// About how many receipts were stored since the last rotation.
    #[doc(hidden)]
    #[must_use]
    pub fn recent_receipts(&self) -> u64 {
        self.owners.minter.receipts().recent()
    }

    /// Drops the receipts from before the previous call, or from before the start. Calls must not overlap.
    ///
    /// # Errors
    /// The storage engine cannot replace their tree.
    #[doc(hidden)]
    pub fn rotate_receipts(&self) -> Result<(), StoreError> {
        self.owners.engine.check_open()?;
        self.owners.minter.receipts().rotate()
    }
}
