//! The deltas of one transaction, on their way to the other replicas.

use bytes::Bytes;
use meridian_coordinator::leadership::GroupWrite;
use meridian_coordinator::message::WriteDelta;
use meridian_crdt::Delta;
use meridian_types::{RowKey, WriteId};

/// Deltas of one table and vnode that every replica applies atomically.
#[derive(Clone, Debug)]
pub(crate) struct Group {
    /// The deltas in dot order.
    pub(crate) writes: Vec<(RowKey, Delta)>,
    pub(crate) write_id: Option<WriteId>,
}

/// The part of a group that the put machine does not see. The machine replicates the last delta,
/// and each of its messages and hints takes the rest along.
#[derive(Debug)]
pub(super) struct Attachment {
    pub(super) earlier: Vec<(Bytes, Delta)>,
}

impl Attachment {
    pub(crate) fn message(&self, last: WriteDelta) -> GroupWrite {
        GroupWrite { last, earlier: self.earlier.clone() }
    }

    pub(super) fn bytes(&self) -> usize {
        let value = |delta: &Delta| delta.entry.value.as_ref().map_or(0, Bytes::len);
        self.earlier.iter().map(|(name, delta)| name.len() + value(delta)).sum()
    }
}
