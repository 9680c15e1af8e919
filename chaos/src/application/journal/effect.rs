//! What a request does to a key, an item or a field.

use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64;

use crate::application::grants::Row;
use crate::application::shown;

/// An effect and its place, which is `None` if that may be any key. A field counts as an item.
pub(in crate::application) type Note = (Option<Row>, Effect);

/// See the module.
#[derive(Clone, Debug)]
pub(in crate::application) enum Effect {
    /// Of two concurrent ones, only one stays.
    Assign {
        text: String,
        /// `None` if the value is not known.
        hash: Option<u64>,
        ttl: Option<Duration>,
        /// Whether it applies only if there is a value already.
        needs_value: bool,
        /// Judged on the whole value, of which `text` has only the start.
        may_hold_count: bool,
        types: Types,
    },
    Remove(Removal),
    /// A change that merges with concurrent ones, such as an increment.
    Update {
        text: String,
        hash: u64,
        adds: Adds,
        again: Again,
        types: Types,
    },
    /// Sets the TTL, or removes it.
    Expire(Option<Duration>),
    /// A condition that the search for double grants compares.
    Grant,
    /// A condition that it cannot compare, such as that of a pop.
    Decide,
    /// It may do anything, as a script does. So does every write that the taps do not model.
    Unknown,
}

/// Whether a delete wrote a tombstone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::application) enum Removal {
    Written,
    /// It found nothing, and so wrote nothing.
    Missed,
    /// It is one of those two, as a Redis `DEL` is until its reply tells.
    IfFound,
    /// It may remove any part of its key, as a trim does.
    Partial,
    /// It takes elements from a list. No concurrent push can bring those back.
    Popped,
}

/// Whether an update adds something that outlives a delete which has not seen it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::application) enum Adds {
    No,
    /// Its reply does not tell, or is not decoded.
    Maybe,
    /// It did, but only because the key had a value.
    ToValue,
    Yes,
}

/// A data type. Of two concurrent ones, the first in this order hides the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::application) enum Type {
    Value,
    Register,
    Bounded,
    Stream,
    List,
    Flag,
    GrowOnlyCounter,
    Set,
    GrowOnlySet,
    Map,
    SortedSet,
    HyperLogLog,
}

/// The type that a write gives its key, and the one that it gives a field of a map.
pub(in crate::application) type Types = (Type, Option<Type>);

const STRING: Types = (Type::Value, None);

/// What a second run of a request does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::application) enum Again {
    Nothing,
    Unknown,
    Applies,
}

impl Effect {
    /// A put, or a delete if there is no value.
    pub(in crate::application) fn put(value: Option<&[u8]>, ttl: Option<Duration>) -> Self {
        let assign = |value| Self::assign(value, Some(xxh3_64(value)), ttl);
        value.map_or(Self::Remove(Removal::Written), assign)
    }

    /// A change of the TTL. What a deadline in the past removes depends on the table.
    pub(in crate::application) fn expire(ttl: Option<Duration>) -> Self {
        if ttl == Some(Duration::ZERO) { Self::Remove(Removal::Partial) } else { Self::Expire(ttl) }
    }

    /// The assignment of a score, which is the same however its number is spelled.
    pub(in crate::application) fn score(text: &[u8]) -> Self {
        let score = std::str::from_utf8(text).ok().and_then(|it| it.parse::<f64>().ok());
        // The sum turns -0 into 0.
        let score = score.map(|it| (it + 0.0).to_string());
        let text = score.as_ref().map_or(text, String::as_bytes);
        Self::put(Some(text), None).of_type(Type::SortedSet, false)
    }

    /// An assignment of which only a description is known.
    pub(in crate::application) fn rewrite(description: &[u8], ttl: Option<Duration>) -> Self {
        Self::assign(description, None, ttl)
    }

    fn assign(text: &[u8], hash: Option<u64>, ttl: Option<Duration>) -> Self {
        match ttl {
            Some(Duration::ZERO) => Self::Unknown,
            _ => Self::Assign {
                text: shown(text),
                hash,
                ttl,
                needs_value: false,
                may_hold_count: hash.is_some() && may_hold_count(text),
                types: STRING,
            },
        }
    }

    /// An increment or a new element. Equal requests must have equal descriptions.
    pub(in crate::application) fn addition(description: &[u8], again: Again) -> Self {
        Self::update(description, Adds::Yes, again)
    }

