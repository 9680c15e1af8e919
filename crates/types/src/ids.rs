//! Identifiers. Each is a plain number or a UUID with a name of its own, so that one cannot be
//! passed for another.

use std::fmt;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::Millis;

macro_rules! number_id {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(
            Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
        )]
        #[serde(transparent)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

number_id! {
    /// A node of the cluster. Given once by the layout, never reused for another node, and small,
    /// because every dot carries it.
    NodeId(u32)
}
number_id! {
    /// A datacenter, by its order in the catalog.
    DcId(u16)
}
number_id! {
    /// One slice of the ring: the unit of ownership, clock, streaming, repair and backup.
    VnodeId(u32)
}
number_id! {
    /// A keyspace: a replication map and the tables under it. Never reused.
    KeyspaceId(u32)
}
number_id! {
    /// A table. Unique in the whole cluster, never reused, so that a dropped table's rows cannot
    /// come back under a new table of the same name.
    TableId(u32)
}
number_id! {
    /// The version of a layout. Every replica request carries the one it was planned with.
    Epoch(u64)
}
number_id! {
    /// One life of a node's memory: a fresh number, durable before its first dot.
    ///
    /// It is not counted, because a counter comes back with a restored disk, and a dot that is minted
    /// twice loses a write (design rule 3). As a UUID of version 7 does, it begins with the time, so
    /// that lives are in their order, and ends in random bits.
    Incarnation(u64)
}

/// Bits of an incarnation that are random.
const RANDOM_BITS: u32 = 22;

impl Incarnation {
    /// A life that begins now, by the wall clock.
    #[must_use]
    pub fn begun(now: Millis, random: u64) -> Self {
        Self(now.0 << RANDOM_BITS | random >> (u64::BITS - RANDOM_BITS))
    }

    /// When it began, by its node's wall clock at that time.
    #[must_use]
    pub fn began(self) -> Millis {
        Millis(self.0 >> RANDOM_BITS)
    }

    /// The same, or one that is behind `before`: the wall clock may have stepped back.
    #[must_use]
    pub fn behind(self, before: Self) -> Self {
        if self > before {
            return self;
        }
        let random = self.0 & ((1 << RANDOM_BITS) - 1);
        let next = (before.0 >> RANDOM_BITS) + 1;
        // Behind the last number there is none.
        if next >> (u64::BITS - RANDOM_BITS) == 0 {
            Self(next << RANDOM_BITS | random)
        } else {
            self
        }
    }
}

macro_rules! uuid_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub Uuid);

        impl $name {
            /// The id as 16 bytes, most significant first.
            #[must_use]
            pub fn to_bytes(self) -> [u8; 16] {
                self.0.into_bytes()
            }

            /// The id from the 16 bytes that [`Self::to_bytes`] gave.
            #[must_use]
            pub fn from_bytes(bytes: [u8; 16]) -> Self {
                Self(Uuid::from_bytes(bytes))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }

        impl std::str::FromStr for $name {
            type Err = uuid::Error;

            fn from_str(text: &str) -> Result<Self, Self::Err> {
                Uuid::parse_str(text).map(Self)
            }
        }
    };
}

uuid_id! {
    /// One request through its whole way over all nodes: what traces and logs are joined by.
    RequestId
}
uuid_id! {
    /// One write as its client means it. A retry carries the same id, so that it is stored once
    /// (design rule 11).
    WriteId
}

impl WriteId {
    /// Replaces the version, the variant and some random bits of a UUID. Its version is 8.
    const INTERNAL: [u8; 4] = [0x8d, 0x3e, 0xa7, 0x51];

    /// Marks an ID that a node has chosen. No client can repeat it, so replicas need not store it.
    #[doc(hidden)]
    #[must_use]
    pub fn internal(unique: Uuid) -> Self {
        let mut bytes = unique.into_bytes();
        bytes[6..10].copy_from_slice(&Self::INTERNAL);
        Self::from_bytes(bytes)
    }

    /// Whether the ID comes from [`Self::internal`].
    #[doc(hidden)]
    #[must_use]
    pub fn is_internal(self) -> bool {
        self.to_bytes()[6..10] == Self::INTERNAL
    }
}

uuid_id! {
    /// One atomic batch, over all nodes that keep it until it is whole.
    BatchId
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lives_are_in_the_order_of_their_beginnings() {
        let first = Incarnation::begun(Millis(1_000), u64::MAX);
        let later = Incarnation::begun(Millis(1_001), 0);
        assert!(later > first);
        assert_eq!((first.began(), later.began()), (Millis(1_000), Millis(1_001)));
        assert_eq!(later.behind(first), later);
        let stepped_back = first.behind(later);
        assert!(stepped_back > later);
        // What a restored disk says comes again; what is random does not.
        let other = Incarnation::begun(Millis(1_000), u64::MAX / 3).behind(later);
        assert!(other > later && other != stepped_back);
        let last = Incarnation(u64::MAX);
        assert_eq!(first.behind(last), first);
    }
}
