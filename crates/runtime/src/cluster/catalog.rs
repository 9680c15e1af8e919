//! The catalog as the data path reads it: names and ids to tables, with their placements.
//!
//! INVARIANT: a [`CatalogView`] is never changed, only replaced, so a request that resolved its
//! table once plans with one placement from start to end.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use arc_swap::Guard;
use meridian_cache::Policy;
use meridian_coordinator::Segments;
use meridian_coordinator::cover::VnodeGroup;
use meridian_service::RequestError;
use meridian_topology::{
    DcInfo, KeyspaceMap, KeyspaceMapError, Placement, PlacementError, Topology, Transition,
};
use meridian_types::{
    Catalog, ConflictPolicy, DcId, Epoch, KeyspaceDef, KeyspaceId, NodeId, TableDef, TableName,
    TableSettings, VnodeId,
};
use xxhash_rust::xxh3::Xxh3;

use super::ClusterView;
use super::layouts::AllLayouts;
use super::residency::Restriction;
use super::write_plans::WritePlans;
use crate::env::{Placed, PlacementCache, SharedVnodes, invalid};

/// A keyspace with the replicas of each of its vnodes.
#[derive(Clone, Debug)]
pub(crate) struct KeyspaceView {
    pub(crate) def: KeyspaceDef,
    pub(crate) placement: Arc<Placement>,
    /// Computed on the first scan, because a migration produces a new placement every few seconds.
    segments: Arc<OnceLock<Segments>>,
    groups: Arc<OnceLock<Vec<VnodeGroup>>>,
    samples: Arc<OnceLock<BTreeMap<DcId, Vec<VnodeId>>>>,
    pub(crate) write_plans: Arc<WritePlans>,
    /// The vnodes that this node compares with each peer.
    pub(crate) shared: Arc<SharedVnodes>,
    /// The layouts that datacenters have decided. Any other datacenter has the keyspace's initial
    /// layout, or none.
    pub(crate) decided: BTreeMap<DcId, Arc<Transition>>,
    /// How many datacenters were removed.
    removed: u64,
    /// The epoch of this datacenter's latest layout, unless that is the initial one.
    pub(crate) changed: Option<Epoch>,
}

impl KeyspaceView {
    /// Whether no datacenter is moving vnodes.
    pub(crate) fn is_settled(&self) -> bool {
        self.decided.values().all(|it| it.is_settled())
    }

    /// The ranges of the ring that have the same replicas, for scans.
    pub(crate) fn segments(&self) -> &Segments {
        self.segments.get_or_init(|| Segments::of(&self.placement))
    }

    /// The vnodes by their replicas, computed for the first index query.
    pub(crate) fn groups(&self) -> &[VnodeGroup] {
        self.groups.get_or_init(|| VnodeGroup::all_of(&self.placement))
    }

    /// One vnode for each set of replicas in a datacenter.
    pub(crate) fn replica_set_samples(&self, dc: DcId) -> &[VnodeId] {
        let in_dc = |dc| {
            let with_set = |vnode| {
                let mut set = self.placement.replicas(vnode).in_dc(dc).to_vec();
                set.sort_unstable();
                (set, vnode)
            };
            let sets = BTreeMap::from_iter(self.placement.vnode_count().vnodes().map(with_set));
            (dc, Vec::from_iter(sets.into_values()))
        };
        let samples = self.samples.get_or_init(|| self.placement.dcs().map(in_dc).collect());
        samples.get(&dc).map_or(&[VnodeId(0)][..], Vec::as_slice)
    }

    /// A number that differs after every layout change: the sum of the epochs, combined with a
    /// count of the removed datacenters, whose epochs the sum lacks.
    pub(crate) fn layout(&self) -> u64 {
        let undecided = self.placement.dcs().filter(|dc| !self.decided.contains_key(dc)).count();
        let decided: u64 = self.decided.values().map(|layout| layout.epoch().0).sum();
        decided + undecided as u64 * Placement::INITIAL_EPOCH.0 + (self.removed << 48)
    }

    /// A datacenter's initial layout. It has no nodes if the keyspace was not created there.
    pub(crate) fn first_layout_of(
        &self,
        placements: &PlacementCache,
        founders: &Topology,
        dc: DcId,
    ) -> Result<Arc<Transition>, PlacementError> {
        let began = founders.dc_name(dc).and_then(|name| self.def.replication.get(name));
        placements.first_layout(founders, dc, began.copied().unwrap_or(0))
    }

    /// Whether an operator has declared the node permanently lost.
    pub(crate) fn is_gone(&self, node: NodeId) -> bool {
        self.decided.values().any(|layout| layout.gone().contains(&node))
    }

