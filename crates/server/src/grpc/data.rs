//! The services `Items`, `Batches`, `Indexes` and `BoundedCounters`.

use std::sync::Arc;

use bytes::Bytes;
use meridian_wire::v1;

use super::methods::{Answer, Answered, Asked, failed};
use crate::front::{DataRequest, Front};

/// The request of one of these RPCs.
pub(super) trait Rpc: DataRequest {
    /// The field for the write ID, if it is a write.
    fn write_id_mut(&mut self) -> Option<&mut Option<Bytes>> {
        None
    }
}

impl Rpc for v1::ReadItemsRequest {}
impl Rpc for v1::QueryIndexRequest {}
impl Rpc for v1::GetBoundedRequest {}

impl Rpc for v1::WriteItemsRequest {
    fn write_id_mut(&mut self) -> Option<&mut Option<Bytes>> {
        Some(&mut self.write_id)
    }
}

impl Rpc for v1::CommitBatchRequest {
    fn write_id_mut(&mut self) -> Option<&mut Option<Bytes>> {
        Some(&mut self.write_id)
    }
}

impl Rpc for v1::AddBoundedRequest {
    fn write_id_mut(&mut self) -> Option<&mut Option<Bytes>> {
        Some(&mut self.write_id)
    }
}

pub(super) async fn serve<O: Rpc>(front: Arc<Front>, asked: Asked, request: Bytes) -> Answer {
    let Asked { caller, context, session, key } = asked;
    let mut request = O::decode_request(request).map_err(failed)?;
    if let Some((key, field)) = key.zip(request.write_id_mut()) {
        field.get_or_insert_with(|| Bytes::copy_from_slice(&key.write_id().to_bytes()));
    }
    let done = front.data(&caller, context, session, request).await.map_err(failed)?;
    let response = O::encode_response(done.response).map_err(failed)?;
    let (session, merge_fault) = (done.session, done.merge_failure);
    Ok(Answered { response, session, merge_fault, partial_context: None })
}
