//! Orders the commands of the vnodes that this replica leads. A vnode has one open proposal, for the
//! commands that arrived during the previous one. Each stage is a step in the rounds of its shard:
//!
//! 1. `propose` evaluates the commands and stores this replica's vote.
//! 2. After the round's WAL write, [`Voting`] asks the other voters.
//! 3. `conclude` applies the groups, replicates them at their levels, and starts the next proposal.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use meridian_coordinator::WritePlan;
use meridian_coordinator::leadership::{DotRange, Electorate, Proposal, Standing, Term};
use meridian_coordinator::message::Refusal;
use meridian_service::{CallContext, Effect, RequestError};
use meridian_store::{Commit, Store};
use meridian_types::{ConsistencyLevel, NodeId};
use parking_lot::MutexGuard;

use super::draft::Draft;
use super::job::{Job, Ordered, Work, undecided};
use super::voting::{Puts, Voting};
use crate::cluster::ClusterView;
use crate::coordinate::Candidates;
use crate::env::{Env, Striped, millis};
use crate::net::{Call, Rpc};
use crate::replica::{Attempt, Evaluated, Evaluator, Place, Replica, Voter, Votes};
use crate::write::group::Deltas;
use crate::write::replicate::{LocalState, WriteCoordinator};

/// Whether a proposal has a majority, or else a voter's refusal.
pub(super) type Decision = Result<(), Option<(NodeId, Refusal)>>;

/// A proposal that this replica has voted for.
pub(super) struct OpenProposal {
    pub(super) proposal: Proposal,
    own_vote: Commit,
    pub(super) electorate: Electorate,
    /// The plan and request of the first job.
    plan: Arc<WritePlan>,
    pub(super) call: CallContext,
    pub(super) timeout_ms: u64,
    /// Empty if an earlier proposal is repeated.
    jobs: Vec<(Job, Evaluated)>,
    /// The other voters that are asked.
    pub(super) asked: Candidates,
}

impl OpenProposal {
    const fn place(&self) -> Place {
        (self.proposal.keyspace, self.proposal.vnode)
    }
}

/// Orders the work on each vnode. Admission bounds the queues, since a request has one job in them.
pub(crate) struct Sequencer {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) evaluator: Arc<Evaluator>,
    pub(crate) votes: Arc<Votes>,
    pub(crate) writes: Arc<WriteCoordinator>,
    pub(crate) queues: JobQueues,
}

/// A vnode has an entry while it has an open proposal, or a step that will make one.
#[derive(Default)]
pub(crate) struct JobQueues(Striped<BTreeMap<Place, VecDeque<Job>>>);

impl Sequencer {
    pub(super) fn env(&self) -> &Env {
        &self.env
    }

    pub(super) const fn writes(&self) -> &Arc<WriteCoordinator> {
        &self.writes
    }

    pub(super) fn submit(self: &Arc<Self>, job: Job) {
        let (place, mut queues) = (job.permit.place, self.stripe(job.permit.place));
        let is_running = queues.contains_key(&place);
        queues.entry(place).or_insert_with(|| VecDeque::with_capacity(1)).push_back(job);
        drop(queues);
        if !is_running {
            self.defer(place, move |this| this.propose(place));
        }
    }

    /// Takes back work that has not started, and returns whether it had not.
    pub(super) fn withdraw(&self, place: Place, work: &Arc<Work>) -> bool {
        let mut queues = self.stripe(place);
        let remove = |queue: &mut VecDeque<Job>| {
            queue.remove(queue.iter().position(|it| Arc::ptr_eq(&it.work, work))?)
        };
        queues.get_mut(&place).and_then(remove).is_some()
    }

