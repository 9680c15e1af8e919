//! This node as the replica that runs a transaction: it catches up, evaluates and replicates.

use std::pin::pin;
use std::sync::Arc;

use futures::future::{Either, select};
use meridian_base::boxed::pin_with;
use meridian_coordinator::dedup::Holders;
use meridian_coordinator::leadership::Electorate;
use meridian_coordinator::{Cause, Failure, WritePlan};
use meridian_crdt::VnodeClock;
use meridian_service::{Effect, RequestError};
use meridian_store::Commit;
use meridian_types::{Epoch, ReadClass};
use tokio::sync::oneshot;

use super::job::{
    EarlierAttempts, Job, LeaderPermit, Ordered, Ordering, Turn, Verdict, Work, is_ordered,
    undecided, unreplicated,
};
use super::prober::Prober;
use super::sequencer::Sequencer;
use crate::cluster::{ClusterView, TableRef};
use crate::coordinate::{Waiting, raised_read_error, read_level};
use crate::env::Env;
use crate::load::{Budget, Load};
use crate::net::Rpc;
use crate::replica::{Attempt, Evaluated, Evaluator, Fences, Replica, Votes};
use crate::write::group::Group;
use crate::write::replicate::{LocalState, PutAnswer, WriteCoordinator};

/// The shortest pause before a round is repeated, in milliseconds. A random part of up to three
/// times as much is added, so that two candidates do not keep colliding.
const RETRY_PAUSE_MS: u64 = 4;

/// How long a command waits for held keys before it checks that this replica still leads.
const HELD_WAIT_MS: u64 = 200;

/// The error of a part whose keys stay held beyond [`Turn::stages_by`].
pub(crate) const KEYS_HELD: RequestError =
    RequestError::Overloaded { queue: "atomic batches on one key", limit: 1 };

/// A transaction that has run.
pub(crate) struct Led {
    pub(crate) permit: LeaderPermit,
    pub(crate) evaluated: Evaluated,
    /// Set if its group is already on its way to the other replicas.
    pub(crate) replication: Option<Waiting<PutAnswer>>,
}

/// Gives transactions their place in the order, and replicates their results.
pub(crate) struct Leadership {
    pub(crate) env: Arc<Env>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) load: Arc<Load>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) evaluator: Arc<Evaluator>,
    pub(crate) write_coordinator: Arc<WriteCoordinator>,
    pub(crate) votes: Arc<Votes>,
    pub(crate) fences: Arc<Fences>,
    pub(crate) prober: Arc<Prober>,
    pub(crate) sequencer: Arc<Sequencer>,
}

impl Leadership {
    /// How a transaction is ordered at present.
    fn ordering(&self, turn: &Turn<'_>) -> Ordering {
        if !is_ordered(turn.level) || turn.transaction.is_some_and(|it| it.read_only) {
            return Ordering::Unordered;
        }
        let replicas = turn.table.keyspace.placement.replicas(turn.vnode);
        let is_alone = Electorate::is_only(replicas, self.env.dc(), self.env.id());
        if is_alone && turn.submission.is_none() && self.votes.is_settled(turn.place()) {
            Ordering::Alone
        } else {
            Ordering::Voted
        }
    }

    /// Catches up and runs a transaction: as `work` if it needs a vote, and otherwise by `store`,
    /// which gets the epoch and whether it overtakes undecided writes. An error has written nothing,
    /// unless it says otherwise.
    pub(crate) async fn lead(
        &self,
        budget: &Budget,
        turn: &Turn<'_>,
        work: impl Fn() -> Work,
        mut store: impl FnMut(Epoch, bool) -> Result<Attempt, RequestError>,
    ) -> Result<Led, RequestError> {
        let mut preparations = 0;
        loop {
            let ordering = self.ordering(turn);
            if ordering == Ordering::Voted {
                return pin_with(|| self.agree(budget, turn, work(), true)).await;
            }
            let permit = self.prepare(budget, turn, ordering).await?;
            loop {
                self.load.check_step(budget, turn.level)?;
                let run = |overtakes| store(permit.epoch, overtakes);
                match self.exclusively(&permit, run).transpose()? {
                    Some(Attempt::Done(evaluated)) => {
                        return Ok(Led { permit, evaluated, replication: None });
                    }
                    delay => {
                        if !Box::pin(self.wait(budget, turn, delay, &mut preparations)).await? {
                            break;
                        }
                    }
                }
            }
        }
    }

