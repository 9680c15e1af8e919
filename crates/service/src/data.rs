//! Reads and writes in encoded form. Only the caller and the handler know their messages.

use bytes::Bytes;
use meridian_types::{ConsistencyLevel, TableName, WriteId};

/// A call of an RPC on items, indexes or bounded counters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DataCall {
    /// The service and the RPC, such as `Items/Read`.
    pub operation: &'static str,
    /// The encoded request message. The other fields take precedence over its own.
    pub request: Bytes,
    /// Its table, or the first of a batch.
    pub table: TableName,
    /// Whether it can change data.
    pub writes: bool,
    /// How many replicas must answer and acknowledge.
    pub consistency: ConsistencyLevel,
    /// An idempotency key, generated if absent.
    pub write_id: Option<WriteId>,
    /// See [`crate::InSession`].
    pub session: Option<Vec<Bytes>>,
}

/// The result of a [`DataCall`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DataReply {
    /// The encoded response message.
    pub response: Bytes,
    /// The updated session token, if the call was part of a session.
    pub session: Option<Bytes>,
}
