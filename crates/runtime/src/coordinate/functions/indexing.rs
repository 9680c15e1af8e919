//! Lends a table's merge function to its indexes.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures::FutureExt;
use meridian_store::IndexMerge;
use meridian_types::{Millis, TableDef, TableId};
use meridian_wire::v1::ReadIndexRequest;
use xxhash_rust::xxh3::xxh3_64;

use super::Merger;
use super::queue::{Class, Lanes, Memory};
use super::run::Loaded;
use crate::env::{Aborted, Spawner};
use crate::replica::{QueuedMerge, is_lattice_function};

/// How far a coordinator's clock may lag behind a replica's.
const MAX_CLOCK_LAG_MS: u64 = 60_000;

/// The version of a function that serves a table now.
pub(crate) struct TableFunction {
    merger: Arc<Merger>,
    function: Arc<Loaded>,
    /// The same on all nodes that have this version.
    pub(crate) version: u64,
    id: NonZeroU64,
    /// That of a query; `None` in the background.
    deadline: Option<Millis>,
    /// Whether a background merge lacked memory. Its row stays due.
    is_deferred: AtomicBool,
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
        let (merger, is_deferred) = (Arc::clone(self), AtomicBool::new(false));
        Some(TableFunction { merger, function, version, id, deadline: None, is_deferred })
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
        if let Some(merged) = merger.cache.get(&key) {
            return merged.ok();
        }
        if self.is_cancelled() {
            return None;
        }
        // This thread holds the index's lock, so it must not wait for other merges.
        let bytes = siblings.iter().map(Bytes::len).sum();
        let memory = match self.deadline {
            Some(_) => Some(Memory::default()),
            None => merger.queue.memory(&function.share, bytes, Lanes::Both).now_or_never(),
        };
        let merged = memory.and_then(|memory| {
            Some(merger.run(function, key, siblings, &memory))
                .filter(|it| !memory.has_interrupted(it))
        });
        self.is_deferred.fetch_or(merged.is_none(), Ordering::Relaxed);
        merged?.ok()
    }

    fn is_lattice(&self) -> bool {
        is_lattice_function(&self.merger.env, &self.merger.store, &self.function.name)
    }

    fn is_cancelled(&self) -> bool {
        let env = &self.merger.env;
        env.is_stopping()
            || self.is_deferred.load(Ordering::Relaxed)
            || self.deadline.is_some_and(|deadline| env.now() >= deadline)
    }
}

impl QueuedMerge for TableFunction {
    fn until(self, deadline: Millis) -> Self {
        Self { deadline: Some(deadline), ..self }
    }

    async fn in_turn<T: Send + 'static>(
        &self,
        step: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Aborted> {
        let slot = self.merger.queue.slot(&self.function.share, Class::Index).await;
        let step = move || {
            let _slot = slot;
            step()
        };
        // There are few background threads, and repair needs them, so users' code gets none.
        match self.function.is_builtin() {
            true => self.merger.off_thread(|_| step()).await,
            false => self.merger.in_front(|_, _| step()).await,
        }
    }
}
