//! How the commands on a Redis stream reach its rows inside a transaction.

use std::ops::Range;

use bytes::Bytes;
use meridian_crdt::typed::stream::StreamRow;

/// One read or write of a stream's rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StreamAccess {
    /// Checks the key's type, and reads the header. Every command starts with it.
    Open,
    /// Counts the entries.
    Length,
    /// Reads the row at a position.
    Get(Bytes),
    /// Reads up to so many rows of a range of positions.
    Scan(Range<Bytes>, usize),
    /// Writes rows. An empty value removes its row.
    Write(Vec<StreamRow>),
    /// Removes and counts up to so many rows of a range. With a consumer's name, it removes only
    /// that consumer's pending deliveries.
    Remove(Range<Bytes>, usize, Option<Bytes>),
}

impl StreamAccess {
    /// Whether it can change rows.
    #[must_use]
    pub const fn writes(&self) -> bool {
        matches!(self, Self::Write(_) | Self::Remove(..))
    }
}

/// Who appends to a stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StreamWriter {
    /// Its datacenter or node, from which the origin of its entries follows.
    pub origin: u32,
    /// The rank of its datacenter, which keeps generated IDs apart.
    pub lane: u32,
    /// Keeps its origins apart from those in other tables. A replica never reports 0.
    pub table: u64,
}

/// The result of a [`StreamAccess`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamRows {
    /// The rows that were read.
    pub rows: Vec<StreamRow>,
    /// The number of entries, if they were counted, or of removed rows. After reading one entry,
    /// delivery or group, 1 if it has overtaken a write that its writer had.
    pub length: u64,
    /// After a scan, whether the range has no more rows. After opening, whether the replica has
    /// every write that the header's writers had.
    pub is_complete: bool,
    /// Set after opening.
    pub writer: StreamWriter,
}
