//! Tracks the placements that running requests use.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use meridian_types::KeyspaceId;
use parking_lot::Mutex;

use super::catalog::{CatalogView, KeyspaceView};

/// The views of each keyspace that are still referenced. A request holds its view until it is
/// answered.
#[derive(Debug, Default)]
pub(crate) struct Planned(Mutex<BTreeMap<KeyspaceId, Vec<Weak<KeyspaceView>>>>);

impl Planned {
    /// Records the view that new requests use.
    pub(crate) fn note(&self, view: &CatalogView) {
        let mut all = self.0.lock();
        all.retain(|_, views| {
            views.retain(|view| view.strong_count() > 0);
            !views.is_empty()
        });
        for keyspace in view.keyspaces() {
            let views = all.entry(keyspace.def.id).or_default();
            if !views.iter().any(|view| view.as_ptr() == Arc::as_ptr(keyspace)) {
                views.push(Arc::downgrade(keyspace));
            }
        }
    }

    pub(crate) fn in_use(&self, keyspace: KeyspaceId) -> Vec<Arc<KeyspaceView>> {
        self.0.lock().get(&keyspace).into_iter().flatten().filter_map(Weak::upgrade).collect()
    }
}
