//! Runs a merge function once for each set of siblings, and measures it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use meridian_merge::{Builtin, MergeFault, MergeFn, resolve};
use meridian_merge_wasm::{Limits, MergeModule};
use meridian_telemetry::{MergeCosts, MergeMetrics, Merges};
use tokio::sync::oneshot;

use super::cache::{Key, MergeCache};
use super::{Merged, Merger};
use crate::env::Spawner;

/// Larger siblings are merged off the request threads, because some built-ins take quadratic time.
const MAX_INLINE_BYTES: usize = 16 << 10;

/// Larger siblings are also hashed off the request threads.
const MAX_INLINE_HASH_BYTES: usize = 256 << 10;

pub(super) enum Code {
    Builtin(&'static Builtin),
    /// Supplied by the embedding program.
    Own(Box<dyn MergeFn>),
    Module(Box<MergeModule>),
}

/// A version of a function that is ready to run.
pub(super) struct Loaded {
    name: String,
    code: Code,
    metrics: MergeMetrics,
    costs: MergeCosts,
}

impl Loaded {
    pub(super) fn new(name: &str, code: Code, merges: &Merges) -> Arc<Self> {
        let (metrics, costs) = (merges.function(name), merges.costs(name));
        Arc::new(Self { name: name.to_owned(), code, metrics, costs })
    }

    pub(super) fn key(&self, siblings: &[Bytes]) -> Key {
        match &self.code {
            Code::Module(module) => MergeCache::key(&self.name, &module.id().0, siblings),
            Code::Builtin(_) | Code::Own(_) => MergeCache::key(&self.name, &[], siblings),
        }
    }
}

impl Merger {
    /// Merges siblings. The result depends on no other key.
    ///
    /// # Errors
    /// Why there is no merged value. A missing function is a fault like any other.
    pub(crate) async fn merge(self: &Arc<Self>, function: &str, siblings: Vec<Bytes>) -> Merged {
        let function = self.functions.serving(function, self.env.wall())?;
        let merged = self.merge_once(Arc::clone(&function), siblings).await;
        if merged.is_err() {
            function.metrics.failed.inc();
        }
        merged
    }

    async fn merge_once(self: &Arc<Self>, function: Arc<Loaded>, siblings: Vec<Bytes>) -> Merged {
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
        if bytes <= MAX_INLINE_BYTES && matches!(function.code, Code::Builtin(_)) {
            return self.run(&function, key, &siblings);
        }
        let mut shared = self.queue.lock(key).await;
        if let Some(merged) = self.cache.get(&key).or_else(|| shared.clone()) {
            return merged;
        }
        let slot = self.queue.slot(bytes).await;
        let (sender, receiver) = oneshot::channel();
        // The job outlives a reader that gives up, so that a retry finds the result.
        let mut job = Some(move |this: &Arc<Self>| {
            let merged = this.run(&function, key, &siblings);
            *shared = Some(merged.clone());
            drop((shared, slot));
            drop(sender.send(merged));
        });
        // Readers may wait for a merge that background work began, so it must not be throttled.
        self.host().in_front(&mut || {
            if let Some(job) = job.take() {
                self.block(job);
            }
        });
        receiver.await.map_err(aborted)?
    }

    /// Calls the function on this thread and caches the result.
    pub(super) fn run(&self, function: &Loaded, key: Key, siblings: &[Bytes]) -> Merged {
        let Loaded { code, metrics, costs, .. } = function;
        let (bytes, most) = (total_bytes(siblings), Limits::default().input_bytes);
        let began = self.host().nanos();
        let (merged, fuel) = match code {
            Code::Builtin(_) if bytes > most => {
                (Err(MergeFault::TooLarge { what: "siblings", bytes, most }), 0)
            }
            Code::Builtin(builtin) => (resolve(*builtin, siblings), 0),
            Code::Own(own) => (own.merge(siblings), 0),
            Code::Module(module) => module.run(siblings, &|| self.env.is_stopping()),
        };
        let time = Duration::from_nanos(self.host().nanos().saturating_sub(began));
        costs.observe(time, fuel, bytes);
        metrics.time.inc_by(time.as_secs_f64());
        metrics.siblings.inc_by(siblings.len() as u64);
        metrics.merged.inc_by(merged.is_ok().into());
        self.cache.insert(key, &merged);
        merged
    }
}

fn total_bytes(siblings: &[Bytes]) -> usize {
    siblings.iter().map(Bytes::len).sum()
}

fn aborted<E>(_: E) -> MergeFault {
    MergeFault::Crashed("it was aborted by a shutdown or a panic".to_owned())
}
