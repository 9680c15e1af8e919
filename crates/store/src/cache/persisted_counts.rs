//! Cached counts across a clean shutdown, so that a restart causes no scans of large keys.

use bytes::Bytes;
use meridian_crdt::DecodeError;
use meridian_crdt::typed::Tally;
use meridian_types::varint::{put_bytes, put_u64};
use meridian_types::{KeyspaceId, TableId, VnodeId};

use crate::error::StoreError;
use crate::format::saved_cache::{cache_header, read_cache_header};
use crate::node::LocalNode;
use crate::node::identity::Life;
use crate::tables::Tables;
use crate::vnode::cardinality_cache::{Kept, TalliedKey};

/// Where they are in the metadata.
const COUNTS_KEY: &[u8] = b"store/counts";

/// Bytes of them, about. Of more, some keys are counted anew.
const COUNTS_BYTES: usize = 1 << 20;

/// Saves the counts, after the last write.
pub(crate) fn save_counts(node: &LocalNode, tables: &Tables) -> Result<(), StoreError> {
    let mut out = cache_header(node.life().life);
    for vnodes in tables.view().keyspaces.values() {
        for id in vnodes.find(None, usize::MAX, |vnode| !vnode.tallies.is_empty()) {
            let vnode = vnodes.lock(id);
            for (key, tally) in vnode.tallies.all() {
                // The next start would not know which expired elements a count leaves out.
                let head = &key.1[..key.1.len().saturating_sub(1)];
                if out.len() < COUNTS_BYTES && vnode.expired_in_caches(key.0, head).is_empty() {
                    put_count(&mut out, (vnodes.keyspace, id), key, tally);
                }
            }
        }
    }
    Ok(node.metadata().put(COUNTS_KEY, &out)?)
}

/// Loads what the last run saved. Unreadable counts are recomputed on first use.
pub(crate) fn load_counts(node: &LocalNode, tables: &Tables, last: Life) -> Result<(), StoreError> {
    let Some(bytes) = node.metadata().get(COUNTS_KEY)? else { return Ok(()) };
    for (place, key, tally) in read_counts(&bytes, last.life).unwrap_or_default() {
        if let Some(vnodes) = tables.vnodes_of(place.0, place.1) {
            vnodes.lock(place.1).tallies.put(key, Kept::counted(tally));
        }
    }
    Ok(())
}

type Count = ((KeyspaceId, VnodeId), TalliedKey, Tally);

fn put_count(out: &mut Vec<u8>, place: (KeyspaceId, VnodeId), key: &TalliedKey, tally: Tally) {
    let (keyspace, vnode) = place;
    for number in [keyspace.0, vnode.0, key.0.0] {
        put_u64(out, u64::from(number));
    }
    put_bytes(out, &key.1);
    put_u64(out, tally.rows);
    put_u64(out, tally.nested);
    out.extend_from_slice(&tally.digest.to_be_bytes());
}

/// Nothing where they are another life's.
fn read_counts(bytes: &[u8], life: u64) -> Result<Vec<Count>, DecodeError> {
    const WHAT: &str = "numbers of elements";
    let mut counts = Vec::new();
    let Some(mut reader) = read_cache_header(bytes, life, WHAT)? else { return Ok(counts) };
    while reader.remaining() > 0 {
        let place = (KeyspaceId(reader.u32(WHAT)?), VnodeId(reader.u32(WHAT)?));
        let key = (TableId(reader.u32(WHAT)?), Bytes::copy_from_slice(reader.bytes(WHAT)?));
        let (rows, nested) = (reader.u64(WHAT)?, reader.u64(WHAT)?);
        let (high, low) = (reader.fixed_u64(WHAT)?, reader.fixed_u64(WHAT)?);
        let digest = u128::from(high) << 64 | u128::from(low);
        counts.push((place, key, Tally { rows, nested, digest }));
    }
    Ok(counts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_bytes() {
        let place = (KeyspaceId(3), VnodeId(300));
        let (key, tally) = (
            (TableId(7), Bytes::from_static(b"k")),
            Tally { rows: 200, nested: 1, digest: 5 << 64 | 6 },
        );
        let mut bytes = cache_header(9);
        put_count(&mut bytes, place, &key, tally);
        let expected = [
            &[1, 0, 0, 0, 0, 0, 0, 0, 9, 3, 0xac, 2, 7, 1, b'k', 0xc8, 1, 1][..],
            &[0, 0, 0, 0, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0, 6],
        ];
        assert_eq!(bytes, expected.concat());
        assert_eq!(read_counts(&bytes, 9), Ok(vec![(place, key, tally)]));
        assert_eq!(read_counts(&bytes, 8), Ok(vec![]), "of another life");
        assert!(read_counts(&bytes[..bytes.len() - 1], 9).is_err());
    }
}
