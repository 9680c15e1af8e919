//! Runs a merge function once for each set of siblings, and measures it.

use std::collections::VecDeque;
use std::ops::ControlFlow::{Break, Continue};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use meridian_merge::{Builtin, MergeFault, MergeFn};
use meridian_merge_wasm::{Limits, MergeModule};
use meridian_telemetry::{MergeCosts, MergeMetrics, Merges};
use meridian_types::TableId;

use super::cache::{Key, MergeCache};
use super::queue::{Class, Lanes, Memory, Share};
use super::{Merged, Merger};
use crate::env::Spawner;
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

impl Code {
    /// The function, if it must see a key's value to judge a put.
    fn comparer(&self) -> Option<&dyn MergeFn> {
        match self {
            Self::Builtin(builtin) if builtin.compares_kinds() => Some(*builtin),
            Self::Module(module) if !module.is_total() => Some(&**module),
            _ => None,
        }
    }
}

/// A version of a function that is ready to run.
pub(super) struct Loaded {
    pub(super) name: String,
    /// A hash of the name and the module.
    pub(super) hash: Key,
    pub(super) share: Share,
    code: Code,
    metrics: MergeMetrics,
    costs: MergeCosts,
}

impl Loaded {
    pub(super) fn new(name: &str, code: Code, merges: &Merges) -> Arc<Self> {
        let (metrics, costs) = (merges.function(name), merges.costs(name));
        let (name, share) = (name.to_owned(), Share::new(name));
        let mut loaded = Self { name, hash: Key::default(), share, code, metrics, costs };
        loaded.hash = loaded.key(&[]);
        Arc::new(loaded)
    }

    pub(super) const fn is_builtin(&self) -> bool {
        matches!(self.code, Code::Builtin(_))
    }

    const fn runs_inline(&self, bytes: usize) -> bool {
        bytes <= MAX_INLINE_BYTES && self.is_builtin()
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
        let bytes = total_bytes(&siblings);
        let key = if bytes <= MAX_INLINE_HASH_BYTES {
            function.key(&siblings)
        } else {
            let (function, siblings) = (Arc::clone(function), siblings.clone());
            self.off_thread(move |_| function.key(&siblings)).await.map_err(aborted)?
        };
        if let Some(merged) = self.cache.get(&key) {
            return merged;
        }
        if function.runs_inline(bytes) {
            return self.run(function, key, &siblings, &Memory::default());
        }
        let mut shared = self.queue.lock(key).await;
        if let Some(merged) = self.cache.get(&key).or_else(|| shared.clone()) {
            return merged;
        }
        self.in_turn(function, bytes, move |this, function, memory| {
            let merged = this.run(function, key, &siblings, memory);
            *shared = (!memory.has_interrupted(&merged)).then(|| merged.clone());
            merged
        })
        .await
    }

    /// Whether a function may refuse two values that it accepts one by one.
    pub(crate) fn compares_kinds(&self, function: &str) -> bool {
        self.functions.serving(function).is_ok_and(|it| it.code.comparer().is_some())
    }

    /// Calls a function with a new value, which may follow the key's own. Values rarely repeat, so
    /// the result is not cached.
    pub(crate) async fn validate(
        self: &Arc<Self>,
        function: &str,
        values: Vec<Bytes>,
    ) -> Result<(), MergeFault> {
        let (function, bytes) = (self.active(function).await?, total_bytes(&values));
        let call = move |this: &Self, function: &Loaded, memory: &Memory| {
            let has_stored_value = values.len() > 1;
            match function.code.comparer().filter(|_| has_stored_value) {
                Some(comparer) => comparer.admit(&values).map(|()| Bytes::new()),
                None => this.call(function, &values, memory).0,
            }
        };
        let result = match function.runs_inline(bytes) {
            true => call(self, &function, &Memory::default()),
            false => self.in_turn(&function, bytes, call).await,
        };
        result.map(drop)
    }

