//! Joining what other replicas answered: read repair and pulls (rules 6 and 7).

use bytes::Bytes;
use meridian_crdt::{Context, Row, VnodeClock};
use meridian_lsm::{Commit, WriteBatch};
use meridian_types::{KeyspaceId, RowKey, TableId, VnodeId};

use super::join_batch::JoinBatch;
use super::join_batch::loss::Source;
use crate::cache::CollectionCaches;
use crate::engine::Engine;
use crate::engine::counters::Counters;
use crate::error::StoreError;
use crate::mint::Minter;
use crate::tables::Tables;
use crate::vnode::retired::RetiredActors;
use crate::write::Writer;
use crate::write::boundaries::Boundaries;

/// Joins other replicas' rows and clocks.
pub(crate) struct Joiner<'a> {
    pub(crate) engine: &'a Engine,
    pub(crate) tables: &'a Tables,
    pub(crate) minter: &'a Minter,
    pub(crate) caches: &'a CollectionCaches,
    pub(crate) writer: &'a Writer,
    pub(crate) retired: &'a RetiredActors,
    pub(crate) counters: &'a Counters,
    pub(crate) boundaries: Boundaries<'a>,
}

impl Joiner<'_> {
    pub(crate) fn join(
        &self,
        row: &RowKey,
        version: &Row,
        coverage: &Context,
    ) -> Result<Commit, StoreError> {
        let place = self.tables.locate(row)?;
        let vnodes = place.table.vnodes.clone();
        let mut joining = JoinBatch::begin(self, &vnodes, place.vnode, None)?;
        joining.join_version(place, version, coverage, Source::ReadRepair(coverage))?;
        joining.store()
    }

    pub(crate) fn join_pulled(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        rows: &[(TableId, Bytes, Row)],
        peer: &VnodeClock,
    ) -> Result<usize, StoreError> {
        let vnodes = self.tables.vnodes_with(keyspace, &[vnode])?;
        let (all, mut changed) = (peer.to_context(), 0);
        let mut joining = JoinBatch::begin(self, &vnodes, vnode, None)?;
        for (table, key, row) in rows {
            let name = RowKey { keyspace, table: *table, vnode, key: key.clone() };
            let Some(place) = self.tables.locate_unless_dropped(&name)? else { continue };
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

    pub(crate) fn join_clock(
        &self,
        keyspace: KeyspaceId,
        vnode: VnodeId,
        peer: &VnodeClock,
    ) -> Result<(), StoreError> {
        let vnodes = self.tables.vnodes_with(keyspace, &[vnode])?;
        let mut state = self.writer.lock_owned(&vnodes, vnode)?;
        let mut clock = VnodeClock::clone(state.clock());
        clock.join(peer);
        state.join_clock(WriteBatch::new(), clock, None)
    }
}
