//! Admin operations in encoded form. Only the caller and the handler know an operation's messages.

use std::future::Future;
use std::pin::Pin;

use bytes::Bytes;

use crate::RequestError;
use crate::pool::Holder;

/// A call of an RPC in `proto/meridian/v1/operations.proto`.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct AdminCall {
    /// The RPC's name, such as `Flush`.
    pub operation: String,
    /// The encoded request message.
    pub request: Bytes,
    /// The name of the node that runs the operation. `None` means the node that receives the call.
    pub node: Option<String>,
    /// The user whose share of the node this takes.
    #[doc(hidden)]
    pub holder: Holder,
}

impl AdminCall {
    /// The maximum size of [`Self::request`].
    pub const MAX_REQUEST_BYTES: usize = 1 << 20;

    /// Creates a call.
    #[must_use]
    pub fn new(operation: impl Into<String>, request: Bytes, node: Option<String>) -> Self {
        Self { operation: operation.into(), request, node, holder: Holder::NODE }
    }

    /// The error of a node that does not have this operation.
    #[must_use]
    pub fn unsupported(&self, node: &str) -> RequestError {
        let why = format!("{node} does not support {}; upgrade it", self.operation);
        RequestError::InvalidArgument { what: "operation", why }
    }
}

/// Omits the request, which may contain credentials.
impl std::fmt::Debug for AdminCall {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut call = f.debug_struct("AdminCall");
        call.field("operation", &self.operation).field("node", &self.node).finish_non_exhaustive()
    }
}

/// An [`AdminCall`] that is being served. It yields the encoded response message.
pub type AdminServing<'a> = Pin<Box<dyn Future<Output = Result<Bytes, RequestError>> + Send + 'a>>;
