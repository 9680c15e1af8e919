//! The merge functions of this node: built-in ones and registered modules.
//!
//! The catalog maps each function to a module, and the store holds the modules. A module serves
//! reads once this node has compiled it and reproduced the results of its samples. Until then
//! merges fail cleanly, and readers get the table's fallback.

mod cache;
mod fetch;

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;
use meridian_merge::{MergeFault, builtin, builtins, resolve};
use meridian_merge_wasm::{Guarded, Limits, MergeModule, Package};
use meridian_store::{Store, StoreError};
use meridian_telemetry::{MergeMetrics, Merges};
use meridian_types::{Millis, ModuleId, Strength};
use parking_lot::Mutex;
use tokio::sync::Notify;

use self::cache::MergeCache;
use crate::cluster::ClusterView;
use crate::env::{Env, Host, OwnFunctions, Spawner};
use crate::net::Rpc;

/// The maximum size of the siblings that a built-in function merges.
const MAX_MERGED_BYTES: usize = 1 << 20;

/// Larger siblings are merged off the request threads, because some built-ins take quadratic time.
const MAX_INLINE_BYTES: usize = 16 << 10;

/// The loaded merge functions.
pub(crate) struct Functions {
    /// The active modules, by the names of their functions. Never changed, only replaced.
    active: ArcSwap<BTreeMap<String, Active>>,
    /// Held while they are replaced.
    change: Mutex<()>,
    /// Notified when a needed module is missing.
    lacking: Notify,
    /// The metrics of the built-in functions and of those that the embedding program supplies.
    here: BTreeMap<String, MergeMetrics>,
}

/// The active module of a function.
#[derive(Clone)]
struct Active {
    module: Compiled,
    /// The previous module and the time of the switch, if that was still ahead at load time.
    before: Option<(Millis, Compiled)>,
}

impl Active {
    fn at(&self, now: Millis) -> &Compiled {
        match &self.before {
            Some((until, before)) if now < *until => before,
            _ => &self.module,
        }
    }

    fn both(&self) -> impl Iterator<Item = &Compiled> {
        std::iter::once(&self.module).chain(self.before.iter().map(|(_, before)| before))
    }
}

#[derive(Clone)]
struct Compiled {
    id: ModuleId,
    /// The compiled module, or why it cannot be used.
    module: Result<Arc<Loaded>, String>,
}

struct Loaded {
    module: Guarded,
    metrics: MergeMetrics,
}

impl Functions {
    pub(crate) fn new(metrics: &Merges, own: &OwnFunctions) -> Self {
        let names = builtins().map(|it| it.name).chain(own.names());
        let here = names.map(|name| (name.to_owned(), metrics.function(name)));
        Self {
            active: ArcSwap::default(),
            change: Mutex::default(),
            lacking: Notify::default(),
            here: here.collect(),
        }
    }

    /// Whether a module can be used, or why not; `None` if it is not loaded.
    pub(crate) fn is_usable(&self, id: ModuleId) -> Option<Result<(), String>> {
        let active = self.active.load();
        let loaded = active.values().flat_map(Active::both).find(|loaded| loaded.id == id)?;
        Some(loaded.module.as_ref().map(drop).map_err(String::clone))
    }
}

/// Loads merge functions and applies them to siblings.
pub(crate) struct Merger {
    env: Arc<Env>,
    store: Store,
    cluster: Arc<ClusterView>,
    rpc: Arc<Rpc>,
    functions: Functions,
    cache: MergeCache,
}

impl Merger {
    pub(crate) fn new(
        env: Arc<Env>,
        store: Store,
        cluster: Arc<ClusterView>,
        rpc: Arc<Rpc>,
    ) -> Self {
        Self {
            functions: Functions::new(env.metrics().merges(), &env.options().merge_functions),
            cache: MergeCache::new(env.metrics().caches().level("merge")),
            env,
            store,
            cluster,
            rpc,
        }
    }

    pub(crate) fn cache(&self) -> &MergeCache {
        &self.cache
    }

    /// Loads the modules. Call it before the node serves requests.
    pub(crate) fn load_at_startup(&self) -> Result<(), StoreError> {
        self.store.drop_other_modules()?;
        self.load_functions();
        Ok(())
    }

    /// Loads the catalog's active modules. It compiles and reads the metadata, so it must run as a
    /// blocking job.
    pub(crate) fn load_functions(&self) {
        let _change = self.functions.change.lock();
        let before = self.functions.active.load_full();
        let catalog = self.store.catalog();
        let load = |name: &str, id: ModuleId| {
            let mut known = before.get(name).into_iter().flat_map(Active::both);
            let known = known.find(|known| known.id == id && known.module.is_ok());
            known.cloned().unwrap_or_else(|| {
                let module = self.prove_module(id).map(|module| {
                    let metrics = self.env.metrics().merges().function(name);
                    Arc::new(Loaded { module: Guarded::new(module), metrics })
                });
                if let Err(why) = &module {
                    tracing::warn!(
                        function = name, module = %id, why,
                        "the merge function is currently unavailable on this node"
                    );
                }
                Compiled { id, module }
            })
        };
        let now = self.env.wall();
        let active = catalog.functions().map(|it| {
            let (module, since) = (load(&it.name, it.active.module.id), it.active.since());
            let before = it.active.before.as_ref().filter(|_| now < since);
            let before = before.map(|before| (since, load(&it.name, before.id)));
            (it.name.clone(), Active { module, before })
        });
        self.functions.active.store(Arc::new(active.collect()));
        if !self.lacking_modules().is_empty() {
            self.functions.lacking.notify_one();
        }
    }

