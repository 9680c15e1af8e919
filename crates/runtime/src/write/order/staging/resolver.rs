//! Settles what a failed leader or coordinator has left behind: pending votes, and holds.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;

use futures::stream::{FuturesUnordered, StreamExt};
use meridian_coordinator::leadership::{Ballot, DotRange, SlotHold};
use meridian_coordinator::message::{NamedWrite, ReplicaReply, ReplicaRequest};
use meridian_coordinator::stage::{FinishRequest, Inquiry, Ticket};
use meridian_transport::Class;
use meridian_types::{BatchId, Millis, NodeId};
use parking_lot::Mutex;

use super::ReplicatedParts;
use crate::cluster::ClusterView;
use crate::env::{Env, Permits, Spawner, spawner};
use crate::load::Budget;
use crate::net::Rpc;
use crate::replica::{Place, Votes};
use crate::write::order::pending::PendingWrites;

/// How often unsettled vnodes are checked, in milliseconds.
const CHECK_EVERY_MS: u64 = 50;

/// How long the leader leaves a hold to its coordinator, and the pause between two inquiries.
const LEADER_WAIT_MS: u64 = 200;

/// How long the other replicas wait. Their attempt deposes the leader.
const FOLLOWER_WAIT_MS: u64 = 1_500;

/// The number of votes and holds that are settled at once.
const AT_ONCE: usize = 256;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Leftover {
    Vote(Ballot),
    Hold(Ticket),
}

/// A leftover that has waited long enough, with its hold if it is one.
type Due = (Place, Leftover, Option<SlotHold>);

/// Watches this replica's unsettled vnodes.
pub(crate) struct HoldResolver {
    pub(crate) env: Arc<Env>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) votes: Arc<Votes>,
    pub(crate) pending: Arc<PendingWrites>,
    pub(crate) parts: Arc<ReplicatedParts>,
    /// When each was first seen or last tried; `None` during an attempt.
    pub(crate) waiting: Mutex<BTreeMap<(Place, Leftover), Option<Millis>>>,
    pub(crate) permits: Permits<AT_ONCE>,
}

