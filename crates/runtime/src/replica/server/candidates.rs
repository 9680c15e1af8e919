//! Reads the candidates of an index query from this node.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use meridian_coordinator::message::Refusal;
use meridian_crdt::Context;
use meridian_topology::Gate;
use meridian_types::{Epoch, KeyspaceId, Millis, ReadClass, TableId, VnodeId};
use meridian_wire::v1::{self, ReadIndexRequest, ReadIndexResponse};
use prost::Message;

use super::ReplicaServer;
use crate::env::{Spawner, millis};
use crate::net::Caller;
use crate::replica::Replica;

impl ReplicaServer {
    /// The name of the internode operation.
    pub(crate) const READ_INDEX: &str = "ReadIndex";

    pub(crate) fn serve_index(self: &Arc<Self>, caller: Caller, request: Bytes) {
        let Ok(permit) = Arc::clone(&self.load.peer_limits().blocking).try_acquire_owned() else {
            return self.answer_index(caller, Err(Refusal::Overloaded));
        };
        let latest = self.env.now().plus(millis(self.env.options().max_timeout));
        self.spawn(move |this| async move {
            let result = match ReadIndexRequest::decode(request) {
                Ok(it) => this.replica.read_index(it, caller.deadline.unwrap_or(latest)).await,
                Err(why) => Err(malformed(why)),
            };
            this.answer_index(caller, result);
            drop(permit);
        });
    }

    fn answer_index(&self, caller: Caller, mut result: Result<ReadIndexResponse, Refusal>) {
        if self.cluster.is_fenced(caller.node) {
            result = Err(Refusal::StaleEpoch { asked: Epoch(0), has: Gate::CLOSED.fence });
        }
        let response = result.unwrap_or_else(|refusal| ReadIndexResponse {
            refusal: Some((&refusal).into()),
            ..ReadIndexResponse::default()
        });
        self.rpc.answer_operation(caller, Ok(response.encode_to_vec().into()));
    }
}

impl Replica {
    /// Reads a page of an index under the rules of an ordinary read of each vnode.
    pub(crate) async fn read_index(
        self: &Arc<Self>,
        request: ReadIndexRequest,
        deadline: Millis,
    ) -> Result<ReadIndexResponse, Refusal> {
        let (keyspace, table) = (KeyspaceId(request.keyspace), TableId(request.table));
        let class = ReadClass::try_from(request.class()).map_err(malformed)?;
        let count = self.store.vnode_count().get();
        let runs = request.runs.iter().map(|run| run.last);
        if runs.chain(request.seen.iter().map(|it| it.vnode)).any(|vnode| vnode >= count) {
            return Err(malformed("no such vnode"));
        }
        let ring = (keyspace, VnodeId(0))..=(keyspace, VnodeId(count));
        if let Some(parts) = self.unapplied.among(ring, class, |hold| hold.table == table)
            && !parts.wait(deadline).await
        {
            return Err(Refusal::DeadlinePassed);
        }
        let (mut refused_vnodes, until) = (BTreeMap::new(), self.session_wait());
        for v1::VnodeSeen { vnode, seen } in &request.seen {
            let seen = Context::from_bytes(seen).map_err(malformed)?;
            if !self.wait_for_seen(keyspace, VnodeId(*vnode), &seen, until).await {
                refused_vnodes.insert(*vnode, (&Refusal::Behind).into());
            }
        }
        let read = self.off_thread(move |this| {
            if this.env.now() >= deadline {
                return Err(Refusal::DeadlinePassed);
            }
            // A vnode may arrive or leave during the read.
            this.check_runs(&request, class, &mut refused_vnodes);
            let range = request.start.clone()..request.end.clone();
            let page = this.store.index_page(table, &request.field, range, request.limit as usize);
            let page = page.map_err(|error| this.refusal(&error))?;
            this.check_runs(&request, class, &mut refused_vnodes);
            let unfinished = page.is_none();
            let (entries, last) = page.map(|it| (it.entries, it.last)).unwrap_or_default();
            Ok(ReadIndexResponse { entries, last, refused_vnodes, refusal: None, unfinished })
        });
        let response = read.await.map_err(|aborted| Refusal::Storage(aborted.to_string()))??;
        if class != ReadClass::One {
            self.committed(&self.store.latest()).await?;
        }
        Ok(response)
    }

    fn check_runs(
        &self,
        request: &ReadIndexRequest,
        class: ReadClass,
        refused: &mut BTreeMap<u32, v1::Refusal>,
    ) {
        let keyspace = KeyspaceId(request.keyspace);
        let has_fences =
            self.cluster.catalog().keyspace(keyspace).is_some_and(|it| it.changed.is_some());
        for run in &request.runs {
            if !has_fences
                && self.store.all_answer(keyspace, VnodeId(run.first), VnodeId(run.last), class)
            {
                continue;
            }
            for vnode in run.first..=run.last {
                let checked = self.check_read(keyspace, VnodeId(vnode), Epoch(run.epoch), class);
                refused.extend(checked.err().map(|refusal| (vnode, (&refusal).into())));
            }
        }
    }
}

fn malformed(why: impl std::fmt::Display) -> Refusal {
    Refusal::Malformed(why.to_string())
}
