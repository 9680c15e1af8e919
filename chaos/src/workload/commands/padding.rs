//! Makes the number that a command assigns into a large value, which does not compress and shows damage.

use bytes::{BufMut, Bytes};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::history::Object;

/// Smaller values stay plain numbers, which are easier to read in a table.
const MIN_BYTES: u32 = 64;

/// The number, a space, noise and a checksum.
pub(super) fn padded(number: i64, object: Object, bytes: u32) -> Bytes {
    let mut value = number.to_string().into_bytes();
    if bytes >= MIN_BYTES {
        let seed = xxh3_64_with_seed(&value, object.number.into());
        value.push(b' ');
        (0..bytes / 8).for_each(|word| value.put_u64(xxh3_64_with_seed(&word.to_be_bytes(), seed)));
        value.truncate(bytes as usize - 8);
        value.put_u64(xxh3_64(&value));
    }
    value.into()
}

/// The number of an intact padded value. Any other value is returned whole.
pub(super) fn unpadded(value: &[u8]) -> &[u8] {
    let intact =
        value.split_last_chunk().filter(|(body, sum)| xxh3_64(body).to_be_bytes() == **sum);
    intact.and_then(|(body, _)| body.split(|byte| *byte == b' ').next()).unwrap_or(value)
}

#[cfg(test)]
mod tests {
    use meridian_types::TableId;

    use super::*;

    #[test]
    fn only_an_intact_value_shows_its_number() {
        let object = Object { table: TableId(1), number: 2 };
        assert_eq!(padded(17, object, 24), "17");
        let mut value = padded(17, object, 1_001).to_vec();
        assert_eq!((value.len(), unpadded(&value)), (1_001, &b"17"[..]));
        value[500] ^= 1;
        assert_eq!(unpadded(&value), value);
    }
}
