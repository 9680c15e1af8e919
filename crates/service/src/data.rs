//! Calls whose messages only the caller and the handler know, because a higher layer defines them.

use std::any::Any;

use bytes::Bytes;
use meridian_types::{ConsistencyLevel, TableName, WriteId};

/// A decoded request or response, of the type that [`DataCall::operation`] names.
pub type DataMessage = Box<dyn Any + Send>;

/// A call of an RPC on items, indexes or bounded counters. Its fields take precedence over those of
/// its request message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DataCall {
    /// The service and the RPC, such as `Items/Read`.
    pub operation: &'static str,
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

/// A response message in the form in which the node has it. A listener converts it only if it needs
/// the other form.
#[derive(Debug)]
pub enum DataResponse {
    /// As a replica or a receipt gave it.
    Encoded(Bytes),
    /// As the node built or changed it.
    Decoded(DataMessage),
}

impl DataResponse {
    /// Holds a decoded message.
    pub fn of(message: impl Any + Send) -> Self {
        Self::Decoded(Box::new(message))
    }
}

/// The result of a [`DataCall`].
#[derive(Debug)]
pub struct DataReply {
    /// The response message.
    pub response: DataResponse,
    /// The updated session token, if the call was part of a session.
    pub session: Option<Bytes>,
}
