//! User-supplied merge functions: checked on this node, reproduced on every node, and then added to
//! the catalog.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures::future::join_all;
use meridian_coordinator::majority::Datacenters;
use meridian_merge::laws::{Effort, Golden, Refusal, Samples, check};
use meridian_merge::{MergeFault, MergeFn, Strength, builtin};
use meridian_merge_wasm::{Budget, Limits, MergeModule, Package, is_javascript};
use meridian_service::{
    CallContext, Effect, FunctionView, GoldenMerge, MergeFunctions, ModuleState, ModuleView,
    Outcome, RegisterModule, RequestError,
};
use meridian_store::Store;
use meridian_transport::Class;
use meridian_types::catalog::ActiveModule;
use meridian_types::{Catalog, FunctionDef, ModuleDef, ModuleId, NodeId};
use meridian_wire::replica::{CatalogMessage, CatalogReply, PeerBody};

use super::schema::Schema;
use crate::cluster::ClusterView;
use crate::coordinate::{IsAbandoned, Merger};
use crate::env::{Aborted, Env, Spawner, invalid, millis, spawner};
use crate::net::{Rpc, RpcError};

/// The maximum number of sibling groups that a node tests a module with. `meridian merge test` uses
/// more.
const CASES: u32 = 500;

/// The fuel for all merges of one check: a few seconds of CPU.
const EXAMINATION_FUEL: u64 = 8_000_000_000;

/// The number of generated merges that every node must reproduce, besides the user's.
const OWN_SAMPLES: usize = 32;

/// How long a node may take to report unusable modules for a listing, in milliseconds.
const LISTED_WITHIN_MS: u64 = 2_000;

/// Registers, promotes and lists merge functions.
pub(crate) struct FunctionAdmin {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) merger: Arc<Merger>,
    pub(crate) schema: Arc<Schema>,
}

impl FunctionAdmin {
    pub(crate) async fn merge_functions(
        self: &Arc<Self>,
        context: &CallContext,
        request: MergeFunctions,
    ) -> Result<Outcome, RequestError> {
        let context = &match request {
            MergeFunctions::List => *context,
            _ => self.schema.catch_up(context).await,
        };
        match request {
            MergeFunctions::List => {}
            MergeFunctions::Register(register) => self.register_module(context, register).await?,
            MergeFunctions::Promote { name, module, force } => {
                let function = self.function(&name)?;
                let module = chosen(&function, &module)?;
                self.promote(context, &function, module, force).await?;
            }
            MergeFunctions::Rollback { name, force } => {
                let function = self.function(&name)?;
                let before = function.active.before.clone().ok_or_else(|| {
                    invalid("function", format!("`{name}` has no previous module to roll back to"))
                })?;
                self.promote(context, &function, before, force).await?;
            }
        }
        Ok(Outcome::Functions(self.list_functions().await))
    }

    fn function(&self, name: &str) -> Result<FunctionDef, RequestError> {
        self.store
            .catalog()
            .function(name)
            .cloned()
            .ok_or_else(|| invalid("function", format!("no function named `{name}` is registered")))
    }

    fn is_used(&self, function: &str) -> bool {
        let catalog = self.store.catalog();
        let mut merges = catalog.tables().filter_map(|table| table.options.merge.as_ref());
        merges.any(|merge| merge.function == function)
    }

