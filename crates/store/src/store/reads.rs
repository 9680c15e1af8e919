//! Reads of rows and clocks, session waits and watches.

use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::summary::Summary;
use meridian_crdt::{Context, RowVersion, VnodeClock};
use meridian_lsm::Commit;
use meridian_types::{
    KeyspaceId, Millis, Mutation, RingPosition, RowKey, TableDef, TableId, VnodeId, broken,
};

use super::Store;
use crate::error::StoreError;
use crate::format::records::DISCARDED;
use crate::rows::read::{KeyPage, Read, StorePage};
use crate::vnode::feed::{ChangedVnodes, Interest, Subscription};
use crate::vnode::session_waiters::Awaited;
use crate::watch::changes::{Changes, ChangesSince, Listing};
use crate::watch::history::CollectedKeys;
use crate::watch::retention::Retention;

impl Store {
    /// As [`Self::read_with_commit`], but returns the row's outline if its summary `suffices`.
    ///
    /// # Errors
    /// As [`Self::read`].
    #[doc(hidden)]
    pub fn read_outline(
        &self,
        row: &RowKey,
        suffices: &dyn Fn(&Summary) -> bool,
    ) -> Result<Read, StoreError> {
        self.reader().read_or_outline(row, Some(suffices))
    }

    /// Keeps a summary of a row. Returns false if the row has had more than additions since.
    ///
    /// # Errors
    /// The row cannot be read, or the store takes no writes.
    #[doc(hidden)]
    pub fn store_summary(&self, row: &RowKey, summary: Summary) -> Result<bool, StoreError> {
        self.local_writes().store_summary(row, summary)
    }

    /// As [`crate::SlotTransaction::watch`], for a row of any table.
    ///
    /// # Errors
    /// The row's table or vnode is unknown.
    pub fn key_version(&self, row: &RowKey, now: Millis) -> Result<u128, StoreError> {
        let place = self.owners.tables.locate(row)?;
        let mut vnode = self.owners.writer.lock_owned(&place.table.vnodes, place.vnode)?;
        Ok(self.owners.minter.key_version(&mut vnode, &place.table.def, place.token, now))
    }

    /// The vnodes whose clock, replica state or fence has changed after a position.
    ///
    /// # Errors
    /// There is no such keyspace.
    pub fn changed_vnodes(
        &self,
        keyspace: KeyspaceId,
        since: Option<u64>,
    ) -> Result<ChangedVnodes, StoreError> {
        Ok(self.owners.tables.vnodes(keyspace)?.feed.changes(since, None))
    }

    /// Starts to follow some changes of a keyspace.
    ///
    /// # Errors
    /// There is no such keyspace.
    pub fn subscribe(
        &self,
        keyspace: KeyspaceId,
        interest: &Interest<'_>,
    ) -> Result<Subscription, StoreError> {
        let only = match *interest {
            Interest::Key { key, .. } => Some(self.vnode_of(key)),
            Interest::Vnode(vnode) => Some(vnode),
            Interest::Keyspace | Interest::Prefix { .. } => None,
        };
        let feed = Arc::clone(&self.owners.tables.vnodes(keyspace)?.feed);
        Ok(Subscription::new(feed, interest, only))
    }

    /// Whether a vnode has every write that a session has seen.
    #[must_use]
    pub fn has_seen(&self, keyspace: KeyspaceId, vnode: VnodeId, seen: &Context) -> bool {
        broken(Mutation::IgnoreSession) || self.clock(keyspace, vnode).has_all(seen)
    }

    /// Calls `tell` once when [`Self::has_seen`] has come to hold, unless it does already. `tell`
    /// must be quick and must not use the store: it runs under the vnode's lock.
    ///
    /// A vnode that this replica's ring does not have is never waited for: it counts as full.
    #[must_use]
    pub fn when_seen(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        seen: &Context,
        tell: Box<dyn FnOnce() + Send>,
    ) -> Awaited {
        let Some(vnodes) = self.owners.tables.vnodes_of(keyspace, vnode) else {
            return Awaited::Full;
        };
        let mut state = vnodes.lock(vnode);
        if state.clock().has_all(seen) || broken(Mutation::IgnoreSession) {
            return Awaited::IsThere;
        }
        self.owners.waiting.wait(state.waiters(), seen, tell)
    }

    /// Cancels a wait of [`Self::when_seen`], unless it has ended.
    pub fn stop_waiting(&self, keyspace: KeyspaceId, vnode: VnodeId, number: u64) {
        if let Some(vnodes) = self.owners.tables.vnodes_of(keyspace, vnode) {
            vnodes.lock(vnode).waiters().remove(number);
        }
    }