    /// Has a majority vote for `work`. Unless it `reads`, a replica that leads already needs no probe.
    pub(crate) async fn agree(
        &self,
        budget: &Budget,
        turn: &Turn<'_>,
        work: Work,
        mut reads: bool,
    ) -> Result<Led, RequestError> {
        let (work, mut preparations) = (Arc::new(work), 0);
        loop {
            let term =
                (!reads).then(|| self.votes.with(turn.place(), |voter| voter.leads())).flatten();
            let permit = match term {
                Some(_) => LeaderPermit { term, ..self.plan(turn, Ordering::Voted)? },
                None => self.prepare(budget, turn, Ordering::Voted).await?,
            };
            reads = true;
            loop {
                match self.queue(budget, turn, &work, permit.clone()).await? {
                    Some(Attempt::Done(Ordered { evaluated, replication })) => {
                        return Ok(Led { permit, evaluated, replication });
                    }
                    delay => {
                        if !Box::pin(self.wait(budget, turn, delay, &mut preparations)).await? {
                            break;
                        }
                    }
                }
            }
        }
    }

    async fn queue(
        &self,
        budget: &Budget,
        turn: &Turn<'_>,
        work: &Arc<Work>,
        permit: LeaderPermit,
    ) -> Verdict {
        let (&Turn { table, level, submission, .. }, (reply, verdict)) = (turn, oneshot::channel());
        self.load.check_step(budget, level)?;
        let (table, budget, tally) = (Arc::clone(table), *budget, permit.plan.tally.clone());
        let job = Job { table, work: Arc::clone(work), permit, submission, budget, reply };
        self.sequencer.submit(job);
        let late = pin!(self.rpc.rounds().of_vnode(turn.vnode).timeout(budget.deadline()));
        match select(verdict, late).await {
            Either::Left((verdict, _)) => {
                verdict.unwrap_or_else(|_ended| Err(undecided(level, "the node stopped")))
            }
            Either::Right(_) => {
                let write = !self.sequencer.withdraw(turn.place(), work);
                Err(Failure { level, write, cause: Cause::Silence, tally }
                    .into_error(self.cluster.topology()))
            }
        }
    }

    /// Waits until another attempt may succeed. Returns whether it can use the same permit.
    async fn wait<T>(
        &self,
        budget: &Budget,
        turn: &Turn<'_>,
        delay: Option<Attempt<T>>,
        preparations: &mut usize,
    ) -> Result<bool, RequestError> {
        match delay {
            Some(Attempt::Held(_)) if turn.stages_by.is_some_and(|by| self.env.now() >= by) => {
                return Err(KEYS_HELD);
            }
            // A new probe would let the next staged part take the keys first.
            Some(Attempt::Held(release)) => {
                let late = self.env.sleep(budget.deadline().min(self.env.now().plus(HELD_WAIT_MS)));
                return Ok(matches!(select(Box::pin(release.wait()), late).await, Either::Left(_)));
            }
            Some(Attempt::NeedsIndex(index)) => {
                self.evaluator.prepare(turn.table, index, *preparations).await?;
                *preparations += 1;
            }
            Some(Attempt::Done(_)) | None => self.back_off().await,
        }
        Ok(false)
    }

    fn plan(&self, turn: &Turn<'_>, ordering: Ordering) -> Result<LeaderPermit, RequestError> {
        let (&Turn { table, vnode, level, .. }, dc) = (turn, self.env.dc());
        let is_alive = |node| self.cluster.is_alive(node);
        let plan = table.keyspace.write_plans.get_or_plan((vnode, level), is_alive, || {
            let replicas = table.keyspace.placement.replicas(vnode);
            WritePlan::new(level, dc, self.env.id(), replicas, is_alive, self.cluster.topology())
        })?;
        let (place, epoch) = (turn.place(), plan.epochs.of(dc));
        Ok(LeaderPermit {
            place,
            plan,
            epoch,
            ordering,
            term: None,
            clocks: Vec::new(),
            earlier: EarlierAttempts::among(Holders::any_of([])),
        })
    }