    /// Whether a node owns a vnode or is receiving it.
    pub(crate) fn is_owner(&self, vnode: VnodeId, node: NodeId) -> bool {
        let replicas = self.placement.replicas(vnode);
        replicas.contains(node) || replicas.targets().iter().any(|it| it.nodes.contains(&node))
    }

    /// The vnodes that a node owns or is receiving.
    pub(crate) fn vnodes_of_owner(&self, node: NodeId) -> impl Iterator<Item = VnodeId> {
        let vnodes = self.placement.vnode_count().vnodes();
        vnodes.filter(move |vnode| self.is_owner(*vnode, node))
    }

    fn is_like(
        &self,
        def: &KeyspaceDef,
        decided: &BTreeMap<DcId, Arc<Transition>>,
        removed: u64,
    ) -> bool {
        let same = |(one, other): ((&DcId, &Arc<_>), (&DcId, &Arc<_>))| {
            one.0 == other.0 && Arc::ptr_eq(one.1, other.1)
        };
        self.def.replication == def.replication
            && self.removed == removed
            && self.decided.len() == decided.len()
            && self.decided.iter().zip(decided).all(same)
    }
}

/// The inputs from which a catalog view is built.
#[derive(Clone, Copy)]
pub(crate) struct PlacementInputs<'a> {
    pub(crate) me: NodeId,
    pub(crate) dc: DcId,
    pub(crate) topology: &'a Topology,
    /// The initial topology.
    pub(crate) founders: &'a Topology,
    pub(crate) placements: &'a PlacementCache,
    pub(crate) layouts: &'a AllLayouts,
}

impl PlacementInputs<'_> {
    /// The decided layouts of a keyspace, including those of datacenters that it was added to
    /// later.
    fn decided(&self, keyspace: KeyspaceId) -> BTreeMap<DcId, Arc<Transition>> {
        let layout = |dc: &DcInfo| {
            let known = self.layouts.of(dc.id)?;
            Some((dc.id, Arc::clone(known.layouts.keyspaces().get(&keyspace)?)))
        };
        self.topology.dcs().iter().filter_map(layout).collect()
    }

    /// The keyspace's initial replication map, without the datacenters that were removed.
    fn began(&self, keyspace: &KeyspaceDef) -> Result<KeyspaceMap, PlacementError> {
        let mut map = Vec::with_capacity(keyspace.replication.len());
        for (name, &replicas) in &keyspace.replication {
            let Some(dc) = self.founders.dc_id(name) else {
                let known = self.founders.dcs().iter().map(|dc| dc.name.as_str());
                let known = known.collect::<Vec<_>>().join(", ");
                return Err(KeyspaceMapError::UnknownDc { dc: name.clone(), known }.into());
            };
            map.extend(self.topology.dc_name(dc).map(|_| (dc, replicas)));
        }
        Ok(KeyspaceMap::new(map))
    }
}

/// A table that requests can be planned for.
#[derive(Debug)]
pub(crate) struct TableRef {
    pub(crate) def: Arc<TableDef>,
    pub(crate) settings: TableSettings,
    /// The policy of each item, if the table has sort keys. Its rows are then those of a typed table.
    pub(crate) item_policy: Option<ConflictPolicy>,
    /// How the table uses the L2 cache, if it does.
    pub(crate) l2: Option<Policy>,
    pub(crate) keyspace: Arc<KeyspaceView>,
    /// Set if the keyspace's residency applies to this node.
    pub(crate) restriction: Option<Restriction>,
}

impl TableRef {
    /// The merge function, if it validates writes.
    pub(crate) fn validator(&self) -> Option<&str> {
        let merge = self.def.options.merge.as_ref().filter(|_| self.settings.validates())?;
        Some(&merge.function)
    }
}

/// Everything that a request needs to know of the catalog.
#[derive(Debug, Default)]
pub(crate) struct CatalogView {
    tables: BTreeMap<TableName, Arc<TableRef>>,
    keyspaces: BTreeMap<KeyspaceId, Arc<KeyspaceView>>,
    /// Whether any keyspace has changed owners or is migrating. Every request reads this.
    pub(crate) has_changed: bool,
    /// Equal on nodes that know the same keyspaces, with the same datacenters.
    pub(crate) keyspaces_digest: u64,
    /// Equal on nodes that know the same tables and active merge modules (ADR 0129).
    pub(crate) mark: u32,
    /// The mark before the last change, which peers may still have.
    previous_mark: u32,
}

