//! The records of a table with sort keys.

use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::typed::items::Position;
use meridian_types::ConflictPolicy;
use meridian_wire::records::Record;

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
