//! This node as the replica that runs a transaction: it catches up, evaluates and replicates.

use std::sync::Arc;

use futures::future::select;
use meridian_base::boxed::pin_with;
use meridian_coordinator::leadership::{Basis, LEASE_MS, Probe, ProbeReply, ProbeRound};
use meridian_coordinator::{WritePlan, leaders};
use meridian_crdt::{Context, Dot, VnodeClock};
use meridian_service::{Effect, RequestError, Transaction};
use meridian_store::Commit;
use meridian_types::{
    ConsistencyLevel, Epoch, KeyspaceId, Millis, NodeId, ReadClass, RowKey, VnodeId,
};

use super::prober::Prober;
use super::vnodes::LedVnodes;
use crate::cluster::{ClusterView, TableRef};
use crate::coordinate::{
    Candidates, Group, ReadCoordinator, WriteCoordinator, raised_read_error, read_level,
};
use crate::env::{Env, millis};
use crate::load::{Budget, Load};
use crate::net::Rpc;
use crate::paxos::LayoutChain;
use crate::repair::CatchUp;
use crate::replica::{Attempt, Evaluated, Evaluator, Replica, trial_of};

/// The shortest pause before a round is repeated, in milliseconds. A random part of up to three
/// times as much is added, so that two candidates do not keep colliding.
const RETRY_PAUSE_MS: u64 = 4;

/// A replica's permission to evaluate one transaction: it has every write that a read would have
/// seen when [`Leadership::prepare`] was called.
pub(crate) struct LeaderPermit {
    vnode: (KeyspaceId, VnodeId),
    /// Planned before the probe, so that its epochs are no newer than the probe's.
    plan: WritePlan,
    epoch: Epoch,
    /// The term of this replica's own lease, and when the others' leases end. `None` if the
    /// transaction is not ordered with those of other leaders.
    lease: Option<(u64, Millis)>,
    /// The clocks of the other replicas that answered.
    clocks: Vec<Arc<VnodeClock>>,
}

impl LeaderPermit {
    /// The epoch under which the store must admit the transaction's writes.
    pub(crate) const fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// What the other replicas check for a group that was computed at `clock`.
    pub(crate) fn basis(&self, clock: &Arc<VnodeClock>) -> Option<Basis> {
        self.lease.map(|_| Basis::Clock(Arc::clone(clock)))
    }

    /// What they check for a group that an earlier attempt computed.
    pub(crate) fn basis_of_retry(&self) -> Option<Basis> {
        self.lease.map(|_| Basis::Retry)
    }
}

/// A transaction that this replica is to evaluate.
pub(crate) struct Turn<'a> {
    pub(crate) table: &'a TableRef,
    pub(crate) vnode: VnodeId,
    pub(crate) transaction: &'a Transaction,
    /// The level with whose replicas this one catches up first.
    pub(crate) read_at: ConsistencyLevel,
    /// What the client's session has seen of the vnode.
    pub(crate) seen: Option<&'a Context>,
    /// Whether it is a part of a transaction across slots, whose deltas are stored later.
    pub(crate) is_staged: bool,
}

/// Makes this replica current and exclusive for a transaction, and replicates the result.
pub(crate) struct Leadership {
    env: Arc<Env>,
    cluster: Arc<ClusterView>,
    load: Arc<Load>,
    rpc: Arc<Rpc>,
    replica: Arc<Replica>,
    evaluator: Arc<Evaluator>,
    catch_up: Arc<CatchUp>,
    layout_chain: Arc<LayoutChain>,
    write_coordinator: Arc<WriteCoordinator>,
    read_coordinator: Arc<ReadCoordinator>,
    vnodes: Arc<LedVnodes>,
    prober: Arc<Prober>,
}

impl Leadership {
    #[expect(clippy::too_many_arguments, reason = "one argument for each dependency")]
    pub(crate) fn new(
        env: Arc<Env>,
        cluster: Arc<ClusterView>,
        load: Arc<Load>,
        rpc: Arc<Rpc>,
        replica: Arc<Replica>,
        evaluator: Arc<Evaluator>,
        catch_up: Arc<CatchUp>,
        layout_chain: Arc<LayoutChain>,
        write_coordinator: Arc<WriteCoordinator>,
        read_coordinator: Arc<ReadCoordinator>,
        vnodes: Arc<LedVnodes>,
        prober: Arc<Prober>,
    ) -> Self {
        Self {
            env,
            cluster,
            load,
            rpc,
            replica,
            evaluator,
            catch_up,
            layout_chain,
            write_coordinator,
            read_coordinator,
            vnodes,
            prober,
        }
    }