impl HoldResolver {
    /// Runs for the node's lifetime.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            self.votes.any_marked().await;
            self.env.pause(CHECK_EVERY_MS).await;
            self.check();
        }
    }

    fn check(self: &Arc<Self>) {
        let (unsettled, now, mut waiting) =
            (self.votes.unsettled(), self.env.now(), self.waiting.lock());
        let before = std::mem::take(&mut *waiting);
        let mut due = BTreeMap::<_, Vec<Due>>::new();
        for (place, acceptor) in unsettled {
            let (vote, leads) = (acceptor.vote, acceptor.promised.leader == self.env.id());
            let is_open = vote.pending.is_some() || vote.state.holds.is_empty();
            let holds =
                vote.state.holds.into_iter().map(|hold| (Leftover::Hold(hold.ticket), Some(hold)));
            for (leftover, hold) in
                holds.chain(is_open.then_some((Leftover::Vote(vote.ballot), None)))
            {
                let wait = match &hold {
                    Some(hold) if leads && !self.cluster.is_alive(hold.coordinator) => {
                        CHECK_EVERY_MS
                    }
                    _ if leads => LEADER_WAIT_MS,
                    _ => FOLLOWER_WAIT_MS,
                };
                let mut since = before.get(&(place, leftover)).copied().unwrap_or(Some(now));
                if since.take_if(|since| now.since(*since) >= wait).is_some() {
                    let transaction = hold.as_ref().map(|it| (it.batch, it.coordinator));
                    due.entry(transaction).or_default().push((place, leftover, hold));
                }
                waiting.insert((place, leftover), since);
            }
        }
        for (transaction, due) in due {
            self.spawn(move |this| async move { this.settle_all(transaction, due).await });
        }
    }

    /// A large transaction has a hold in every vnode, so its coordinator is asked once for all.
    async fn settle_all(&self, transaction: Option<(BatchId, NodeId)>, due: Vec<Due>) {
        let mut is_running = false;
        if let Some((batch, coordinator)) = transaction {
            let _permit = self.permits.acquire().await;
            is_running = self.is_running(batch, coordinator).await;
        }
        let attempts = due.into_iter().map(|(place, leftover, hold)| async move {
            if !is_running {
                let _permit = self.permits.acquire().await;
                if self.remains(place, leftover) {
                    Box::pin(self.settle(place, hold)).await;
                }
            }
            self.waiting.lock().insert((place, leftover), Some(self.env.now()));
        });
        FuturesUnordered::from_iter(attempts).collect::<()>().await;
    }

    /// Settling what has ended in the meantime would depose the leader for nothing.
    fn remains(&self, place: Place, leftover: Leftover) -> bool {
        self.votes.with(place, |voter| match leftover {
            Leftover::Vote(_) => !voter.is_settled(),
            Leftover::Hold(ticket) => voter.ledger().holds.iter().any(|it| it.ticket == ticket),
        })
    }

    /// Any round decides a pending vote, so that needs only the release of no hold.
    async fn settle(&self, place: Place, hold: Option<SlotHold>) {
        let mut request = FinishRequest::release(place, Ticket(0));
        if let Some(hold) = hold {
            let outcome =
                self.logged_part(place, (hold.batch, hold.coordinator, &hold.holders), hold.dots);
            let Some(logged) = outcome.await else { return };
            (request.ticket, request.is_logged) = (hold.ticket, true);
            request.write_id = logged.first().and_then(|write| write.write_id);
            request.writes = logged.into_iter().map(|write| (write.row, write.delta)).collect();
        }
        let call = self.env.new_call();
        if let Err(error) =
            self.parts.finish(&Budget::new(&call, self.env.now()), request, true).await
        {
            tracing::debug!(%error, vnode = %place.1, "cannot settle an interrupted transaction yet");
        }
    }

    /// The deltas with which a staged part ends, or `None` while its transaction may still go either way.
    pub(crate) async fn outcome(
        &self,
        place: Place,
        (batch, coordinator, holders): (BatchId, NodeId, &[NodeId]),
        dots: Option<DotRange>,
    ) -> Option<Vec<NamedWrite>> {
        if self.is_running(batch, coordinator).await {
            return None;
        }
        self.logged_part(place, (batch, coordinator, holders), dots).await
    }

    async fn is_running(&self, batch: BatchId, coordinator: NodeId) -> bool {
        if !self.can_finish(coordinator) {
            return false;
        }
        let answer = self.ask(coordinator, Inquiry { batch, part: None }).await;
        !matches!(answer, None | Some(ReplicaReply::Needed(false)))
    }

    /// As [`Self::outcome`], once the coordinator has finished or fallen silent.
    async fn logged_part(
        &self,
        (keyspace, vnode): Place,
        (batch, coordinator, holders): (BatchId, NodeId, &[NodeId]),
        dots: Option<DotRange>,
    ) -> Option<Vec<NamedWrite>> {
        // A coordinator commits only after it has found the holds of reading parts standing.
        let Some(dots) = dots else { return Some(Vec::new()) };
        let inquiry = Inquiry { batch, part: Some((keyspace, vnode, dots)) };
        // The coordinator logs a batch only after another node has, if there is one.
        let matters = |node: &&NodeId| {
            !self.cluster.is_dead(**node)
                && (**node != coordinator || holders.len() == 1 || self.can_finish(**node))
        };
        let mut answers: FuturesUnordered<_> =
            holders.iter().filter(matters).map(|node| self.ask(*node, inquiry)).collect();
        let mut is_aborted = true;
        while let Some(answer) = answers.next().await {
            match answer {
                Some(ReplicaReply::KeptBefore(batch)) => return Some(batch.writes),
                answer => is_aborted &= answer == Some(ReplicaReply::Needed(false)),
            }
        }
        is_aborted.then(Vec::new)
    }

    /// One late reply marks a peer as stalled, which is no reason to abort its transactions.
    fn responds(&self, node: NodeId) -> bool {
        self.cluster.is_alive(node) && !self.rpc.is_silent(node)
    }

    /// An impaired coordinator may answer inquiries, but would hold the keys until its deadline.
    fn can_finish(&self, coordinator: NodeId) -> bool {
        self.responds(coordinator) && !self.cluster.impaired().is_slow(coordinator)
    }

    async fn ask(&self, node: NodeId, inquiry: Inquiry) -> Option<ReplicaReply> {
        self.responds(node).then_some(())?;
        let request = ReplicaRequest::Inquire(inquiry);
        let reply = pin!(self.pending.ask_about_pending(node, Class::Foreground, request));
        self.rpc.unless_silent(node, reply).await?.ok()
    }
}

spawner!(HoldResolver);
