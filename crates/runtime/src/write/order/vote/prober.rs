//! Probes the other replicas for a leader: for their writes, and for their promises.

use std::sync::Arc;

use meridian_coordinator::dedup::{Holders, Report};
use meridian_coordinator::leadership::{
    Earlier, Electorate, Probe, ProbeReply, ProbeRound, Promise, Term,
};
use meridian_coordinator::message::Refusal;
use meridian_crdt::{Context, VnodeClock};
use meridian_service::RequestError;
use meridian_store::Store;
use meridian_types::{ConsistencyLevel, Epoch, Mutation, NodeId, ReadClass, VnodeId, broken};
use meridian_wire::replica::KEY_FENCES;

use super::job::{EarlierAttempts, LeaderPermit, Ordering, Turn, command_of, refused};
use super::probing::Probing;
use crate::cluster::{ClusterView, TableRef};
use crate::coordinate::{ReadCoordinator, read_level};
use crate::env::Env;
use crate::load::Budget;
use crate::net::Rpc;
use crate::paxos::LayoutChain;
use crate::repair::CatchUp;
use crate::replica::{Replica, Votes, trial_of};

/// Runs rounds of probes, with hedging.
pub(crate) struct Prober {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) votes: Arc<Votes>,
    pub(crate) catch_up: Arc<CatchUp>,
    pub(crate) layout_chain: Arc<LayoutChain>,
    pub(crate) read_coordinator: Arc<ReadCoordinator>,
}

impl Prober {
    /// One round and the pulls that it calls for. Returns `false` if another round may succeed.
    /// `asks_all` is set if that one must wait for every local replica.
    pub(super) async fn catch_up(
        self: &Arc<Self>,
        budget: &Budget,
        turn: &Turn<'_>,
        permit: &mut LeaderPermit,
        asks_all: &mut bool,
    ) -> Result<bool, RequestError> {
        let mut replies = Vec::new();
        if permit.plan.replicas.len() > 1 {
            self.check_intact(turn.table, turn.vnode, turn.read_at)?;
            let Some(answered) = self.probe(budget, turn, permit, *asks_all).await? else {
                return Ok(false);
            };
            replies = answered;
        }
        let mut promises = Vec::from_iter(
            replies.iter_mut().filter_map(|(node, it)| Some((*node, *it.promise.take()?))),
        );
        permit.clocks = replies.into_iter().map(|(_, reply)| reply.clock).collect();
        let Some(term) = permit.term else {
            return Ok(true);
        };
        let electorate =
            Electorate::of(self.cluster.readable(turn.table, turn.vnode), self.env.dc());
        let Some(is_elected) = self.elect(turn, (term, &electorate), &mut promises) else {
            return Ok(false);
        };
        permit.earlier = self.earlier_attempts(budget, turn, electorate, promises);
        let is_complete = !permit.earlier.lookup.needs_reports();
        if !(is_elected && is_complete || std::mem::replace(asks_all, true)) {
            return Ok(false);
        }
        if !is_elected {
            return Err(self.refusal(turn.level, "has no majority in its datacenter"));
        }
        Ok(true)
    }

    /// A majority has voted for a committed attempt. Only a retry, or a command whose ID a client
    /// chose, can have one.
    fn earlier_attempts(
        &self,
        budget: &Budget,
        turn: &Turn<'_>,
        electorate: Electorate,
        promises: Vec<(NodeId, Promise)>,
    ) -> EarlierAttempts {
        let retry = turn.submission.and_then(|it| it.retry);
        let may_repeat =
            turn.transaction.and_then(|it| it.write_id).is_some_and(|it| !it.is_internal());
        let mut attempts = EarlierAttempts::among(match retry.is_some() || may_repeat {
            true => Holders::Majority(electorate),
            false => Holders::any_of([]),
        });
        if retry.is_some_and(|it| it.dc != self.env.dc()) {
            attempts.lookup.record(self.env.id(), Report::Open);
        }
        let age_ms = retry.map(|it| it.age_ms + budget.spent_ms(self.env.now()));
        for (node, Promise { earlier, memory_ms, may_lack_receipt, .. }) in promises {
            let remembers = !may_lack_receipt && age_ms.is_none_or(|age_ms| memory_ms > age_ms);
            let report = match earlier {
                Some(Earlier::Replied(outcome)) => Report::Stored(Arc::new(outcome)),
                Some(Earlier::Unanswered) => Report::Open,
                Some(Earlier::Pending(dot)) => {
                    attempts.pending.push(dot);
                    Report::denial(remembers)
                }
                None => Report::denial(remembers),
            };
            attempts.lookup.record(node, report);
        }
        attempts
    }

