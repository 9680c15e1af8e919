//! The coverage of several nodes at one time.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_repair::message::NodeCoverage;
use meridian_repair::{Coverage, Reached, majority_time};
use meridian_types::{DcId, KeyspaceId, Millis, NodeId};

use crate::cluster::{CatalogView, KeyspaceView};

/// Answers of different surveys are never combined, because a node may have lost data in between.
pub(crate) struct Survey {
    pub(crate) catalog: Arc<CatalogView>,
    /// A time before the requests left.
    asked: Millis,
    /// By keyspace and source, on this node's clock.
    parts: BTreeMap<(KeyspaceId, DcId), BTreeMap<NodeId, Coverage>>,
    pub(super) reached: Vec<Reached>,
}

impl Survey {
    pub(super) const fn new(catalog: Arc<CatalogView>, asked: Millis) -> Self {
        Self { catalog, asked, parts: BTreeMap::new(), reached: Vec::new() }
    }

    /// Takes what a node has said under the same keyspaces and layouts.
    pub(super) fn add(
        &mut self,
        node: NodeId,
        NodeCoverage { keyspaces, moment, parts, reached }: NodeCoverage,
    ) {
        self.reached.extend(reached);
        for (id, layout, source, Coverage { until, excluded }) in parts {
            // The answer was made after the request had left, and its times are rounded down.
            if let Some(until) =
                self.asked.0.checked_sub(moment.time.since(until).saturating_add(1))
                && keyspaces == self.catalog.keyspaces_digest
                && self.catalog.keyspace(id).is_some_and(|it| it.layout() == layout)
            {
                let coverage = Coverage { until: Millis(until), excluded };
                self.parts.entry((id, source)).or_default().insert(node, coverage);
            }
        }
    }

    /// `LOCAL_QUORUM` reads of these keyspaces in `target` see what `source` acknowledged before this time.
    pub(crate) fn complete(
        &self,
        keyspaces: &[Arc<KeyspaceView>],
        source: DcId,
        target: DcId,
    ) -> Option<Millis> {
        let of_keyspace = |view: &Arc<KeyspaceView>| {
            let replicas = |vnode| view.placement.replicas(vnode).in_dc(target);
            majority_time(
                view.placement.vnode_count().get(),
                view.replica_set_samples(target),
                &replicas,
                self.parts.get(&(view.def.id, source))?,
            )
        };
        keyspaces.iter().map(of_keyspace).min().flatten()
    }

    /// The times up to which one, two and more replicas of every vnode have the writes of all `sources`.
    pub(crate) fn copies(&self, view: &KeyspaceView, sources: &[DcId]) -> Vec<Millis> {
        let sources = Vec::from_iter(sources.iter().map(|dc| self.parts.get(&(view.def.id, *dc))));
        let times_of = |vnode| {
            let time = |node| sources.iter().map(|it| (*it)?.get(node)?.of(vnode)).min().flatten();
            let mut times =
                Vec::from_iter(view.placement.replicas(vnode).all().iter().filter_map(time));
            times.sort_unstable_by(|one, other| other.cmp(one));
            times
        };
        let earlier =
            |one: Vec<Millis>, other| one.into_iter().zip(other).map(|(a, b)| a.min(b)).collect();
        view.placement.vnode_count().vnodes().map(times_of).reduce(earlier).unwrap_or_default()
    }
}
