//! Coordinates reads and writes of tables with sort keys.

use std::sync::Arc;

use meridian_service::{CallContext, DataCall, DataReply, RequestError};
use meridian_wire::client::DataOperation;
use meridian_wire::v1::{ReadItemsRequest, WriteItemsRequest};
use prost::Message;

use super::adapter::transact_data;
use super::data::{RequestPath, RowReader};
use crate::cluster::ClusterView;

/// Runs each call as a transaction on its partition.
pub(crate) struct Items {
    cluster: Arc<ClusterView>,
    path: Arc<RequestPath>,
    rows: Arc<RowReader>,
}

impl Items {
    pub(crate) const fn new(
        cluster: Arc<ClusterView>,
        path: Arc<RequestPath>,
        rows: Arc<RowReader>,
    ) -> Self {
        Self { cluster, path, rows }
    }

    pub(crate) async fn write(
        &self,
        context: CallContext,
        call: DataCall,
    ) -> Result<DataReply, RequestError> {
        let partition = WriteItemsRequest::decode_request(call.request.clone())?.partition;
        transact_data(&self.path, context, call, partition).await
    }

    pub(crate) async fn read(
        &self,
        context: CallContext,
        call: DataCall,
    ) -> Result<DataReply, RequestError> {
        let table = self.cluster.known_table(&call.table)?;
        let ReadItemsRequest { partition, range, .. } =
            ReadItemsRequest::decode_request(call.request.clone())?;
        let is_range = range.is_none_or(|it| it.equals.is_none());
        let mut reply = transact_data(&self.path, context, call, partition.clone()).await?;
        // A merge function may take long, so it runs here and not under the vnode lock.
        if table.def.options.merge.is_some() {
            let mut page = ReadItemsRequest::decode_response(reply.response)?;
            for item in page.items.iter_mut().filter(|item| item.values.len() > 1) {
                let siblings = item.values.iter().cloned().map(Into::into).collect();
                match self.rows.merge_values(&table, &partition, siblings).await {
                    // As in a scan, one item must not block the others, so it shows its siblings.
                    Err(RequestError::NotMerged { .. }) if is_range => {}
                    merged => item.values = merged?.into_iter().map(Into::into).collect(),
                }
            }
            reply.response = page.encode_to_vec().into();
        }
        Ok(reply)
    }
}
