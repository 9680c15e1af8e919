//! The RPCs that reach a node as a [`DataCall`].

use bytes::Bytes;
use meridian_service::{DataCall, RequestError};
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

    /// Encodes a call.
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
            request: self.encode_to_vec().into(),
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
        Self::Response::decode(bytes).map_err(|why| RequestError::Storage {
            why: format!("the response to {} is malformed: {why}", Self::NAME),
            effect: meridian_service::Effect::Unknown,
        })
    }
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
