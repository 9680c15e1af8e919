//! The vnodes of logged writes. A split does not rewrite the logs; a record gets its current vnode
//! when it is read.

use meridian_types::{RowKey, SplitVnode, VnodeId};
use parking_lot::RwLock;

use super::hints::GroupHint;
use crate::store::{Store, WeakStore};

/// Translates between the row addresses of a log and those of the store's present ring.
#[derive(Debug, Default)]
pub(crate) struct Locator(RwLock<WeakStore>);

impl Locator {
    pub(crate) fn follow(&self, store: &Store) {
        *self.0.write() = WeakStore::of(store);
    }

    /// A vnode of the present ring.
    pub(crate) fn present(&self, vnode: VnodeId) -> SplitVnode {
        SplitVnode { vnode, splits: self.splits() }
    }

    fn splits(&self) -> u8 {
        self.store().map_or(0, |store| store.splits())
    }

    /// Adds the present ring to addresses that are about to be logged.
    pub(crate) fn tag<'a>(&self, rows: impl IntoIterator<Item = &'a mut RowKey>) {
        let splits = self.splits();
        rows.into_iter()
            .for_each(|row| row.vnode = SplitVnode { vnode: row.vnode, splits }.tagged());
    }

    /// Converts logged addresses to the present ring.
    pub(crate) fn locate<'a>(&self, rows: impl IntoIterator<Item = &'a mut RowKey>) {
        let Some(store) = self.store() else { return };
        for row in rows {
            let logged = SplitVnode::from_tagged(row.vnode);
            row.vnode = match store.table(row.table) {
                Some(table) => store.row_key(&table, row.key.clone()).vnode,
                // Only the dot of a dropped table's write matters. It was unique in the parent,
                // so any child may record it.
                None => logged.in_ring(store.splits()).next().unwrap_or(logged.vnode),
            };
        }
    }

    /// The store, if its ring has been split.
    fn store(&self) -> Option<Store> {
        self.0.read().upgrade().filter(|store| store.splits() > 0)
    }
}

impl Store {
    /// Addresses a hint to the present ring, as one hint for each vnode that has rows of it. The
    /// keys of one hash slot stay together.
    ///
    /// After a split, nothing is left of a hint for a dropped table: its vnode cannot be found, and
    /// anti-entropy delivers its dot.
    #[must_use]
    pub fn locate_hint(&self, hint: GroupHint) -> Vec<GroupHint> {
        if self.splits() == 0 {
            return vec![hint];
        }
        let Some(table) = self.table(hint.last.row.table) else { return Vec::new() };
        let mut parts: Vec<GroupHint> = Vec::new();
        for (name, delta) in hint.writes() {
            let mut last = hint.last.clone();
            (last.row, last.delta) = (self.row_key(&table, name.clone()), delta.clone());
            match parts.iter_mut().find(|part| part.last.row.vnode == last.row.vnode) {
                Some(part) => {
                    let before = std::mem::replace(&mut part.last, last);
                    part.earlier.get_or_insert_default().push((before.row.key, before.delta));
                }
                None => {
                    parts.push(GroupHint { last, earlier: hint.earlier.as_ref().map(|_| vec![]) });
                }
            }
        }
        parts
    }
}