    /// Adds this replica's promise, and returns whether it leads; `None` if its term has ended.
    fn elect(
        &self,
        turn: &Turn<'_>,
        (term, electorate): (Term, &Electorate),
        promises: &mut Vec<(NodeId, Promise)>,
    ) -> Option<bool> {
        let (me, (keyspace, vnode)) = (self.env.id(), turn.place());
        let is_intact = !self.replica.is_doubtful(me, keyspace, vnode, ReadClass::Local)
            || electorate.nodes().eq([me]);
        self.votes.with(turn.place(), |voter| {
            (voter.acceptor().promised == term).then_some(())?;
            promises.push((
                me,
                voter.report(turn.transaction.and_then(|it| command_of(turn.table, it))),
            ));
            let has_majority =
                electorate.is_majority(|node| promises.iter().any(|it| it.0 == node));
            let votes = promises.iter().filter_map(|(_, promise)| promise.vote.as_ref());
            Some(
                is_intact
                    && (voter.leads().is_some()
                        || has_majority && voter.elect(term, votes).is_ok()),
            )
        })
    }

    /// The answers of the other replicas, once this one has their writes.
    async fn probe(
        self: &Arc<Self>,
        budget: &Budget,
        &Turn { table, vnode, level, read_at, transaction, fence, .. }: &Turn<'_>,
        permit: &LeaderPermit,
        asks_all: bool,
    ) -> Result<Option<Vec<(NodeId, ProbeReply)>>, RequestError> {
        let command = transaction.filter(|_| permit.ordering == Ordering::Voted);
        let probe = Probe {
            term: permit.term,
            command: command
                .and_then(|it| Some((table.def.id, it.keys.first()?.clone(), it.write_id?))),
            trial: transaction.and_then(|it| trial_of(table, it)),
            fence: fence.filter(|_| self.cluster.all_speak(KEY_FENCES)),
            ..Probe::new(permit.place, ReadClass::of(read_at), permit.epoch)
        };
        let takes_over =
            permit.term.is_some() && self.votes.with(permit.place, |it| it.leads().is_none());
        let plan = self.read_coordinator.plan_read(table, vnode, read_at)?;
        let mut round =
            ProbeRound::start(&plan, |node| (asks_all || takes_over) && self.cluster.is_near(node));
        if asks_all {
            let responds = |node| node != self.env.id() && !self.cluster.is_stalled(node);
            round.wait_for(
                round.awaited().filter(|it| self.cluster.is_near(*it) && responds(*it)).collect(),
            );
        }
        let round = self.run(budget, round, &probe).await?;
        if let Some(term) = round.later_term() {
            // This fails if a still later term is known.
            drop(self.votes.with(permit.place, |voter| voter.promise(term)));
            return self.replica.check_writable().map(|()| None);
        }
        let mut replies = self.finish(table, vnode, *round)?;
        replies.retain(|(node, _)| *node != self.env.id());
        if !broken(Mutation::LeadWithoutCatchUp) && !self.pull(budget, &probe, &replies).await {
            return self.replica.check_writable().map(|()| None);
        }
        if replies.iter().any(|(_, reply)| self.finds_loss(&probe, reply)) {
            return Err(self.refusal(level, "lacks a row that another replica has"));
        }
        Ok(Some(replies))
    }

    /// Returns whether this replica has got the writes of those that replied.
    async fn pull(&self, budget: &Budget, probe: &Probe, replies: &[(NodeId, ProbeReply)]) -> bool {
        for (node, ProbeReply { clock, .. }) in replies {
            if clock.is_covered_by(&self.store.clock(probe.keyspace, probe.vnode)) {
                continue;
            }
            let (wanted, until) = (writes_of(clock), budget.deadline());
            let pull =
                Box::pin(self.catch_up.reach(probe.keyspace, probe.vnode, &wanted, *node, until));
            if Box::pin(self.rpc.unless_silent(*node, pull)).await != Some(true) {
                return false;
            }
        }
        true
    }

