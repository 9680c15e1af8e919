//! The merge functions of this node: built-in ones and registered modules.
//!
//! The catalog maps each function to a module, and the store holds the modules. A module serves
//! reads once this node has compiled it and reproduced the results of its samples. Merges wait for
//! that. If the module cannot be found or used they fail, and readers get the table's fallback.

mod cache;
mod fetch;
mod indexing;
mod pieces;
mod queue;
mod run;
mod waiting;

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;
use futures::future::select;
use meridian_merge::{MergeFault, builtins};
use meridian_merge_wasm::{
    Limits, MergeModule, Package, limit_idle_memory, release_unused_sandboxes,
};
use meridian_service::RequestError;
use meridian_store::{Store, StoreError};
use meridian_telemetry::Merges;
use meridian_types::{Millis, ModuleId};
use parking_lot::Mutex;
use tokio::sync::Notify;

use self::cache::MergeCache;
use self::queue::MergeQueue;
use self::run::{Code, Loaded};
pub(crate) use self::waiting::IsAbandoned;
use self::waiting::still_loading;
use crate::cluster::ClusterView;
use crate::env::{Env, OwnFunctions, Spawner, millis, spawner};
use crate::net::Rpc;

/// The functions may keep the memory budget divided by this between their merges.
const IDLE_SHARE: u64 = 4;

/// A script loses its sandboxes after one to two times this long without a merge.
const SANDBOX_IDLE_MS: u64 = 5_000;

type Merged = Result<Bytes, MergeFault>;

/// The loaded merge functions.
pub(crate) struct Functions {
    /// The active modules, by the names of their functions. Never changed, only replaced.
    active: ArcSwap<BTreeMap<String, Active>>,
    /// Held while they are replaced.
    change: Mutex<()>,
    /// Notified after they are replaced.
    replaced: Notify,
    /// The module that was last checked for a promotion, so that reads need not wait for the compiler.
    checked: Mutex<Option<MergeModule>>,
    /// Notified when a needed module is missing.
    lacking: Notify,
    /// The built-in functions and those that the embedding program supplies.
    here: BTreeMap<String, Arc<Loaded>>,
}

