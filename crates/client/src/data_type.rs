//! The data type of a key.

use crate::{KeyOutcome, Kind};

/// What a key holds. Unlike [`Kind`], it tells lists, streams and bounded counters from registers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum DataType {
    /// A string, or a counter.
    String,
    /// A multi-value register.
    Register,
    /// A flag.
    Flag,
    /// A grow-only counter.
    GrowOnlyCounter,
    /// A set.
    Set,
    /// A grow-only set.
    GrowOnlySet,
    /// A map.
    Map,
    /// A sorted set.
    SortedSet,
    /// A HyperLogLog.
    HyperLogLog,
    /// A list.
    List,
    /// A Redis stream.
    Stream,
    /// A bounded counter.
    Bounded,
}

impl DataType {
    /// The type of a key, from its first page of elements or from its state in a watch.
    #[must_use]
    pub fn of(page: &KeyOutcome) -> Option<Self> {
        Some(match page.kind? {
            Kind::MvRegister if page.bounded().is_some() => Self::Bounded,
            Kind::MvRegister if page.is_stream() => Self::Stream,
            Kind::MvRegister if page.is_list() => Self::List,
            Kind::MvRegister => Self::Register,
            Kind::Value => Self::String,
            Kind::Flag => Self::Flag,
            Kind::GCounter => Self::GrowOnlyCounter,
            Kind::Set => Self::Set,
            Kind::GSet => Self::GrowOnlySet,
            Kind::Map => Self::Map,
            Kind::SortedSet => Self::SortedSet,
            Kind::HyperLogLog => Self::HyperLogLog,
        })
    }
}
