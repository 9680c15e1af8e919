//! Coordinates reads and writes of tables with sort keys.

use std::sync::Arc;

use bytes::Bytes;
use meridian_command::items::Read;
use meridian_command::{Program, Transaction};
use meridian_service::{CallContext, DataCall, DataReply, DataResponse, RequestError};
use meridian_types::ConsistencyLevel;
use meridian_wire::client::DataOperation;
use meridian_wire::command::{read_of, write_of};
use meridian_wire::v1::{ReadItemsRequest, WriteItemsRequest};

use super::adapter::{transact_data, transaction_of};
use crate::cluster::{ClusterView, TableRef};
use crate::env::Env;
use crate::load::Budget;
use crate::read::RowReader;
use crate::write::{RequestPath, quorum_of, scope_of, undecided};

/// Runs each call as a transaction on its partition.
pub(crate) struct Items {
    pub(crate) env: Arc<Env>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) path: Arc<RequestPath>,
    pub(crate) rows: Arc<RowReader>,
}

impl Items {
    pub(crate) async fn write(
        &self,
        context: CallContext,
        call: DataCall,
        WriteItemsRequest { partition, writes, .. }: WriteItemsRequest,
    ) -> Result<DataReply, RequestError> {
        let writes = writes.into_iter().map(write_of).collect();
        let program =
            Program::WriteItems { partition: partition.clone(), writes, is_restore: false };
        let mut write = transaction_of(call, partition.clone(), program);
        let Some(quorum) = quorum_below(&write).filter(|_| write.session.is_some()) else {
            return transact_data(&self.path, context, write).await;
        };
        // Paxos knows no sessions, so quorum reads surround it, as they do for a key.
        let (budget, level) = (Budget::new(&context, self.env.now()), write.consistency);
        let program = Program::ReadItems(Arc::new(Read::one(partition.clone(), Bytes::new())));
        let mut read = Transaction::new(write.table.clone(), vec![partition], program, quorum);
        (read.read_only, read.session) = (true, write.session.take());
        let run = |it| Box::pin(transact_data(&self.path, budget.left(self.env.now()), it));
        run(read.clone()).await?;
        let reply = run(write).await?;
        let session = run(read).await.map_err(|error| undecided(level, error))?.session;
        Ok(DataReply { session, ..reply })
    }

    pub(crate) async fn read(
        &self,
        context: CallContext,
        call: DataCall,
        request: ReadItemsRequest,
    ) -> Result<DataReply, RequestError> {
        let (table, mut read) = (self.cluster.known_table(&call.table)?, read_of(request));
        let (partition, is_range) = (read.partition.clone(), read.range.equals.is_none());
        read.function = self.rows.outline_function(&table);
        let (budget, mut read) = (Budget::new(&context, self.env.now()), Arc::new(read));
        let mut transaction =
            transaction_of(call, partition.clone(), Program::ReadItems(Arc::clone(&read)));
        let run = |it| Box::pin(transact_data(&self.path, budget.left(self.env.now()), it));
        if let Some(quorum) = quorum_below(&transaction) {
            // This only brings the partition's last decision to a quorum.
            run(Transaction { session: None, ..transaction.clone() }).await?;
            transaction.consistency = quorum;
        }
        if let Some(function) = read.function {
            let reply = run(transaction.clone()).await?;
            let merged = self.merge_outlines((&table, function), &partition, reply);
            if let Some(reply) = self.rows.in_time(&budget, &table, merged).await? {
                return Ok(reply);
            }
            Arc::make_mut(&mut read).function = None;
            transaction.program = Program::ReadItems(read);
        }
        let mut reply = transact_data(&self.path, budget.left(self.env.now()), transaction).await?;
        // A merge function may take long, so it runs here and not under the vnode lock.
        if self.rows.current_def(&table).options.merge.is_some() {
            let mut page = ReadItemsRequest::response_of(reply.response)?;
            for item in &mut page.items {
                let merged = self.rows.merge_item(&table, (&partition, item), is_range);
                self.rows.in_time(&budget, &table, merged).await??;
            }
            reply.response = DataResponse::of(page);
        }
        Ok(reply)
    }

    /// `None` if only whole rows can answer, which also report the fault of a merge.
    async fn merge_outlines(
        &self,
        lattice: (&TableRef, u64),
        partition: &[u8],
        reply: DataReply,
    ) -> Option<DataReply> {
        let mut page = ReadItemsRequest::response_of(reply.response).ok()?;
        for item in page.items.iter_mut().filter(|it| it.values.len() > 1) {
            self.rows.merge_item_outline(lattice, (partition, item)).await?;
        }
        // A single value may be a result of the function too.
        let is_current = self.rows.outline_function(lattice.0) == Some(lattice.1);
        is_current.then(|| DataReply { response: DataResponse::of(page), ..reply })
    }
}

/// The level at which a serial transaction reads and writes its rows.
fn quorum_below(transaction: &Transaction) -> Option<ConsistencyLevel> {
    scope_of(transaction.consistency).map(quorum_of)
}
