//! Joining what other replicas answered: read repair and pulls (rules 6 and 7).

use bytes::Bytes;
use meridian_crdt::{Context, Row, VnodeClock};
use meridian_lsm::{Commit, WriteBatch};
use meridian_types::{KeyspaceId, RowKey, TableId, VnodeId};

use super::join_batch::loss::Source;
use super::join_batch::{JOINED_BYTES, JOINED_TOGETHER, JoinBatch};
use crate::cache::CollectionCaches;
use crate::engine::Engine;
use crate::engine::counters::Counters;
use crate::error::StoreError;
use crate::mint::Minter;
use crate::tables::Tables;
use crate::tables::table::Place;
use crate::vnode::locks::Vnodes;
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
        let (mut run, mut changed) = (Vec::<(Place, &Row)>::new(), 0);
        for (table, key, row) in rows {
            let name = RowKey { keyspace, table: *table, vnode, key: key.clone() };
            let Some(place) = self.tables.locate_unless_dropped(&name)? else { continue };
            // A reader must not see a part of the rows that one command wrote to a slot.
            let is_next_slot = run.last().is_some_and(|it| it.0.token.slot() != place.token.slot());
            if run.len() >= JOINED_TOGETHER && is_next_slot {
                changed += self.join_run((&vnodes, vnode), std::mem::take(&mut run), peer)?;
            }
            run.push((place, row));
        }
        Ok(changed + self.join_run((&vnodes, vnode), run, peer)?)
    }

    /// Brings the blocks of rows into the cache, so that their join does not wait for the disk under
    /// the vnode lock. It stops before they would push each other out.
    fn load(&self, run: &[(Place, &Row)]) {
        let (snapshot, mut bytes) = (self.engine.snapshot().uncached(), 0);
        for (place, _) in run.iter().filter(|it| it.1.summary().is_none()).take(2 * JOINED_TOGETHER)
        {
            // The join reports a row that cannot be read.
            let stored = place.table.tree.get(&place.key, &snapshot).unwrap_or_default();
            bytes += stored.map_or(0, |it| it.len());
            if bytes >= JOINED_BYTES {
                break;
            }
        }
    }

    /// Joins pulled rows, and returns how many were news.
    fn join_run(
        &self,
        (vnodes, vnode): (&Vnodes, VnodeId),
        run: Vec<(Place, &Row)>,
        peer: &VnodeClock,
    ) -> Result<usize, StoreError> {
        self.load(&run);
        let (all, mut changed) = (peer.to_context(), 0);
        let mut joining = JoinBatch::begin(self, vnodes, vnode, None)?;
        for (place, row) in run {
            if row.summary().is_some() {
                changed += usize::from(joining.add(&place, row.entries())?);
                continue;
            }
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