    /// Catches up with the turn's session and the replicas that a read would ask, and takes office
    /// if the ordering needs that. An error has changed nothing.
    pub(crate) async fn prepare(
        &self,
        budget: &Budget,
        turn: &Turn<'_>,
        ordering: Ordering,
    ) -> Result<LeaderPermit, RequestError> {
        let Turn { level, read_at, .. } = *turn;
        // Before the probe, whose answer is checked against these rows.
        let load = |it| self.replica.disk.prefetch(&self.evaluator.foresee(turn.table, it), || 0);
        if let Some(rows) = turn.transaction.and_then(load) {
            Box::pin(rows.wait_until(&self.env, budget.deadline())).await;
            self.load.check_step(budget, level)?;
        }
        if let Some((fence, key)) = turn.fence.zip(turn.transaction.and_then(|it| it.keys.first()))
            && let Some(puts) = self.fences.raise(turn.table.def.id, key, fence)
            && !Box::pin(puts.wait(budget.deadline())).await
        {
            return Err(RequestError::Timeout { level, acks: Vec::new(), write: false });
        }
        let raised = |error| raised_read_error(read_level(level), read_at, error);
        let mut permit = self.plan(turn, ordering).map_err(raised)?;
        if ordering == Ordering::Unordered
            && let Some(read) = turn.transaction.filter(|it| it.read_only)
            && let Some(parts) = self.evaluator.parts_before(
                permit.place,
                (turn.table.def.id, read),
                ReadClass::of(read_level(level)),
            )
            && !Box::pin(parts.wait(budget.deadline())).await
        {
            return Err(RequestError::Timeout { level, acks: Vec::new(), write: false });
        }
        let is_alone = ReadClass::of(read_at) == ReadClass::One || permit.plan.replicas.len() == 1;
        let (mut is_ready, mut asks_all) = (is_alone && ordering != Ordering::Voted, false);
        while !is_ready {
            self.load.check_time(&budget.left(self.env.now()), level)?;
            if ordering == Ordering::Voted {
                let now = self.env.now();
                let term = self.votes.with(permit.place, |voter| {
                    (now >= voter.yields_until()).then(|| voter.campaign())
                });
                permit.term =
                    term.transpose().map_err(|it| self.sequencer.own_refusal(level, &it))?;
                if permit.term.is_none() {
                    self.back_off().await;
                    continue;
                }
            }
            let (permit, asks_all) = (&mut permit, &mut asks_all);
            is_ready = pin_with(|| self.prober.catch_up(budget, turn, permit, asks_all))
                .await
                .map_err(raised)?;
            if !is_ready {
                self.back_off().await;
            }
        }
        if let Some(seen) = turn.seen {
            Box::pin(self.replica.require_seen(permit.place, seen, level)).await?;
        }
        self.rpc.check_room().map(|()| permit)
    }

    /// Pauses briefly before another attempt to lead.
    async fn back_off(&self) {
        self.env.pause(RETRY_PAUSE_MS + self.env.random() % (3 * RETRY_PAUSE_MS)).await;
    }

    /// Runs `evaluate` while no other transaction or proposal changes the vnode, and tells it whether
    /// any is undecided. `None` means that the transaction now needs a vote.
    fn exclusively<T>(&self, permit: &LeaderPermit, evaluate: impl FnOnce(bool) -> T) -> Option<T> {
        self.votes.with(permit.place, |voter| {
            let overtakes = !voter.is_settled();
            (!overtakes || permit.ordering == Ordering::Unordered).then(|| evaluate(overtakes))
        })
    }

    /// Runs `store` while no transaction or proposal changes the permit's vnode.
    pub(crate) fn between_transactions<T>(
        &self,
        permit: &LeaderPermit,
        store: impl FnOnce() -> T,
    ) -> T {
        self.votes.with(permit.place, |_| store())
    }

    /// Replicates a group that this replica has stored, and waits for the level.
    ///
    /// If the vnode's owners change meanwhile, the same group goes to the new ones. Every error has
    /// the effect `unknown`.
    pub(crate) async fn replicate(
        &self,
        budget: &Budget,
        permit: &LeaderPermit,
        group: &Group,
        (commit, started): (Commit, Option<Waiting<PutAnswer>>),
    ) -> Result<(), RequestError> {
        if started.is_none()
            && matches!(&permit.plan.replicas[..], [only] if only.node == self.env.id())
            && self.replica.settles_with_next_write(&commit).await
        {
            return Ok(());
        }
        pin_with(|| self.await_level(budget, permit, group, (commit, started))).await
    }

    async fn await_level(
        &self,
        budget: &Budget,
        permit: &LeaderPermit,
        group: &Group,
        (commit, started): (Commit, Option<Waiting<PutAnswer>>),
    ) -> Result<(), RequestError> {
        let level = permit.plan.level;
        let mut result = match started {
            Some(started) => started.written(level).await.map(drop),
            None => {
                let Some(deltas) = group.deltas() else { return Ok(()) };
                let stored = LocalState::Stored { plan: WritePlan::clone(&permit.plan), commit };
                let call = budget.left(self.env.now());
                self.write_coordinator.replicate(&call, deltas, stored).acknowledged().await
            }
        };
        if matches!(result, Err(RequestError::OwnersChanged { .. }))
            && let Some(deltas) = group.deltas()
        {
            result =
                Box::pin(self.write_coordinator.replicate_decided(budget, deltas, level)).await;
        }
        result.map_err(|error| match error {
            RequestError::OwnersChanged { .. } => unreplicated(level, &error),
            _ if error.effect() == Effect::NotApplied => unreplicated(level, &error),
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
        let (level, (keyspace, vnode)) = (read_level(permit.plan.level), permit.place);
        if self.replica.check_epoch(keyspace, vnode, permit.epoch).is_err() {
            return Err(RequestError::OwnersChanged { level, write: false });
        }
        if permit.clocks.is_empty() || ReadClass::of(level) == ReadClass::One {
            return Ok(());
        }
        pin_with(|| self.prober.spread(budget, table, permit, seen)).await
    }
}
