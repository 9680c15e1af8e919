//! Multi-Paxos with one open proposal at a time. The rows take the place of the log, so a replica
//! keeps only its last vote.
//!
//! The caller must uphold one rule: before it passes a vote to an [`Acceptor`], the replica has
//! applied every group that the vote's leader had applied. Replacing a vote then loses nothing.

use meridian_topology::Replicas;
use meridian_types::{DcId, NodeId};
use smallvec::SmallVec;

/// One leader's period of office.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Term {
    /// Orders the terms.
    pub number: u64,
    /// The leader.
    pub leader: NodeId,
}

impl Default for Term {
    fn default() -> Self {
        Self { number: 0, leader: NodeId(0) }
    }
}

/// Identifies a proposal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ballot {
    /// The term.
    pub term: Term,
    /// Orders the proposals of a term.
    pub index: u64,
}

/// A proposal that a replica has voted for: groups `G` to apply, and the state `S` after them.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Vote<G, S> {
    /// The proposal's ballot.
    pub ballot: Ballot,
    /// The groups, until they are known to be committed and have been applied.
    pub pending: Option<G>,
    /// The state.
    pub state: S,
}

/// What one replica has promised and voted for. It must be stored before it is reported.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Acceptor<G, S> {
    /// The replica votes in no earlier term.
    pub promised: Term,
    /// The vote with the highest ballot.
    pub vote: Vote<G, S>,
}

impl<G: Clone, S: Clone> Acceptor<G, S> {
    /// A term for `leader` above every known one. Its number is at least `floor`.
    #[must_use]
    pub fn next_term(&self, leader: NodeId, floor: u64) -> Term {
        Term { number: self.promised.number.saturating_add(1).max(floor), leader }
    }

    /// Promises to vote in no term before `term`.
    ///
    /// # Errors
    /// Returns the later term that has been promised.
    pub fn promise(&mut self, term: Term) -> Result<(), Term> {
        self.promised = self.promised.max(term);
        if self.promised == term { Ok(()) } else { Err(self.promised) }
    }

    /// The next proposal of a leader that has adopted the votes of a majority in the promised term.
    /// A pending vote may be committed, so it is proposed again before `fresh` may be.
    #[must_use]
    pub fn next_proposal(&self, fresh: impl FnOnce() -> (G, S)) -> Vote<G, S> {
        let Vote { ballot, pending, state } = &self.vote;
        let (groups, state) = pending.clone().map_or_else(fresh, |groups| (groups, state.clone()));
        let ballot = Ballot { term: self.promised, index: ballot.index.saturating_add(1) };
        Vote { ballot, pending: Some(groups), state }
    }

    /// Votes for a proposal.
    ///
    /// # Errors
    /// Returns the promised term if the proposal is outdated.
    pub fn accept(&mut self, vote: &Vote<G, S>) -> Result<(), Term> {
        self.promise(vote.ballot.term)?;
        self.adopt(vote);
        if self.vote.ballot == vote.ballot { Ok(()) } else { Err(self.promised) }
    }

    /// Notes that a committed proposal has been applied.
    pub fn applied(&mut self, vote: &Vote<G, S>) {
        self.adopt(&Vote { ballot: vote.ballot, pending: None, state: vote.state.clone() });
    }

    /// Takes over another replica's vote if it is later. The copy counts towards no majority.
    pub fn adopt(&mut self, vote: &Vote<G, S>) {
        let progress = |vote: &Vote<G, S>| (vote.ballot, vote.pending.is_none());
        if progress(vote) > progress(&self.vote) {
            self.vote = vote.clone();
        }
        self.promised = self.promised.max(vote.ballot.term);
    }

    /// Takes over the duties of a replica whose rows this one has pulled.
    pub fn inherit(&mut self, other: &Self) {
        self.adopt(&other.vote);
        self.promised = self.promised.max(other.promised);
    }
}

/// The replicas of one datacenter that vote on a vnode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Electorate {
    pub(crate) owners: SmallVec<NodeId, 4>,
    /// The next owners, while the vnode moves.
    pub(crate) target: SmallVec<NodeId, 4>,
}

impl Electorate {
    /// The voters among `replicas`.
    #[must_use]
    pub fn of(replicas: Replicas<'_>, dc: DcId) -> Self {
        let target = replicas.targets().iter().find(|target| target.dc == dc);
        let target = target.map(|target| target.nodes.clone()).unwrap_or_default();
        Self { owners: replicas.in_dc(dc).into(), target }
    }

    /// Voters whose majority must also be one of `inner`, unless that is empty.
    #[must_use]
    pub fn nested(all: &[NodeId], inner: &[NodeId]) -> Self {
        Self { owners: all.into(), target: inner.into() }
    }

    /// The acceptors of a register, which may be in several datacenters.
    #[must_use]
    pub fn among(acceptors: &[NodeId]) -> Self {
        Self::nested(acceptors, &[])
    }

    /// Whether `node` is the only voter.
    #[must_use]
    pub fn is_only(replicas: Replicas<'_>, dc: DcId, node: NodeId) -> bool {
        match replicas.targets() {
            [] => replicas.in_dc(dc) == [node],
            _ => Self::of(replicas, dc).nodes().eq([node]),
        }
    }

    /// Each voter once.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> + '_ {
        let joining = self.target.iter().filter(|node| !self.owners.contains(node));
        self.owners.iter().chain(joining).copied()
    }

    /// Whether the chosen nodes are a majority of the owners and of the next owners.
    #[must_use]
    pub fn is_majority(&self, is_chosen: impl Fn(NodeId) -> bool) -> bool {
        let within =
            |nodes: &[NodeId]| 2 * nodes.iter().filter(|it| is_chosen(**it)).count() > nodes.len();
        within(&self.owners) && (self.target.is_empty() || within(&self.target))
    }
}