    /// Any other update, such as a pop.
    pub(in crate::application) fn step(description: &[u8], again: Again) -> Self {
        Self::update(description, Adds::No, again)
    }

    /// A pop decides who gets an element, takes another if it runs again, and removes them.
    /// Without a description, the caller notes what a second run does.
    pub(in crate::application) fn pop(description: Option<&[u8]>, removal: Removal) -> Vec<Self> {
        let step = description.map(|it| Self::step(it, Again::Applies));
        [Some(Self::Decide), step, Some(Self::Remove(removal))].into_iter().flatten().collect()
    }

    /// A change of a bounded counter, over which a concurrent delete wins.
    pub(in crate::application) fn bounded(description: &[u8]) -> Self {
        Self::step(description, Again::Applies).of_type(Type::Bounded, false)
    }

    pub(in crate::application) fn update(description: &[u8], adds: Adds, again: Again) -> Self {
        let (text, hash) = (shown(description), xxh3_64(description));
        Self::Update { text, hash, adds, again, types: STRING }
    }

    /// Gives it the type of what it writes, which is a key or a field of a map.
    pub(in crate::application) fn of_type(mut self, of: Type, is_field: bool) -> Self {
        if let Self::Assign { types, .. } | Self::Update { types, .. } = &mut self {
            *types = if is_field { (Type::Map, Some(of)) } else { (of, None) };
        }
        self
    }

    /// Whether it is a removal that does not name what it removes.
    pub(in crate::application) fn removes_some(&self) -> bool {
        matches!(self, Self::Remove(Removal::Partial | Removal::Popped))
    }

    /// Notes that an assignment applies only if there is a value already.
    pub(in crate::application) fn require_value(&mut self) {
        if let Self::Assign { needs_value, .. } = self {
            *needs_value = true;
        }
    }

    /// Notes that a second run does no more than `most`.
    pub(in crate::application) fn limit_again(&mut self, most: Again) {
        if let Self::Update { again, .. } = self {
            *again = most.min(*again);
        }
    }

    pub(in crate::application) fn is_update(&self) -> bool {
        matches!(self, Self::Update { .. })
    }

    /// The value or the request, as a finding shows it.
    pub(super) fn text(&self) -> Option<&String> {
        match self {
            Self::Assign { text, .. } | Self::Update { text, .. } => Some(text),
            _ => None,
        }
    }
}

/// Whether a value is a number, has one as a word, or has a binary format that may encode one.
fn may_hold_count(value: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(value) else { return true };
    let mut words = value.split(|it| !it.is_ascii_alphanumeric());
    text.parse::<f64>().is_ok()
        || words.any(|word| !word.is_empty() && word.iter().all(u8::is_ascii_digit))
        || value.iter().any(|it| it.is_ascii_control() && !it.is_ascii_whitespace())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use meridian_crdt::typed::list::{Positions, Side};
    use meridian_crdt::typed::{Kind, Part, Subkey, bounded, stream};
    use meridian_types::{Hlc, NodeId};

    use super::Type;

    /// The nodes show the type whose row comes first.
    #[test]
    fn types_have_the_order_of_their_rows() {
        let pushed = Positions::new(Hlc(1), NodeId(1)).pushed(Side::Left, 0);
        let mut rows = vec![
            (bounded::subkey().to_bytes(), Type::Bounded),
            (Subkey::of_list(stream::HEADER).to_bytes(), Type::Stream),
            (Subkey::of_list(pushed).to_bytes(), Type::List),
        ];
        rows.extend(Kind::ALL.map(|kind| {
            let of = match kind {
                Kind::Value => Type::Value,
                Kind::MvRegister => Type::Register,
                Kind::Flag => Type::Flag,
                Kind::GCounter => Type::GrowOnlyCounter,
                Kind::Set => Type::Set,
                Kind::GSet => Type::GrowOnlySet,
                Kind::Map => Type::Map,
                Kind::SortedSet => Type::SortedSet,
                Kind::HyperLogLog => Type::HyperLogLog,
            };
            let row = match kind {
                Kind::Map => Subkey::head(Some(Bytes::new())),
                _ => Subkey { field: None, part: Part::Row(kind, Bytes::new()) },
            };
            (row.to_bytes(), of)
        }));
        rows.sort();
        assert!(rows.is_sorted_by(|a, b| a.0 < b.0 && a.1 < b.1), "{rows:?}");
    }
}
