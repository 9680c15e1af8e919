//! Keeps the attempts of a client's write at QUORUM in one datacenter ([`HomeVotes`]).
//!
//! The vote costs a round trip between datacenters. A write skips it if all local nodes have been
//! reachable since its ID was made, and then runs here. A node that repeats such a write during an
//! outage must therefore propose this datacenter too. An ID without a time always needs the vote.

use std::sync::Arc;

use futures::stream::{FuturesUnordered, StreamExt};
use meridian_coordinator::dedup::HomeVotes;
use meridian_coordinator::leadership::{Earlier, Electorate};
use meridian_coordinator::message::ReplicaReply;
use meridian_coordinator::{WritePlan, may_coordinate};
use meridian_service::{CallContext, RequestError};
use meridian_types::{ConsistencyLevel, DcId, Mutation, NodeId, RowKey, WriteId, broken};

use super::receipts::{IdAge, Receipts};
use super::vote::refused;
use crate::cluster::{ClusterView, TableRef};
use crate::env::Env;
use crate::net::Rpc;

const LEVEL: ConsistencyLevel = ConsistencyLevel::Quorum;

/// Where a write must run.
#[derive(Clone, Copy)]
pub(in crate::write) enum Home {
    Datacenter(DcId),
    /// The write's datacenter lacks a majority, but this replica has stored an attempt.
    Holder(NodeId),
}

/// Asks for the homes of writes.
pub(crate) struct Homes {
    pub(crate) env: Arc<Env>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) receipts: Arc<Receipts>,
}

impl Homes {
    /// The home of a write at QUORUM, if it needs one. A holder that `must_lead` needs a majority in
    /// its own datacenter.
    pub(in crate::write) async fn find(
        &self,
        call: &CallContext,
        table: &TableRef,
        (row, id): (&RowKey, WriteId),
        must_lead: bool,
    ) -> Result<Option<Home>, RequestError> {
        let (replicas, here) = (table.keyspace.placement.replicas(row.vnode), self.env.dc());
        let age = self.receipts.age_of(replicas, id).filter(|_| !broken(Mutation::IgnoreHomes));
        let Some(age) = age else { return Ok(None) };
        let is_local = !replicas.in_dc(here).is_empty();
        if is_local && age == IdAge::Quiet {
            return Ok(Some(Home::Datacenter(here)));
        }
        let (topology, is_alive) = (self.cluster.topology(), |node| self.cluster.is_alive(node));
        WritePlan::named(LEVEL, here, self.env.id(), replicas, is_alive, topology)?;
        let can_order = |dc: &DcId| Electorate::of(replicas, *dc).is_majority(is_alive);
        let may_move = !is_local || age != IdAge::BeforeOutage;
        let nearest = may_coordinate(LEVEL, here, topology).find(can_order);
        let proposed = Some(nearest.filter(|_| may_move).unwrap_or(here));
        let ask = |&node| async move {
            let reply = Box::pin(self.receipts.probe(call, (row, id), proposed, node));
            (node, self.rpc.unless_silent(node, reply).await.flatten())
        };
        let mut asked: FuturesUnordered<_> =
            replicas.all().iter().filter(|it| is_alive(**it)).map(ask).collect();
        let (mut votes, mut holder) = (HomeVotes::new(replicas.all().len()), None);
        while (holder.is_none() || votes.decided().is_none())
            && let Some((node, reply)) = asked.next().await
        {
            let Some(ReplicaReply::Probed(reply)) = reply else { continue };
            let Some(promise) = reply.promise else { continue };
            promise.home.into_iter().for_each(|home| votes.record(node, home));
            if let Some(home) = votes.decided().filter(can_order) {
                return Ok(Some(Home::Datacenter(home)));
            }
            if matches!(promise.earlier, Some(Earlier::Replied(_) | Earlier::Unanswered))
                && (!must_lead || replicas.dc_of(node).as_ref().is_some_and(can_order))
            {
                holder = holder.or(Some(Home::Holder(node)));
            }
        }
        holder.map(Some).ok_or_else(|| match votes.decided() {
            Some(_) => refused(LEVEL, "the replicas that may have an earlier attempt are down"),
            None => refused(LEVEL, "too few replicas can tell whether the write is a retry"),
        })
    }
}
