//! Joining what other replicas answered: read repair and pulls (rules 6 and 7).

use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::{Context, Row, VnodeClock};
use meridian_lsm::{Commit, WriteBatch};
use meridian_types::{KeyspaceId, RowKey, TableId, VnodeId};

use super::join_batch::{Joining, Source};
use crate::error::StoreError;
use crate::store::{Inner, Store};
use crate::vnode::locks::Vnodes;

impl Store {
    /// Joins a version of a row that others hold: read repair. `coverage` is everything that its
    /// makers covered, their entries included.
    ///
    /// # Errors
    /// Nothing was changed, but for an error of the storage engine that says otherwise.
    pub fn join(
        &self,
        row: &RowKey,
        version: &Row,
        coverage: &Context,
    ) -> Result<Commit, StoreError> {
        let place = self.inner.locate(row)?;
        let vnodes = place.table.vnodes.clone();
        let mut joining = Joining::begin(&self.inner, &vnodes, place.vnode, None)?;
        joining.join_version(place, version, coverage, Source::ReadRepair(coverage))?;
        joining.store()
    }

    /// Joins rows of a page that was pulled, with the clock of that page; how many of them changed anything here.
    /// They are stored some at a time.
    ///
    /// # Errors
    /// As [`Self::join`], but for the rows that were stored before the error.
    pub fn join_pulled(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        rows: &[(TableId, Bytes, Row)],
        peer: &VnodeClock,
    ) -> Result<usize, StoreError> {
        let inner = &*self.inner;
        let vnodes = inner.vnodes(keyspace)?;
        vnodes.check(vnode)?;
        let (all, mut changed) = (peer.to_context(), 0);
        let mut joining = Joining::begin(inner, &vnodes, vnode, None)?;
        for (table, key, row) in rows {
            let name = RowKey { keyspace, table: *table, vnode, key: key.clone() };
            let Some(place) = inner.locate_left(&name)? else { continue };
            // Mostly the clock says all that a row covers.
            let is_covered = row.context().is_empty()
                && row.entries().iter().all(|entry| all.contains(entry.dot));
            let own = (!is_covered).then(|| row.full_context(peer));
            let joined =
                joining.join_version(place, row, own.as_ref().unwrap_or(&all), Source::Pull)?;
            changed += usize::from(joined.is_news());
        }
        joining.store()?;
        Ok(changed)
    }

    /// Joins the clock that a peer had at the start of a pull, after the last of its rows was
    /// joined, and never before.
    ///
    /// # Errors
    /// As [`Self::join`].
    pub fn join_clock(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        peer: &VnodeClock,
    ) -> Result<(), StoreError> {
        let inner = &*self.inner;
        let vnodes = inner.vnodes(keyspace)?;
        vnodes.check(vnode)?;
        let mut state = vnodes.lock(vnode);
        inner.check_open()?;
        vnodes.check_here(vnode)?;
        let mut clock = VnodeClock::clone(state.clock());
        clock.join(peer);
        inner.join_clock_in(&mut state, WriteBatch::new(), clock, None)
    }
}

impl Inner {
    pub(crate) fn vnodes(&self, keyspace: KeyspaceId) -> Result<Arc<Vnodes>, StoreError> {
        let view = self.view();
        let known = view
            .keyspaces
            .get(&keyspace)
            .or_else(|| view.dropped_keyspaces.get(&keyspace))
            .cloned();
        known.ok_or(StoreError::UnknownKeyspace(keyspace))
    }

    /// The vnodes of a keyspace that has all of these.
    pub(crate) fn vnodes_with(
        &self,
        keyspace: KeyspaceId,
        some: &[VnodeId],
    ) -> Result<Arc<Vnodes>, StoreError> {
        let vnodes = self.vnodes(keyspace)?;
        some.iter().try_for_each(|vnode| vnodes.check(*vnode))?;
        Ok(vnodes)
    }
}
