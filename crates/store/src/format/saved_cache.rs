//! The header of a cache that a clean shutdown saves. It is valid only for the next start.

use meridian_crdt::DecodeError;
use meridian_types::varint::Reader;

const VERSION: u8 = 1;

/// The header of a cache saved by the run with this ID.
pub(crate) fn cache_header(life: u64) -> Vec<u8> {
    [&[VERSION][..], &life.to_be_bytes()].concat()
}

/// Reads the header; `None` if another run saved the cache.
pub(crate) fn read_cache_header<'a>(
    bytes: &'a [u8],
    life: u64,
    what: &'static str,
) -> Result<Option<Reader<'a>>, DecodeError> {
    let mut reader = Reader::new(bytes);
    let version = reader.u8(what)?;
    if version != VERSION {
        return Err(DecodeError::UnknownVersion { what, version });
    }
    Ok((reader.fixed_u64(what)? == life).then_some(reader))
}
