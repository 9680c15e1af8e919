//! Operations on a bounded counter inside a transaction.

use std::collections::BTreeMap;

pub use meridian_crdt::typed::bounded::Refusal;
use meridian_types::DcId;

/// One read or write of a counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum BoundedOperation {
    /// Reads the counter with all shares.
    Get,
    /// Increments or decrements.
    Add {
        /// Any amount but a negative one creates a missing counter.
        amount: i64,
        /// The bound that the counter must have, or gets.
        bound: Option<i64>,
    },
    /// Answers another datacenter's request for a part of this one's share.
    Give {
        /// The datacenter that asks.
        to: DcId,
        /// The amount that it has refused a client, or 0.
        needed: u64,
    },
    /// Moves the shares of datacenters that have no replicas any more. It must run at ALL.
    Reclaim,
}

impl BoundedOperation {
    /// Whether it can change the counter.
    #[must_use]
    pub const fn writes(self) -> bool {
        !matches!(self, Self::Get)
    }
}

/// The result of a [`BoundedOperation`], and the counter afterwards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BoundedOutcome {
    /// Whether the counter exists.
    pub exists: bool,
    /// Why a decrement was not applied.
    pub refusal: Option<Refusal>,
    /// The value, as this datacenter knows it.
    pub value: i64,
    /// The lowest possible value.
    pub bound: i64,
    /// This datacenter's share.
    pub available: u64,
    /// After a read or [`Refusal::NoneLeftHere`], each datacenter's share by name.
    pub shares: BTreeMap<String, u64>,
    /// The amount that was given or reclaimed.
    pub moved: u64,
}
