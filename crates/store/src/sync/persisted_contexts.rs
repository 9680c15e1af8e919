//! Which rows have a context, over a tidy stop: so that those who pull are served by what was written since, and not by a
//! look at everything, when the node was restarted.
//!
//! They are good for the start that comes next, and for no other: what is written from then on is not in them.

use std::collections::BTreeSet;

use bytes::Bytes;
use meridian_crdt::DecodeError;
use meridian_types::varint::{put_bytes, put_u64};
use meridian_types::{KeyspaceId, TableId, VnodeId};

use crate::collections::persisted_counts::{left_by, read_left};
use crate::error::StoreError;
use crate::meta::identity::Life;
use crate::store::Inner;
use crate::vnode::recent_dots::{Place as VnodePlace, StoredRow};

/// Where they are in the metadata.
const CONTEXTS_KEY: &[u8] = b"store/contexts";

/// Bytes of them, about. Of more, some vnodes are looked through again.
const CONTEXTS_BYTES: usize = 1 << 20;

impl Inner {
    /// Notes what is known, when nobody writes any more. Durable with the end of this life.
    pub(crate) fn save_contexts(&self) -> Result<(), StoreError> {
        let mut out = left_by(self.life.life);
        self.recent.each_listed(|vnode, rows| {
            if out.len() < CONTEXTS_BYTES {
                put_rows(&mut out, vnode, rows);
            }
        });
        Ok(self.metadata.put(CONTEXTS_KEY, &out)?)
    }

    /// Takes up what the last life knew, if it ended in order and nothing was lost since. What cannot be read is looked for.
    pub(crate) fn take_up_contexts(&self, last: Life) -> Result<(), StoreError> {
        let Some(bytes) = self.metadata.get(CONTEXTS_KEY)? else { return Ok(()) };
        let (view, now) = (self.view(), self.db.snapshot().seqno());
        for (place, rows) in read_rows(&bytes, last.life).unwrap_or_default() {
            let vnodes = view.keyspaces.get(&place.0);
            if let Some(vnodes) = vnodes.filter(|vnodes| vnodes.check(place.1).is_ok()) {
                let mut vnode = vnodes.lock(place.1);
                self.recent.resumed(place, rows);
                vnode.remember(now, self.clocks_apart);
            }
        }
        Ok(())
    }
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
    let Some(mut reader) = read_left(bytes, life, WHAT)? else { return Ok(vnodes) };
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
        let mut bytes = left_by(9);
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
