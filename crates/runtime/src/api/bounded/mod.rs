//! Coordinates reads and writes of bounded counters, and reclaims the shares of removed datacenters.

mod sharing;

use std::sync::Arc;

use bytes::{Buf, Bytes};
use futures::stream::{self, StreamExt};
use meridian_command::{Program, Transaction};
use meridian_service::{
    CallContext, DataCall, DataReply, DataResponse, RequestError, Results, Scan,
};
use meridian_types::{ConsistencyLevel, TableName};
use meridian_wire::client::DataOperation;
use meridian_wire::operations::{ReclaimBoundedRequest, ReclaimBoundedResponse};
use meridian_wire::records::{from_base64, to_base64};
use meridian_wire::v1::{AddBoundedRequest, BoundedRefusal, BoundedResponse, GetBoundedRequest};

pub(crate) use self::sharing::Sharing;
use super::adapter::{transact_data, transaction_of};
use crate::cluster::{ClusterView, TableRef};
use crate::env::{Env, invalid, millis};
use crate::load::Budget;
use crate::net::operation_failed;
use crate::read::Scans;
use crate::replica::has_settled_datacenters;
use crate::write::{Origin, RequestPath};

/// The number of keys that one call of `ReclaimBounded` examines, all at once.
const PAGE_KEYS: usize = 64;

/// The pause of a decrement that waits for a share. A request thus counts most buyers, and none twice.
const RETRY_MS: u64 = sharing::PAUSE_MS + 10;

/// Runs each call as a transaction on its key.
pub(crate) struct BoundedCounters {
    pub(crate) env: Arc<Env>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) path: Arc<RequestPath>,
    pub(crate) scans: Arc<Scans>,
}

impl BoundedCounters {
    pub(crate) fn check(table: &TableRef) -> Result<(), RequestError> {
        if !table.is_typed() || table.item_policy.is_some() {
            let why = "cannot hold bounded counters; use a table with the policy `typed`";
            return Err(invalid("table", format!("{} {why}", table.def.name)));
        }
        Ok(())
    }

    pub(crate) async fn get(
        &self,
        context: CallContext,
        call: DataCall,
        GetBoundedRequest { key, .. }: GetBoundedRequest,
    ) -> Result<DataReply, RequestError> {
        Self::check(&*self.cluster.known_table(&call.table)?)?;
        let read = transaction_of(call, key.clone(), Program::GetBounded(key));
        transact_data(&self.path, context, read).await
    }

    pub(crate) async fn add(
        &self,
        context: CallContext,
        call: DataCall,
        AddBoundedRequest { key, amount, bound, local, .. }: AddBoundedRequest,
    ) -> Result<DataReply, RequestError> {
        Self::check(&*self.cluster.known_table(&call.table)?)?;
        let add = &transaction_of(call, key.clone(), Program::AddBounded { key, amount, bound });
        let attempt = |left| async move {
            let reply = transact_data(&self.path, left, add.clone()).await?;
            let done = AddBoundedRequest::response_of(reply.response)?;
            let expects_share = !local && self.expects_share(&done, amount);
            Ok((DataReply { response: DataResponse::of(done), ..reply }, expects_share))
        };
        self.until_shared(context, attempt).await
    }

    /// A refused decrement writes nothing and asks the other datacenters. So `attempt` is repeated
    /// while it says that it expects their gift.
    pub(super) async fn until_shared<
        F: Future<Output = Result<(DataReply, bool), RequestError>>,
    >(
        &self,
        context: CallContext,
        attempt: impl Fn(CallContext) -> F,
    ) -> Result<DataReply, RequestError> {
        let budget = Budget::new(&context, self.env.now());
        // The last attempt needs time to end with a known outcome.
        let last_attempt = self.env.now().plus(millis(context.timeout) / 4 * 3);
        loop {
            let (reply, expects_share) = attempt(budget.left(self.env.now())).await?;
            if !expects_share || self.env.now().plus(RETRY_MS) >= last_attempt {
                return Ok(reply);
            }
            self.env.pause(RETRY_MS).await;
        }
    }

    pub(super) fn expects_share(&self, done: &BoundedResponse, amount: i64) -> bool {
        done.refusal() == BoundedRefusal::NoneLeftHere
            && self.within_reach(done) >= amount.unsigned_abs()
    }

    /// The sum of the reachable datacenters' shares.
    fn within_reach(&self, counter: &BoundedResponse) -> u64 {
        let dcs = self.cluster.topology().dcs().iter().filter(|dc| !self.cluster.is_dc_down(dc.id));
        dcs.filter_map(|dc| counter.shares.get(&dc.name)).fold(0, |sum, it| sum.saturating_add(*it))
    }

    pub(crate) async fn reclaim(
        self: Arc<Self>,
        context: CallContext,
        request: ReclaimBoundedRequest,
    ) -> Result<ReclaimBoundedResponse, RequestError> {
        let name: TableName = request.table.parse().map_err(|why| invalid("table", why))?;
        let (table, budget) = (self.cluster.table(&name)?, Budget::new(&context, self.env.now()));
        Self::check(&table)?;
        if !has_settled_datacenters(&self.cluster, &table) {
            let why = "a datacenter is getting its first replicas of it or giving up its last; \
                       try again when that has finished";
            return Err(invalid("table", why));
        }
        let decode = |text: &str| {
            from_base64(text).ok_or_else(|| invalid("cursor", "it is not from an earlier reply"))
        };
        let scan = Scan {
            table: name,
            cursor: request.cursor.as_deref().map(decode).transpose()?,
            limit: PAGE_KEYS.min(self.env.options().limits.page_rows),
            prefix: Bytes::new(),
            with_values: false,
            consistency: ConsistencyLevel::All,
        };
        let half = budget.half(self.env.now());
        let page = Box::pin(self.scans.scan(&half, &table, &scan, None)).await?;
        let (keys, next) = (page.rows.len() as u64, page.next.map(|next| to_base64(&next)));
        let runs = page.rows.into_iter().map(|row| self.reclaim_key(budget, &scan.table, row.key));
        let amounts: Vec<_> =
            stream::iter(Vec::from_iter(runs)).buffered(PAGE_KEYS).collect().await;
        let mut response = ReclaimBoundedResponse::default();
        (response.keys, response.next) = (keys, next);
        for amount in amounts {
            // Other keys of the page may have been changed.
            let amount =
                amount.map_err(|it| operation_failed(format!("{it}; reclaim again"), true))?;
            response.counters += u64::from(amount > 0);
            response.amount = response.amount.saturating_add(amount);
        }
        Ok(response)
    }

    /// At ALL, the leader first gets every decrement of a removed datacenter that any replica has.
    async fn reclaim_key(
        &self,
        budget: Budget,
        table: &TableName,
        key: Bytes,
    ) -> Result<u64, RequestError> {
        let (program, call) = (Program::ReclaimShares(key.clone()), budget.left(self.env.now()));
        let transaction =
            Transaction::new(table.clone(), vec![key], program, ConsistencyLevel::All);
        match self.path.run_program(&call, transaction, Origin::CLIENT).await.map(|it| it.results) {
            Ok(Some(Results::Replies(mut amount))) if amount.len() == 8 => Ok(amount.get_u64()),
            Ok(_) => Err(operation_failed("the leading replica sent no reply".to_owned(), true)),
            Err(RequestError::Mistyped(_)) => Ok(0),
            Err(error) => Err(error),
        }
    }
}
