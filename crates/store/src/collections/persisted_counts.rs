//! Numbers of elements over a tidy stop, so that nobody looks at all rows of a large key again because its node
//! was restarted.
//!
//! They are good for the start that comes next, and for no other: what is written from then on is not in them.

use bytes::Bytes;
use meridian_crdt::DecodeError;
use meridian_crdt::typed::Tally;
use meridian_types::varint::{Reader, put_bytes, put_u64};
use meridian_types::{KeyspaceId, TableId, VnodeId};

use crate::error::StoreError;
use crate::meta::identity::Life;
use crate::store::Inner;
use crate::vnode::cardinality_cache::{Kept, TalliedKey};

/// Where they are in the metadata.
const COUNTS_KEY: &[u8] = b"store/counts";

/// Of everything that a tidy stop leaves.
const VERSION: u8 = 1;

/// Bytes of them, about. Of more, some keys are counted anew.
const COUNTS_BYTES: usize = 1 << 20;

impl Inner {
    /// Notes what is counted, when nobody writes any more. Durable with the end of this life.
    pub(crate) fn save_counts(&self) -> Result<(), StoreError> {
        let mut out = left_by(self.life.life);
        for vnodes in self.view().keyspaces.values() {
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
        Ok(self.metadata.put(COUNTS_KEY, &out)?)
    }

    /// Takes up what the last life counted, if it ended in order. What cannot be read is counted anew.
    pub(crate) fn take_up_counts(&self, last: Life) -> Result<(), StoreError> {
        let Some(bytes) = self.metadata.get(COUNTS_KEY)? else { return Ok(()) };
        let view = self.view();
        for (place, key, tally) in read_counts(&bytes, last.life).unwrap_or_default() {
            let vnodes = view.keyspaces.get(&place.0);
            if let Some(vnodes) = vnodes.filter(|vnodes| vnodes.check(place.1).is_ok()) {
                vnodes.lock(place.1).tallies.put(key, Kept::counted(tally));
            }
        }
        Ok(())
    }
}

/// How that begins which a life leaves to the next one.
pub(crate) fn left_by(life: u64) -> Vec<u8> {
    [&[VERSION][..], &life.to_be_bytes()].concat()
}

/// What a life left; `None` where it is another one's.
pub(crate) fn read_left<'a>(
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
    let Some(mut reader) = read_left(bytes, life, WHAT)? else { return Ok(counts) };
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
        let mut bytes = left_by(9);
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