    /// How many readers wait.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.owners.waiting.count()
    }

    /// The clock of a vnode; empty where nothing was ever applied.
    #[must_use]
    pub fn clock(&self, keyspace: KeyspaceId, vnode: VnodeId) -> Arc<VnodeClock> {
        self.owners.tables.clock(keyspace, vnode)
    }

    /// Lists a page of the keys that changed since a clock. It may list unchanged keys too.
    ///
    /// # Errors
    /// There is no such table or vnode, or a row cannot be read.
    pub fn changes_since(&self, wanted: &ChangesSince<'_>) -> Result<Changes, StoreError> {
        self.changes().changes_since(wanted, Listing::Watch)
    }

    /// As [`Self::changes_since`], for any purpose.
    ///
    /// # Errors
    /// There is no such table or vnode, or a row cannot be read.
    pub fn list_changes(
        &self,
        wanted: &ChangesSince<'_>,
        listing: Listing,
    ) -> Result<Changes, StoreError> {
        self.changes().changes_since(wanted, listing)
    }

    /// A value that every write to a table changes, and that does not recur while the store is open.
    #[must_use]
    pub fn write_mark(&self, table: TableId) -> Option<[usize; 3]> {
        Some(self.owners.tables.get(table).ok()?.tree.write_mark())
    }

    /// Forgets one page of the collected keys whose retention has passed, and returns the start of
    /// the next page. The last pages remove the discarded writes whose time has passed.
    ///
    /// # Errors
    /// The list cannot be read or written. The call can be repeated.
    pub fn trim_collected_keys(
        &self,
        from: Option<Bytes>,
        now: Millis,
    ) -> Result<Option<Bytes>, StoreError> {
        let super::Owners { db, engine, tables, writer, trims, counters, .. } = &*self.owners;
        engine.check_open()?;
        if from.is_none() && counters.undated_keys.take() > 0 {
            trims.reset();
        }
        let next = match from {
            Some(from) if from[..] >= [DISCARDED][..] => self.trim_discarded(from, now),
            from => {
                let list = CollectedKeys(engine.records());
                let next = Retention { db, tables, writer, schedule: trims, list, now }.trim(from);
                next.map(|next| next.or(Some(Bytes::from_static(&[DISCARDED]))))
            }
        };
        // The pass that ends here has not seen its whole list.
        next.inspect_err(|_| trims.reset())
    }

    /// Records that a pull is about to add the peer's clock to a copy of the vnode. The peer may
    /// have collected the writes that came without a row, so watchers must already have them.
    ///
    /// # Errors
    /// Nothing was recorded, and the clock must not be joined.
    pub fn note_copied(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        peer: &VnodeClock,
    ) -> Result<(), StoreError> {
        self.changes().note_copied(keyspace, vnode, peer)
    }

    /// Reads a row and the vnode clock of the same instant. Orphaned entries are left out.
    ///
    /// # Errors
    /// A row that cannot be read is an error and never a missing row.
    pub fn read(&self, row: &RowKey) -> Result<RowVersion, StoreError> {
        Ok(self.read_with_commit(row)?.version)
    }

    /// As [`Self::read`], with the commit that a quorum read must wait for. A crash can undo an
    /// uncommitted write, and a later quorum read would then return an older value.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn read_with_commit(&self, row: &RowKey) -> Result<Read, StoreError> {
        self.reader().read_with_commit(row)
    }

    /// Up to `limit` rows after `after` whose keys start with `prefix`, through the token whose top
    /// 64 bits are `until`. Rows that a head row masks entirely are left out.
    ///
    /// # Errors
    /// A row that cannot be read fails the page: it must not look as if it were not there.
    pub fn page(
        &self,
        table: TableId,
        after: Option<&RingPosition>,
        until: u64,
        limit: usize,
        prefix: &[u8],
    ) -> Result<StorePage, StoreError> {
        self.reader().page(table, after, until, (limit, prefix), None)
    }

    /// As [`Self::page`], with outlines in place of the rows that have so many values.
    ///
    /// # Errors
    /// As [`Self::page`].
    #[doc(hidden)]
    pub fn page_of_outlines(
        &self,
        table: TableId,
        after: Option<&RingPosition>,
        until: u64,
        rows: (usize, &[u8]),
        values: usize,
    ) -> Result<StorePage, StoreError> {
        self.reader().page(table, after, until, rows, Some(&|_, it| it.extent().values >= values))
    }

    /// Up to `limit` rows of a key after `after`, with the head row of the same instant.
    ///
    /// # Errors
    /// A row that cannot be read fails the page: it must not look as if it were not there.
    pub fn key_page(
        &self,
        table: &TableDef,
        key: &[u8],
        after: Option<&Bytes>,
        limit: usize,
    ) -> Result<KeyPage, StoreError> {
        self.reader().key_page(table, key, after, limit)
    }

    /// The clock of a vnode and the commit of its last change; `None` if the vnode is unknown.
    #[must_use]
    pub fn clock_with_commit(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
    ) -> Option<(Arc<VnodeClock>, Commit)> {
        let vnodes = self.owners.tables.vnodes_of(keyspace, vnode)?;
        let state = vnodes.lock(vnode);
        Some((state.clock().clone(), state.commit()))
    }

    /// Digests of the clocks of some vnodes. Each is computed once until its clock changes.
    #[must_use]
    pub fn clock_digests(&self, keyspace: KeyspaceId, vnodes: &[VnodeId]) -> Vec<(VnodeId, u128)> {
        let view = self.owners.tables.view();
        let known = view.keyspaces.get(&keyspace);
        let digest = |vnode: VnodeId| match known {
            Some(vnodes) => vnodes.digest(vnode),
            None => VnodeClock::default().digest(),
        };
        vnodes.iter().map(|vnode| (*vnode, digest(*vnode))).collect()
    }
}
