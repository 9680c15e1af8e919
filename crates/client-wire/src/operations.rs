//! The admin operations of `proto/meridian/v1/operations.proto`.
//!
//! The build script implements [`AdminOperation`] for each RPC's request message. It generates no
//! gRPC client or server: both pass encoded messages through [`RawCodec`].

use bytes::{Buf, BufMut, Bytes};
use meridian_service::{AdminCall, RequestError};
use prost::Message;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

use crate::client::Malformed;

include!(concat!(env!("OUT_DIR"), "/operations.rs"));

/// The full name of the gRPC service.
pub const SERVICE: &str = "meridian.v1.Operations";

/// The encoded `FileDescriptorProto` of the operations, with their comments.
pub const DESCRIPTOR: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/operations.bin"));

/// The gRPC metadata field and HTTP header that name the node on which an operation runs.
pub const NODE: &str = "meridian-node";

/// The request message of an admin operation.
///
/// Later versions may add fields, so end struct expressions with `..Default::default()`.
pub trait AdminOperation: Message + Default + DeserializeOwned + 'static {
    /// The RPC's name.
    const NAME: &'static str;
    /// Whether the operation changes nothing, so that a retry is always safe.
    const READ_ONLY: bool;
    /// The response message.
    type Response: Message + Default + Serialize + 'static;

    /// Encodes a call that runs on `node`, or on the receiving node.
    fn to_call(&self, node: Option<String>) -> AdminCall {
        AdminCall::new(Self::NAME, self.encode_to_vec().into(), node)
    }

    /// Decodes a request.
    ///
    /// # Errors
    /// The bytes are not this operation's request.
    fn decode_request(bytes: Bytes) -> Result<Self, RequestError> {
        Self::decode(bytes)
            .map_err(|why| RequestError::InvalidArgument { what: "request", why: why.to_string() })
    }

    /// Encodes a response.
    fn encode_response(response: &Self::Response) -> Bytes {
        response.encode_to_vec().into()
    }

    /// Decodes a response.
    ///
    /// # Errors
    /// The bytes are not this operation's response.
    fn decode_response(bytes: Bytes) -> Result<Self::Response, Malformed> {
        Self::Response::decode(bytes).map_err(|_invalid| Malformed { what: "operation response" })
    }
}

/// The HTTP/2 path of an operation.
#[must_use]
pub fn grpc_path(operation: &str) -> String {
    format!("/{SERVICE}/{operation}")
}

/// A gRPC codec for messages that are already encoded.
#[derive(Clone, Copy, Debug)]
pub struct RawCodec;

impl Codec for RawCodec {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for RawCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.put_slice(&message);
        Ok(())
    }
}

impl Decoder for RawCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, message: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(message.copy_to_bytes(message.remaining())))
    }
}