/// The active module of a function.
#[derive(Clone)]
struct Active {
    id: ModuleId,
    /// The compiled module, or why it cannot be used.
    module: Result<Arc<Loaded>, String>,
    /// Whether this node lacks the module, and has not asked its peers for it yet.
    is_awaited: bool,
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
            replaced: Notify::default(),
            checked: Mutex::default(),
            lacking: Notify::default(),
            here: here.collect(),
        }
    }

    /// The version of a function that is loaded.
    fn serving(&self, name: &str) -> Result<Arc<Loaded>, MergeFault> {
        // A newer node may know functions that this one does not.
        let unknown = || "the function is not available on this node".to_owned();
        let loaded = match self.active.load().get(name) {
            Some(active) => active.module.clone(),
            None => self.here.get(name).cloned().ok_or_else(unknown),
        };
        loaded.map_err(MergeFault::Crashed)
    }

    fn is_awaited(&self, id: ModuleId) -> bool {
        self.active.load().values().any(|active| active.id == id && active.is_awaited)
    }

    fn is_any_awaited(&self) -> bool {
        self.active.load().values().any(|active| active.is_awaited)
    }

    /// Whether a module can be used, or why not; `None` if it is not loaded.
    pub(crate) fn is_usable(&self, id: ModuleId) -> Option<Result<(), String>> {
        let active = self.active.load();
        let loaded = active.values().find(|loaded| loaded.id == id)?;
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

    /// Sets the memory that running merges share. Functions keep a part of it between merges.
    pub(crate) fn set_budget(&self, bytes: u64) {
        self.queue.set_budget(bytes);
        limit_idle_memory(usize::try_from(bytes / IDLE_SHARE).unwrap_or(usize::MAX));
    }

    /// Frees the memory of scripts that are not in use, for as long as the node runs.
    pub(crate) async fn release_sandboxes(self: Arc<Self>) {
        while self.off_thread(|_| release_unused_sandboxes()).await.is_ok() {
            self.env.pause(SANDBOX_IDLE_MS).await;
        }
    }

    /// Loads the modules. Call it before the node serves requests.
    pub(crate) fn load_at_startup(&self) -> Result<(), StoreError> {
        self.store.drop_other_modules()?;
        self.load_functions();
        Ok(())
    }

    /// Loads the catalog's active modules, and starts to fetch the missing ones. It compiles and
    /// reads the metadata, so it must run as a blocking job.
    pub(crate) fn load_functions(&self) {
        self.load_active(&[]);
        if self.functions.is_any_awaited() || !self.lacking_modules().is_empty() {
            self.functions.lacking.notify_one();
        }
    }

    /// Loads the catalog's active modules. Merges wait for a missing one, unless it was `asked_for`.
    fn load_active(&self, asked_for: &[ModuleId]) {
        let _change = self.functions.change.lock();
        let before = self.functions.active.load_full();
        let catalog = self.store.catalog();
        let load = |name: &str, id: ModuleId| {
            let known = before.get(name).filter(|known| known.id == id && known.module.is_ok());
            known.cloned().unwrap_or_else(|| {
                let is_missing = !matches!(self.store.module(id), Ok(Some(_)));
                let checked = self.functions.checked.lock().take_if(|module| module.id() == id);
                let module = checked.map_or_else(|| self.prove_module(id), Ok).map(|module| {
                    Loaded::new(name, Code::Module(Box::new(module)), self.env.metrics().merges())
                });
                let is_awaited = is_missing && module.is_err() && !asked_for.contains(&id);
                if !is_awaited && let Err(why) = &module {
                    tracing::warn!(
                        function = name, module = %id, why,
                        "the merge function is currently unavailable on this node"
                    );
                }
                Active { id, module, is_awaited }
            })
        };
        let active =
            catalog.functions().map(|it| (it.name.clone(), load(&it.name, it.active.module.id)));
        self.functions.active.store(Arc::new(active.collect()));
        self.functions.replaced.notify_waiters();
    }

    /// Whether this node is still fetching or compiling the module that its catalog names.
    fn is_loading(&self, name: &str) -> bool {
        self.store.catalog().function(name).is_some_and(|function| {
            let (active, id) = (self.functions.active.load(), function.active.module.id);
            active.get(name).is_none_or(|loaded| loaded.id != id || loaded.is_awaited)
        })
    }

    /// Waits until the active version of a function is loaded, or known to be unusable.
    ///
    /// # Errors
    /// That takes longer than a request may.
    pub(crate) async fn await_active(&self, name: &str) -> Result<(), RequestError> {
        let mut deadline = None;
        while self.is_loading(name) {
            let timeout = millis(self.env.options().request_timeout);
            let until = *deadline.get_or_insert_with(|| self.env.now().plus(timeout));
            if self.env.now() >= until {
                return Err(still_loading(name));
            }
            let replaced = Box::pin(self.functions.replaced.notified());
            if self.is_loading(name) {
                select(replaced, self.env.sleep(until)).await;
            }
        }
        Ok(())
    }

    /// The active version of a function, once it is loaded.
    async fn active(&self, name: &str) -> Result<Arc<Loaded>, MergeFault> {
        self.await_active(name).await.map_err(|error| MergeFault::Crashed(error.to_string()))?;
        self.functions.serving(name)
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
        let compiled = active.get(function)?;
        compiled.module.is_ok().then_some(compiled.id)
    }

    /// The modules among these that cannot serve reads on this node. Compiles those that are not
    /// active.
    pub(crate) fn unusable_modules(&self, modules: &[ModuleId]) -> Vec<(ModuleId, String)> {
        let usable = |id| {
            let active = self.functions.is_usable(id);
            active.unwrap_or_else(|| {
                self.prove_module(id).map(|module| *self.functions.checked.lock() = Some(module))
            })
        };
        modules.iter().filter_map(|&id| Some((id, usable(id).err()?))).collect()
    }
}

spawner!(Merger);