    /// The replicas that may lead a vnode, in the order in which every coordinator of this
    /// datacenter tries them.
    pub(crate) fn candidates(
        &self,
        table: &TableRef,
        vnode: VnodeId,
        level: ConsistencyLevel,
    ) -> Result<Candidates, RequestError> {
        let (keyspace, class) = (table.keyspace.def.id, ReadClass::of(read_level(level)));
        let is_unresponsive = |node| {
            let peer = self.cluster.peers().get(node);
            peer.is_some_and(|peer| peer.silence.is_stalled() || peer.is_stopping())
        };
        // Coordinators learn of a rebuild at different times, and would choose different leaders.
        // Where the leader probes, it refuses by itself while it is rebuilding.
        let probes = class != ReadClass::One;
        let doubtful = |node| {
            is_unresponsive(node)
                || self.cluster.is_suspect(node)
                || !probes && self.replica.is_doubtful(node, keyspace, vnode, class)
        };
        let (alive, topology) = (|node| self.cluster.is_alive(node), self.cluster.topology());
        let replicas = table.keyspace.placement.replicas(vnode);
        leaders(level, self.env.dc(), replicas, alive, doubtful, topology)
    }

    /// Catches up, and calls `evaluate` with the layout's epoch while nothing else changes the
    /// vnode. An error has written nothing, unless it says otherwise.
    pub(crate) async fn lead(
        &self,
        budget: &Budget,
        &Turn { table, vnode, transaction, read_at, seen, is_staged }: &Turn<'_>,
        mut evaluate: impl FnMut(Epoch) -> Result<Attempt, RequestError>,
    ) -> Result<(LeaderPermit, Evaluated), RequestError> {
        let (level, leads) = (transaction.consistency, is_staged || !transaction.read_only);
        // A version must come from the replica that will check it.
        if leads || transaction.with_versions || !transaction.watched.is_empty() {
            self.replica.check_writable()?;
        }
        let mut preparations = 0;
        loop {
            let permit = self
                .prepare(budget, table, vnode, (level, read_at), leads, Some(transaction))
                .await;
            let permit = permit.map_err(|it| raised_read_error(read_level(level), read_at, it))?;
            if let Some(seen) = seen {
                let vnode = (table.def.keyspace, vnode);
                Box::pin(self.replica.require_seen(vnode, seen, level)).await?;
            }
            self.rpc.check_room()?;
            loop {
                let left = budget.left(self.env.now());
                self.load.check_time(&left, level)?;
                let run = || evaluate(permit.epoch);
                let attempt =
                    self.exclusively(&permit, run, |it| new_group(it).filter(|_| !is_staged));
                match attempt.transpose()? {
                    Some(Attempt::Done(evaluated)) => return Ok((permit, evaluated)),
                    // A new probe would let the next staged part take the keys first.
                    Some(Attempt::Held(release)) => {
                        let deadline = self.env.now().plus(millis(left.timeout));
                        select(Box::pin(release.wait()), self.env.sleep(deadline)).await;
                    }
                    Some(Attempt::NeedsIndex(index)) => {
                        Box::pin(self.evaluator.prepare(table, index, preparations)).await?;
                        preparations += 1;
                        break;
                    }
                    None => break self.back_off().await,
                }
            }
        }
    }

    /// Catches up with the replicas that a read at `read_at` would ask. With `leads`, a quorum
    /// level also takes their leases. This replica refuses to lead if it has lost a row that
    /// `transaction` reads. An error has changed nothing.
    pub(crate) async fn prepare(
        &self,
        budget: &Budget,
        table: &TableRef,
        vnode: VnodeId,
        (level, read_at): (ConsistencyLevel, ConsistencyLevel),
        leads: bool,
        transaction: Option<&Transaction>,
    ) -> Result<LeaderPermit, RequestError> {
        let (me, dc, topology) = (self.env.id(), self.env.dc(), self.cluster.topology());
        let (replicas, alive) =
            (table.keyspace.placement.replicas(vnode), |node| self.cluster.is_alive(node));
        let plan = WritePlan::new(level, dc, me, replicas, alive, topology)?;
        let (place, epoch) = ((table.keyspace.def.id, vnode), plan.epochs.of(dc));
        let mut permit =
            LeaderPermit { vnode: place, plan, epoch, lease: None, clocks: Vec::new() };
        let is_alone = ReadClass::of(read_at) == ReadClass::One || permit.plan.replicas.len() == 1;
        if is_alone {
            return Ok(permit);
        }
        self.check_intact(table, vnode, read_at)?;
        let leads = leads && is_ordered(level);
        let (class, trial) =
            (ReadClass::of(read_at), transaction.and_then(|it| trial_of(table, it)));
        let probe = Probe { keyspace: place.0, vnode, class, epoch, leads, needs: None, trial };
        let mut valid_ms = LEASE_MS;
        loop {
            let started = self.env.now();
            self.load.check_time(&budget.left(started), level)?;
            let (probe, permit_mut) = ((&probe, read_at), &mut permit);
            if !pin_with(|| self.try_prepare(budget, table, permit_mut, probe, valid_ms)).await? {
                self.back_off().await;
            } else if permit.lease.is_none_or(|(_, until)| self.env.now() < until) {
                return Ok(permit);
            } else {
                // This process may have been paused, and another replica may have led meanwhile.
                // If every round is this slow, the next one is accepted.
                valid_ms = 2 * self.env.now().since(started);
            }
        }
    }

