//! The index of rows with a context across a clean shutdown, so that pulls need no scan after it.

use std::collections::BTreeSet;

use bytes::Bytes;
use meridian_crdt::DecodeError;
use meridian_types::varint::{put_bytes, put_u64};
use meridian_types::{KeyspaceId, TableId, VnodeId};

use crate::error::StoreError;
use crate::format::saved_cache::{cache_header, read_cache_header};
use crate::node::LocalNode;
use crate::node::identity::Life;
use crate::tables::Tables;
use crate::vnode::recent_dots::{Place as VnodePlace, RecentDots, StoredRow};

/// Where they are in the metadata.
const CONTEXTS_KEY: &[u8] = b"store/contexts";

/// Bytes of them, about. Of more, some vnodes are looked through again.
const CONTEXTS_BYTES: usize = 1 << 20;

/// Saves the index, after the last write.
pub(crate) fn save_contexts(node: &LocalNode, recent: &RecentDots) -> Result<(), StoreError> {
    let mut out = cache_header(node.life().life);
    recent.each_listed(|vnode, rows| {
        if out.len() < CONTEXTS_BYTES {
            put_rows(&mut out, vnode, rows);
        }
    });
    Ok(node.metadata().put(CONTEXTS_KEY, &out)?)
}

/// Loads what the last run saved. If it is unreadable, the next pull scans.
pub(crate) fn load_contexts(
    (node, tables, recent): (&LocalNode, &Tables, &RecentDots),
    last: Life,
) -> Result<(), StoreError> {
    let Some(bytes) = node.metadata().get(CONTEXTS_KEY)? else { return Ok(()) };
    for (place, rows) in read_rows(&bytes, last.life).unwrap_or_default() {
        if tables.vnodes_of(place.0, place.1).is_some() {
            recent.resumed(place, rows);
        }
    }
    Ok(())
}

fn put_rows(out: &mut Vec<u8>, (keyspace, vnode): VnodePlace, rows: &BTreeSet<StoredRow>) {
    put_u64(out, u64::from(keyspace.0));
    put_u64(out, u64::from(vnode.0));
    put_u64(out, rows.len() as u64);
    for (table, key) in rows {
        put_u64(out, u64::from(table.0));
        put_bytes(out, key);
    }
}

/// Nothing where they are another life's.
fn read_rows(bytes: &[u8], life: u64) -> Result<Vec<(VnodePlace, Vec<StoredRow>)>, DecodeError> {
    const WHAT: &str = "rows with a context";
    let mut vnodes = Vec::new();
    let Some(mut reader) = read_cache_header(bytes, life, WHAT)? else { return Ok(vnodes) };
    while reader.remaining() > 0 {
        let place = (KeyspaceId(reader.u32(WHAT)?), VnodeId(reader.u32(WHAT)?));
        let mut rows = Vec::new();
        for _ in 0..reader.u64(WHAT)? {
            let table = TableId(reader.u32(WHAT)?);
            rows.push((table, Bytes::copy_from_slice(reader.bytes(WHAT)?)));
        }
        vnodes.push((place, rows));
    }
    Ok(vnodes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_bytes() {
        let row = |key: &'static [u8]| (TableId(7), Bytes::from_static(key));
        let rows = BTreeSet::from([row(b"k"), row(b"l")]);
        let mut bytes = cache_header(9);
        put_rows(&mut bytes, (KeyspaceId(3), VnodeId(300)), &rows);
        put_rows(&mut bytes, (KeyspaceId(3), VnodeId(301)), &BTreeSet::new());
        let expected = [
            &[1, 0, 0, 0, 0, 0, 0, 0, 9, 3, 0xac, 2, 2, 7, 1, b'k', 7, 1, b'l'][..],
            &[3, 0xad, 2, 0],
        ];
        assert_eq!(bytes, expected.concat());
        let read = vec![
            ((KeyspaceId(3), VnodeId(300)), Vec::from_iter(rows)),
            ((KeyspaceId(3), VnodeId(301)), Vec::new()),
        ];
        assert_eq!(read_rows(&bytes, 9), Ok(read));
        assert_eq!(read_rows(&bytes, 8), Ok(vec![]), "of another life");
        assert!(read_rows(&bytes[..bytes.len() - 1], 9).is_err());
    }
}
