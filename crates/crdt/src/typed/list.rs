//! Positions of list elements.
//!
//! An element is a row whose subkey ends in its position, so storage order is list order. A position
//! is a path of components: a signed time, the writer's node and a sequence number. A push needs one
//! component however old the list is. Only an insertion between two elements can need more.

use bytes::Bytes;
use meridian_types::{Hlc, NodeId};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The size of one component of a position.
pub const COMPONENT_BYTES: usize = 14;

/// Left components count down from here, and right components count up.
const MIDDLE: u64 = 1 << 63;

/// An end of a list, or a side of an element.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// Towards index 0.
    Left,
    /// Towards the last index.
    Right,
}

impl Side {
    /// The other side.
    #[must_use]
    pub const fn opposite(self) -> Self {
        match self {
            Self::Left => Self::Right,
            Self::Right => Self::Left,
        }
    }
}

/// Creates positions that no other write uses.
#[derive(Clone, Copy, Debug)]
pub struct Positions {
    time: u64,
    /// Tells apart the writes that have the same time.
    writer: u32,
}

impl Positions {
    /// The positions of one write. A node must not use a timestamp twice.
    #[must_use]
    pub fn new(stamp: Hlc, node: NodeId) -> Self {
        Self { time: stamp.0.min(MIDDLE - 1), writer: node.0 }
    }

    /// Moves the time past that of an existing position, which a fast clock may have written.
    #[must_use]
    pub fn later_than(self, position: &[u8]) -> Self {
        let times = position.chunks(COMPONENT_BYTES).filter_map(|it| it.first_chunk().copied());
        let times = times.map(u64::from_be_bytes).map(|it| it.max(!it) - MIDDLE + 1);
        let time = times.fold(self.time, u64::max).min(MIDDLE - 1);
        if time == self.time {
            return self;
        }
        // The node may move another write to the same time, so its own time must still count.
        let [.., a, b, c, d] =
            xxh3_64_with_seed(&self.time.to_be_bytes(), self.writer.into()).to_be_bytes();
        Self { time, writer: u32::from_be_bytes([a, b, c, d]) }
    }

    /// The position of the `n`th element that this write pushes. The elements of one write are
    /// adjacent, whatever was pushed concurrently.
    #[must_use]
    pub fn pushed(self, side: Side, n: u16) -> Bytes {
        let (time, n) = match side {
            Side::Left => (!(MIDDLE + self.time), !n),
            Side::Right => (MIDDLE + self.time, n),
        };
        [&time.to_be_bytes()[..], &self.writer.to_be_bytes(), &n.to_be_bytes()].concat().into()
    }

    /// The shortest position between two neighbours. A missing neighbour is the end of the list.
    /// Returns `None` only if a neighbour has the highest possible time.
    #[must_use]
    pub fn between(self, left: Option<&[u8]>, right: Option<&[u8]>) -> Option<Bytes> {
        let this = left.into_iter().chain(right).fold(self, Self::later_than);
        let left = left.unwrap_or_default();
        let candidates = (0..=left.len()).step_by(COMPONENT_BYTES).flat_map(|shared| {
            [Side::Right, Side::Left].map(|side| [&left[..shared], &this.pushed(side, 0)].concat())
        });
        let mut candidates = candidates.map(Bytes::from);
        candidates.find(|it| *left < it[..] && right.is_none_or(|right| it[..] < *right))
    }

    /// The position of an element that is imported by index. It lies between the elements that are
    /// pushed to the left and to the right.
    #[must_use]
    pub fn imported(index: u32) -> Bytes {
        Self { time: index.into(), writer: 0 }.pushed(Side::Right, 0)
    }

    /// As [`Self::imported`], for the copy of a whole list with this hash. Equal copies coincide, and
    /// different ones follow each other.
    #[must_use]
    pub fn copied(hash: u64, index: u32) -> Bytes {
        let [.., high, low] = index.to_be_bytes();
        // A time of 48 bits is lower than any timestamp.
        Self { time: hash >> 16, writer: index >> 16 }
            .pushed(Side::Right, u16::from_be_bytes([high, low]))
    }
}

/// Whether these bytes are a position.
#[must_use]
pub const fn is_position(bytes: &[u8]) -> bool {
    !bytes.is_empty() && bytes.len().is_multiple_of(COMPONENT_BYTES)
}
