//! The proposer's side of Paxos for one register: ballot after ballot, until one is through.
//!
//! ```text
//!            a quorum promised              a quorum voted
//! Preparing ──────────────────▶ Accepting ─────────────────▶ decided
//!     ▲                             │
//!     └───────── Pausing ◀──────────┘ outbid: seeded pause, then a higher ballot
//! ```
//!
//! What is proposed is up to the machines above ([`crate::key`], [`crate::chain`]): they are told
//! the last vote when a quorum has promised, and answer with `Rounds::propose`.

use std::collections::BTreeSet;

use meridian_base::random::SplitMix64;
use meridian_types::{Epoch, Millis, NodeId};

use crate::ballot::{Ballot, ProposerId};
use crate::group::Group;
use crate::mutation::{Rule, broken};
use crate::votes::{Reply, Request, Vote, Votes};

/// One run of an operation: who runs it, and how long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attempt {
    /// Whose ballots they are. Never used twice.
    pub proposer: ProposerId,
    /// Where ballots begin. With the wall clock in it, in milliseconds, the first ballot is above
    /// those of earlier operations, and saves the round trip in which it would be outbid. A wrong
    /// clock costs time, nothing else.
    pub first_counter: u64,
    /// When the caller is answered at the latest.
    pub deadline: Millis,
    /// How long an acceptor may be silent before it is asked again, in milliseconds: some round
    /// trips.
    pub resend_ms: u64,
    /// The first and the longest pause after a lost ballot, in milliseconds. The pause is drawn
    /// from zero up to a bound that doubles with each loss in a row; the first should be about a
    /// round trip.
    pub pause_ms: (u64, u64),
    /// Draws the pauses. Two proposers must not have the same.
    pub seed: u64,
}

/// What an answer led to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Progress<V> {
    /// Nothing to decide on yet.
    Pending,
    /// A quorum has promised: propose something that goes on from this vote.
    Promised(Option<Vote<V>>),
    /// A quorum has voted for this.
    Decided(V),
}

#[derive(Clone, Debug)]
enum Phase<V> {
    Idle,
    Preparing { ballot: Ballot, highest: Option<Vote<V>> },
    Accepting(Vote<V>),
    Pausing { until: Millis },
}

/// The ballots of one operation.
#[derive(Clone, Debug)]
pub(crate) struct Rounds<V> {
    epoch: Epoch,
    group: Group,
    attempt: Attempt,
    jitter: SplitMix64,
    /// The highest counter heard of.
    counter: u64,
    /// Ballots lost in a row.
    losses: u32,
    phase: Phase<V>,
    /// Who did what this phase asks for.
    granted: BTreeSet<NodeId>,
    /// Who refused it.
    refused: BTreeSet<NodeId>,
    /// Who will not answer, as far as is known.
    gone: BTreeSet<NodeId>,
    /// Acceptors whose answers count, but are not awaited when the others disagree.
    pub(crate) slow: BTreeSet<NodeId>,
    resend_at: Millis,
}

pub(crate) type Sends<V> = Vec<(NodeId, Request<V>)>;

impl<V: Clone + PartialEq> Rounds<V> {
    pub(crate) fn new(epoch: Epoch, group: Group, attempt: Attempt) -> Self {
        Self {
            epoch,
            group,
            attempt,
            jitter: SplitMix64::new(attempt.seed),
            counter: attempt.first_counter,
            losses: 0,
            phase: Phase::Idle,
            granted: BTreeSet::new(),
            refused: BTreeSet::new(),
            gone: BTreeSet::new(),
            slow: BTreeSet::new(),
            resend_at: Millis(0),
        }
    }

    pub(crate) fn epoch(&self) -> Epoch {
        self.epoch
    }

    pub(crate) fn group(&self) -> &Group {
        &self.group
    }

    pub(crate) fn deadline(&self) -> Millis {
        self.attempt.deadline
    }

    /// Begins a ballot above all that were heard of.
    pub(crate) fn begin(&mut self, now: Millis, out: &mut Sends<V>) {
        self.counter = self.counter.saturating_add(1);
        let (epoch, counter, proposer) = (self.epoch, self.counter, self.attempt.proposer);
        let ballot = Ballot { epoch, counter, proposer };
        self.enter(Phase::Preparing { ballot, highest: None }, now, out);
    }

    /// Asks the acceptors to vote for a value, in the ballot that a quorum has promised.
    pub(crate) fn propose(&mut self, value: V, now: Millis, out: &mut Sends<V>) {
        if let Phase::Preparing { ballot, .. } = self.phase {
            self.enter(Phase::Accepting(Vote { ballot, value }), now, out);
        }
    }