    /// Registers a module. It enters the catalog only after every reachable node has reproduced
    /// this node's results.
    async fn register_module(
        self: &Arc<Self>,
        context: &CallContext,
        register: RegisterModule,
    ) -> Result<(), RequestError> {
        let name = register.name.clone();
        let own = &self.env.options().merge_functions;
        // A function that is older than a built-in of its name keeps that name.
        let is_builtin = builtin(&name).is_some_and(|builtin| {
            let is_taken = builtin.is_reserved() || self.is_used(&name);
            is_taken && self.store.catalog().function(&name).is_none()
        });
        if is_builtin || own.names().any(|own| own == name) {
            return Err(invalid("name", format!("`{name}` is the name of a built-in function")));
        }
        // Checked before any work is done or anything is sent.
        self.schema.refuse_without_majorities(Datacenters::Most)?;
        let register = self.off_thread(|this| this.inherit_budget(register)).await;
        let register = register.map_err(stopping)??;
        let (bytes, strength) = (register.module.len(), register.strength);
        let timeout = millis(context.timeout);
        let deadline = self.env.now().plus(timeout);
        let checked = self.merger.run_check(&name, deadline, |it| examined(register, it));
        let (id, package) = checked.await??;
        let message = CatalogMessage::Prove(package.clone());
        self.ask_all(message, timeout, |reply| match reply {
            CatalogReply::Proven => None,
            CatalogReply::Refused(why) => Some(why),
            _ => Some("unexpected reply".to_owned()),
        })
        .await?;
        let kept = self.off_thread(move |this| this.merger.store_package(&package)).await;
        kept.map_err(stopping)?.map_err(not_kept)?;

        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        let register = |catalog: &mut Catalog, registered| {
            let module = ModuleDef { id, bytes, strength, registered };
            catalog.register_module(&name, module).map(|()| None)
        };
        self.schema.define(context, false, Datacenters::Most, register).await.map(drop)
    }

    /// Gives a new version the fuel and memory settings of the active one, except those that it sets.
    fn inherit_budget(&self, mut register: RegisterModule) -> Result<RegisterModule, RequestError> {
        let Ok(function) = self.function(&register.name) else { return Ok(register) };
        let stored = self.store.module(function.active.module.id);
        let stored = stored.map_err(|why| not_kept(why.to_string()))?;
        // A lost or corrupt module must stay replaceable.
        if let Some(active) = stored.and_then(|bytes| Package::from_bytes(&bytes).ok()) {
            let budget = Budget::of(&register.module).or(Budget::of(&active.wasm));
            register.module = budget.attach(&register.module).into();
        }
        Ok(register)
    }

    async fn promote(
        self: &Arc<Self>,
        context: &CallContext,
        function: &FunctionDef,
        module: ModuleDef,
        force: bool,
    ) -> Result<(), RequestError> {
        if function.active.module.is_same_version(&module) {
            return Ok(());
        }
        if !force && self.is_used(&function.name) {
            return Err(needs_trial("merge"));
        }
        let id = module.id;
        let mine = self.off_thread(move |this| this.merger.unusable_modules(&[id])).await;
        if let Some((_, why)) = mine.map_err(stopping)?.pop() {
            return Err(not_kept(why));
        }
        let message = CatalogMessage::Check(vec![id]);
        self.ask_all(message, millis(context.timeout), |reply| match reply {
            CatalogReply::Unusable(why) => why.into_iter().next().map(|(_, why)| why),
            _ => Some("unexpected reply".to_owned()),
        })
        .await?;
        let promote = |catalog: &mut Catalog, version| {
            catalog.promote_module(&function.name, module.clone(), version);
            Ok(None)
        };
        self.schema.define(context, false, Datacenters::Most, promote).await.map(drop)
    }

    /// Asks every reachable peer. `objection` extracts the problem from a reply.
    async fn ask_all(
        &self,
        message: CatalogMessage,
        timeout: u64,
        objection: impl Fn(CatalogReply) -> Option<String>,
    ) -> Result<(), RequestError> {
        let nodes: Vec<NodeId> = self.cluster.others().map(|peer| peer.id).collect();
        let asked = nodes.into_iter().filter(|&node| self.cluster.is_alive(node)).map(|node| {
            let body = PeerBody::Catalog(message.clone());
            async move { (node, self.rpc.ask(node, Class::Control, None, body, timeout).await) }
        });
        for (node, answer) in join_all(asked).await {
            let objection = match answer {
                Ok(PeerBody::CatalogReply(reply)) => objection(reply),
                // It has just become unreachable, and checks the module when it loads it.
                Err(RpcError::Down | RpcError::NotSent) => None,
                _ => Some("the node did not respond".to_owned()),
            };
            if let Some(why) = objection {
                let why = format!("{}: {why}; nothing was changed", self.cluster.name_of(node));
                return Err(invalid("module", why));
            }
        }
        Ok(())
    }