    /// Pauses briefly before another attempt to lead.
    async fn back_off(&self) {
        self.env.pause(RETRY_PAUSE_MS + self.env.random() % (3 * RETRY_PAUSE_MS)).await;
    }

    /// Runs `evaluate` while no other transaction or group changes the vnode. `group_of` returns
    /// the dots that it wrote and the clock that it saw. `None` means that this replica may have
    /// lost the lease, and must prepare again.
    pub(crate) fn exclusively<T>(
        &self,
        permit: &LeaderPermit,
        evaluate: impl FnOnce() -> T,
        group_of: impl FnOnce(&T) -> Option<(Vec<Dot>, &VnodeClock)>,
    ) -> Option<T> {
        let Some((term, until)) = permit.lease else { return Some(evaluate()) };
        self.vnodes.with(permit.vnode, |led| {
            if led.lease.term() != term || self.env.now() >= until {
                return None;
            }
            let result = evaluate();
            if let Some((dots, clock)) = group_of(&result) {
                led.history.record(&dots, &self.vnodes.local_dots(clock));
            }
            Some(result)
        })
    }

    /// Replicates a group that this replica has stored, and waits for the level.
    ///
    /// If the vnode's owners change meanwhile, the same group goes to the new ones. The error never
    /// invites a retry elsewhere, because another leader would apply the transaction again.
    pub(crate) async fn replicate(
        &self,
        budget: &Budget,
        permit: LeaderPermit,
        group: &Group,
        commit: Commit,
    ) -> Result<(), RequestError> {
        let (level, call) = (permit.plan.level, budget.left(self.env.now()));
        let mut result =
            self.write_coordinator.replicate_group(&call, permit.plan, group, Some(commit)).await;
        let mut pause = RETRY_PAUSE_MS;
        while matches!(result, Err(RequestError::OwnersChanged { .. }))
            && millis(budget.left(self.env.now()).timeout) > pause
        {
            self.env.pause(pause).await;
            pause *= 2;
            let call = budget.left(self.env.now());
            result = Box::pin(self.write_coordinator.put_group(&call, group, level)).await;
        }
        result.map_err(|error| match error {
            RequestError::OwnersChanged { .. } => unknown(level, &error),
            _ if error.effect() == Effect::NotApplied => unknown(level, &error),
            _ => error,
        })
    }

    /// Makes sure that the level's replicas have everything that a transaction without writes has
    /// seen, so that no later request sees less.
    pub(crate) async fn confirm(
        &self,
        budget: &Budget,
        table: &TableRef,
        permit: &LeaderPermit,
        (commit, seen): (&Commit, &VnodeClock),
    ) -> Result<(), RequestError> {
        self.replica.read_committed(commit).await?;
        let (level, (keyspace, vnode)) = (read_level(permit.plan.level), permit.vnode);
        if self.replica.check_epoch(keyspace, vnode, permit.epoch).is_err() {
            return Err(RequestError::OwnersChanged { level, write: false });
        }
        if permit.clocks.is_empty() || ReadClass::of(level) == ReadClass::One {
            return Ok(());
        }
        let needs = writes_of(seen);
        if permit.clocks.iter().all(|clock| clock.has_all(&needs)) {
            return Ok(());
        }
        let mut round =
            ProbeRound::start(&self.read_coordinator.plan_read(table, vnode, level)?, |_| false);
        let (class, needs) = (ReadClass::of(level), Some(needs));
        let probe =
            Probe { keyspace, vnode, class, epoch: permit.epoch, leads: false, needs, trial: None };
        Box::pin(self.prober.run(&budget.left(self.env.now()), &mut round, &probe)).await;
        self.finish(table, vnode, round).map(drop)
    }

