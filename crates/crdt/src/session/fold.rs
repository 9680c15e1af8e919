//! The vnodes that a session has seen and no longer lists.

use meridian_types::varint::{DecodeError, Reader, put_u64};
use meridian_types::{KeyspaceId, SplitVnode, VnodeId};
use xxhash_rust::xxh3::xxh3_64;

/// Places of the fold: at three hundred folded vnodes one of seven others is taken for folded, too.
const FOLD_BITS: usize = 2_048;
const FOLD_BYTES: usize = FOLD_BITS / 8;

/// The value of `Fold::rings` when all vnodes are from before the first split.
const INITIAL_RING: u32 = 1;

/// A filter of tagged vnodes: it has false positives, but no false negatives.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Fold {
    bits: Option<Box<[u8; FOLD_BYTES]>>,
    /// Bit `n` is set if the filter holds a vnode of the ring after `n` splits.
    rings: u32,
}

impl Fold {
    pub(super) fn is_empty(&self) -> bool {
        self.bits.is_none()
    }

    /// The numbers of splits of the rings that have vnodes in the filter.
    pub(super) fn rings(&self) -> impl Iterator<Item = u8> {
        (0..=SplitVnode::MAX_SPLITS).filter(|splits| self.rings & 1 << splits != 0)
    }

    /// A number that names no vnode, such as an outdated quorum entry, counts as the initial ring.
    fn ring_of(vnode: VnodeId) -> u32 {
        match SplitVnode::from_tagged(vnode).splits {
            splits @ ..=SplitVnode::MAX_SPLITS => 1 << splits,
            _ => INITIAL_RING,
        }
    }

    fn place(keyspace: KeyspaceId, vnode: VnodeId) -> (usize, u8) {
        let name = u64::from(keyspace.0) << 32 | u64::from(vnode.0);
        let at = usize::try_from(xxh3_64(&name.to_be_bytes()) % FOLD_BITS as u64).unwrap_or(0);
        (at / 8, 1 << (at % 8))
    }

    pub(super) fn insert(&mut self, keyspace: KeyspaceId, vnode: VnodeId) {
        let (byte, bit) = Self::place(keyspace, vnode);
        self.bits.get_or_insert_with(|| Box::new([0; FOLD_BYTES]))[byte] |= bit;
        self.rings |= Self::ring_of(vnode);
    }

    pub(super) fn has(&self, keyspace: KeyspaceId, vnode: VnodeId) -> bool {
        let (byte, bit) = Self::place(keyspace, vnode);
        self.rings & Self::ring_of(vnode) != 0
            && self.bits.as_ref().is_some_and(|bits| bits[byte] & bit != 0)
    }

    pub(super) fn union_with(&mut self, other: &Self) {
        let Some(theirs) = &other.bits else { return };
        let bits = self.bits.get_or_insert_with(|| Box::new([0; FOLD_BYTES]));
        bits.iter_mut().zip(theirs.iter()).for_each(|(mine, theirs)| *mine |= theirs);
        self.rings |= other.rings;
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_u64(out, self.rings.into());
        if let Some(bits) = &self.bits {
            out.extend_from_slice(&bits[..]);
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        const WHAT: &str = "fold of a session";
        let rings = reader.u32(WHAT)?;
        if rings == 0 {
            return Ok(Self::default());
        }
        if rings >> (SplitVnode::MAX_SPLITS + 1) != 0 {
            return Err(reader.invalid(WHAT));
        }
        let mut bits = Box::new([0; FOLD_BYTES]);
        bits.copy_from_slice(reader.take(FOLD_BYTES, WHAT)?);
        if bits.iter().all(|byte| *byte == 0) {
            return Err(reader.invalid(WHAT));
        }
        Ok(Self { bits: Some(bits), rings })
    }
}
