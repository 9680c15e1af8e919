//! The only source of new dots.

use bytes::Bytes;
use meridian_crdt::{Actor, Context, Delta, Dot};
use meridian_types::{KeyspaceId, Limits, VnodeId};

use crate::error::StoreError;

/// This actor's unused dots in one vnode, in order. The vnode must stay locked until the minted
/// ones are stored or reserved; otherwise they are minted again.
pub(crate) struct Dots {
    pub(super) vnode: (KeyspaceId, VnodeId),
    pub(super) actor: Actor,
    pub(super) last: u64,
}

impl Dots {
    /// The dot that [`Self::mint`] returns next, for a value that contains its own dot.
    pub(crate) fn peek(&self) -> Result<Dot, StoreError> {
        let (keyspace, vnode) = self.vnode;
        match self.last.checked_add(1) {
            Some(counter) => Ok(Dot::new(self.actor, counter)),
            None => Err(StoreError::CountersExhausted { keyspace, vnode }),
        }
    }

    /// Mints the dot of a write with this context. A context that already covers the dot proves that
    /// the replica has lost some of its own writes.
    pub(crate) fn mint(&mut self, context: &Context) -> Result<Dot, StoreError> {
        let dot = self.peek()?;
        if context.contains(dot) {
            return Err(self.reused(dot));
        }
        self.last = dot.counter;
        Ok(dot)
    }

    /// Mints the dot of a delta that was built from [`Self::peek`], if every replica can store it.
    pub(crate) fn mint_for(&mut self, Delta { entry, context }: &Delta) -> Result<(), StoreError> {
        Limits::TYPED_ROW.check_value(entry.value.as_ref().map_or(0, Bytes::len))?;
        if self.mint(context)? == entry.dot { Ok(()) } else { Err(self.reused(entry.dot)) }
    }

    const fn reused(&self, dot: Dot) -> StoreError {
        StoreError::ForgottenDot { keyspace: self.vnode.0, vnode: self.vnode.1, dot }
    }
}
