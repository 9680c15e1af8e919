//! The merge functions of this node: built-in ones and registered modules.
//!
//! The catalog maps each function to a module, and the store holds the modules. A module serves
//! reads once this node has compiled it and reproduced the results of its samples. Until then
//! merges fail cleanly, and readers get the table's fallback.

mod cache;
mod fetch;
mod indexing;
mod queue;
mod run;

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;
use meridian_merge::{MergeFault, builtins};
use meridian_merge_wasm::{Limits, MergeModule, Package};
use meridian_store::{Store, StoreError};
use meridian_telemetry::Merges;
use meridian_types::{Millis, ModuleId};
use parking_lot::Mutex;
use tokio::sync::Notify;

use self::cache::MergeCache;
use self::queue::MergeQueue;
use self::run::{Code, Loaded};
use crate::cluster::ClusterView;
use crate::env::{Env, OwnFunctions, spawner};
use crate::net::Rpc;

type Merged = Result<Bytes, MergeFault>;

/// The loaded merge functions.
pub(crate) struct Functions {
    /// The active modules, by the names of their functions. Never changed, only replaced.
    active: ArcSwap<BTreeMap<String, Active>>,
    /// Held while they are replaced.
    change: Mutex<()>,
    /// Notified when a needed module is missing.
    lacking: Notify,
    /// The built-in functions and those that the embedding program supplies.
    here: BTreeMap<String, Arc<Loaded>>,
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

impl Functions {
    pub(crate) fn new(metrics: &Merges, own: &OwnFunctions) -> Self {
        let own = own.names().filter_map(|name| {
            let function = own.get(name)?.clone();
            Some((name, Code::Own(Box::new(move |siblings: &[Bytes]| function.merge(siblings)))))
        });
        let all = builtins().map(|it| (it.name, Code::Builtin(it))).chain(own);
        let here = all.map(|(name, code)| (name.to_owned(), Loaded::new(name, code, metrics)));
        Self {
            active: ArcSwap::default(),
            change: Mutex::default(),
            lacking: Notify::default(),
            here: here.collect(),
        }
    }

    /// The version of a function that merges at this time.
    fn serving(&self, name: &str, now: Millis) -> Result<Arc<Loaded>, MergeFault> {
        // A newer node may know functions that this one does not.
        let unknown = || "the function is not available on this node".to_owned();
        let loaded = match self.active.load().get(name) {
            Some(active) => active.at(now).module.clone(),
            None => self.here.get(name).cloned().ok_or_else(unknown),
        };
        loaded.map_err(MergeFault::Crashed)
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
    pub(crate) cache: MergeCache,
    pub(crate) queue: MergeQueue,
    /// On the wall clock.
    started: Millis,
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
            queue: MergeQueue::new(),
            started: env.wall(),
            env,
            store,
            cluster,
            rpc,
        }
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
                    Loaded::new(name, Code::Module(Box::new(module)), self.env.metrics().merges())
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

    /// The module with which a function merges now, if it is a usable one.
    pub(crate) fn serving_module(&self, function: &str) -> Option<ModuleId> {
        let active = self.functions.active.load();
        let compiled = active.get(function)?.at(self.env.wall());
        compiled.module.is_ok().then_some(compiled.id)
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

spawner!(Merger);
