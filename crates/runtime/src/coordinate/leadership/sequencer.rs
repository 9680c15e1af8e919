//! Runs the voting rounds of the vnodes that this replica leads: one at a time per vnode, each for
//! the commands that arrived during the previous one.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use futures::FutureExt;
use futures::future::{BoxFuture, Either, select};
use futures::stream::{FuturesUnordered, StreamExt};
use meridian_coordinator::WritePlan;
use meridian_coordinator::leadership::{DotRange, Electorate, Proposal, Standing};
use meridian_coordinator::message::{Refusal, ReplicaReply, ReplicaRequest};
use meridian_service::{CallContext, Effect, RequestError};
use meridian_store::{Commit, Store};
use meridian_types::{ConsistencyLevel, NodeId};
use parking_lot::Mutex;

use super::draft::Draft;
use super::job::{Job, Ordered, Work, undecided};
use crate::cluster::ClusterView;
use crate::coordinate::put::event_of;
use crate::coordinate::{Group, WriteCoordinator};
use crate::env::{Env, Host, Spawner};
use crate::net::{Call, Rpc};
use crate::replica::{Attempt, Evaluated, Evaluator, Place, Replica, Voter, Votes};

/// Queues share this many locks.
const STRIPES: usize = 64;

/// How long a leader waits for the other votes once a replica has reported a later term.
const DEPOSED_WAIT_MS: u64 = 50;

/// A replica's reply to a proposal of this standing, if it gave one.
type Answer = (NodeId, Standing, Option<ReplicaReply>);

/// A proposal that this replica has voted for.
struct Round {
    proposal: Proposal,
    own_vote: Commit,
    electorate: Electorate,
    /// The plan and request of the job that started the round.
    plan: Arc<WritePlan>,
    call: CallContext,
    /// Empty if an earlier proposal is repeated.
    jobs: Vec<(Job, Evaluated)>,
    /// The other voters that were asked.
    asked: Vec<NodeId>,
    answers: Vec<Answer>,
    awaited: FuturesUnordered<BoxFuture<'static, Answer>>,
}

/// Orders the work on each vnode. Admission bounds the queues, since a request has one job in them.
pub(crate) struct Sequencer {
    env: Arc<Env>,
    store: Store,
    cluster: Arc<ClusterView>,
    rpc: Arc<Rpc>,
    replica: Arc<Replica>,
    evaluator: Arc<Evaluator>,
    votes: Arc<Votes>,
    writes: Arc<WriteCoordinator>,
    /// A vnode has an entry while its task runs.
    queues: [Mutex<BTreeMap<Place, VecDeque<Job>>>; STRIPES],
}

impl Sequencer {
    #[expect(clippy::too_many_arguments, reason = "one argument for each dependency")]
    pub(crate) fn new(
        env: Arc<Env>,
        store: Store,
        cluster: Arc<ClusterView>,
        rpc: Arc<Rpc>,
        replica: Arc<Replica>,
        evaluator: Arc<Evaluator>,
        votes: Arc<Votes>,
        writes: Arc<WriteCoordinator>,
    ) -> Self {
        let queues = std::array::from_fn(|_| Mutex::default());
        Self { env, store, cluster, rpc, replica, evaluator, votes, writes, queues }
    }

    pub(super) fn submit(self: &Arc<Self>, job: Job) {
        let (place, mut queues) = (job.permit.place, self.stripe(job.permit.place).lock());
        let is_running = queues.contains_key(&place);
        queues.entry(place).or_default().push_back(job);
        drop(queues);
        if !is_running {
            self.spawn(move |this| this.run(place));
        }
    }

    /// Takes back work that has not started, and returns whether it had not.
    pub(super) fn withdraw(&self, place: Place, work: &Arc<Work>) -> bool {
        let mut queues = self.stripe(place).lock();
        let remove = |queue: &mut VecDeque<Job>| {
            queue.remove(queue.iter().position(|it| Arc::ptr_eq(&it.work, work))?)
        };
        queues.get_mut(&place).and_then(remove).is_some()
    }

    fn stripe(&self, (_, vnode): Place) -> &Mutex<BTreeMap<Place, VecDeque<Job>>> {
        &self.queues[vnode.0 as usize % STRIPES]
    }

    /// Takes the waiting jobs, or ends the vnode's task if there are none.
    fn take(&self, place: Place) -> Option<VecDeque<Job>> {
        let mut queues = self.stripe(place).lock();
        let jobs = queues.remove(&place).filter(|jobs| !jobs.is_empty())?;
        queues.insert(place, VecDeque::new());
        Some(jobs)
    }