    /// Takes an acceptor's answer. Answers to earlier ballots do nothing.
    pub(crate) fn take(&mut self, from: NodeId, reply: Reply<V>, now: Millis) -> Progress<V> {
        if !self.group.contains(from) {
            return Progress::Pending;
        }
        self.gone.remove(&from);
        let current = self.ballot();
        match (reply, &mut self.phase) {
            (Reply::Promised { ballot, vote }, Phase::Preparing { ballot: asked, highest })
                if ballot == *asked =>
            {
                let is_higher = Votes::last_ballot(&vote) > Votes::last_ballot(highest);
                let replaces = if broken(Rule::HighestVote) {
                    highest.is_none() || (vote.is_some() && !is_higher)
                } else {
                    is_higher
                };
                if replaces {
                    *highest = vote;
                }
                self.granted.insert(from);
                if self.granted.len() < self.group.quorum() {
                    return Progress::Pending;
                }
                Progress::Promised(highest.clone())
            }
            (Reply::Accepted { ballot }, Phase::Accepting(vote)) if ballot == vote.ballot => {
                self.granted.insert(from);
                if self.granted.len() < self.group.quorum() {
                    return Progress::Pending;
                }
                Progress::Decided(vote.value.clone())
            }
            // Whoever has done its part does not take it back: it answers a repeated request.
            (Reply::Outbid { ballot, promised }, _)
                if Some(ballot) == current && !self.granted.contains(&from) =>
            {
                self.counter = self.counter.max(promised.counter);
                self.refused.insert(from);
                self.pause_if_lost(now);
                Progress::Pending
            }
            _ => Progress::Pending,
        }
    }

    /// An acceptor will not answer, or refuses whatever it is asked.
    pub(crate) fn is_gone(&mut self, node: NodeId, now: Millis) {
        if self.group.contains(node) {
            self.gone.insert(node);
            self.pause_if_lost(now);
        }
    }

    /// Whether so many are gone that no ballot can be won.
    pub(crate) fn is_hopeless(&self) -> bool {
        self.group.len() - self.gone.len() < self.group.quorum()
    }

    /// What the phase asks of those who did not answer.
    pub(crate) fn request(&self) -> Option<Request<V>> {
        match &self.phase {
            Phase::Preparing { ballot, .. } => Some(Request::Prepare { ballot: *ballot }),
            Phase::Accepting(vote) => Some(Request::Accept(vote.clone())),
            Phase::Idle | Phase::Pausing { .. } => None,
        }
    }

    /// Begins the next ballot after a pause, and asks those again who are silent.
    pub(crate) fn time_passed(&mut self, now: Millis, out: &mut Sends<V>) {
        match self.phase {
            Phase::Idle => {}
            Phase::Pausing { until } if now < until => {}
            Phase::Pausing { .. } => self.begin(now, out),
            _ if now < self.resend_at => {}
            // Those who are silent may stay so, and then the rest is no quorum.
            _ if !self.refused.is_empty() => self.pause(now),
            _ => self.send(now, out),
        }
    }

    pub(crate) fn next_wakeup(&self) -> Option<Millis> {
        match self.phase {
            Phase::Idle => None,
            Phase::Pausing { until } => Some(until),
            Phase::Preparing { .. } | Phase::Accepting(_) => Some(self.resend_at),
        }
    }

    fn ballot(&self) -> Option<Ballot> {
        self.request().map(|request| request.ballot())
    }

    fn enter(&mut self, phase: Phase<V>, now: Millis, out: &mut Sends<V>) {
        self.phase = phase;
        self.granted.clear();
        self.refused.clear();
        self.send(now, out);
    }

    fn send(&mut self, now: Millis, out: &mut Sends<V>) {
        self.resend_at = now.plus(self.attempt.resend_ms);
        let Some(request) = self.request() else { return };
        let silent = self.group.nodes().filter(|node| !self.granted.contains(node));
        out.extend(silent.map(|node| (node, request.clone())));
    }

    fn pause_if_lost(&mut self, now: Millis) {
        let against = self.group.nodes().filter(|node| {
            !self.granted.contains(node)
                && [&self.refused, &self.gone, &self.slow].iter().any(|it| it.contains(node))
        });
        let lost = self.group.len() - against.count() < self.group.quorum();
        // With nobody who refused, a higher ballot would change nothing.
        if lost && !self.refused.is_empty() {
            self.pause(now);
        }
    }

    fn pause(&mut self, now: Millis) {
        let (first, longest) = self.attempt.pause_ms;
        let bound = first.saturating_mul(1 << self.losses.min(20)).min(longest);
        self.losses += 1;
        self.phase = Phase::Pausing { until: now.plus(self.jitter.up_to(bound)) };
    }
}