    /// One round and the pulls that it calls for. Returns `false` if another attempt may succeed.
    /// If the probe takes the leases, the permit is valid for `lease_ms`.
    async fn try_prepare(
        &self,
        budget: &Budget,
        table: &TableRef,
        permit: &mut LeaderPermit,
        (probe, read_at): (&Probe, ConsistencyLevel),
        lease_ms: u64,
    ) -> Result<bool, RequestError> {
        let ((keyspace, vnode), me, started) = (permit.vnode, self.env.id(), self.env.now());
        let (mut takes_over, mut predecessor) = (false, None);
        let term = probe.leads.then(|| {
            self.vnodes.with(permit.vnode, |led| {
                takes_over = !led.lease.is_held_by(me, started);
                led.lease.request(me, me, started);
                predecessor = led.lease.predecessor(started);
                led.lease.term()
            })
        });
        // The previous leader hands over at once, whereas the others wait for its lease to end.
        let plan = self.read_coordinator.plan_read(table, vnode, read_at)?;
        let also = |node| predecessor == Some(node) || takes_over && self.cluster.is_near(node);
        let mut round = ProbeRound::start(&plan, also);
        round.wait_for(predecessor);
        let call = budget.left(started);
        self.prober.run(&call, &mut round, probe).await;
        let is_contested = round.is_contested();
        let mut replies = match self.finish(table, vnode, round) {
            Err(_) if is_contested => return Ok(false),
            replies => replies?,
        };
        replies.retain(|(node, _)| *node != me);
        if predecessor.is_some_and(|predecessor| replies.iter().all(|it| it.0 != predecessor)) {
            return Ok(false);
        }
        let deadline = started.plus(millis(call.timeout));
        for (node, ProbeReply { clock, .. }) in &replies {
            if !self.catch_up.reach(keyspace, vnode, &writes_of(clock), *node, deadline).await {
                return self.replica.check_writable().map(|()| false);
            }
        }
        if let Some(term) = predecessor.and(term) {
            self.vnodes.with(permit.vnode, |led| led.lease.handed_over(term));
        }
        if replies.iter().any(|(_, reply)| self.prober.finds_loss(probe, reply)) {
            return Err(self.refusal(permit.plan.level, "lacks a row that another replica has"));
        }
        permit.clocks = replies.into_iter().map(|(_, reply)| reply.clock).collect();
        permit.lease = term.map(|term| (term, started.plus(lease_ms)));
        Ok(true)
    }

    fn finish(
        &self,
        table: &TableRef,
        vnode: VnodeId,
        round: ProbeRound,
    ) -> Result<Vec<(NodeId, ProbeReply)>, RequestError> {
        round.finish().map_err(|failure| {
            let (keyspace, table) = (table.keyspace.def.id, table.def.id);
            let row = RowKey { keyspace, table, vnode, key: bytes::Bytes::new() };
            self.layout_chain.note_owners(&row, &failure);
            failure.into_error(self.cluster.topology())
        })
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

    /// The error that sends the coordinator to the next replica.
    fn refusal(&self, level: ConsistencyLevel, reason: &str) -> RequestError {
        let name = self.cluster.name_of(self.env.id());
        let why = format!("{name} {reason}; the request had no effect");
        RequestError::Failed { level, acks: Vec::new(), why, write: false }
    }
}

/// The dots that an attempt has minted, and the clock that it saw.
fn new_group(attempt: &Result<Attempt, RequestError>) -> Option<(Vec<Dot>, &VnodeClock)> {
    let Ok(Attempt::Done(Evaluated { group, clock, retried: false, .. })) = attempt else {
        return None;
    };
    Some((group.iter().map(|(_, delta)| delta.entry.dot).collect(), clock))
}

/// Whether any two acknowledged writes at this level share a replica.
const fn is_ordered(level: ConsistencyLevel) -> bool {
    use ConsistencyLevel::{All, EachQuorum, LocalQuorum, Quorum};
    matches!(level, LocalQuorum | EachQuorum | Quorum | All)
}

/// The writes of a clock. Replicas learn of retired incarnations at different times, but all have
/// their writes.
fn writes_of(clock: &VnodeClock) -> Context {
    VnodeClock::from(clock.dots().counted()).to_context()
}

fn unknown(level: ConsistencyLevel, cause: &RequestError) -> RequestError {
    let why = format!("the write is stored on one replica, but was not replicated: {cause}");
    RequestError::Failed { level, acks: Vec::new(), why, write: true }
}
