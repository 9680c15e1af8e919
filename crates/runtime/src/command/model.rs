//! Commands and replies: what every protocol's requests become inside a node.

use bytes::Bytes;
use meridian_command::{Program, Transaction, ValueCommand, ValueReply, unexpected_reply};
use meridian_service::{
    KeyOutcome, Outcome, ReadKey, RequestError, Results, Scan, ScanOutcome, TransactionOutcome,
};
use meridian_store::IndexBound;
use meridian_types::{ConsistencyLevel, Hlc, TableName};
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
            Self::Value(it) => (1, it.bytes()),
            Self::Program(it) => match &it.program {
                Program::Keys(commands) if commands.len() == 1 => (commands[0].count(), it.bytes()),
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

/// The reply to a [`Command`].
#[derive(Debug)]
pub(crate) enum Reply {
    Value(ValueReply),
    Program(TransactionOutcome),
    Elements(KeyOutcome),
    Page(ScanOutcome),
    Matches(QueryIndexResponse),
}

impl Reply {
    /// Whether the command has changed anything.
    pub(crate) fn has_written(&self) -> bool {
        match self {
            Self::Value(reply) => reply.applied,
            Self::Program(outcome) => outcome.stamp != Hlc::ZERO,
            Self::Elements(_) | Self::Page(_) | Self::Matches(_) => false,
        }
    }

    /// The reply to a value command, which may have run as a program.
    pub(crate) fn into_value(self) -> Result<ValueReply, RequestError> {
        match self {
            Self::Value(reply) => Ok(reply),
            other => other.into_only_outcome()?.try_into(),
        }
    }

    pub(crate) fn into_program(self) -> Result<TransactionOutcome, RequestError> {
        if let Self::Program(outcome) = self { Ok(outcome) } else { Err(unexpected_reply()) }
    }

    /// The outcome of a program of one request.
    pub(crate) fn into_only_outcome(self) -> Result<Outcome, RequestError> {
        match self.into_program()?.results {
            Some(Results::Outcomes(mut outcomes)) => outcomes.pop().ok_or_else(unexpected_reply),
            _ => Err(unexpected_reply()),
        }
    }
}