    /// Returns whether this replica has got every write that a read at `LOCAL_QUORUM` would see.
    pub(crate) async fn reach_local_quorum(
        self: &Arc<Self>,
        budget: &Budget,
        table: &TableRef,
        vnode: VnodeId,
    ) -> bool {
        let level = ConsistencyLevel::LocalQuorum;
        let Ok(plan) = self.read_coordinator.plan_read(table, vnode, level) else { return false };
        let round = ProbeRound::start(&plan, |_| false);
        // The round has each replica's epoch.
        let probe = Probe::new((table.keyspace.def.id, vnode), ReadClass::of(level), Epoch(0));
        let Ok(round) = self.run(budget, round, &probe).await else { return false };
        let Ok(replies) = self.finish(table, vnode, *round) else { return false };
        self.pull(budget, &probe, &replies).await
    }

    /// Makes the replicas of the permit's level pull the writes in `seen`, unless they had them.
    pub(super) async fn spread(
        self: &Arc<Self>,
        budget: &Budget,
        table: &TableRef,
        permit: &LeaderPermit,
        seen: &VnodeClock,
    ) -> Result<(), RequestError> {
        let (needs, level, vnode) =
            (writes_of(seen), read_level(permit.plan.level), permit.place.1);
        if permit.clocks.iter().all(|clock| clock.has_all(&needs)) {
            return Ok(());
        }
        let round =
            ProbeRound::start(&self.read_coordinator.plan_read(table, vnode, level)?, |_| false);
        let probe = Probe {
            needs: Some(needs),
            ..Probe::new(permit.place, ReadClass::of(level), permit.epoch)
        };
        let round = self.run(budget, round, &probe).await?;
        self.finish(table, vnode, *round).map(drop)
    }

    fn finish(
        &self,
        table: &TableRef,
        vnode: VnodeId,
        round: ProbeRound,
    ) -> Result<Vec<(NodeId, ProbeReply)>, RequestError> {
        round.finish().map_err(|it| self.layout_chain.error_of((table.def.keyspace, vnode), *it))
    }

    /// Leaves the transaction to an intact replica while this one is rebuilding the vnode.
    fn check_intact(
        &self,
        table: &TableRef,
        vnode: VnodeId,
        level: ConsistencyLevel,
    ) -> Result<(), RequestError> {
        let (keyspace, class) = (table.keyspace.def.id, ReadClass::of(level));
        let is_intact = |node: &NodeId| {
            self.cluster.is_alive(*node) && !self.replica.is_doubtful(*node, keyspace, vnode, class)
        };
        let replicas = table.keyspace.placement.replicas(vnode);
        if is_intact(&self.env.id()) || !replicas.in_dc(self.env.dc()).iter().any(is_intact) {
            return Ok(());
        }
        Err(self.refusal(level, "is rebuilding the vnode"))
    }

    fn refusal(&self, level: ConsistencyLevel, reason: &str) -> RequestError {
        refused(level, format!("{} {reason}", self.cluster.name_of(self.env.id())))
    }

    fn run(
        self: &Arc<Self>,
        budget: &Budget,
        round: ProbeRound,
        probe: &Probe,
    ) -> impl Future<Output = Result<Box<ProbeRound>, RequestError>> + use<> {
        let now = self.env.now();
        Probing::run((self, &self.rpc), (budget.left(now), now), round, probe.clone())
    }

    /// Whether this replica has lost an entry that another one's trial read. Such rows are queued
    /// for verification.
    fn finds_loss(&self, probe: &Probe, reply: &ProbeReply) -> bool {
        let Some((table, _)) = probe.trial.as_ref().filter(|_| !reply.entries.is_empty()) else {
            return false;
        };
        let place = (probe.keyspace, *table, probe.vnode);
        // The evaluation reports a row that cannot be read.
        let lost = self.store.lost_rows(place, &reply.entries, &reply.clock).unwrap_or_default();
        lost.iter().for_each(|row| self.store.suspect_loss(row));
        !lost.is_empty()
    }

    /// This replica counts towards the level, but needs none of its own writes.
    pub(super) fn answer_here(&self, probe: &Probe, epoch: Epoch) -> Result<ProbeReply, Refusal> {
        self.replica.check_read(probe.keyspace, probe.vnode, epoch, probe.class)?;
        Ok(ProbeReply::default())
    }

    pub(super) fn is_voter(&self, node: NodeId) -> bool {
        self.cluster.is_near(node)
    }

    pub(super) fn env(&self) -> &Env {
        &self.env
    }

    pub(super) fn reads(&self) -> &ReadCoordinator {
        &self.read_coordinator
    }
}

/// The writes of a clock. Replicas learn of retired incarnations at different times, but all have
/// their writes.
fn writes_of(clock: &VnodeClock) -> Context {
    VnodeClock::from(clock.dots().counted()).to_context()
}
