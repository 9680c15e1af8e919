//! Runs a merge function once for each set of siblings, and measures it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use meridian_merge::{Builtin, MergeFault, MergeFn};
use meridian_merge_wasm::{Limits, MergeModule};
use meridian_service::pool::Holder;
use meridian_telemetry::{MergeCosts, MergeMetrics, Merges};
use meridian_types::TableId;
use tokio::sync::oneshot;

use super::cache::{Key, MergeCache};
use super::{Merged, Merger};
use crate::env::{Spawner, account};
use crate::replica::is_lattice_function;

/// Larger siblings are merged off the request threads, because some built-ins take quadratic time.
const MAX_INLINE_BYTES: usize = 16 << 10;

/// Larger siblings are also hashed off the request threads.
const MAX_INLINE_HASH_BYTES: usize = 256 << 10;

/// A lattice gets more siblings in several calls. Registration tests it with this many, and a row's
/// history can have thousands.
const SIBLINGS_PER_CALL: usize = 128;

pub(super) enum Code {
    Builtin(&'static Builtin),
    /// Supplied by the embedding program.
    Own(Box<dyn MergeFn>),
    Module(Box<MergeModule>),
}

/// A version of a function that is ready to run.
pub(super) struct Loaded {
    pub(super) name: String,
    /// A hash of the name and the module.
    pub(super) hash: Key,
    code: Code,
    metrics: MergeMetrics,
    costs: MergeCosts,
}

impl Loaded {
    pub(super) fn new(name: &str, code: Code, merges: &Merges) -> Arc<Self> {
        let (metrics, costs) = (merges.function(name), merges.costs(name));
        let mut loaded = Self { name: name.to_owned(), hash: Key::default(), code, metrics, costs };
        loaded.hash = loaded.key(&[]);
        Arc::new(loaded)
    }

    const fn runs_inline(&self, bytes: usize) -> bool {
        bytes <= MAX_INLINE_BYTES && matches!(self.code, Code::Builtin(_))
    }

    pub(super) fn key(&self, siblings: &[Bytes]) -> Key {
        match &self.code {
            Code::Module(module) => MergeCache::key(&self.name, &module.id().0, siblings),
            Code::Builtin(_) | Code::Own(_) => MergeCache::key(&self.name, &[], siblings),
        }
    }

    /// The key of a row's [pieces](super::pieces).
    pub(super) fn key_of_row(&self, (table, name): (TableId, &[u8])) -> Key {
        blake3::Hasher::new_keyed(&self.hash)
            .update(&table.0.to_be_bytes())
            .update(name)
            .finalize()
            .into()
    }
}

/// Whose turn a merge takes: its user's or, if that is unknown, its function's.
fn holder_of(function: &str) -> Holder {
    account::holder().unwrap_or_else(|| Holder::of(function))
}

impl Merger {
    /// Merges siblings. The result depends on no other key.
    ///
    /// # Errors
    /// Why there is no merged value. A missing function is a fault like any other.
    pub(crate) async fn merge(self: &Arc<Self>, function: &str, siblings: Vec<Bytes>) -> Merged {
        let function = self.active(function).await?;
        let merged = self.merge_with(&function, siblings).await;
        if merged.is_err() {
            function.metrics.failed.inc();
        }
        merged
    }

    /// Merges siblings with one version of a function.
    pub(super) async fn merge_with(
        self: &Arc<Self>,
        function: &Arc<Loaded>,
        siblings: Vec<Bytes>,
    ) -> Merged {
        let (holder, function) = (holder_of(&function.name), Arc::clone(function));
        let bytes = total_bytes(&siblings);
        let key = if bytes <= MAX_INLINE_HASH_BYTES {
            function.key(&siblings)
        } else {
            let (function, siblings) = (Arc::clone(&function), siblings.clone());
            self.off_thread(move |_| function.key(&siblings)).await.map_err(aborted)?
        };
        if let Some(merged) = self.cache.get(&key) {
            return merged;
        }
        if function.runs_inline(bytes) {
            return self.run(&function, key, &siblings);
        }
        let mut shared = self.queue.lock(key).await;
        if let Some(merged) = self.cache.get(&key).or_else(|| shared.clone()) {
            return merged;
        }
        self.in_turn(holder, bytes, move |this| {
            let merged = this.run(&function, key, &siblings);
            *shared = Some(merged.clone());
            merged
        })
        .await
    }

