//! Coordinates reads and writes of tables with sort keys.

use std::sync::Arc;

use bytes::Bytes;
use meridian_service::{CallContext, DataCall, DataReply, RequestError};
use meridian_types::ConsistencyLevel;
use meridian_wire::client::DataOperation;
use meridian_wire::v1::{ReadItemsRequest, WriteItemsRequest};
use prost::Message;

use super::adapter::transact_data;
use crate::cluster::ClusterView;
use crate::env::Env;
use crate::load::Budget;
use crate::read::RowReader;
use crate::write::{RequestPath, quorum_of, scope_of, undecided};

/// Runs each call as a transaction on its partition.
pub(crate) struct Items {
    env: Arc<Env>,
    cluster: Arc<ClusterView>,
    path: Arc<RequestPath>,
    rows: Arc<RowReader>,
}

impl Items {
    pub(crate) const fn new(
        env: Arc<Env>,
        cluster: Arc<ClusterView>,
        path: Arc<RequestPath>,
        rows: Arc<RowReader>,
    ) -> Self {
        Self { env, cluster, path, rows }
    }

    pub(crate) async fn write(
        &self,
        context: CallContext,
        mut call: DataCall,
    ) -> Result<DataReply, RequestError> {
        let WriteItemsRequest { partition, .. } =
            WriteItemsRequest::decode_request(call.request.clone())?;
        let Some(quorum) = quorum_below(&call).filter(|_| call.session.is_some()) else {
            return transact_data(&self.path, context, call, partition).await;
        };
        // Paxos knows no sessions, so quorum reads surround it, as they do for a key.
        let (budget, level) = (Budget::new(&context, self.env.now()), call.consistency);
        let mut read = ReadItemsRequest::default();
        (read.partition, read.sort_keys) = (partition.clone(), vec![Bytes::new()]);
        let read = DataCall {
            operation: ReadItemsRequest::NAME,
            request: read.encode_to_vec().into(),
            table: call.table.clone(),
            writes: false,
            consistency: quorum,
            write_id: None,
            session: call.session.take(),
        };
        let run = |call| {
            Box::pin(transact_data(
                &self.path,
                budget.left(self.env.now()),
                call,
                partition.clone(),
            ))
        };
        run(read.clone()).await?;
        let reply = run(call).await?;
        let session = run(read).await.map_err(|error| undecided(level, error))?.session;
        Ok(DataReply { session, ..reply })
    }

    pub(crate) async fn read(
        &self,
        mut context: CallContext,
        mut call: DataCall,
    ) -> Result<DataReply, RequestError> {
        let table = self.cluster.known_table(&call.table)?;
        let ReadItemsRequest { partition, range, .. } =
            ReadItemsRequest::decode_request(call.request.clone())?;
        if let Some(quorum) = quorum_below(&call) {
            // This only brings the partition's last decision to a quorum.
            let (budget, barrier) =
                (Budget::new(&context, self.env.now()), DataCall { session: None, ..call.clone() });
            Box::pin(transact_data(&self.path, context, barrier, partition.clone())).await?;
            (context, call.consistency) = (budget.left(self.env.now()), quorum);
        }
        let is_range = range.is_none_or(|it| it.equals.is_none());
        let mut reply = transact_data(&self.path, context, call, partition.clone()).await?;
        // A merge function may take long, so it runs here and not under the vnode lock.
        if table.def.options.merge.is_some() {
            let mut page = ReadItemsRequest::decode_response(reply.response)?;
            for item in &mut page.items {
                self.rows.merge_item(&table, (&partition, item), is_range).await?;
            }
            reply.response = page.encode_to_vec().into();
        }
        Ok(reply)
    }
}

/// The level at which a serial call reads and writes its rows.
fn quorum_below(call: &DataCall) -> Option<ConsistencyLevel> {
    scope_of(call.consistency).map(quorum_of)
}