impl CatalogView {
    /// Builds the view. A keyspace that cannot be placed in this cluster is logged and left out, so
    /// that the others still work.
    pub(crate) fn build(catalog: &Catalog, inputs: PlacementInputs<'_>, before: &Self) -> Self {
        let mut keyspaces: BTreeMap<KeyspaceId, Arc<KeyspaceView>> = BTreeMap::new();
        let removed = catalog.datacenters().filter(|def| def.removed).count() as u64;
        for def in catalog.keyspaces_in_use().into_values() {
            let decided = inputs.decided(def.id);
            let same = |k: &&Arc<KeyspaceView>| k.def == *def && k.is_like(def, &decided, removed);
            if let Some(same) = before.keyspaces.get(&def.id).filter(same) {
                keyspaces.insert(def.id, Arc::clone(same));
                continue;
            }
            match place(def, (decided, removed), inputs, before, &keyspaces) {
                Ok(view) => {
                    keyspaces.insert(def.id, Arc::new(view));
                }
                Err(error) => {
                    tracing::error!(
                        keyspace = def.name, %error,
                        "cannot compute the replica placement of the keyspace"
                    );
                }
            }
        }
        let tables = catalog.tables_in_use().into_values().filter_map(|def| {
            let keyspace = Arc::clone(keyspaces.get(&def.keyspace)?);
            let settings = catalog.table_settings(&def.name);
            // Settings from a newer release leave the cache unused here.
            let l2 = Policy::of(def, &settings).unwrap_or_default();
            let item_policy = settings.item_policy();
            let restriction = Restriction::of(catalog, &keyspace, inputs.topology, inputs.dc);
            let l2 = l2.filter(|_| restriction.is_none());
            let table = TableRef {
                def: Arc::new(def.clone()),
                settings,
                item_policy,
                l2,
                keyspace,
                restriction,
            };
            Some((def.name.clone(), Arc::new(table)))
        });
        let has_changed =
            |it: &Arc<KeyspaceView>| !it.decided.is_empty() || it.def.wanted.is_some();
        let has_changed = keyspaces.values().any(has_changed);
        let mut digest = Xxh3::new();
        for (id, view) in &keyspaces {
            for dc in view.def.replicas().keys() {
                digest.update(&id.0.to_be_bytes());
                digest.update(dc.as_bytes());
            }
        }
        let (tables, keyspaces_digest) = (tables.collect(), digest.digest());
        let mark = catalog_mark(catalog);
        let previous_mark = if mark == before.mark { before.previous_mark } else { before.mark };
        Self { tables, keyspaces, has_changed, keyspaces_digest, mark, previous_mark }
    }

    /// Whether this view is known to have every change of a catalog with this mark.
    pub(crate) const fn covers(&self, mark: u32) -> bool {
        mark == self.mark || mark == self.previous_mark
    }

    pub(crate) fn table(&self, name: &TableName) -> Option<&Arc<TableRef>> {
        self.tables.get(name)
    }

    pub(crate) fn find_table(
        &self,
        is_meant: impl Fn(&TableDef) -> bool,
    ) -> Option<&Arc<TableRef>> {
        self.tables.values().find(|table| is_meant(&table.def))
    }

    pub(crate) fn keyspace(&self, id: KeyspaceId) -> Option<&Arc<KeyspaceView>> {
        self.keyspaces.get(&id)
    }

    pub(crate) fn keyspaces(&self) -> impl Iterator<Item = &Arc<KeyspaceView>> {
        self.keyspaces.values()
    }
}

/// Peers compare this, so it is part of the internode protocol. It leaves out keyspaces: a node
/// that fetched a new one, instead of being told of its creation, would rebuild it.
fn catalog_mark(catalog: &Catalog) -> u32 {
    let mut digest = Xxh3::new();
    let mut add = |name: &str, number: u64| {
        digest.update(name.as_bytes());
        digest.update(&number.to_be_bytes());
    };
    for def in catalog.tables() {
        add(def.name.as_str(), def.generation.into());
        add("", def.version.stamp.0);
    }
    for (name, settings) in catalog.all_table_settings() {
        add(name.as_str(), settings.version().stamp.0);
    }
    // With these, a mark does not return when a new table is dropped.
    for (name, times) in catalog.dropped() {
        add(name.as_str(), times.into());
    }
    for function in catalog.functions() {
        add(&function.name, function.active.version.stamp.0);
    }
    (digest.digest() >> 32) as u32
}

