//! Sends the requests on items, indexes and bounded counters.

use bytes::Bytes;
use meridian_client_wire::client::{DataOperation, level_of};
use meridian_client_wire::v1::{self, item_write::Action};
use meridian_types::TableName;
use uuid::Uuid;

use crate::call::{Asking, DataCall, DataReply, Envelope, Sendable};
use crate::connection::Connection;
use crate::retry::Repeat;
use crate::routing::Destination;
use crate::{Client, ClientError};

/// How a request message is routed and retried.
pub trait DataRequest: DataOperation {
    /// The key whose replicas should get it.
    fn routing_key(&self) -> Option<&[u8]>;

    /// The field `write_id`, if it has one.
    fn write_id_mut(&mut self) -> Option<&mut Option<Bytes>> {
        None
    }

    /// Whether it may follow an attempt with an unknown outcome, even on a replica that does not
    /// know its write ID.
    fn is_repeatable(&self) -> bool {
        !Self::WRITES
    }

    /// Whether a response reports a false condition or a refusal.
    fn is_declined(_response: &Self::Response) -> bool {
        false
    }
}

impl DataRequest for v1::ReadItemsRequest {
    fn routing_key(&self) -> Option<&[u8]> {
        Some(&self.partition)
    }
}

impl DataRequest for v1::WriteItemsRequest {
    fn is_declined(response: &Self::Response) -> bool {
        !response.applied
    }

    fn routing_key(&self) -> Option<&[u8]> {
        Some(&self.partition)
    }

    fn write_id_mut(&mut self) -> Option<&mut Option<Bytes>> {
        Some(&mut self.write_id)
    }

    /// A condition could fail because of the batch's own first attempt, and a touch or the delete
    /// of a range could affect newer items.
    fn is_repeatable(&self) -> bool {
        self.writes.iter().all(|it| {
            it.condition() == v1::Condition::None
                && it.if_version.is_none()
                && !matches!(it.action, Some(Action::DeleteRange(_) | Action::Touch(_)))
        })
    }
}

impl DataRequest for v1::CommitBatchRequest {
    fn is_declined(response: &Self::Response) -> bool {
        !response.applied
    }

    fn routing_key(&self) -> Option<&[u8]> {
        Some(&self.steps.first()?.key)
    }

    fn write_id_mut(&mut self) -> Option<&mut Option<Bytes>> {
        Some(&mut self.write_id)
    }
}

impl DataRequest for v1::QueryIndexRequest {
    fn routing_key(&self) -> Option<&[u8]> {
        None
    }
}

impl DataRequest for v1::GetBoundedRequest {
    fn routing_key(&self) -> Option<&[u8]> {
        Some(&self.key)
    }
}

impl DataRequest for v1::AddBoundedRequest {
    fn is_declined(response: &Self::Response) -> bool {
        response.refusal != i32::from(v1::BoundedRefusal::None)
    }

    fn routing_key(&self) -> Option<&[u8]> {
        Some(&self.key)
    }

    fn write_id_mut(&mut self) -> Option<&mut Option<Bytes>> {
        Some(&mut self.write_id)
    }
}

impl Client {
    /// Sends a request message as [`Self::call`] sends a request.
    ///
    /// # Errors
    /// See [`ClientError`].
    #[doc(hidden)]
    pub async fn data<O: DataRequest>(&self, mut request: O) -> Result<O::Response, ClientError> {
        if let Some(id) = request.write_id_mut() {
            id.get_or_insert_with(|| Bytes::copy_from_slice(Uuid::now_v7().as_bytes()));
        }
        let (table, level, id) = request.common_fields();
        let table: TableName = table.parse()?;
        let by_write_id = id.and(level_of(level)).map_or(Repeat::Never, Repeat::by_write_id);
        let of_key = |key| Destination::Key { keyspace: table.keyspace(), key };
        let call = EncodedCall {
            path: format!("/meridian.v1.{}", O::NAME),
            request: request.encode_to_vec().into(),
            destination: request.routing_key().map_or(Destination::Datacenter, of_key),
            writes: O::WRITES,
            repeat: if request.is_repeatable() { Repeat::Anywhere } else { by_write_id },
            is_declined: |bytes| O::decode_response(bytes).is_ok_and(|it| O::is_declined(&it)),
            tokens: None,
        };
        let response = self.send_in_session(|tokens| EncodedCall { tokens, ..call }).await?;
        O::decode_response(response).map_err(|_malformed| self.other_kind())
    }
}

struct EncodedCall<'a> {
    path: String,
    request: Bytes,
    destination: Destination<'a>,
    writes: bool,
    repeat: Repeat,
    is_declined: fn(Bytes) -> bool,
    tokens: Option<Vec<Bytes>>,
}

impl Sendable for EncodedCall<'_> {
    type Response = DataReply;

    fn writes(&self) -> bool {
        self.writes
    }

    fn repeat(&self) -> Repeat {
        self.repeat
    }

    fn settles_unknown(&self, (response, _): &mut Self::Response) -> bool {
        !(self.is_declined)(response.clone())
    }

    fn destination(&self) -> Destination<'_> {
        self.destination
    }

    fn send<'a>(
        &'a self,
        envelope: &'a Envelope<'_>,
        to: &'a Connection,
    ) -> Asking<'a, Self::Response> {
        Box::pin(async move {
            let (request, session) = (self.request.clone(), self.tokens.as_deref());
            Ok(envelope.call(to, DataCall { path: &self.path, request, session }).await?)
        })
    }
}
