//! Vnode numbers across splits. Each split doubles the ring: vnode `v` becomes `2v` and `2v + 1`.

use crate::VnodeId;

/// The position of the number of splits in a tagged number. Vnode numbers have at most 20 bits.
const TAG_SHIFT: u32 = 24;

/// A vnode together with the number of splits that its ring has had.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SplitVnode {
    /// The vnode's number in its ring.
    pub vnode: VnodeId,
    /// How often the ring had been doubled.
    pub splits: u8,
}

impl SplitVnode {
    /// The most splits of a ring: from one vnode to one per hash slot.
    pub const MAX_SPLITS: u8 = 14;

    /// One number for both fields. Before the first split it equals the vnode's number, so formats
    /// that store it are unchanged until then.
    #[must_use]
    pub fn tagged(self) -> VnodeId {
        VnodeId(u32::from(self.splits) << TAG_SHIFT | self.vnode.0)
    }

    /// The inverse of [`Self::tagged`].
    #[must_use]
    pub fn from_tagged(VnodeId(number): VnodeId) -> Self {
        Self { vnode: VnodeId(number & ((1 << TAG_SHIFT) - 1)), splits: number.to_be_bytes()[0] }
    }

    /// The vnodes that share tokens with this one in the ring after `splits` splits: its
    /// descendants in a later ring, or its one ancestor in an earlier ring.
    pub fn in_ring(self, splits: u8) -> impl Iterator<Item = VnodeId> + Clone {
        self.numbers_in(splits).map(VnodeId)
    }

    /// Whether the two have a token in common.
    #[must_use]
    pub fn overlaps(self, other: Self) -> bool {
        self.numbers_in(other.splits).contains(&other.vnode.0)
    }

    fn numbers_in(self, splits: u8) -> std::ops::Range<u32> {
        let (number, steps) = (u64::from(self.vnode.0), self.splits.abs_diff(splits));
        if steps > Self::MAX_SPLITS {
            return 0..0;
        }
        let (first, end) = match splits >= self.splits {
            true => (number << steps, (number + 1) << steps),
            false => (number >> steps, (number >> steps) + 1),
        };
        u32::try_from(end).map_or(0..0, |end| u32::try_from(first).unwrap_or(end)..end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn vnode(number: u32, splits: u8) -> SplitVnode {
        SplitVnode { vnode: VnodeId(number), splits }
    }

    #[test]
    fn a_tag_is_invisible_before_the_first_split() {
        assert_eq!(vnode(77, 0).tagged(), VnodeId(77));
        assert_eq!(vnode(77, 3).tagged(), VnodeId(0x0300_004d));
        assert_eq!(SplitVnode::from_tagged(vnode(77, 3).tagged()), vnode(77, 3));
    }

    #[test]
    fn vnodes_overlap_their_ancestors_and_descendants() {
        assert_eq!(Vec::from_iter(vnode(5, 1).in_ring(3)), [20, 21, 22, 23].map(VnodeId));
        assert_eq!(Vec::from_iter(vnode(23, 3).in_ring(1)), [VnodeId(5)]);
        assert!(vnode(5, 1).overlaps(vnode(23, 3)) && vnode(23, 3).overlaps(vnode(5, 1)));
        assert!(!vnode(5, 1).overlaps(vnode(24, 3)) && !vnode(5, 1).overlaps(vnode(5, 200)));
    }
}
