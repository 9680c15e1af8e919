//! What nodes say to each other about registers.

use std::collections::BTreeSet;

use bytes::Bytes;
use meridian_types::{Epoch, Incarnation, KeyspaceId, NodeId, RowKey, TableId, VnodeId};

use crate::ballot::Ballot;
use crate::chain::{ChainReply, ChainRequest};
use crate::group::Group;
use crate::key::{
    Founding, FoundingReply, FoundingRequest, KeyReply, KeyRequest, KeyState, Membership,
};
use crate::mutation::{Rule, broken};
use crate::votes::{Reply, Request, Vote};

/// The register of a key: whose replicas decide.
///
/// Do not renumber: the numbers are stored and sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Scope {
    /// Those of one datacenter, `LOCAL_SERIAL`. Each datacenter has a register of its own.
    Datacenter = 1,
    /// All, `SERIAL`.
    Cluster = 2,
}

impl Scope {
    /// The scope with this number.
    #[must_use]
    pub fn from_number(number: u64) -> Option<Self> {
        [Self::Datacenter, Self::Cluster].into_iter().find(|scope| *scope as u64 == number)
    }
}

/// Asks an acceptor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RegisterRequest {
    /// About a key.
    Key {
        /// The key.
        row: RowKey,
        /// Which of its registers.
        scope: Scope,
        /// Its acceptors, as the asker knows them.
        among: Vec<NodeId>,
        /// What.
        request: KeyRequest,
    },
    /// A request of a vnode's [first ballot](crate::FirstBallot). A Prepare also asks the replica to
    /// agree to the group, and an Accept says that all have.
    FirstBallot {
        /// The key.
        row: RowKey,
        /// Which of its registers.
        scope: Scope,
        /// The group that the ballot founds.
        founding: Founding,
        /// The request.
        request: Request<KeyState>,
    },
    /// Store a ballot's write if the votes in your datacenter decide it. The answer is that of a
    /// replica write, or [`RegisterReply::Failed`].
    EarlyCommit(Box<EarlyCommit>),
    /// About the registers of a vnode.
    Vnode {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The vnode.
        vnode: VnodeId,
        /// Which of the registers that each key has.
        scope: Scope,
        /// What.
        request: FoundingRequest,
    },
    /// Take your seat among these, who follow by a decision; it is answered when that is done, or cannot be.
    Succeed {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The vnode.
        vnode: VnodeId,
        /// Which of the registers that each key has.
        scope: Scope,
        /// Those before; `None` where some of those that follow serve already.
        from: Option<Founding>,
        /// Those that follow.
        to: Founding,
    },
    /// Leave your epoch for these, who follow by a decision, and say what you remember.
    Pull {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The vnode.
        vnode: VnodeId,
        /// Which of the registers that each key has.
        scope: Scope,
        /// Those before, whom the asked leaves; `None`: it need not.
        from: Option<Founding>,
        /// Those that follow.
        to: Founding,
        /// Of the registers behind this one.
        after: Option<(TableId, Bytes)>,
    },
    /// Say of some vnodes who decides their registers, in both scopes.
    Foundings {
        /// The keyspace.
        keyspace: KeyspaceId,
        /// The vnodes.
        vnodes: Vec<VnodeId>,
    },
    /// About the beginning of a chain.
    Beginning {
        /// The chain's name.
        chain: String,
        /// What.
        request: FoundingRequest,
    },
    /// About a chain.
    Chain {
        /// The chain's name.
        chain: String,
        /// What.
        request: ChainRequest,
    },
}

/// A ballot that has some of its votes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EarlyCommit {
    /// The key.
    pub row: RowKey,
    /// Which of its registers.
    pub scope: Scope,
    /// Its acceptors.
    pub among: Vec<NodeId>,
    /// The ballot.
    pub ballot: Ballot,
    /// The acceptors that are known to have voted in it.
    pub voters: BTreeSet<NodeId>,
    /// The layout epoch with which the proposer would send the write to this replica.
    pub layout: Epoch,
}

impl EarlyCommit {
    /// The ballot's vote, if the receiver's own acceptor shows it in answer to a read.
    #[must_use]
    pub fn vote_in(&self, own: KeyReply) -> Option<Vote<KeyState>> {
        let KeyReply::Seen { vote, .. } = own else { return None };
        vote.filter(|vote| self.is_about(vote.ballot))
    }

    /// Adds an acceptor to the voters if it has voted in the ballot.
    pub fn count(&mut self, from: NodeId, reply: &KeyReply) {
        if matches!(reply, KeyReply::Vote(Reply::Accepted { ballot }) if self.is_about(*ballot)) {
            self.voters.insert(from);
        }
    }

    fn is_about(&self, ballot: Ballot) -> bool {
        ballot == self.ballot || broken(Rule::CommitCountsOneBallot)
    }

    /// Whether the voters so far are a majority.
    #[must_use]
    pub fn is_decided(&self) -> bool {
        self.is_decided_with(&BTreeSet::new())
    }

    /// Whether the ballot is decided if these acceptors have voted in it too.
    #[must_use]
    pub fn is_decided_with(&self, others: &BTreeSet<NodeId>) -> bool {
        Group::new(self.among.iter().map(|node| (*node, Incarnation(0)))).is_ok_and(|group| {
            let votes = self.voters.union(others).filter(|node| group.contains(**node)).count();
            votes + usize::from(broken(Rule::CommitNeedsMajority)) >= group.quorum()
        })
    }
}

/// What an acceptor remembers of one of a vnode's registers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeptRegister {
    /// The key's table.
    pub table: TableId,
    /// The key.
    pub key: Bytes,
    /// The bytes of its [`crate::Votes`].
    pub votes: Bytes,
}

/// An acceptor answers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RegisterReply {
    /// About a key.
    Key(KeyReply),
    /// About the registers of a vnode, or the beginning of a chain.
    Founding(FoundingReply),
    /// Who decides the registers of the vnodes that were asked about, by scope. Those of the others have not begun, as far
    /// as the asked node knows.
    Foundings(Vec<(VnodeId, Scope, Founding)>),
    /// About a chain.
    Chain(ChainReply),
    /// What it remembers of a vnode's registers, in the order of tables and keys.
    Pulled {
        /// How it stood before it looked.
        membership: Membership,
        /// None: there are no more.
        registers: Vec<KeptRegister>,
    },
    /// The node could not do its part, and says why. It has promised nothing, or does not know.
    Failed(String),
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ProposerId;

    #[test]
    fn an_early_commit_needs_a_majority_of_distinct_acceptors() {
        let nodes = |ids: &[u32]| BTreeSet::from_iter(ids.iter().copied().map(NodeId));
        let proposer = ProposerId { node: NodeId(1), incarnation: Incarnation(1), call: 0 };
        let (keyspace, table, vnode) = (KeyspaceId(1), TableId(1), VnodeId(1));
        let commit = EarlyCommit {
            row: RowKey { keyspace, table, vnode, key: Bytes::new() },
            scope: Scope::Cluster,
            among: (1..=6).map(NodeId).collect(),
            ballot: Ballot { epoch: Epoch(1), counter: 1, proposer },
            voters: nodes(&[1, 2]),
            layout: Epoch(1),
        };
        for short in [&[][..], &[4], &[2, 4], &[4, 7]] {
            assert!(!commit.is_decided_with(&nodes(short)), "{short:?}");
        }
        assert!(commit.is_decided_with(&nodes(&[4, 5])));
    }
}
