//! What requests that still run were planned with.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use meridian_types::KeyspaceId;
use parking_lot::Mutex;

use super::catalog::{CatalogView, KeyspaceView};

/// The views of each keyspace that anybody still holds. A request holds its own until it is answered.
#[derive(Debug, Default)]
pub(crate) struct Planned(Mutex<BTreeMap<KeyspaceId, Vec<Weak<KeyspaceView>>>>);

impl Planned {
    /// Requests are planned with this from now on.
    pub(crate) fn note(&self, view: &CatalogView) {
        let mut all = self.0.lock();
        for keyspace in view.keyspaces() {
            let views = all.entry(keyspace.def.id).or_default();
            views.retain(|view| view.strong_count() > 0);
            if !views.iter().any(|view| view.as_ptr() == Arc::as_ptr(keyspace)) {
                views.push(Arc::downgrade(keyspace));
            }
        }
    }

    /// Whether no request was planned with another view of the keyspace.
    pub(crate) fn is_only(&self, keyspace: &Arc<KeyspaceView>) -> bool {
        let all = self.0.lock();
        let views = all.get(&keyspace.def.id).into_iter().flatten();
        let is_over = |view: &Weak<KeyspaceView>| {
            view.strong_count() == 0 || view.as_ptr() == Arc::as_ptr(keyspace)
        };
        views.into_iter().all(is_over)
    }
}