/// Keyspaces with equal replication maps share one placement: it is the largest thing in the view.
fn place(
    def: &KeyspaceDef,
    (decided, removed): (BTreeMap<DcId, Arc<Transition>>, u64),
    inputs: PlacementInputs<'_>,
    before: &CatalogView,
    now: &BTreeMap<KeyspaceId, Arc<KeyspaceView>>,
) -> Result<KeyspaceView, PlacementError> {
    let mut known = now.values().chain(before.keyspaces.values());
    let def = def.clone();
    if let Some(same) = known.find(|k| k.is_like(&def, &decided, removed)) {
        return Ok(KeyspaceView { def, ..KeyspaceView::clone(same) });
    }
    let PlacementInputs { me, dc, founders, placements, .. } = inputs;
    let map = inputs.began(&def)?;
    let Placed { placement, segments } = match decided.is_empty() {
        true => placements.placed(founders, map)?,
        false => placements.decided(founders, &map, &decided)?,
    };
    let shared = Arc::new(SharedVnodes::of(&placement, me));
    let changed = decided.get(&dc).map(|layout| layout.epoch());
    Ok(KeyspaceView {
        def,
        placement,
        segments,
        groups: Arc::default(),
        samples: Arc::default(),
        write_plans: Arc::default(),
        shared,
        decided,
        removed,
        changed,
    })
}

impl TableRef {
    /// Refuses a node outside the keyspace's residency.
    pub(crate) fn check_inside(&self) -> Result<(), RequestError> {
        self.restriction.as_ref().map_or(Ok(()), |it| Err(it.error.clone()))
    }

    /// The field of a secondary index.
    pub(crate) fn indexed_field(&self, index: &str) -> Result<&str, RequestError> {
        self.settings.indexed_field(index).ok_or_else(|| self.no_such_index(index))
    }

    pub(crate) fn no_such_index(&self, index: &str) -> RequestError {
        invalid("index", format!("{} has no index `{index:.64}`", self.def.name))
    }

    pub(crate) fn is_write_behind(&self) -> bool {
        self.l2.as_ref().is_some_and(|it| it.strategy == meridian_cache::Strategy::WriteBehind)
    }

    pub(crate) fn is_typed(&self) -> bool {
        self.def.options.policy == ConflictPolicy::Typed
    }
}

impl ClusterView {
    /// The current catalog view, for brief use.
    pub(crate) fn catalog(&self) -> Guard<Arc<CatalogView>> {
        self.catalog.load()
    }

    /// The current catalog view, to keep across waits.
    pub(crate) fn catalog_snapshot(&self) -> Arc<CatalogView> {
        self.catalog.load_full()
    }

    /// Whether the keyspace was dropped. One that this node has never heard of was not.
    pub(crate) fn is_dropped(&self, keyspace: KeyspaceId) -> bool {
        self.catalog().keyspace(keyspace).is_none()
            && self.store.catalog().is_dropped_keyspace(keyspace)
    }

    /// The views of a keyspace that running requests may use.
    pub(crate) fn views_in_use(&self, keyspace: KeyspaceId) -> Vec<Arc<KeyspaceView>> {
        self.planned.in_use(keyspace)
    }

    /// Rebuilds the catalog view from the current catalog and layouts.
    pub(crate) fn refresh_catalog(&self) {
        self.note_dead();
        let placements = &self.env.options().placements;
        self.catalog.rcu(|before| {
            let (me, dc, layouts) = (self.env.id(), self.env.dc(), self.layouts());
            let (topology, founders) = (self.topology(), self.initial_topology());
            let inputs =
                PlacementInputs { me, dc, topology, founders, placements, layouts: &layouts };
            CatalogView::build(&self.store.catalog(), inputs, before)
        });
        self.planned.note(&self.catalog());
    }

    pub(crate) fn table(&self, name: &TableName) -> Result<Arc<TableRef>, RequestError> {
        let table = self.table_to_relay(name)?;
        table.check_inside().map(|()| table)
    }

    /// As [`Self::table`], also outside its residency. The caller must then store, cache and log nothing of it.
    pub(crate) fn table_to_relay(&self, name: &TableName) -> Result<Arc<TableRef>, RequestError> {
        if !self.is_informed() {
            // The request would count quorums among the initial owners, which may be outdated.
            let (level, write) = (self.env.options().default_consistency, false);
            return Err(RequestError::OwnersChanged { level, write });
        }
        let table = self.known_table(name)?;
        match &table.restriction {
            // A coordinator caches and folds what it merges.
            Some(it) if !it.may_relay || table.def.options.merge.is_some() => Err(it.error.clone()),
            _ => Ok(table),
        }
    }

    /// As [`Self::table`], for callers that do not contact the table's replicas.
    pub(crate) fn known_table(&self, name: &TableName) -> Result<Arc<TableRef>, RequestError> {
        let view = self.catalog();
        view.table(name).cloned().ok_or_else(|| match self.store.catalog().why_not_in_use(name) {
            Some(why) => why.into(),
            None => RequestError::UnknownTable(name.clone()),
        })
    }
}