    async fn run(self: Arc<Self>, place: Place) {
        let mut has_failed = false;
        while let Some(mut queue) = self.take(place) {
            if std::mem::take(&mut has_failed) {
                queue.into_iter().for_each(|job| job.answer(Ok(None)));
                continue;
            }
            let round = self.votes.with(place, |voter| self.start(voter, &mut queue));
            if let Some(later) = self.stripe(place).lock().get_mut(&place) {
                queue.append(later);
                *later = queue;
            }
            let Some(mut round) = round else { continue };
            match self.decide(place, &mut round).await {
                Ok(commit) => self.publish(place, round, commit),
                Err(why) => {
                    has_failed = true;
                    self.votes.mark(place);
                    let name = self.cluster.name_of(self.env.id());
                    for (job, done) in round.jobs {
                        let error = undecided(
                            job.permit.plan.level,
                            format!("{name} could not commit: {why}"),
                        );
                        let may_repeat =
                            done.group.is_empty() && matches!(*job.work, Work::Command { .. });
                        job.answer(if may_repeat { Ok(None) } else { Err(error) });
                    }
                }
            }
        }
    }

    /// Evaluates the first jobs. Returns their round, unless they could be answered without one.
    fn start(&self, voter: &mut Voter<'_>, queue: &mut VecDeque<Job>) -> Option<Round> {
        let job = queue.pop_front()?;
        let (place @ (keyspace, vnode), epoch) = (job.permit.place, job.permit.epoch);
        let (plan, call) = (job.permit.plan.clone(), job.budget.left(self.env.now()));
        let electorate =
            Electorate::of(job.table.keyspace.placement.replicas(vnode), self.env.dc());
        if voter.leads() != job.permit.term || call.timeout.is_zero() {
            job.answer(Ok(None));
            return None;
        }
        let mut draft = Draft {
            store: &self.store,
            evaluator: &self.evaluator,
            partitioner: self.cluster.topology().partitioner(),
            ledger: voter.ledger().clone(),
            groups: Vec::new(),
            voter,
        };
        let mut jobs = Vec::new();
        if draft.voter.acceptor().vote.pending.is_some() {
            queue.push_front(job);
        } else {
            draft.ledger.trim(self.env.wall());
            jobs = Self::evaluate(&mut draft, job, queue)?;
        }
        let Draft { groups, ledger, .. } = draft;
        let vote = voter.acceptor().next_proposal(|| (groups.into(), ledger));
        let own_vote = match voter.vote(&vote, epoch) {
            Ok(commit) => commit,
            Err(refusal) => {
                self.votes.mark(place);
                for job in jobs.into_iter().map(|(job, _)| job).chain(queue.drain(..)) {
                    let error = self.own_refusal(job.permit.plan.level, &refusal);
                    job.answer(Err(error));
                }
                return None;
            }
        };
        let basis = self.store.clock(keyspace, vnode);
        let proposal = Proposal { keyspace, vnode, epoch, vote, basis, standing: Standing::Open };
        let (asked, answers, awaited) = Default::default();
        Some(Round { proposal, own_vote, electorate, plan, call, jobs, asked, answers, awaited })
    }

    fn evaluate(
        draft: &mut Draft<'_, '_>,
        job: Job,
        queue: &mut VecDeque<Job>,
    ) -> Option<Vec<(Job, Evaluated)>> {
        let verdict = match draft.add(&job, queue) {
            Ok(Attempt::Done(all)) => {
                // A term's first commit voids the proposals that its election did not find.
                let is_established =
                    Some(draft.voter.acceptor().vote.ballot.term) == job.permit.term;
                let changes_nothing =
                    draft.groups.is_empty() && draft.ledger == *draft.voter.ledger();
                let is_read =
                    is_established && changes_nothing && matches!(*job.work, Work::Command { .. });
                let jobs = [job].into_iter().chain(queue.drain(..all.len() - 1)).zip(all);
                if !is_read {
                    return Some(jobs.collect());
                }
                jobs.for_each(|(job, evaluated)| {
                    complete(job, Ordered { evaluated, replication: None })
                });
                return None;
            }
            Ok(Attempt::Held(release)) => Ok(Some(Attempt::Held(release))),
            Ok(Attempt::NeedsIndex(index)) => Ok(Some(Attempt::NeedsIndex(index))),
            Err(error) => Err(error),
        };
        job.answer(verdict);
        None
    }

    /// The client's error if this replica cannot store its own promise or vote.
    pub(super) fn own_refusal(&self, level: ConsistencyLevel, refusal: &Refusal) -> RequestError {
        let why = format!("{}: {refusal}", self.cluster.name_of(self.env.id()));
        match refusal {
            Refusal::StaleEpoch { .. } => RequestError::OwnersChanged { level, write: false },
            // The record that broke the WAL may still be in it.
            _ if self.store.must_stop().is_some() => undecided(level, why),
            _ => RequestError::Storage { why, effect: Effect::NotApplied },
        }
    }