    /// The functions by name, with the nodes that cannot use their active modules.
    async fn list_functions(self: &Arc<Self>) -> Vec<FunctionView> {
        let catalog = self.store.catalog();
        let active: Vec<ModuleId> = catalog.functions().map(|it| it.active.module.id).collect();
        let mut missing: BTreeMap<ModuleId, BTreeMap<String, String>> = BTreeMap::new();
        if !active.is_empty() {
            let nodes: Vec<NodeId> = self.cluster.node_ids().collect();
            let asked = nodes.into_iter().map(|node| {
                let active = active.clone();
                async move { (node, self.unusable_at(node, active).await) }
            });
            for (node, unusable) in join_all(asked).await {
                for (id, why) in unusable {
                    missing
                        .entry(id)
                        .or_default()
                        .insert(self.cluster.name_of(node).to_owned(), why);
                }
            }
        }
        catalog.functions().map(|function| view(function, &missing)).collect()
    }

    async fn unusable_at(
        self: &Arc<Self>,
        node: NodeId,
        modules: Vec<ModuleId>,
    ) -> Vec<(ModuleId, String)> {
        if node == self.env.id() {
            let unusable =
                self.off_thread(move |this| this.merger.unusable_modules(&modules)).await;
            return unusable.unwrap_or_default();
        }
        let all = |why: &str| modules.iter().map(|&id| (id, why.to_owned())).collect();
        if !self.cluster.is_alive(node) {
            return all("the node is unreachable");
        }
        let body = PeerBody::Catalog(CatalogMessage::Check(modules.clone()));
        match self.rpc.ask(node, Class::Control, None, body, LISTED_WITHIN_MS).await {
            Ok(PeerBody::CatalogReply(CatalogReply::Unusable(unusable))) => unusable,
            Ok(_) => all("unexpected reply; the node may run a version without merge modules"),
            Err(_lost) => all("the node did not respond"),
        }
    }
}

spawner!(FunctionAdmin);

/// A trial reads whole tables, which outlasts a request.
pub(super) fn needs_trial(command: &str) -> RequestError {
    let why = format!(
        "another merge function or version could break stored keys; use `meridian {command}`, which \
         first tries it on them, or set `force`"
    );
    invalid("force", why)
}

fn stopping(_: Aborted) -> RequestError {
    RequestError::Stopping
}

fn not_kept(why: String) -> RequestError {
    RequestError::Storage { why, effect: Effect::NotApplied }
}

/// The module whose ID starts with `digits`, or the newest if `digits` is empty.
fn chosen(function: &FunctionDef, digits: &str) -> Result<ModuleDef, RequestError> {
    let mut found = function.needed().filter(|it| it.id.to_string().starts_with(digits));
    let name = &function.name;
    let newest = function.modules.last().filter(|_| digits.is_empty());
    match (newest, found.next(), found.next()) {
        (Some(newest), _, _) => Ok(newest.clone()),
        (None, Some(only), None) => Ok(only.clone()),
        (None, Some(_), Some(_)) => {
            Err(invalid("module", format!("several module ids of `{name}` start with {digits}")))
        }
        (None, None, _) => {
            Err(invalid("module", format!("no module id of `{name}` starts with {digits}")))
        }
    }
}

/// Compiles a module, checks the laws, and packages it with the results that every node must
/// reproduce.
fn examined(
    register: RegisterModule,
    is_abandoned: IsAbandoned<'_>,
) -> Result<(ModuleId, Bytes), RequestError> {
    let RegisterModule { name: _, module: wasm, strength, values, golden, only_samples } = register;
    let no_function = |why: String| invalid("module", why);
    let module = MergeModule::new(&wasm, Limits::default())
        .map_err(|why| no_function(format!("{why}; nothing was registered")))?;
    let golden = golden.into_iter().map(|GoldenMerge { name, siblings, merged }| Golden {
        name,
        siblings,
        merged,
    });
    let samples = Samples { values, golden: golden.collect() };
    let metered = Metered { module, left: AtomicU64::new(EXAMINATION_FUEL), is_abandoned };
    let effort = Effort { cases: CASES, edits: !only_samples, ..Effort::default() };
    let passed = match check(&metered, strength, &samples, effort) {
        // A resolver need only be deterministic, which the sandbox ensures.
        Err(Refusal::NoSamples) if strength == Strength::Resolver && is_javascript(&wasm) => Ok(()),
        checked => checked.map(drop),
    };
    if metered.left.load(Ordering::Relaxed) == 0 {
        let why = "checking the merge laws timed out; use smaller samples";
        return Err(no_function(format!("{why}; nothing was registered")));
    }
    passed.map_err(|why| {
        no_function(format!(
            "the function is not a valid {strength}: {why}; nothing was registered"
        ))
    })?;
    let Metered { module, .. } = metered;
    let golden = to_reproduce(&module, samples, is_abandoned);
    let package = Package { wasm, golden }.to_bytes();
    let package = package.map_err(|why| no_function(format!("{why}; nothing was registered")))?;
    Ok((module.id(), package))
}

