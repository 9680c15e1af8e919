//! Checks the size of a record before it is sent, because a node refuses a request as a whole.

use bytes::Bytes;
use meridian_crdt::typed::items::MAX_SORT_KEY_BYTES;
use meridian_crdt::typed::{Kind, Part, Subkey};
use meridian_types::Limits;
use meridian_wire::records::Record;

use crate::export::subkey_of;
use crate::items::sort_key_of;
use crate::source::Parsed;

pub(crate) fn check_size(record: Record) -> Parsed {
    let (limits, (subkey, is_timeline)) = (Limits::DEFAULT, subkey_of(&record));
    // A timeline holds values, and is larger than they are.
    let value_bytes = if is_timeline { 0 } else { record.value.len() };
    let fits = limits.check_key(&record.key).and(limits.check_value(value_bytes));
    fits.map_err(|error| error.to_string())?;
    let room = MAX_SORT_KEY_BYTES.min(limits.key_bytes - record.key.len());
    if let Some(bytes) = sort_key_of(&record).map(|it| it.len()).filter(|bytes| *bytes > room) {
        return Err(format!("the sort key has {bytes} bytes; at most {room} are allowed"));
    }
    let (bytes, limit) =
        (record.key.len() + subkey.as_ref().map_or(0, name_bytes), limits.key_bytes);
    if bytes > limit {
        return Err(format!(
            "the key and a field or member have {bytes} bytes together; at most {limit} are allowed"
        ));
    }
    Ok(record)
}

fn name_bytes(subkey: &Subkey) -> usize {
    let member = match &subkey.part {
        Part::Row(Kind::Set | Kind::GSet | Kind::SortedSet, member) => member.len(),
        _ => 0,
    };
    subkey.field.as_ref().map_or(0, Bytes::len) + member
}