    /// Collects a majority and applies the proposal here.
    async fn decide(&self, place: Place, round: &mut Round) -> Result<Commit, String> {
        self.replica.committed(&round.own_vote).await.map_err(|it| it.to_string())?;
        let (me, electorate) = (self.env.id(), round.electorate.clone());
        round.asked.extend(electorate.nodes().filter(|it| *it != me && self.cluster.is_alive(*it)));
        for &node in &round.asked {
            let decides = electorate.is_majority(|it| it == me || it == node);
            round.awaited.push(self.ask(
                round,
                node,
                if decides { Standing::Decisive } else { Standing::Open },
            ));
        }
        let (mut voters, mut why) = (vec![me], "too few replicas answered".to_owned());
        let mut gives_up = futures::future::pending().boxed();
        while !electorate.is_majority(|node| voters.contains(&node)) {
            let Either::Left((Some(answer), _)) = select(round.awaited.next(), &mut gives_up).await
            else {
                return Err(why);
            };
            match &answer {
                (node, _, Some(ReplicaReply::Written(_) | ReplicaReply::Voted)) => {
                    voters.push(*node)
                }
                (node, _, Some(ReplicaReply::Refused(refusal))) => {
                    why = format!("{}: {refusal}", self.cluster.name_of(*node));
                    if self.is_deposed(place, refusal) {
                        gives_up = self.env.sleep(self.env.now().plus(DEPOSED_WAIT_MS));
                    }
                }
                _ => {}
            }
            round.answers.push(answer);
        }
        self.votes
            .with(place, |voter| voter.commit(&round.proposal.vote))
            .map_err(|it| it.to_string())
    }

    fn is_deposed(&self, place: Place, refusal: &Refusal) -> bool {
        let Refusal::LaterTerm(term) = refusal else { return false };
        // This fails if a still later term is known.
        drop(self.votes.with(place, |voter| voter.promise(*term)));
        true
    }

    fn ask(&self, round: &Round, node: NodeId, standing: Standing) -> BoxFuture<'static, Answer> {
        let proposal = Box::new(Proposal { standing, ..round.proposal.clone() });
        // Other commands wait for the round, so a short timeout of its first does not end it.
        let timeout = round.call.timeout.max(self.env.options().request_timeout);
        let call = CallContext { timeout, ..round.call };
        let reply = self.rpc.ask_replica(&call, node, ReplicaRequest::Propose(proposal));
        reply.map(move |(node, reply)| (node, standing, reply)).boxed()
    }

    /// Replicates each committed group at its own level, and answers the jobs.
    fn publish(self: &Arc<Self>, (keyspace, vnode): Place, mut round: Round, commit: Commit) {
        let (clock, mut puts, mut waiting) =
            (self.store.clock(keyspace, vnode), Vec::new(), Vec::new());
        waiting.resize_with(round.jobs.len(), || None);
        for group in round.proposal.vote.pending.iter().flat_map(|it| it.iter()) {
            let dots = DotRange::of(&group.writes);
            let owner = round.jobs.iter().position(|(_, done)| DotRange::of(&done.group) == dots);
            let job = owner.map(|at| &round.jobs[at].0);
            let plan = WritePlan::clone(job.map_or(&round.plan, |job| &job.permit.plan));
            let call = job.map_or(round.call, |job| job.budget.left(self.env.now()));
            let group = Group { writes: group.writes.clone(), write_id: group.write_id };
            let started =
                self.writes.start_group(&call, plan, (&group, Some(commit)), &round.asked);
            puts.extend(started.as_ref().map(|it| it.0));
            if let Some(at) = owner {
                waiting[at] = started.map(|it| it.1);
            }
        }
        for ((job, done), replication) in round.jobs.drain(..).zip(waiting) {
            let evaluated = Evaluated { commit, clock: Arc::clone(&clock), ..done };
            complete(job, Ordered { evaluated, replication });
        }
        for answer in std::mem::take(&mut round.answers) {
            self.follow_up(&round, &puts, answer);
        }
        if !round.awaited.is_empty() {
            self.spawn(|this| async move {
                while let Some(answer) = round.awaited.next().await {
                    this.follow_up(&round, &puts, answer);
                }
            });
        }
    }

    /// Tells a voter that has not applied the proposal to do so, or reports its answer to the puts.
    fn follow_up(&self, round: &Round, puts: &[Call], (from, standing, reply): Answer) {
        if let Some(ReplicaReply::Refused(refusal)) = &reply {
            self.is_deposed((round.proposal.keyspace, round.proposal.vnode), refusal);
        }
        if standing != Standing::Committed
            && !matches!(reply, None | Some(ReplicaReply::Written(_)))
        {
            return round.awaited.push(self.ask(round, from, Standing::Committed));
        }
        let event = event_of(from, reply);
        puts.iter().for_each(|put| self.writes.step_put(*put, event.clone()));
    }
}

fn complete(job: Job, mut done: Ordered) {
    if let (Work::Command { versions: Some(read), .. }, Ok(outcome)) =
        (&*job.work, &mut done.evaluated.outcome)
        && !done.evaluated.retried
    {
        outcome.versions = read();
    }
    job.answer(Ok(Some(Attempt::Done(done))));
}

impl Spawner for Sequencer {
    fn host(&self) -> &dyn Host {
        self.env.host().as_ref()
    }
}