    /// Compiles a stored module and checks it against its samples.
    pub(crate) fn prove_module(&self, id: ModuleId) -> Result<MergeModule, String> {
        let package = self.store.module(id).map_err(|error| error.to_string())?;
        let package =
            package.ok_or_else(|| "the module has not reached this node yet".to_owned())?;
        let package = Package::from_bytes(&package).map_err(|error| error.to_string())?;
        package.prove(Limits::default()).map_err(|error| error.to_string())
    }

    /// The strength that a function was checked for; `None` if this node lacks the function.
    pub(crate) fn strength_of(&self, function: &str) -> Option<Strength> {
        match self.store.catalog().function(function) {
            Some(registered) => Some(registered.active.at(self.env.wall()).strength),
            None => match self.env.options().merge_functions.get(function) {
                Some(own) => Some(own.strength),
                None => builtin(function).map(|builtin| builtin.strength),
            },
        }
    }

    /// The module with which a function merges now, if it is a usable one.
    pub(crate) fn serving_module(&self, function: &str) -> Option<ModuleId> {
        let active = self.functions.active.load();
        let compiled = active.get(function)?.at(self.env.wall());
        compiled.module.is_ok().then_some(compiled.id)
    }

    /// Merges siblings for a reader.
    ///
    /// # Errors
    /// Why there is no merged value. A missing function is a fault like any other.
    pub(crate) async fn merge(
        self: &Arc<Self>,
        function: &str,
        siblings: Vec<Bytes>,
    ) -> Result<Bytes, MergeFault> {
        let active = self.functions.active.load_full();
        let compiled = active.get(function).map(|active| active.at(self.env.wall()));
        let key = MergeCache::key(function, compiled.map_or(&[][..], |it| &it.id.0[..]), &siblings);
        self.cache.get_or_merge(key, self.run(function, compiled, siblings)).await
    }

    /// Runs `compiled`, or else the function of this name that is part of the program.
    async fn run(
        self: &Arc<Self>,
        function: &str,
        compiled: Option<&Compiled>,
        siblings: Vec<Bytes>,
    ) -> Result<Bytes, MergeFault> {
        if let Some(compiled) = compiled {
            let loaded = compiled.module.clone().map_err(MergeFault::Crashed)?;
            let metrics = loaded.metrics.clone();
            let merge = move |them: &[Bytes], now| loaded.module.merge(them, now);
            return self.merge_apart(metrics, siblings, merge).await;
        }
        // A newer node may know functions that this one does not.
        let unknown =
            || MergeFault::Crashed("the function is not available on this node".to_owned());
        let metrics = self.functions.here.get(function).ok_or_else(unknown)?;
        if let Some(own) = self.env.options().merge_functions.get(function).cloned() {
            let merge = move |them: &[Bytes], _| own.merge(them);
            return self.merge_apart(metrics.clone(), siblings, merge).await;
        }
        let builtin = builtin(function).ok_or_else(unknown)?;
        let merge = move |them: &[Bytes], _| {
            let bytes = them.iter().map(Bytes::len).sum();
            if bytes > MAX_MERGED_BYTES {
                let (what, most) = ("siblings", MAX_MERGED_BYTES);
                return Err(MergeFault::TooLarge { what, bytes, most });
            }
            resolve(builtin, them)
        };
        if siblings.iter().map(Bytes::len).sum::<usize>() > MAX_INLINE_BYTES {
            return self.merge_apart(metrics.clone(), siblings, merge).await;
        }
        self.counted(metrics, &siblings, merge)
    }

    /// Runs a possibly slow function without blocking the tasks of this thread.
    async fn merge_apart(
        self: &Arc<Self>,
        metrics: MergeMetrics,
        siblings: Vec<Bytes>,
        merge: impl FnOnce(&[Bytes], Millis) -> Result<Bytes, MergeFault> + Send + 'static,
    ) -> Result<Bytes, MergeFault> {
        let merged = self.off_thread(move |this| this.counted(&metrics, &siblings, merge));
        merged.await.unwrap_or_else(|_aborted| Err(MergeFault::Suspended))
    }

    fn counted(
        &self,
        metrics: &MergeMetrics,
        siblings: &[Bytes],
        merge: impl FnOnce(&[Bytes], Millis) -> Result<Bytes, MergeFault>,
    ) -> Result<Bytes, MergeFault> {
        let began = self.env.now();
        let merged = merge(siblings, began);
        // The clock has millisecond resolution: single merges are measured wrongly, but the sum is
        // right.
        metrics.time.inc_by(seconds(began, self.env.now()));
        metrics.siblings.inc_by(siblings.len() as u64);
        let count = if merged.is_ok() { &metrics.merged } else { &metrics.failed };
        count.inc();
        merged
    }

    /// The modules among these that cannot serve reads on this node. Compiles those that are not
    /// active.
    pub(crate) fn unusable_modules(&self, modules: &[ModuleId]) -> Vec<(ModuleId, String)> {
        let usable = |id| {
            let active = self.functions.is_usable(id);
            active.unwrap_or_else(|| self.prove_module(id).map(drop))
        };
        modules.iter().filter_map(|&id| Some((id, usable(id).err()?))).collect()
    }
}

impl Spawner for Merger {
    fn host(&self) -> &dyn Host {
        self.env.host().as_ref()
    }
}

#[expect(clippy::cast_precision_loss, reason = "a merge takes less than 2^53 milliseconds")]
fn seconds(began: Millis, ended: Millis) -> f64 {
    ended.0.saturating_sub(began.0) as f64 / 1_000.0
}
