//! Chains of decisions: layouts of a datacenter, and the catalog.
//!
//! A [`Decree`] is one version of the chain: a value, and the acceptors that decide the *next*
//! version. So the group changes with what it decides, and needs no other register to say who it
//! is.
//!
//! **Nothing forks.** By induction over versions, at most one decree is decided for each:
//!
//! 1. The first decree is the same for all, because the cluster was founded with it.
//! 2. If there is one decree of version `n`, there is one group that decides version `n + 1`, and
//!    an acceptor takes part in that decision only if it knows the decree of version `n` and is
//!    named there.
//! 3. Within that group it is Paxos: a decree is decided when a quorum voted for it in one ballot;
//!    a later ballot has the promises of a quorum, so it hears of one of those votes, and proposes
//!    the same decree.
//! 4. An acceptor forgets its votes on version `n + 1` only by learning that version's decision, or
//!    a later one's. Then it answers every ballot on it with what it learned, and never with a
//!    promise. So a forgotten vote is never missed.
//!
//! Versions are decided one after the other: nobody proposes `n + 2` before `n + 1` is known. That
//! is the price of naming the acceptors in the value (a state machine's reconfiguration with α = 1;
//! Lamport, Malkhi, Zhou, 2010), and layouts change rarely enough.
//!
//! A decided decree is final. Whoever knows one may tell it to anybody, by gossip or here, in any
//! order; an acceptor keeps the latest. Only a proposer that counted a quorum's votes makes one,
//! and a vote is never sent as a decree.
//!
//! ```text
//! Prepare ──▶ Accept(my decree) ──────────▶ decided, told to the old and the next group   2 round trips
//!    │   └──▶ Accept(another's) ──────────▶ Superseded: it was under way first
//!    ├── Superseded(latest) ──────────────▶ Superseded: the operator's base was old
//!    └── Behind ──▶ Learn(base), again
//! ```

mod acceptor;
mod proposer;
pub mod recovery;
#[cfg(test)]
mod tests;

pub use acceptor::{ChainAcceptor, ChainState, Learned};
pub use proposer::{ChainProposer, Proposal};

use bytes::Bytes;
use meridian_types::{Epoch, NodeId, WriteId};

use crate::group::Group;
use crate::key::Founding;
use crate::lineage::Lineage;
use crate::votes::{Reply, Request};

/// One version of a chain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decree {
    /// The proposals that were decided, this one last. Its length is the version: 1 for the first.
    pub lineage: Lineage,
    /// Who decides the next version.
    pub acceptors: Group,
    /// What was decided.
    pub value: Bytes,
}

impl Decree {
    /// Most acceptors of a chain: three of seven may fail, and a decision costs seven syncs.
    pub const MAX_ACCEPTORS: usize = 7;

    /// The first version. Every node of the cluster must be founded with the same.
    #[must_use]
    pub fn first(id: WriteId, acceptors: Group, value: Bytes) -> Self {
        Self { lineage: Lineage::default().followed_by(id), acceptors, value }
    }

    /// The first version where nodes agreed on it while they ran: it says who decides the second, and
    /// nothing else. Whoever knows the founding makes the same of it.
    #[must_use]
    pub fn founded(founding: &Founding) -> Self {
        // Named by the lives: so two foundings are seen to contradict each other.
        let lives = founding.acceptors.members().map(|(_, life)| life.0);
        let name = lives.fold(0_u64, |name, life| name.rotate_left(7) ^ life);
        let mut id = [0; 16];
        id[8..].copy_from_slice(&name.to_be_bytes());
        Self::first(WriteId::from_bytes(id), founding.acceptors.clone(), Bytes::new())
    }

    /// Which version it is.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.lineage.length()
    }

    /// The decree of the next version if this proposal is decided.
    #[must_use]
    pub fn followed_by(&self, proposal: &Proposal) -> Self {
        let Proposal { id, acceptors, value } = proposal.clone();
        Self { lineage: self.lineage.followed_by(id), acceptors, value }
    }

    /// The epoch of the ballots that decide the next version.
    pub(crate) fn next_epoch(&self) -> Epoch {
        Epoch(self.version().saturating_add(1))
    }
}

/// From a proposer, or from anybody who knows a decree, to a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChainRequest {
    /// Take part in a ballot on the version that is its epoch.
    Vote(Request<Decree>),
    /// This is decided.
    Learn(Decree),
    /// Say which decree is the latest, if it is above this version.
    Tell {
        /// The latest that the asker knows; 0 for none.
        above: u64,
    },
}

/// From an acceptor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChainReply {
    /// About a ballot.
    Vote(Reply<Decree>),
    /// The version is decided, or told: this is the latest decree that the acceptor knows.
    Superseded(Decree),
    /// The acceptor knows no later version than this, 0 for none, and cannot say whether it takes
    /// part.
    Knows {
        /// The version.
        version: u64,
    },
    /// The decree before does not name the acceptor with what it remembers.
    NotNamed,
    /// What the acceptor was told to learn contradicts what it knows; see
    /// [`Learned::Contradiction`].
    Contradicted,
}

/// What happened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChainEvent {
    /// An acceptor answered.
    Answered {
        /// Who.
        from: NodeId,
        /// What.
        reply: ChainReply,
    },
    /// A node will not answer: its link is down, or takes no message.
    NodeDown {
        /// Who.
        node: NodeId,
    },
    /// Time has passed: [`ChainProposer::next_wakeup`] is due. Too early does no harm.
    TimePassed,
}

/// What is to be done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChainAction {
    /// Send this to a node, which may be this one.
    Send {
        /// Whom.
        to: NodeId,
        /// What.
        request: ChainRequest,
    },
    /// The operation is over. Exactly once; events that come later do nothing.
    Finish(Result<Decided, ChainError>),
}

/// The proposal was decided.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decided {
    /// The version that it became.
    pub version: u64,
    /// The latest decree that is known: the proposal's own, or one that came after it.
    pub latest: Decree,
}

/// Why a proposal was not decided, as far as is known.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChainError {
    /// Another decree has the version. Nothing was changed, and nothing will be because of this
    /// proposal. Look at the latest, and propose again on top of it if that still makes sense.
    #[error("version {} has already been decided; nothing was changed", latest.version())]
    Superseded {
        /// The latest decree that is known.
        latest: Decree,
    },
    /// No quorum of the acceptors answered in time. Nothing was changed, and nothing will be
    /// because of this proposal.
    #[error("too few Paxos acceptors responded; nothing was changed")]
    Unavailable,
    /// The proposal was under vote, and it is not known whether it was decided, or will be when
    /// somebody completes the ballot. Propose it again, with the same id and on top of the same
    /// decree: the answer then says what became of it.
    #[error("the outcome of the proposal is unknown; retry it with the same id")]
    Unknown,
    /// Some nodes know another decree of a version that this proposal builds on; see
    /// [`Learned::Contradiction`]. What became of the proposal is not known. An operator must look
    /// at it before anything else is proposed.
    #[error(
        "nodes hold different decrees for one version: they were bootstrapped separately or \
         restored from old data"
    )]
    Contradiction,
    /// More acceptors for the next version than [`Decree::MAX_ACCEPTORS`]. Nothing was changed.
    #[error("a chain has at most {} acceptors; nothing was changed", Decree::MAX_ACCEPTORS)]
    TooManyAcceptors,
}
