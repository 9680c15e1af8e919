//! The RPCs that reach a node as a [`DataCall`].

use bytes::Bytes;
use meridian_service::{DataCall, DataMessage, DataResponse, Effect, RequestError};
use prost::Message;

use super::request::{Defaults, invalid, table, write_id};
use crate::v1;

/// The request message of such an RPC.
pub trait DataOperation: Message + Default + 'static {
    /// The service and the RPC.
    const NAME: &'static str;
    /// Whether it can change data.
    const WRITES: bool;
    /// The response message.
    type Response: Message + Default + 'static;

    /// The table, the consistency level and the write ID.
    fn common_fields(&self) -> (&str, i32, Option<&[u8]>);

    /// The call that accompanies this message.
    ///
    /// # Errors
    /// One of the common fields is invalid.
    fn to_call(
        &self,
        defaults: &Defaults,
        session: Option<Vec<Bytes>>,
    ) -> Result<DataCall, RequestError> {
        let (name, level, id) = self.common_fields();
        Ok(DataCall {
            operation: Self::NAME,
            table: table(name)?,
            writes: Self::WRITES,
            consistency: defaults.level(level)?,
            write_id: write_id(id)?,
            session,
        })
    }

    /// Decodes a request.
    ///
    /// # Errors
    /// The bytes are not this operation's request.
    fn decode_request(bytes: Bytes) -> Result<Self, RequestError> {
        Self::decode(bytes).map_err(|why| invalid("request", why.to_string()))
    }

    /// Decodes a response.
    ///
    /// # Errors
    /// The bytes are not this operation's response.
    fn decode_response(bytes: Bytes) -> Result<Self::Response, RequestError> {
        Self::Response::decode(bytes).map_err(|why| malformed(Self::NAME, &why.to_string()))
    }

    /// A node's response as a message.
    ///
    /// # Errors
    /// It is not this operation's response.
    fn response_of(response: DataResponse) -> Result<Self::Response, RequestError> {
        match response {
            DataResponse::Encoded(bytes) => Self::decode_response(bytes),
            DataResponse::Decoded(message) => match message.downcast::<Self::Response>() {
                Ok(message) => Ok(*message),
                Err(_) => Err(malformed(Self::NAME, "it has another type")),
            },
        }
    }

    /// A node's response as bytes.
    ///
    /// # Errors
    /// It is a message of another operation.
    fn encode_response(response: DataResponse) -> Result<Bytes, RequestError> {
        match response {
            DataResponse::Encoded(bytes) => Ok(bytes),
            decoded => Ok(Self::response_of(decoded)?.encode_to_vec().into()),
        }
    }

    /// The size that a response has once it is encoded.
    fn response_len(response: &Self::Response) -> usize {
        response.encoded_len()
    }
}

/// The request message of a [`DataCall`].
///
/// # Errors
/// It belongs to another operation.
pub fn unbox<O: DataOperation>(request: DataMessage) -> Result<O, RequestError> {
    let other = |_other| invalid("request", format!("it is not that of {}", O::NAME));
    request.downcast::<O>().map(|it| *it).map_err(other)
}

fn malformed(operation: &str, why: &str) -> RequestError {
    let why = format!("the response to {operation} is malformed: {why}");
    RequestError::Storage { why, effect: Effect::Unknown }
}

macro_rules! operation {
    ($name:literal, $request:ident, $response:ident, $writes:literal $(, $id:ident)?) => {
        impl DataOperation for v1::$request {
            const NAME: &'static str = $name;
            const WRITES: bool = $writes;
            type Response = v1::$response;

            fn common_fields(&self) -> (&str, i32, Option<&[u8]>) {
                (&self.table, self.consistency, None$(.or(self.$id.as_deref()))?)
            }
        }
    };
}

operation!("Items/Read", ReadItemsRequest, ReadItemsResponse, false);
operation!("Items/Write", WriteItemsRequest, WriteItemsResponse, true, write_id);
operation!("Indexes/Query", QueryIndexRequest, QueryIndexResponse, false);
operation!("BoundedCounters/Get", GetBoundedRequest, BoundedResponse, false);
operation!("BoundedCounters/Add", AddBoundedRequest, BoundedResponse, true, write_id);
