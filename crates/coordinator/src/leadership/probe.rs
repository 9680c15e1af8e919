//! Collects the vnode clocks of as many replicas as a read would ask.

use meridian_types::{ConsistencyLevel, Epoch, NodeId};

use super::{ProbeReply, Term};
use crate::failure::{Failure, Refusals};
use crate::message::{ReadKind, Refusal};
use crate::plan::ReadPlan;
use crate::read_set::{Asks, ReadSet, ReaderState};
use crate::tally::Verdict;

/// One round of [`super::Probe`]s.
#[derive(Clone, Debug)]
pub struct ProbeRound {
    level: ConsistencyLevel,
    replicas: ReadSet,
    /// Requests that the caller has not taken yet. Their kind is ignored.
    asks: Asks,
    replies: Vec<(NodeId, ProbeReply)>,
    refusals: Refusals,
    later_term: Option<Term>,
    /// Replicas whose answers are awaited even if the others are enough for the level.
    wanted: Vec<NodeId>,
}

impl ProbeRound {
    /// Starts a round with the plan's contacts and the spares that `also` selects.
    #[must_use]
    pub fn start(plan: &ReadPlan, also: impl Fn(NodeId) -> bool) -> Self {
        let mut asks = Asks::new();
        let mut replicas = ReadSet::start(plan, &mut asks);
        for replica in &mut replicas.readers {
            if replica.state == ReaderState::Spare && also(replica.node) {
                replica.state = ReaderState::Asked(ReadKind::Data);
                asks.push((replica.node, ReadKind::Data));
            }
        }
        let (replies, refusals) = (Vec::new(), Refusals::default());
        Self {
            level: plan.level,
            replicas,
            asks,
            replies,
            refusals,
            later_term: None,
            wanted: Vec::new(),
        }
    }

    /// Keeps the round pending until these replicas answer, if they were asked.
    pub fn wait_for(&mut self, nodes: Vec<NodeId>) {
        self.wanted = nodes;
    }

    /// Takes a request to send now: the replica, and the epoch that the request carries.
    pub fn next_request(&mut self) -> Option<(NodeId, Epoch)> {
        let (node, _) = self.asks.pop()?;
        Some((node, self.replicas.epoch_for(node)))
    }

    /// Records a replica's answer.
    pub fn answered(&mut self, from: NodeId, reply: ProbeReply) {
        if self.replicas.asked_for(from).is_some_and(|kind| self.replicas.answered(from, kind)) {
            self.replies.push((from, reply));
        }
    }

    /// Records that a replica refused or, with `None`, did not answer. A spare replaces it.
    pub fn failed(&mut self, from: NodeId, refusal: Option<Refusal>) {
        if !self.replicas.failed(from) {
            return;
        }
        if let Some(refusal) = refusal {
            if let Refusal::LaterTerm(term) = refusal {
                self.later_term = self.later_term.max(Some(term));
            }
            self.refusals.note(from, refusal);
        }
        self.replicas.top_up(&mut self.asks);
    }

    /// Asks one spare in addition to the replicas that have not answered.
    pub fn hedge(&mut self) {
        self.replicas.hedge(&mut self.asks);
    }

    /// The replicas that were asked and have not answered.
    pub fn awaited(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.replicas.awaited()
    }

    /// Whether more answers are needed and can still arrive.
    #[must_use]
    pub fn is_pending(&self) -> bool {
        match self.replicas.tally.verdict() {
            _ if self.later_term.is_some() => false,
            Verdict::Pending => true,
            Verdict::Met => self.wanted.iter().any(|it| self.replicas.asked_for(*it).is_some()),
            Verdict::Unreachable => false,
        }
    }

    /// The term for which a replica refused the probe's.
    #[must_use]
    pub const fn later_term(&self) -> Option<Term> {
        self.later_term
    }

    /// The answers, by replica.
    ///
    /// # Errors
    /// Too few replicas answered for the level.
    pub fn finish(mut self) -> Result<Vec<(NodeId, ProbeReply)>, Box<Failure>> {
        if self.replicas.tally.verdict() == Verdict::Met {
            return Ok(self.replies);
        }
        let (level, cause) = (self.level, self.refusals.take_cause());
        Err(Box::new(Failure { level, write: false, cause, tally: self.replicas.tally }))
    }
}
