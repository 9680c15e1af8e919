//! Commands and replies: what every protocol's requests become inside a node.

use bytes::Bytes;
use meridian_crdt::ContextToken;
use meridian_service::{
    Condition, Expiry, KeyOutcome, Program, ReadKey, ReadValue, Scan, ScanOutcome, Transaction,
    TransactionOutcome,
};
use meridian_store::IndexBound;
use meridian_types::{ConsistencyLevel, Hlc, TableName, WriteId};
use meridian_wire::v1::QueryIndexResponse;

/// One read or write.
#[derive(Debug)]
pub(crate) enum Command {
    /// On the value of one key, in a table of any policy.
    Value(ValueCommand),
    /// A program on the keys of one slot. Its session is that of its batch.
    Program(Transaction),
    /// Reads a part of a typed key.
    Elements(ReadKey),
    Scan(Scan),
    Query(Box<IndexQuery>),
}

impl Command {
    pub(crate) const fn table(&self) -> &TableName {
        match self {
            Self::Value(command) => &command.table,
            Self::Program(transaction) => &transaction.table,
            Self::Elements(read) => &read.table,
            Self::Scan(scan) => &scan.table,
            Self::Query(query) => &query.table,
        }
    }

    pub(crate) const fn may_write(&self) -> bool {
        match self {
            Self::Value(command) => command.action.writes(),
            Self::Program(transaction) => !transaction.read_only,
            Self::Elements(_) | Self::Scan(_) | Self::Query(_) => false,
        }
    }

    /// The number of keys or elements, and the bytes, that admission control counts.
    pub(crate) fn size(&self) -> (usize, usize) {
        match self {
            Self::Value(it) => {
                (1, it.bytes() + it.context.as_deref().map_or(0, ContextToken::unpacked_len))
            }
            Self::Program(it) => match &it.program {
                Program::Requests(requests) if requests.len() == 1 => {
                    (requests[0].keys(), it.bytes())
                }
                _ => (it.keys.len(), it.bytes()),
            },
            Self::Elements(read) => (1, read.key.len()),
            Self::Scan(_) | Self::Query(_) => (1, 0),
        }
    }
}

/// Reads one page of the keys whose indexed field is in a range.
#[derive(Debug)]
pub(crate) struct IndexQuery {
    pub(crate) table: TableName,
    pub(crate) index: String,
    pub(crate) bounds: (IndexBound, IndexBound),
    pub(crate) cursor: Option<Bytes>,
    pub(crate) limit: usize,
    pub(crate) level: ConsistencyLevel,
    pub(crate) with_context: bool,
}

/// What a [`ValueCommand`] does.
#[derive(Clone, Debug)]
pub(crate) enum Action {
    Get,
    Put { value: Bytes, expiry: Expiry },
    Delete { reports_existed: bool },
    Touch(Expiry),
}

impl Action {
    /// A put, or a delete if there is no value.
    pub(crate) fn write(value: Option<Bytes>, expiry: Expiry) -> Self {
        value.map_or(Self::Delete { reports_existed: false }, |value| Self::Put { value, expiry })
    }

    pub(crate) const fn writes(&self) -> bool {
        !matches!(self, Self::Get)
    }

    /// Whether the effect depends on the key's current deadline.
    pub(crate) const fn reads_expiry(&self) -> bool {
        matches!(self, Self::Touch(_) | Self::Put { expiry: Expiry::Keep, .. })
    }
}

/// Reads or writes the value of one key.
#[derive(Clone, Debug)]
pub(crate) struct ValueCommand {
    pub(crate) table: TableName,
    pub(crate) key: Bytes,
    pub(crate) level: ConsistencyLevel,
    pub(crate) action: Action,
    pub(crate) condition: Option<Condition>,
    /// The client's sealed causal context.
    pub(crate) context: Option<Bytes>,
    /// Whether the reply has a causal context.
    pub(crate) with_context: bool,
    pub(crate) write_id: Option<WriteId>,
}

impl ValueCommand {
    pub(crate) const fn new(
        table: TableName,
        key: Bytes,
        level: ConsistencyLevel,
        action: Action,
    ) -> Self {
        Self {
            table,
            key,
            level,
            action,
            condition: None,
            context: None,
            with_context: false,
            write_id: None,
        }
    }

    pub(crate) const fn value(&self) -> Option<&Bytes> {
        if let Action::Put { value, .. } = &self.action { Some(value) } else { None }
    }

    /// The size of the key and the value.
    pub(crate) fn bytes(&self) -> usize {
        self.key.len() + self.value().map_or(0, Bytes::len)
    }
}

/// The reply to a [`Command`].
#[derive(Debug)]
pub(crate) enum Reply {
    Value(ValueReply),
    Program(TransactionOutcome),
    Elements(KeyOutcome),
    Page(ScanOutcome),
    Matches(QueryIndexResponse),
}

/// The reply to a [`ValueCommand`].
#[derive(Debug, Default)]
pub(crate) struct ValueReply {
    /// What a get has found.
    pub(crate) values: Vec<ReadValue>,
    /// Whether a write's condition held, or a touch changed the deadline.
    pub(crate) applied: bool,
    /// Whether the key had a value, if the write has read it.
    pub(crate) existed: Option<bool>,
    pub(crate) context: Option<Bytes>,
    /// The timestamp of the write; zero if nothing was written.
    pub(crate) stamp: Hlc,
}

impl ValueReply {
    pub(crate) fn read(values: Vec<ReadValue>, context: Option<Bytes>) -> Self {
        Self { values, context, ..Self::default() }
    }

    pub(crate) fn written(stamp: Hlc) -> Self {
        Self { applied: true, stamp, ..Self::default() }
    }
}
