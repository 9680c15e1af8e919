//! Lends a table's merge function to its indexes.

use std::num::NonZeroU64;
use std::sync::Arc;

use bytes::Bytes;
use meridian_store::IndexMerge;
use meridian_types::{Millis, TableDef, TableId};
use meridian_wire::v1::ReadIndexRequest;
use xxhash_rust::xxh3::xxh3_64;

use super::Merger;
use super::run::Loaded;
use crate::replica::is_lattice_function;

/// How far a coordinator's clock may lag behind a replica's.
const MAX_CLOCK_LAG_MS: u64 = 60_000;

/// The version of a function that serves a table now.
pub(crate) struct TableFunction {
    merger: Arc<Merger>,
    function: Arc<Loaded>,
    /// The same on all nodes that have this version.
    pub(crate) version: u64,
    id: NonZeroU64,
}

impl Merger {
    /// Returns `None` if the table has no function, or this node cannot run it.
    pub(crate) fn function_of(self: &Arc<Self>, table: &TableDef) -> Option<TableFunction> {
        let name = &table.options.merge.as_ref()?.function;
        let function = self.functions.serving(name).ok()?;
        let own = self.env.options().merge_functions.get(name).map(|it| it.version.as_deref());
        let version =
            xxh3_64(&[&function.hash[..], own.flatten().unwrap_or("").as_bytes()].concat());
        // Any restart may change an embedding program's function that has no version.
        let id = if own == Some(None) { version ^ self.started.0 } else { version };
        let id = NonZeroU64::new(id).unwrap_or(NonZeroU64::MIN);
        Some(TableFunction { merger: Arc::clone(self), function, version, id })
    }

    /// Identifies the version of a table's lattice, once it is loaded. A summary's merged value is
    /// marked with it.
    pub(crate) fn lattice_id(self: &Arc<Self>, table: &TableDef) -> Option<u64> {
        let is_loaded = |it: &TableFunction| it.is_lattice() && !self.is_loading(&it.function.name);
        self.function_of(table).filter(is_loaded).map(|it| it.id.get())
    }

    /// The function of a query's coordinator, if this node has the same.
    pub(crate) fn function_for(
        self: &Arc<Self>,
        request: &ReadIndexRequest,
    ) -> Option<TableFunction> {
        let (version, table) = (request.merge?, self.store.table(TableId(request.table))?);
        self.function_of(&table).filter(|it| it.version == version)
    }
}

impl IndexMerge for TableFunction {
    fn id(&self) -> NonZeroU64 {
        self.id
    }

    fn past(&self) -> Millis {
        Millis(self.merger.env.wall().0.saturating_sub(MAX_CLOCK_LAG_MS))
    }

    fn merge(&self, siblings: &[Bytes]) -> Option<Bytes> {
        let (Self { merger, function, .. }, key) = (self, self.function.key(siblings));
        merger.cache.get(&key).unwrap_or_else(|| merger.run(function, key, siblings)).ok()
    }

    fn is_lattice(&self) -> bool {
        is_lattice_function(&self.merger.env, &self.merger.store, &self.function.name)
    }

    fn is_cancelled(&self) -> bool {
        self.merger.env.is_stopping()
    }
}
