//! The records of a table with sort keys.

use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::typed::items::Position;
use meridian_types::ConflictPolicy;
use meridian_wire::records::Record;

use crate::error::NOT_UTF8;
use crate::json::key_of;
use crate::source::Parsed;

/// Makes a sort key of the texts of some fields, or says why they are invalid.
pub type EncodeSortKey = Arc<dyn Fn(&[String]) -> Result<Bytes, String> + Send + Sync>;

/// The sort key of a record, if it is an item.
#[must_use]
pub fn sort_key_of(Record { subkey, .. }: &Record) -> Option<Bytes> {
    let Position::Item(_, sort_key) = Position::of_encoded(subkey)? else { return None };
    Some(subkey.slice_ref(sort_key))
}

/// The policy in it does not matter, because a node applies that of the table.
pub(crate) fn item_subkey(sort_key: &[u8]) -> Bytes {
    Position::Item(ConflictPolicy::Siblings, sort_key).encoded()
}

/// The fields of a row that form its sort key.
#[derive(Clone)]
pub(crate) struct SortFields {
    pub(crate) names: Vec<String>,
    pub(crate) encode: EncodeSortKey,
}

impl SortFields {
    pub(crate) fn item_of(&self, row: Record) -> Parsed {
        let text = str::from_utf8(&row.value).map_err(|_invalid| NOT_UTF8)?;
        let parts = self.names.iter().map(|name| key_of(text, name));
        let sort_key = (self.encode)(&parts.collect::<Result<Vec<_>, _>>()?)?;
        Ok(Record { subkey: item_subkey(&sort_key), ..row })
    }
}
