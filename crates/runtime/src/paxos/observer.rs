//! The call from Paxos up to the subsystems that act on its decisions.

use std::sync::{Arc, OnceLock, Weak};

use meridian_store::StoreError;
use meridian_types::{Catalog, DcId, KeyspaceId};

use crate::cluster::CatalogView;

/// Acts on a new catalog or new layouts.
///
/// The calls are synchronous: the node must have applied a change before it acknowledges it, and
/// a queued event could be overtaken by the requests that follow the acknowledgement.
pub(crate) trait ChangeObserver: Send + Sync {
    /// The stored catalog has changed. `before` and `known` are the view and the catalog before the
    /// change, and `created` is as in [`CatalogSync::join_catalog`](super::CatalogSync::join_catalog).
    fn catalog_changed(
        &self,
        before: &CatalogView,
        known: &Catalog,
        created: Option<KeyspaceId>,
    ) -> Result<(), StoreError>;

    /// A newer decree of `dc` is durable and visible in the cluster view.
    ///
    /// Calls come one at a time, in version order, on a thread that may wait for the disk. Versions
    /// may be skipped, and those known at startup are not reported. This node passes the decree on
    /// only after the call returns, but peers may already have it from elsewhere. The observer must
    /// not learn or decide layouts itself.
    fn layouts_changed(&self, dc: DcId);
}

/// Holds the [`ChangeObserver`], which is built after the components that call it. The reference
/// is weak because the observer holds those components.
#[derive(Default)]
pub(crate) struct ObserverSlot(OnceLock<Weak<dyn ChangeObserver>>);

impl ObserverSlot {
    /// Installs the observer. The node calls this once, before it starts any task.
    pub(crate) fn install(&self, observer: Weak<dyn ChangeObserver>) {
        self.0.get_or_init(|| observer);
    }

    /// The observer, unless the node has been dropped.
    pub(super) fn get(&self) -> Option<Arc<dyn ChangeObserver>> {
        self.0.get()?.upgrade()
    }
}