    /// Calls a function with one value. Values rarely repeat, so the result is not cached.
    pub(crate) async fn validate(
        self: &Arc<Self>,
        function: &str,
        value: Bytes,
    ) -> Result<(), MergeFault> {
        let holder = holder_of(function);
        let (function, bytes) = (self.active(function).await?, value.len());
        let result = match function.runs_inline(bytes) {
            true => self.call(&function, &[value]).0,
            false => {
                self.in_turn(holder, bytes, move |this| this.call(&function, &[value]).0).await
            }
        };
        result.map(drop)
    }

    /// Runs a merge of so many bytes on a blocking thread, once the queue lets it.
    async fn in_turn(
        self: &Arc<Self>,
        holder: Holder,
        bytes: usize,
        merge: impl FnOnce(&Self) -> Merged + Send + 'static,
    ) -> Merged {
        let slot = self.queue.slot(holder, bytes).await;
        let (sender, receiver) = oneshot::channel();
        // The job outlives a reader that gives up, so that a retry finds the result.
        let this = Arc::clone(self);
        // Readers may wait for a merge that background work began, so it must not be throttled.
        self.block_in_front(move || {
            let merged = merge(&this);
            drop(slot);
            drop(sender.send(merged));
        });
        receiver.await.map_err(aborted)?
    }

    /// Calls the function on this thread and caches the result.
    pub(super) fn run(&self, function: &Loaded, key: Key, siblings: &[Bytes]) -> Merged {
        let Loaded { metrics, costs, .. } = function;
        let (bytes, began) = (total_bytes(siblings), self.host().nanos());
        let (merged, fuel) = self.call_in_rounds(function, siblings);
        let time = Duration::from_nanos(self.host().nanos().saturating_sub(began));
        costs.observe(time, fuel, bytes);
        metrics.time.inc_by(time.as_secs_f64());
        metrics.siblings.inc_by(siblings.len() as u64);
        metrics.merged.inc_by(merged.is_ok().into());
        // A module that failed without using fuel did not start, perhaps for want of memory or a thread.
        if merged.is_ok() || fuel > 0 || !matches!(function.code, Code::Module(_)) {
            self.cache.insert(key, &merged);
        }
        merged
    }

    /// Returns the result and the fuel that it took, which is 0 if a round could not start.
    fn call_in_rounds(&self, function: &Loaded, siblings: &[Bytes]) -> (Merged, u64) {
        if siblings.len() <= SIBLINGS_PER_CALL
            || !is_lattice_function(&self.env, &self.store, &function.name)
        {
            return self.call(function, siblings);
        }
        // Small siblings go first, so that a large document is rarely parsed twice.
        let (mut queue, mut total_fuel) = (VecDeque::from(siblings.to_vec()), 0);
        queue.make_contiguous().sort_by_key(Bytes::len);
        loop {
            let round = Vec::from_iter(queue.drain(..queue.len().min(SIBLINGS_PER_CALL)));
            let (merged, fuel) = self.call(function, &round);
            total_fuel += fuel;
            match merged {
                Ok(value) if !queue.is_empty() => queue.push_back(value),
                Err(fault) if fuel == 0 => return (Err(fault), 0),
                last => return (last, total_fuel),
            }
        }
    }

    /// Returns the result and the fuel that it took.
    fn call(&self, function: &Loaded, siblings: &[Bytes]) -> (Merged, u64) {
        let (bytes, most) = (total_bytes(siblings), Limits::default().input_bytes);
        match &function.code {
            Code::Builtin(_) if bytes > most => {
                (Err(MergeFault::TooLarge { what: "siblings", bytes, most }), 0)
            }
            Code::Builtin(builtin) => (builtin.merge(siblings), 0),
            Code::Own(own) => (own.merge(siblings), 0),
            Code::Module(module) => module.run(siblings, &|| self.env.is_stopping()),
        }
    }
}

fn total_bytes(siblings: &[Bytes]) -> usize {
    siblings.iter().map(Bytes::len).sum()
}

fn aborted<E>(_: E) -> MergeFault {
    MergeFault::Crashed("it was aborted by a shutdown or a panic".to_owned())
}
