//! The place of a transaction across slots in a key's serial order.

use meridian_coordinator::leadership::DotRange;
use meridian_crdt::{Actor, Dot};
use meridian_types::varint::{DecodeError, Reader, put_u64};
use meridian_types::{BatchId, Incarnation, NodeId};

const WHAT: &str = "claim";

/// The batchlog decides whether the transaction takes effect.
///
/// INVARIANT: a request that finds a claim uses only rows that it has read after the claim's end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Claim {
    pub(crate) batch: BatchId,
    pub(crate) coordinator: NodeId,
    /// The nodes that may log the batch.
    pub(crate) holders: Vec<NodeId>,
    /// The dots of the part that writes the key.
    pub(crate) dots: DotRange,
    /// Whether a quorum has the part, or no replica will ever get it.
    pub(crate) has_ended: bool,
}

impl Claim {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let DotRange { first: Dot { actor, counter }, count } = self.dots;
        out.extend_from_slice(&self.batch.to_bytes());
        put_u64(out, self.coordinator.0.into());
        put_u64(out, self.holders.len() as u64);
        self.holders.iter().for_each(|node| put_u64(out, node.0.into()));
        for number in [actor.node.0.into(), actor.incarnation.0, counter, count.into()] {
            put_u64(out, number);
        }
        out.push(self.has_ended.into());
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let batch = reader.take(16, WHAT)?.try_into().map_err(|_short| reader.invalid(WHAT))?;
        let (batch, coordinator) = (BatchId::from_bytes(batch), NodeId(reader.u32(WHAT)?));
        let holders = (0..reader.count(1, WHAT)?).map(|_| reader.u32(WHAT).map(NodeId));
        let holders = holders.collect::<Result<_, _>>()?;
        let actor =
            Actor { node: NodeId(reader.u32(WHAT)?), incarnation: Incarnation(reader.u64(WHAT)?) };
        let dots =
            DotRange { first: Dot { actor, counter: reader.u64(WHAT)? }, count: reader.u32(WHAT)? };
        Ok(Self { batch, coordinator, holders, dots, has_ended: reader.u8(WHAT)? != 0 })
    }
}
