//! The commands of a program on keys.

use bytes::Bytes;
use meridian_service::{Batch, Change, MultiGet, ReadKey, Request, RequestError};
use meridian_types::TableName;

use crate::{ValueCommand, invalid};

/// One command of a [`Program::Keys`](crate::Program::Keys). Its transaction decides the level and
/// the write ID.
#[derive(Clone, Debug, PartialEq)]
pub enum KeyCommand {
    /// Gets, puts, deletes or touches a value.
    Value(ValueCommand),
    /// Changes a typed key.
    Change(Change),
    /// Reads a part of a typed key.
    Read(ReadKey),
    /// Gets several values, each of which may fail.
    Gets(MultiGet),
    /// Puts or deletes several values, each of which may fail.
    Puts(Batch),
}

impl KeyCommand {
    /// The table that it names.
    #[must_use]
    pub const fn table(&self) -> &TableName {
        match self {
            Self::Value(it) => &it.table,
            Self::Change(it) => &it.table,
            Self::Read(it) => &it.table,
            Self::Gets(it) => &it.table,
            Self::Puts(it) => &it.table,
        }
    }

    /// Its key, unless it has a list of them.
    #[must_use]
    pub const fn key(&self) -> Option<&Bytes> {
        match self {
            Self::Value(it) => Some(&it.key),
            Self::Change(it) => Some(&it.key),
            Self::Read(it) => Some(&it.key),
            Self::Gets(_) | Self::Puts(_) => None,
        }
    }

    /// Whether all its keys satisfy a predicate.
    pub fn uses_only(&self, is_allowed: impl Fn(&Bytes) -> bool) -> bool {
        match self {
            Self::Gets(it) => it.keys.iter().all(is_allowed),
            Self::Puts(it) => it.items.iter().all(|item| is_allowed(&item.key)),
            one => one.key().is_some_and(is_allowed),
        }
    }

    /// Whether it can change a key.
    #[must_use]
    pub const fn writes(&self) -> bool {
        match self {
            Self::Value(it) => it.action.writes(),
            Self::Change(_) | Self::Puts(_) => true,
            Self::Read(_) | Self::Gets(_) => false,
        }
    }

    /// The number of its keys or elements.
    #[must_use]
    pub fn count(&self) -> usize {
        match self {
            Self::Value(_) | Self::Read(_) => 1,
            Self::Change(it) => it.pop.map_or(it.steps.len(), |pop| pop.count),
            Self::Gets(it) => it.keys.len(),
            Self::Puts(it) => it.items.len(),
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Value(it) => it.bytes(),
            Self::Change(it) => it.bytes(),
            Self::Read(it) => it.key.len(),
            Self::Gets(it) => it.keys.iter().map(Bytes::len).sum(),
            Self::Puts(it) => it.items.iter().map(meridian_service::PutItem::bytes).sum(),
        }
    }
}

impl TryFrom<Request> for KeyCommand {
    type Error = RequestError;

    fn try_from(request: Request) -> Result<Self, RequestError> {
        match request {
            Request::Change(change) => Ok(Self::Change(change)),
            Request::ReadKey(read) => Ok(Self::Read(read)),
            Request::MultiGet(gets) => Ok(Self::Gets(gets)),
            Request::Batch(puts) => Ok(Self::Puts(puts)),
            other => ValueCommand::from_request(other)
                .map(Self::Value)
                .ok_or_else(|| invalid("transaction", "only key reads and writes are allowed")),
        }
    }
}
