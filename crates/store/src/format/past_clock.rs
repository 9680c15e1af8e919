//! The key of a vnode's past clock. `docs/formats/store.md` describes it.

use meridian_lsm::Seqno;
use meridian_types::{KeyspaceId, SplitVnode, VnodeId};

use super::records::PAST_CLOCK;

const KEY_BYTES: usize = 21;

/// Names the clock that a vnode had at a sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PastClockKey {
    pub(crate) keyspace: KeyspaceId,
    pub(crate) vnode: VnodeId,
    /// The number of vnodes at that time. A split leaves the record as it is.
    pub(crate) ring: u32,
    pub(crate) seqno: Seqno,
}

impl PastClockKey {
    pub(crate) fn to_bytes(self) -> [u8; KEY_BYTES] {
        let mut key = [PAST_CLOCK; KEY_BYTES];
        key[1..5].copy_from_slice(&self.keyspace.0.to_be_bytes());
        key[5..9].copy_from_slice(&self.vnode.0.to_be_bytes());
        key[9..13].copy_from_slice(&self.ring.to_be_bytes());
        key[13..].copy_from_slice(&self.seqno.to_be_bytes());
        key
    }

    pub(crate) fn from_bytes(key: &[u8]) -> Option<Self> {
        let (keyspace, rest) = key.strip_prefix(&[PAST_CLOCK])?.split_first_chunk()?;
        let (vnode, rest) = rest.split_first_chunk()?;
        let (ring, seqno) = rest.split_first_chunk()?;
        let key = Self {
            keyspace: KeyspaceId(u32::from_be_bytes(*keyspace)),
            vnode: VnodeId(u32::from_be_bytes(*vnode)),
            ring: u32::from_be_bytes(*ring),
            seqno: u64::from_be_bytes(seqno.try_into().ok()?),
        };
        (key.ring.is_power_of_two() && key.vnode.0 < key.ring).then_some(key)
    }

    /// The vnodes that it describes in a ring of this size. It says nothing about a smaller ring.
    pub(crate) fn vnodes_in(self, ring: u32) -> impl Iterator<Item = VnodeId> {
        let splits = |ring: u32| ring.ilog2().to_le_bytes()[0];
        let vnode = SplitVnode { vnode: self.vnode, splits: splits(self.ring) };
        (ring >= self.ring).then(|| vnode.in_ring(splits(ring))).into_iter().flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_keeps_its_format_and_a_damaged_one_is_refused() {
        let key = PastClockKey { keyspace: KeyspaceId(258), vnode: VnodeId(3), ring: 4, seqno: 5 };
        let bytes = [0x19, 0, 0, 1, 2, 0, 0, 0, 3, 0, 0, 0, 4, 0, 0, 0, 0, 0, 0, 0, 5];
        assert_eq!((key.to_bytes(), PastClockKey::from_bytes(&bytes)), (bytes, Some(key)));
        assert!((0..bytes.len()).all(|len| PastClockKey::from_bytes(&bytes[..len]).is_none()));
        for ring in [0, 2, 5] {
            assert_eq!(PastClockKey::from_bytes(&PastClockKey { ring, ..key }.to_bytes()), None);
        }
        for (ring, vnodes) in [(2, 0..0), (4, 3..4), (16, 12..16)] {
            assert!(key.vnodes_in(ring).eq(vnodes.map(VnodeId)));
        }
    }
}