/// The results that every node must reproduce exactly: the user's, and this node's for the samples.
fn to_reproduce(
    module: &MergeModule,
    samples: Samples,
    is_abandoned: IsAbandoned<'_>,
) -> Vec<(Vec<Bytes>, Bytes)> {
    let mut values = module.samples();
    values.extend(samples.values);
    // A single sample is kept too, so that the package suffices to register the module again.
    let pairs = values.windows(values.len().clamp(1, 2)).take(OWN_SAMPLES).map(<[Bytes]>::to_vec);
    let merge = |siblings: Vec<Bytes>| {
        let merged = module.run(&siblings, is_abandoned).0.ok()?;
        Some((siblings, merged))
    };
    let own: Vec<_> = pairs.take_while(|_| !is_abandoned()).filter_map(merge).collect();
    let golden = samples.golden.into_iter().map(|golden| (golden.siblings, golden.merged));
    golden.chain(own).collect()
}

/// A module whose merges share one fuel budget, so that a looping module cannot occupy the node.
struct Metered<'a> {
    module: MergeModule,
    left: AtomicU64,
    is_abandoned: IsAbandoned<'a>,
}

impl MergeFn for Metered<'_> {
    fn merge(&self, siblings: &[Bytes]) -> Result<Bytes, MergeFault> {
        let most = self.module.limits().fuel;
        if self.left.load(Ordering::Relaxed) == 0 || (self.is_abandoned)() {
            return Err(MergeFault::OutOfFuel { fuel: most });
        }
        let (merged, used) = self.module.run(siblings, self.is_abandoned);
        let left = self.left.load(Ordering::Relaxed);
        self.left.store(left.saturating_sub(used), Ordering::Relaxed);
        merged
    }

    fn samples(&self) -> Vec<Bytes> {
        self.module.samples()
    }

    fn is_total(&self) -> bool {
        self.module.is_total()
    }

    fn critical_items(&self) -> Option<usize> {
        self.module.critical_items()
    }

    fn strings(&self) -> Vec<String> {
        self.module.strings()
    }
}

fn view(
    function: &FunctionDef,
    missing: &BTreeMap<ModuleId, BTreeMap<String, String>>,
) -> FunctionView {
    let ActiveModule { module: active, before, .. } = &function.active;
    let module = |module: &ModuleDef| {
        let state = match before {
            _ if module.is_same_version(active) => ModuleState::Active,
            Some(before) if module.is_same_version(before) => ModuleState::Before,
            _ => ModuleState::Registered,
        };
        let missing = match state {
            ModuleState::Active => missing.get(&module.id).cloned().unwrap_or_default(),
            _ => BTreeMap::new(),
        };
        ModuleView {
            id: module.id,
            bytes: module.bytes,
            strength: module.strength,
            registered: module.registered.stamp.millis(),
            state,
            missing,
        }
    };
    // A module that was registered again with another strength is listed with each.
    let mut seen = BTreeSet::new();
    let all = function.modules.iter().chain([active]).chain(before);
    let mut modules =
        Vec::from_iter(all.filter(|it| seen.insert((it.id, it.strength))).map(module));
    modules.sort_by_key(|module| std::cmp::Reverse((module.registered, module.id)));
    FunctionView { name: function.name.clone(), modules }
}
