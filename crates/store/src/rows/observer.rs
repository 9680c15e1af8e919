//! Reports changed rows of the tables that use the L2 cache.

use std::sync::Arc;

use bytes::Bytes;
use meridian_types::{TableId, TableSettings};

use crate::format::key;
use crate::store::{Inner, Store};
use crate::tables::view::Place;

/// What changed a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeSource {
    /// A delta: from a client, another replica or a hint.
    Write,
    /// Another replica's version of the row: read repair or anti-entropy.
    Repair,
}

/// Learns of changed rows.
pub trait RowObserver: Send + Sync {
    /// Called under the vnode's lock, so it must not wait or call the store.
    fn row_changed(&self, table: TableId, key: Bytes, source: ChangeSource);
}

impl Store {
    /// Installs the observer of the tables with the setting `l2`. Only the first call has an effect.
    pub fn observe_cached_rows(&self, observer: Arc<dyn RowObserver>) {
        self.inner.row_observer.get_or_init(|| observer);
    }
}

impl Inner {
    #[inline]
    pub(super) fn report_change(&self, place: &Place, source: ChangeSource) {
        if let Some(observer) = self.row_observer.get()
            && place.table.settings.get(TableSettings::L2).is_some()
            && let Ok(key) = key::key_of(&Bytes::copy_from_slice(&place.key))
        {
            observer.row_changed(place.table.def.id, key, source);
        }
    }
}
