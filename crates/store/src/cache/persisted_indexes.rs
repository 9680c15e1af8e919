//! The member indexes of lists across a clean shutdown, so that the first pop scans nothing.
//!
//! They are valid only for the next start.

use bytes::Bytes;
use meridian_crdt::DecodeError;
use meridian_crdt::typed::Kind;
use meridian_types::TableId;
use meridian_types::varint::{put_bytes, put_u64};

use super::member_index::{MemberIndexes, Order};
use crate::error::StoreError;
use crate::format::saved_cache::{cache_header, read_cache_header};
use crate::node::LocalNode;
use crate::node::identity::Life;
use crate::tables::Tables;
use crate::vnode::cardinality_cache::TalliedKey;

const KEY: &[u8] = b"store/lists";
const WHAT: &str = "list indexes";

/// The size limit of all saved indexes. A position takes about four bytes.
const MAX_BYTES: usize = 6 << 20;

/// Saves the most recently used indexes, after the last write.
pub(crate) fn save_list_indexes(
    node: &LocalNode,
    tables: &Tables,
    indexes: &MemberIndexes,
) -> Result<(), StoreError> {
    let (mut out, view) = (cache_header(node.life().life), tables.view());
    for (key, mut order) in indexes.take_all(Kind::LIST) {
        let ((keyspace, vnode), head) = (order.vnode(), &key.1[..key.1.len() - 1]);
        // The next start would not know which expired elements an index leaves out.
        let is_plain = view
            .keyspaces
            .get(&keyspace)
            .is_some_and(|vnodes| vnodes.lock(vnode).expired_in_caches(key.0, head).is_empty());
        while is_plain && out.len() < MAX_BYTES {
            let before = out.len();
            put_index(&mut out, &key, &order);
            if out.len() <= MAX_BYTES || !order.halve() {
                break;
            }
            out.truncate(before);
        }
    }
    Ok(node.metadata().put(KEY, &out)?)
}

/// Loads what the last run saved. Unreadable indexes are rebuilt on first use.
pub(crate) fn load_list_indexes(
    node: &LocalNode,
    tables: &Tables,
    indexes: &MemberIndexes,
    last: Life,
) -> Result<(), StoreError> {
    let Some(bytes) = node.metadata().get(KEY)? else { return Ok(()) };
    for (key, order) in read_indexes(&bytes, last.life).unwrap_or_default().into_iter().rev() {
        let (keyspace, vnode) = order.vnode();
        if let Some(vnodes) = tables.vnodes_of(keyspace, vnode) {
            vnodes.lock(vnode).has_orders = true;
            indexes.give_back(key, Box::new(order));
        }
    }
    Ok(())
}

fn put_index(out: &mut Vec<u8>, (table, prefix): &TalliedKey, order: &Order) {
    put_u64(out, table.0.into());
    put_bytes(out, prefix);
    order.encode(out);
}

fn read_indexes(bytes: &[u8], life: u64) -> Result<Vec<(TalliedKey, Order)>, DecodeError> {
    let mut indexes = Vec::new();
    let Some(mut reader) = read_cache_header(bytes, life, WHAT)? else { return Ok(indexes) };
    while reader.remaining() > 0 {
        let key = (TableId(reader.u32(WHAT)?), Bytes::copy_from_slice(reader.bytes(WHAT)?));
        indexes.push((key, Order::decode(&mut reader, WHAT)?));
    }
    Ok(indexes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_bytes() {
        let parts: [&[u8]; 5] = [
            &[1, 0, 0, 0, 0, 0, 0, 0, 9, 7, 2, b'k', 2],
            // The keyspace, the vnode, 200 rows and their digest.
            &[3, 4, 0xc8, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 6],
            // The right end is kept, from (5, "ab") on.
            &[0b011, 5, 0, 2, b'a', b'b'],
            &[2, 5, 0, 2, b'a', b'b'],
            &[1, 1, 1, b'c'],
        ];
        let (bytes, mut written) = (parts.concat(), cache_header(9));
        let indexes = read_indexes(&bytes, 9).unwrap();
        indexes.iter().for_each(|(key, order)| put_index(&mut written, key, order));
        assert_eq!(written, bytes);
        assert_eq!(indexes[0].1.tally().map(|it| it.rows), Some(200));
        assert!(read_indexes(&bytes, 8).unwrap().is_empty(), "saved by another run");
        (10..bytes.len()).for_each(|end| assert!(read_indexes(&bytes[..end], 9).is_err(), "{end}"));
    }
}
