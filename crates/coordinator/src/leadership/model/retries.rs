//! Explores one command and its retries on real [`VoteRound`]s, [`Acceptor`]s and [`Ledger`]s. The
//! steps between them follow the runtime's prober, draft, sequencer and follower.
//!
//! The coordinator may stop waiting at any time, so all its attempts are in flight from the start.
//! Each arrives at most once, and its leader may pause between any two steps. A proposal stays
//! deliverable for ever. Each answer to it arrives at once or never; [`super::answers`] delays them.
//!
//! Every attempt would write a group of its own, so a set of groups is a bit mask of attempts.

use meridian_types::{DcId, Hlc, Millis, NodeId};

use super::{Hashed, id, reachable};
use crate::leadership::{
    Acceptor, Electorate, Ledger, Retry, Standing, Submission, Term, Vote, VoteAction, VoteActions,
    VoteRound, VoterAnswer,
};
use crate::message::Refusal;

const COORDINATOR: NodeId = NodeId(9);
const NOW: Millis = Millis(0);
/// Too short for a refusal to shorten it, which would only add states.
const TIMEOUT_MS: u64 = 1;

type ModelVote = Vote<u8, Hashed<Ledger>>;
type ModelAcceptor = Acceptor<u8, Hashed<Ledger>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flaw {
    IgnoresFence,
    IgnoresWriteId,
    TrustsRestartedReplica,
    AsksBeforeStoring,
    AcknowledgesAtCommit,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Violation {
    AppliedTwice,
    AcknowledgedWithoutMajority,
    /// A group took effect, but a later commit did not build on it.
    Lost,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// A replica loses its write IDs and its running work.
    Restart,
    /// A leader's link to one voter goes down, or its round times out.
    Network,
}

#[derive(Clone, Copy, Debug)]
struct Setup {
    replicas: usize,
    /// The leader of each attempt.
    leaders: &'static [usize],
    max_terms: u8,
    max_proposals: usize,
    /// Happens at most once.
    fault: Option<Fault>,
    flaw: Option<Flaw>,
}

/// What some replicas know about the command's write ID.
#[derive(Clone, Copy, Default, Hash)]
struct Lookup {
    replied: u8,
    unanswered: bool,
    pending: u8,
}

#[derive(Clone, Default, Hash)]
struct Replica {
    acceptor: ModelAcceptor,
    /// The acceptor in the WAL, if that lags behind.
    stored: Option<Box<ModelAcceptor>>,
    rows: u8,
    memory: Lookup,
    has_restarted: bool,
    /// Whether it has campaigned for the promised term, and won it.
    is_candidate: bool,
    leads: bool,
}

/// An attempt that its leader has not evaluated yet, with the join of its probe's answers.
#[derive(Clone, Default, Hash)]
struct Job {
    promises: u8,
    acceptor: ModelAcceptor,
    rows: u8,
    lookup: Lookup,
}

#[derive(Clone, Hash)]
struct Proposal {
    vote: ModelVote,
    basis: u8,
    is_decisive: bool,
    /// The voters that were sent the commit.
    notified: u8,
    has_effect: bool,
    call: Option<Call>,
}

/// A leader's volatile state of a proposal.
#[derive(Clone, Hash)]
struct Call {
    round: Hashed<VoteRound>,
    must_apply: bool,
    /// The nodes that are known to have applied the proposal.
    applied: u8,
    /// The group whose reply the coordinator gets, or 0 for no reply.
    reply: u8,
}

#[derive(Clone, Default, Hash)]
struct World {
    replicas: Vec<Replica>,
    jobs: Vec<Option<Job>>,
    /// In ballot order.
    proposals: Vec<Proposal>,
    acknowledged: u8,
    terms: u8,
    had_fault: bool,
}

fn submission(attempt: usize) -> Submission {
    let sent = |attempt| Hlc(attempt as u64 + 1);
    let retry =
        attempt.checked_sub(1).map(|last| Retry { last: sent(last), age_ms: 0, dc: DcId(0) });
    Submission { coordinator: COORDINATOR, sent: sent(attempt), retry }
}

/// Of five replicas, the first and the last reach majorities that share only the middle one.
fn are_linked(a: usize, b: usize) -> bool {
    matches!(a.abs_diff(b), 1 | 2)
}

impl Setup {
    fn has(self, flaw: Flaw) -> bool {
        self.flaw == Some(flaw)
    }

    fn is_majority(self, nodes: u8) -> bool {
        2 * nodes.count_ones() as usize > self.replicas
    }
}

impl Replica {
    fn report(&self, lookup: &mut Lookup) {
        lookup.replied |= self.memory.replied;
        lookup.unanswered |= self.memory.unanswered;
        lookup.pending |= self.acceptor.vote.pending.unwrap_or(0);
    }
}

impl Proposal {
    fn leader(&self) -> usize {
        self.vote.ballot.term.leader.0 as usize
    }

    fn group(&self) -> u8 {
        self.vote.pending.unwrap()
    }
}

impl World {
    /// Changes a replica's acceptor and writes it to the WAL.
    fn store<T>(
        &mut self,
        setup: Setup,
        node: usize,
        change: impl FnOnce(&mut ModelAcceptor) -> T,
    ) -> T {
        let replica = &mut self.replicas[node];
        let (before, result) = (replica.acceptor.clone(), change(&mut replica.acceptor));
        let Acceptor { promised, vote } = &replica.acceptor;
        replica.stored = None;
        if *promised != before.promised {
            (replica.is_candidate, replica.leads) = (false, false);
            // The jobs of a deposed leader must probe again.
            let own = self.jobs.iter_mut().zip(setup.leaders).filter(|it| *it.1 == node);
            own.filter_map(|it| it.0.as_mut()).for_each(|job| *job = Job::default());
        }
        // A pull carries no write IDs, so the replaced vote supplies them.
        if !replica.leads && (vote.ballot != before.vote.ballot || vote.pending.is_none()) {
            let pulled = before.vote.pending.unwrap_or(0) & replica.rows & !replica.memory.replied;
            match vote.ballot.term == before.vote.ballot.term {
                true => replica.memory.replied |= pulled,
                false => replica.memory.unanswered |= pulled != 0,
            }
        }
        result
    }

    /// Gets the promise of `node` for an attempt, and takes office with a majority.
    fn probe(&self, setup: Setup, attempt: usize, node: usize) -> Option<Self> {
        let (leader, promises) = (setup.leaders[attempt], self.jobs[attempt].as_ref()?.promises);
        (are_linked(leader, node) && promises >> node & 1 == 0 && !setup.is_majority(promises))
            .then_some(())?;
        let mut next = self.clone();
        let term = next.campaign(setup, leader)?;
        if let Err(later) = next.store(setup, node, |it| it.promise(term)) {
            _ = next.store(setup, leader, |it| it.promise(later));
            return Some(next);
        }
        let mut job = next.jobs[attempt].take()?;
        let needs_memory = attempt > 0 && !setup.has(Flaw::TrustsRestartedReplica);
        for node in [node, leader] {
            let replica = &next.replicas[node];
            job.promises |= 1 << node;
            job.acceptor.adopt(&replica.acceptor.vote);
            job.rows |= replica.rows;
            replica.report(&mut job.lookup);
            job.lookup.unanswered |= needs_memory && replica.has_restarted;
        }
        if setup.is_majority(job.promises) {
            next.replicas[leader].rows |= job.rows;
            if !next.replicas[leader].leads {
                next.store(setup, leader, |it| it.adopt(&job.acceptor.vote));
                next.replicas[leader].leads = true;
            }
            job = Job { promises: u8::MAX, lookup: job.lookup, ..Job::default() };
        }
        next.jobs[attempt] = Some(job);
        Some(next)
    }

    fn campaign(&mut self, setup: Setup, leader: usize) -> Option<Term> {
        if !self.replicas[leader].is_candidate {
            (self.terms < setup.max_terms).then_some(())?;
            self.terms += 1;
            let floor = self.terms.into();
            self.store(setup, leader, |it| it.promise(it.next_term(id(leader), floor))).unwrap();
            self.replicas[leader].is_candidate = true;
        }
        Some(self.replicas[leader].acceptor.promised)
    }

    /// Returns the attempt's new group and the group whose reply it gets, unless it is fenced.
    fn evaluate(
        &mut self,
        setup: Setup,
        attempt: usize,
        ledger: &mut Hashed<Ledger>,
    ) -> Option<(u8, u8)> {
        let (mut lookup, submission) = (self.jobs[attempt].take()?.lookup, submission(attempt));
        if ledger.value.is_fenced(&submission) && !setup.has(Flaw::IgnoresFence) {
            return None;
        }
        ledger.update(|it| it.fence(&submission));
        let leader = &self.replicas[setup.leaders[attempt]];
        leader.report(&mut lookup);
        let may_be_applied =
            lookup.replied != 0 || lookup.unanswered || lookup.pending & leader.rows != 0;
        let runs = !may_be_applied || setup.has(Flaw::IgnoresWriteId);
        Some(if runs { (1 << attempt, 1 << attempt) } else { (0, lookup.replied) })
    }

    /// Proposes the leader's pending vote again, or else the attempt.
    fn propose(&self, setup: Setup, attempt: usize) -> Option<Self> {
        let (leader, job) = (setup.leaders[attempt], self.jobs[attempt].as_ref()?);
        let own = self.proposals.iter().filter(|it| it.leader() == leader);
        let is_busy = own.filter_map(|it| it.call.as_ref()).any(|call| call.applied == 0);
        let is_ready = setup.is_majority(job.promises) && !is_busy;
        (is_ready && self.proposals.len() < setup.max_proposals).then_some(())?;
        let (mut next, Replica { acceptor, rows, .. }) = (self.clone(), &self.replicas[leader]);
        let mut ledger = acceptor.vote.state.clone();
        let repeated = acceptor.vote.pending.map(|group| (group, 0));
        let Some((group, reply)) = repeated.or_else(|| next.evaluate(setup, attempt, &mut ledger))
        else {
            return Some(next);
        };
        let vote = acceptor.next_proposal(|| (group, ledger));
        next.store(setup, leader, |it| it.accept(&vote)).unwrap();
        if setup.has(Flaw::AsksBeforeStoring) {
            next.replicas[leader].stored = Some(Box::new(acceptor.clone()));
        }
        let electorate = Electorate {
            owners: (0..setup.replicas).map(id).collect(),
            target: [].into_iter().collect(),
        };
        let others = Vec::from_iter(electorate.nodes().filter(|it| *it != id(leader)));
        let mut actions = VoteActions::new();
        let round =
            VoteRound::start((id(leader), electorate), &others, (NOW, TIMEOUT_MS), &mut actions);
        let call = Some(Call { round: Hashed::new(round), must_apply: false, applied: 0, reply });
        let at = next.proposals.partition_point(|it| it.vote.ballot < vote.ballot);
        let proposal = Proposal {
            vote,
            basis: *rows,
            is_decisive: false,
            notified: 0,
            has_effect: false,
            call,
        };
        next.proposals.insert(at, proposal);
        next.perform(setup, at, actions)
    }

    fn step(
        mut self,
        setup: Setup,
        at: usize,
        event: impl FnOnce(&mut VoteRound, &mut VoteActions),
    ) -> Option<Self> {
        let mut actions = VoteActions::new();
        self.proposals[at].call.as_mut()?.round.update(|round| event(round, &mut actions));
        self.perform(setup, at, actions)
    }

    fn perform(mut self, setup: Setup, at: usize, actions: VoteActions) -> Option<Self> {
        let (leader, mut call) = (self.proposals[at].leader(), self.proposals[at].call.take()?);
        for action in actions {
            let proposal = &mut self.proposals[at];
            match action {
                VoteAction::Ask(node, Standing::Committed) => proposal.notified |= 1 << node.0,
                VoteAction::Ask(_, standing) => {
                    proposal.is_decisive = standing == Standing::Decisive
                }
                VoteAction::Yield(term) => _ = self.store(setup, leader, |it| it.promise(term)),
                VoteAction::Commit => call.must_apply = true,
                VoteAction::Report(node, VoterAnswer::Applied) => call.applied |= 1 << node.0,
                VoteAction::Report(..) | VoteAction::GiveUp(_) => {}
            }
        }
        // A remembered reply waits only for the commit of its fence.
        let waits = self.proposals[at].group() != 0 && !setup.has(Flaw::AcknowledgesAtCommit);
        if call.applied != 0 && (!waits || setup.is_majority(call.applied)) {
            self.acknowledged |= std::mem::take(&mut call.reply);
        }
        self.proposals[at].call = (!call.round.value.is_done()).then_some(call);
        Some(self)
    }

    fn apply(&mut self, setup: Setup, at: usize, node: usize) {
        let (proposal, replica) = (&mut self.proposals[at], &mut self.replicas[node]);
        proposal.has_effect = true;
        replica.rows |= proposal.group();
        replica.memory.replied |= proposal.group();
        if proposal.basis & !replica.rows == 0 {
            let vote = proposal.vote.clone();
            self.store(setup, node, |it| it.applied(&vote));
        }
    }

    fn conclude(&self, setup: Setup, at: usize) -> Option<Self> {
        self.proposals[at].call.as_ref().filter(|call| call.must_apply)?;
        let (mut next, leader) = (self.clone(), self.proposals[at].leader());
        next.apply(setup, at, leader);
        let call = next.proposals[at].call.as_mut()?;
        (call.must_apply, call.applied) = (false, 1 << leader);
        next.step(setup, at, |round, out| round.applied(NOW, out))
    }

    fn serve(
        &mut self,
        setup: Setup,
        at: usize,
        node: usize,
        is_committed: bool,
    ) -> Result<VoterAnswer, Term> {
        let Proposal { vote, basis, is_decisive, .. } = self.proposals[at].clone();
        if !is_committed {
            self.store(setup, node, |it| it.promise(vote.ballot.term))?;
            self.replicas[node].rows |= basis;
            self.store(setup, node, |it| it.accept(&vote))?;
            if !is_decisive {
                return Ok(VoterAnswer::Voted);
            }
        }
        self.apply(setup, at, node);
        Ok(VoterAnswer::Applied)
    }

    /// The states in which the voter's answer arrives, and is lost.
    fn deliver(
        &self,
        setup: Setup,
        at: usize,
        node: usize,
        is_committed: bool,
    ) -> [Option<Self>; 2] {
        let mut next = self.clone();
        let served = next.serve(setup, at, node, is_committed);
        let answer = served.unwrap_or_else(|term| VoterAnswer::Refused(Refusal::LaterTerm(term)));
        let waiting = next.proposals[at].call.is_some().then(|| next.clone());
        let answered = waiting.and_then(|it| {
            it.step(setup, at, |round, out| round.answered(id(node), answer, NOW, out))
        });
        [answered, Some(next)]
    }

    fn restart(mut self, setup: Setup, node: usize) -> Self {
        let Replica { acceptor, stored, rows, .. } = std::mem::take(&mut self.replicas[node]);
        let acceptor = stored.map_or(acceptor, |it| *it);
        self.replicas[node] = Replica { acceptor, rows, has_restarted: true, ..Replica::default() };
        for (job, leader) in self.jobs.iter_mut().zip(setup.leaders) {
            job.take_if(|job| *leader == node && job.promises != 0);
        }
        self.proposals.iter_mut().filter(|it| it.leader() == node).for_each(|it| it.call = None);
        self
    }

    fn successors(&self, setup: Setup) -> Vec<Option<Self>> {
        let (nodes, mut next) = (0..setup.replicas, Vec::new());
        let fail = |fault| {
            (setup.fault == Some(fault) && !self.had_fault)
                .then(|| Self { had_fault: true, ..self.clone() })
        };
        next.extend(nodes.clone().map(|node| Some(fail(Fault::Restart)?.restart(setup, node))));
        for attempt in 0..self.jobs.len() {
            next.extend(nodes.clone().map(|node| self.probe(setup, attempt, node)));
            next.push(self.propose(setup, attempt));
        }
        for (at, proposal) in self.proposals.iter().enumerate() {
            let time_out = || {
                fail(Fault::Network)?
                    .step(setup, at, |round, out| round.advance(NOW.plus(TIMEOUT_MS), out))
            };
            let cut = |node| {
                fail(Fault::Network)?.step(setup, at, |round, out| {
                    round.answered(id(node), VoterAnswer::Lost, NOW, out)
                })
            };
            next.extend([self.conclude(setup, at), time_out()]);
            for node in nodes.clone().filter(|node| are_linked(proposal.leader(), *node)) {
                next.push(cut(node));
                next.extend(self.deliver(setup, at, node, false));
                if proposal.notified >> node & 1 == 1 {
                    next.extend(self.deliver(setup, at, node, true));
                }
            }
        }
        next
    }

    fn check(&self, setup: Setup) -> Result<(), Violation> {
        let mut effects = 0;
        for proposal in self.proposals.iter().filter(|it| it.has_effect) {
            if effects & !(proposal.basis | proposal.group()) != 0 {
                return Err(Violation::Lost);
            }
            effects |= proposal.group();
        }
        if effects.count_ones() > 1 {
            return Err(Violation::AppliedTwice);
        }
        let holders = self.replicas.iter().filter(|it| self.acknowledged & !it.rows == 0).count();
        (2 * holders > setup.replicas).then_some(()).ok_or(Violation::AcknowledgedWithoutMajority)
    }
}

/// Returns how many of the attempts are acknowledged in some history.
fn explore(setup: Setup) -> Result<usize, Violation> {
    let replicas = vec![Replica::default(); setup.replicas];
    let jobs = vec![Some(Job::default()); setup.leaders.len()];
    reachable(World { replicas, jobs, ..World::default() }, |world| world.successors(setup))
        .try_fold(0, |all, world| world.check(setup).map(|()| all | world.acknowledged))
        .map(|all| all.count_ones() as usize)
}

const RESTART: Setup = Setup {
    replicas: 3,
    leaders: &[0, 1],
    max_terms: 3,
    max_proposals: 3,
    fault: Some(Fault::Restart),
    flaw: None,
};
const NETWORK: Setup = Setup { max_terms: 2, fault: Some(Fault::Network), ..RESTART };
const SAME_LEADER: Setup = Setup { leaders: &[0, 0], ..NETWORK };
const FIVE: Setup = Setup { replicas: 5, leaders: &[0, 4], fault: None, ..NETWORK };

#[test]
fn a_retried_command_applies_once_and_is_never_lost() {
    for setup in [RESTART, NETWORK, SAME_LEADER, FIVE] {
        assert_eq!(explore(setup), Ok(setup.leaders.len()), "{setup:?}");
    }
}

#[test]
fn every_rule_is_needed() {
    for (setup, flaw, violation) in [
        (RESTART, Flaw::IgnoresFence, Violation::AppliedTwice),
        (NETWORK, Flaw::IgnoresWriteId, Violation::AppliedTwice),
        (RESTART, Flaw::TrustsRestartedReplica, Violation::AppliedTwice),
        (RESTART, Flaw::AsksBeforeStoring, Violation::Lost),
        (FIVE, Flaw::AcknowledgesAtCommit, Violation::AcknowledgedWithoutMajority),
    ] {
        assert_eq!(explore(Setup { flaw: Some(flaw), ..setup }), Err(violation), "{flaw:?}");
    }
}
