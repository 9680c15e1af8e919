//! Which rows of a typed key were written by recent dots.

use meridian_crdt::DotSet;
use meridian_crdt::typed::Subkey;
use meridian_types::{RowName, TableDef};

use crate::store::Store;

impl Store {
    /// The rows of a key to which any of `dots` was applied. Returns `None` if the index of recent
    /// dots lacks one of them.
    #[must_use]
    pub fn rows_written_by(
        &self,
        table: &TableDef,
        key: &[u8],
        dots: &DotSet,
    ) -> Option<Vec<Subkey>> {
        if dots.is_empty() {
            return Some(Vec::new());
        }
        let place = self.inner.locate(&self.row_key(table, RowName::join(key, b""))).ok()?;
        let rows = self.inner.recent.rows_of((table.keyspace, place.vnode), dots)?;
        let of_key = rows.iter().filter(|(of, row)| *of == table.id && row.starts_with(&place.key));
        of_key.map(|(_, row)| Subkey::from_bytes(&row.slice(place.key.len()..)).ok()).collect()
    }
}