    /// Runs a merge of so many bytes on a blocking thread once the queue lets it, and again if it has
    /// had to yield its memory.
    async fn in_turn(
        self: &Arc<Self>,
        function: &Arc<Loaded>,
        bytes: usize,
        mut merge: impl FnMut(&Self, &Loaded, &Memory) -> Merged + Send + 'static,
    ) -> Merged {
        let mut lanes = Lanes::Both;
        loop {
            let slot = self.queue.slot(&function.share, Class::of(bytes)).await;
            let memory = self.queue.memory(&function.share, bytes, lanes).await;
            let function = Arc::clone(function);
            // Readers may wait for a merge that background work began, so it must not be throttled.
            let job = self.in_front(move |this, _| {
                let (_slot, merged) = (slot, merge(this, &function, &memory));
                if memory.has_interrupted(&merged) { Continue(merge) } else { Break(merged) }
            });
            match job.await.map_err(aborted)? {
                Break(merged) => return merged,
                Continue(again) => (merge, lanes) = (again, Lanes::Main),
            }
        }
    }

    /// Calls the function on this thread and caches the result.
    pub(super) fn run(
        &self,
        function: &Loaded,
        key: Key,
        siblings: &[Bytes],
        memory: &Memory,
    ) -> Merged {
        let Loaded { metrics, costs, .. } = function;
        let (bytes, began) = (total_bytes(siblings), self.host().nanos());
        let (merged, fuel) = self.call_in_rounds(function, siblings, memory);
        let time = Duration::from_nanos(self.host().nanos().saturating_sub(began));
        costs.observe(time, fuel, bytes);
        metrics.time.inc_by(time.as_secs_f64());
        metrics.siblings.inc_by(siblings.len() as u64);
        metrics.merged.inc_by(merged.is_ok().into());
        // A module that failed without using fuel did not start, perhaps for want of memory or a thread.
        let has_run = merged.is_ok() || fuel > 0 || !matches!(function.code, Code::Module(_));
        if has_run && !memory.has_interrupted(&merged) {
            self.cache.insert(key, &merged);
        }
        merged
    }

    /// Returns the result and the fuel that it took, which is 0 if a round could not start.
    fn call_in_rounds(
        &self,
        function: &Loaded,
        siblings: &[Bytes],
        memory: &Memory,
    ) -> (Merged, u64) {
        if siblings.len() <= SIBLINGS_PER_CALL
            || !is_lattice_function(&self.env, &self.store, &function.name)
        {
            return self.call(function, siblings, memory);
        }
        // Small siblings go first, so that a large document is rarely parsed twice.
        let (mut queue, mut total_fuel) = (VecDeque::from(siblings.to_vec()), 0);
        queue.make_contiguous().sort_by_key(Bytes::len);
        loop {
            let round = Vec::from_iter(queue.drain(..queue.len().min(SIBLINGS_PER_CALL)));
            let (merged, fuel) = self.call(function, &round, memory);
            total_fuel += fuel;
            match merged {
                Ok(value) if !queue.is_empty() => queue.push_back(value),
                Err(fault) if fuel == 0 => return (Err(fault), 0),
                last => return (last, total_fuel),
            }
        }
    }

    /// Returns the result and the fuel that it took.
    fn call(&self, function: &Loaded, siblings: &[Bytes], memory: &Memory) -> (Merged, u64) {
        let (bytes, most) = (total_bytes(siblings), Limits::default().input_bytes);
        match &function.code {
            Code::Builtin(_) if bytes > most => {
                (Err(MergeFault::TooLarge { what: "siblings", bytes, most }), 0)
            }
            Code::Builtin(builtin) => (builtin.merge(siblings), 0),
            Code::Own(own) => (own.merge(siblings), 0),
            Code::Module(module) => module.run(siblings, &|| {
                self.env.is_stopping()
                    || self.queue.must_yield(&function.share, memory, self.env.now())
            }),
        }
    }
}

fn total_bytes(siblings: &[Bytes]) -> usize {
    siblings.iter().map(Bytes::len).sum()
}

fn aborted<E>(_: E) -> MergeFault {
    MergeFault::Crashed("it was aborted by a shutdown or a panic".to_owned())
}
