//! Lends each handler the owners that it may use.

use meridian_types::TableId;

use super::{Owners, Store};
use crate::collections::cache_build::CacheBuilder;
use crate::collections::slot::Slots;
use crate::gc::pass::Collector;
use crate::gc::refile::Refiler;
use crate::gc::retirement::Retirement;
use crate::gc::stability::Reporter;
use crate::index::Indexer;
use crate::recovery::orphans::Orphans;
use crate::recovery::ownership::Ownership;
use crate::recovery::rebuild::Rebuilds;
use crate::rows::apply::ReplicaWrites;
use crate::rows::read::RowReader;
use crate::rows::repair::Joiner;
use crate::rows::reserve_dots::DotReserver;
use crate::rows::write::LocalWrites;
use crate::sync::pull::PullServer;
use crate::sync::span_digests::SpanDigests;
use crate::sync::verify::Verifier;
use crate::watch::changes::ChangeFinder;
use crate::write::boundaries::Boundaries;

impl Store {
    pub(super) fn boundaries(&self) -> Boundaries<'_> {
        let Owners { engine, minter, counter_history, .. } = &*self.owners;
        Boundaries { engine, minter, counter_history }
    }

    pub(super) fn changes(&self) -> ChangeFinder<'_> {
        let Owners { engine, tables, writer, recent, retired, .. } = &*self.owners;
        ChangeFinder { engine, tables, writer, recent, retired }
    }

    /// Runs `work` on the index of a field, if there is one.
    pub(super) fn with_indexer<T>(
        &self,
        table: TableId,
        field: &str,
        work: impl FnOnce(Indexer<'_>) -> T,
    ) -> Option<T> {
        let Owners { engine, tables, writer, .. } = &*self.owners;
        let table = &tables.get(table).ok()?;
        let index = &table.indexes.on(field)?;
        Some(work(Indexer { engine, tables, writer, table, index, parsed: <_>::default() }))
    }

    pub(super) fn reader(&self) -> RowReader<'_> {
        let Owners { engine, tables, recent, hot_keys, .. } = &*self.owners;
        RowReader { engine, tables, recent, hot_keys }
    }

    pub(super) fn replica_writes(&self) -> ReplicaWrites<'_> {
        let Owners { node, tables, minter, writer, recent, retired, counters, .. } = &*self.owners;
        ReplicaWrites {
            node,
            tables,
            minter,
            writer,
            recent,
            retired,
            counters,
            boundaries: self.boundaries(),
            reader: self.reader(),
        }
    }

    pub(super) fn local_writes(&self) -> LocalWrites<'_> {
        let Owners { engine, tables, minter, writer, .. } = &*self.owners;
        LocalWrites { engine, tables, minter, writer }
    }

    pub(super) fn reserver(&self) -> DotReserver<'_> {
        let Owners { engine, node, tables, minter, writer, retired, .. } = &*self.owners;
        DotReserver { engine, node, tables, minter, writer, retired }
    }

    pub(super) fn joiner(&self) -> Joiner<'_> {
        let Owners { engine, tables, minter, caches, writer, retired, counters, .. } =
            &*self.owners;
        Joiner {
            engine,
            tables,
            minter,
            caches,
            writer,
            retired,
            counters,
            boundaries: self.boundaries(),
        }
    }

    pub(super) fn cache_builder(&self) -> CacheBuilder<'_> {
        let Owners { engine, tables, caches, recent, counters, .. } = &*self.owners;
        CacheBuilder { engine, tables, caches, recent, counters }
    }

    pub(super) fn slots(&self) -> Slots<'_> {
        let Owners { engine, node, tables, minter, caches, writer, recent, hot_keys, .. } =
            &*self.owners;
        Slots { engine, node, tables, minter, caches, writer, recent, hot_keys }
    }

    pub(super) fn reporter(&self) -> Reporter<'_> {
        let Owners { engine, node, tables, minter, .. } = &*self.owners;
        Reporter { engine, node, tables, minter }
    }

    pub(super) fn collector(&self) -> Collector<'_> {
        let Owners { engine, tables, minter, caches, writer, counters, reports, .. } =
            &*self.owners;
        Collector {
            engine,
            tables,
            minter,
            caches,
            writer,
            counters,
            reports,
            reporter: self.reporter(),
            refiler: self.refiler(),
        }
    }

    pub(super) fn refiler(&self) -> Refiler<'_> {
        let Owners { engine, tables, writer, due, .. } = &*self.owners;
        Refiler { engine, tables, writer, due }
    }

    pub(super) fn retirement(&self) -> Retirement<'_> {
        let Owners { engine, node, tables, writer, retired, .. } = &*self.owners;
        Retirement { engine, node, tables, writer, retired }
    }

    pub(super) fn pull_server(&self) -> PullServer<'_> {
        let Owners { engine, tables, due, recent, retired, counters, .. } = &*self.owners;
        PullServer { engine, tables, due, recent, retired, counters }
    }

    pub(super) fn span_digests(&self) -> SpanDigests<'_> {
        let Owners { engine, tables, .. } = &*self.owners;
        SpanDigests { engine, tables }
    }

    pub(super) fn verifier(&self) -> Verifier<'_> {
        let Owners { engine, tables, caches, writer, retired, counters, .. } = &*self.owners;
        Verifier { engine, tables, caches, writer, retired, counters }
    }

    pub(super) fn orphans(&self) -> Orphans<'_> {
        let Owners { engine, tables, minter, counters, .. } = &*self.owners;
        Orphans { engine, tables, minter, counters }
    }

    pub(super) fn rebuilds(&self) -> Rebuilds<'_> {
        let Owners { engine, node, tables, caches, writer, .. } = &*self.owners;
        Rebuilds { engine, node, tables, caches, writer, orphans: self.orphans() }
    }

    pub(super) fn ownership(&self) -> Ownership<'_> {
        let Owners { db, engine, node, tables, minter, caches, writer, .. } = &*self.owners;
        Ownership { db, engine, node, tables, minter, caches, writer }
    }
}