    fn stripe(&self, (_, vnode): Place) -> MutexGuard<'_, BTreeMap<Place, VecDeque<Job>>> {
        self.queues.0.lock(vnode.0)
    }

    fn defer(self: &Arc<Self>, (_, vnode): Place, step: impl FnOnce(&Arc<Self>) + Send + 'static) {
        let this = Arc::clone(self);
        self.rpc.rounds().of_vnode(vnode).defer(move || step(&this));
    }

    fn take(&self, place: Place) -> VecDeque<Job> {
        self.stripe(place).get_mut(&place).map(std::mem::take).unwrap_or_default()
    }

    /// Lets the vnode's next jobs run, if it has any.
    fn proceed(self: &Arc<Self>, place: Place) {
        let mut queues = self.stripe(place);
        if queues.get(&place).is_none_or(VecDeque::is_empty) {
            queues.remove(&place);
        } else {
            drop(queues);
            self.defer(place, move |this| this.propose(place));
        }
    }

    fn propose(self: &Arc<Self>, place: Place) {
        let mut queue = self.take(place);
        let open = self.votes.with(place, |voter| self.start(voter, &mut queue));
        if !queue.is_empty()
            && let Some(later) = self.stripe(place).get_mut(&place)
        {
            queue.append(later);
            *later = queue;
        }
        let Some(open) = open else { return self.proceed(place) };
        let (call, own_vote) = (self.rpc.call_on(place.1), open.own_vote);
        self.replica.when_committed((call, &own_vote), self, move |this, settled| match settled {
            Ok(()) => Voting::start(this, &this.rpc, call, open),
            Err(refusal) => this.decided(call, open, Err(Some((this.env.id(), refusal)))),
        });
    }

    /// Ends the jobs that wait, because the node has stopped.
    pub(crate) fn close(&self) {
        self.queues.0.each().for_each(|mut queues| queues.clear());
    }

    /// Evaluates the first jobs. Returns their proposal, unless they could be answered without one.
    fn start(&self, voter: &mut Voter<'_>, queue: &mut VecDeque<Job>) -> Option<Box<OpenProposal>> {
        let job = queue.pop_front()?;
        let (place @ (keyspace, vnode), epoch) = (job.permit.place, job.permit.epoch);
        let (plan, call) = (job.permit.plan.clone(), job.budget.left(self.env.now()));
        let electorate =
            Electorate::of(job.table.keyspace.placement.replicas(vnode), self.env.dc());
        let is_late = call.timeout.is_zero() || job.budget.is_interrupted(|| self.env.resumed());
        if voter.leads() != job.permit.term || is_late {
            job.answer(Ok(None));
            return None;
        }
        let mut draft = Draft {
            env: &self.env,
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
        let others = electorate.nodes().filter(|node| *node != self.env.id());
        let asked = others.filter(|node| self.cluster.is_alive(*node)).collect();
        // Other commands wait for the proposal, so a short timeout of its first does not end it.
        let timeout_ms = millis(call.timeout.max(self.env.options().request_timeout));
        Some(Box::new(OpenProposal {
            proposal,
            own_vote,
            electorate,
            plan,
            call,
            timeout_ms,
            jobs,
            asked,
        }))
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

    pub(super) fn yield_to(self: &Arc<Self>, place: Place, term: Term) {
        // This fails if a still later term is known.
        self.defer(place, move |this| drop(this.votes.with(place, |voter| voter.promise(term))));
    }

    pub(super) fn decided(
        self: &Arc<Self>,
        call: Call,
        open: Box<OpenProposal>,
        decision: Decision,
    ) {
        self.defer(open.place(), move |this| this.conclude(call, *open, decision));
    }

    fn conclude(self: &Arc<Self>, call: Call, open: OpenProposal, decision: Decision) {
        let place = open.place();
        debug_assert!(
            open.jobs.iter().all(|(job, _)| job.permit.place == place),
            "a proposal orders the commands of one vnode"
        );
        let applied = decision.and_then(|()| {
            let applied = self.votes.with(place, |voter| voter.commit(&open.proposal.vote));
            applied.map_err(|refusal| Some((self.env.id(), refusal)))
        });
        match applied {
            Ok(commit) => {
                let puts = self.publish(open, commit);
                self.rpc.with_exchange(call, |it: &mut Voting| it.applied(&self.rpc, call, puts));
            }
            Err(refusal) => {
                self.rpc.after_step(call, true, None, &mut None);
                self.fail(open, refusal);
            }
        }
        self.proceed(place);
    }

    /// Answers the jobs of an undecided proposal. Those behind it must probe again.
    fn fail(&self, open: OpenProposal, refusal: Option<(NodeId, Refusal)>) {
        let (place, name) = (open.place(), self.cluster.name_of(self.env.id()));
        self.votes.mark(place);
        let why = match refusal {
            Some((node, refusal)) => format!("{}: {refusal}", self.cluster.name_of(node)),
            None => "too few replicas answered".to_owned(),
        };
        for (job, done) in open.jobs {
            let error = undecided(job.permit.plan.level, format!("{name} could not commit: {why}"));
            let may_repeat = done.group.is_empty() && matches!(*job.work, Work::Command { .. });
            job.answer(if may_repeat { Ok(None) } else { Err(error) });
        }
        self.take(place).into_iter().for_each(|job| job.answer(Ok(None)));
    }

    /// Replicates each committed group at its own level, and answers the jobs.
    fn publish(&self, open: OpenProposal, commit: Commit) -> Puts {
        let ((keyspace, vnode), now) = (open.place(), self.env.now());
        let (clock, mut puts, mut waiting) =
            (self.store.clock(keyspace, vnode), Puts::new(), Vec::new());
        waiting.resize_with(open.jobs.len(), || None);
        for group in open.proposal.vote.pending.iter().flat_map(|it| it.iter()) {
            let Some(deltas) = Deltas::of_group(&group.writes, group.write_id) else { continue };
            let dots = DotRange::of(&group.writes);
            let owner = open.jobs.iter().position(|(_, done)| DotRange::of(&done.group) == dots);
            let job = owner.map(|at| &open.jobs[at].0);
            let plan = WritePlan::clone(job.map_or(&open.plan, |job| &job.permit.plan));
            let call = job.map_or(open.call, |job| job.budget.left(now));
            let voted = LocalState::Voted { plan, commit, voters: &open.asked };
            let started = self.writes.replicate(&call, deltas, voted);
            puts.extend(started.call);
            if let Some(at) = owner {
                waiting[at] = Some(started.answer);
            }
        }
        for ((job, done), replication) in open.jobs.into_iter().zip(waiting) {
            let evaluated = Evaluated { commit, clock: Arc::clone(&clock), ..done };
            complete(job, Ordered { evaluated, replication });
        }
        puts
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
