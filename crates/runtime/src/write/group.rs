//! The deltas of one write, on their way to the other replicas.

use bytes::Bytes;
use meridian_coordinator::leadership::GroupWrite;
use meridian_coordinator::message::{NamedWrite, WriteDelta};
use meridian_crdt::Delta;
use meridian_types::{RowKey, WriteId};

/// Deltas of one table and vnode that every replica applies atomically.
#[derive(Clone, Debug)]
pub(crate) struct Group {
    /// The deltas in dot order.
    pub(crate) writes: Vec<(RowKey, Delta)>,
    pub(crate) write_id: Option<WriteId>,
}

impl Group {
    /// The group as it is replicated, unless it is empty.
    pub(crate) fn deltas(&self) -> Option<Deltas<'_>> {
        Deltas::of_group(&self.writes, self.write_id)
    }
}

/// What an ordering hands over for replication: one row's delta, or a group of at least one.
#[derive(Clone)]
pub(crate) struct Deltas<'a> {
    pub(super) last: NamedWrite,
    /// The whole group, including `last`. A replica reads the rows of a group before it stores
    /// them, whereas it may store a lone delta blindly.
    pub(super) group: Option<&'a [(RowKey, Delta)]>,
}

impl<'a> Deltas<'a> {
    pub(super) const fn of_row(write: NamedWrite) -> Self {
        Self { last: write, group: None }
    }

    pub(super) fn of_group(
        writes: &'a [(RowKey, Delta)],
        write_id: Option<WriteId>,
    ) -> Option<Self> {
        let (row, delta) = writes.last()?.clone();
        debug_assert!(
            writes.iter().all(|(it, _)| (it.table, it.vnode) == (row.table, row.vnode)),
            "a group travels under the table and vnode of its last row"
        );
        Some(Self { last: NamedWrite { row, delta, write_id }, group: Some(writes) })
    }

    pub(super) fn attachment(&self) -> Option<Attachment> {
        let (_, earlier) = self.group?.split_last()?;
        let earlier = earlier.iter().map(|(row, delta)| (row.key.clone(), delta.clone())).collect();
        Some(Attachment { earlier })
    }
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
