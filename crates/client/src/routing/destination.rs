//! Which nodes may serve a call.

use bytes::Bytes;
use meridian_service::Request;
use meridian_types::TableName;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Destination<'a> {
    /// Only the given endpoints, because the call describes or changes the node that receives it.
    Endpoint,
    /// Any node of the preferred datacenter.
    Datacenter,
    /// As [`Self::Datacenter`], preferably a replica of the key.
    Key { keyspace: &'a str, key: &'a [u8] },
}

impl<'a> Destination<'a> {
    /// A request for several keys goes to a replica of the first.
    pub(crate) fn of(request: &'a Request) -> Self {
        let first = |found: Option<(&'a TableName, &'a Bytes)>| {
            found.map_or(Self::Datacenter, |(table, key)| Self::of_key(table, key))
        };
        match request {
            Request::Get(it) => Self::of_key(&it.table, &it.key),
            Request::Put(it) | Request::PutIf(it, _) => Self::of_key(&it.table, &it.item.key),
            Request::Delete(it) => Self::of_key(&it.table, &it.key),
            Request::Touch(it) => Self::of_key(&it.table, &it.key),
            Request::Change(it) => Self::of_key(&it.table, &it.key),
            Request::ReadKey(it) => Self::of_key(&it.table, &it.key),
            Request::MultiGet(it) => first(it.keys.first().map(|key| (&it.table, key))),
            Request::Batch(it) => first(it.items.first().map(|item| (&it.table, &item.key))),
            Request::AtomicBatch(it) => {
                first(it.writes.first().map(|it| (&it.table, &it.item.key)))
            }
            Request::InSession(inside) => Self::of(&inside.request),
            Request::Cluster | Request::Diagnose(_) | Request::Hot(_) | Request::AcceptLoss(_) => {
                Self::Endpoint
            }
            Request::Scan(_)
            | Request::Replicas(_)
            | Request::CreateKeyspace(_)
            | Request::CreateTable(_)
            | Request::EnsureTable(_)
            | Request::ChangeTable(_)
            | Request::DescribeTable(_)
            | Request::ListTables
            | Request::Verify(_)
            | Request::ChangeLayout(_)
            | Request::MergeFunctions(_) => Self::Datacenter,
        }
    }

    fn of_key(table: &'a TableName, key: &'a [u8]) -> Self {
        Self::Key { keyspace: table.keyspace(), key }
    }

    /// The keyspace whose routes the call uses: empty for the members alone, `None` for no routes.
    pub(super) fn keyspace(self) -> Option<&'a str> {
        match self {
            Self::Endpoint => None,
            Self::Datacenter => Some(""),
            Self::Key { keyspace, .. } => Some(keyspace),
        }
    }

    pub(super) fn key(self) -> Option<(&'a str, &'a [u8])> {
        match self {
            Self::Key { keyspace, key } => Some((keyspace, key)),
            Self::Endpoint | Self::Datacenter => None,
        }
    }
}
