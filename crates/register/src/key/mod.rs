//! Registers of single keys: compare-and-set, and linearizable reads (`SERIAL`, `LOCAL_SERIAL`).
//!
//! CASPaxos (Rystsov, 2018): a register is one Paxos instance whose value may change. A proposer
//! learns the value that may be decided, applies a function to it, and asks for votes for the
//! result; what is decided in one ballot is what the next one goes on from. There is no log and no
//! leader.
//!
//! ```text
//! read ──a quorum agrees, nothing is in flight──▶ value                     1 round trip, no write
//!   └──otherwise──▶ Prepare ──▶ Accept(what was found) ──▶ value            + 2 round trips
//! write ──────────▶ Prepare ──▶ Accept(change(value)) ──▶ written            2 round trips
//!                        └────▶ Accept(what was found) ──▶ refused, value    2 round trips
//! ```
//!
//! **What is promised** is *strict* linearizability (Aguilera and Frølund, 2003), which is more
//! than linearizability: a write whose outcome is unknown took effect before its proposer ended, or
//! never will. So a read that does not show it settles the question. That is why whatever an answer
//! rests on is decided first, a refused condition's value included, and why a read without a ballot
//! answers only when no ballot has begun since the last vote. Reads and refusals that skip this let
//! a write appear after a read that did not show it (CASSANDRA-12126).
//!
//! **Epochs.** The acceptors are the key's replicas in a layout, so they change with it. See
//! [`HandOver`] for how nothing is lost on the way.
//!
//! `SERIAL` and `LOCAL_SERIAL` have different acceptors, so a key has one register for each. A
//! register orders the writes of its own level only.

mod acceptor;
mod first_ballot;
mod forced;
mod founding;
mod guest;
mod hand_over;
mod proposer;
mod provisional;
mod succession;
#[cfg(test)]
mod tests;

pub use acceptor::{KeyAcceptor, Seat};
pub use first_ballot::FirstBallot;
pub use founding::{
    Founder, Founding, FoundingAction, FoundingError, FoundingReply, FoundingRequest, Membership,
};
pub use guest::Guest;
pub use hand_over::{HandOver, HandOverError};
pub use proposer::{Change, KeyProposer, Next, Operation, Tried};
pub use succession::{Course, Succession};

use bytes::Bytes;
use meridian_types::{Epoch, NodeId, WriteId};

use crate::ballot::Ballot;
use crate::lineage::Lineage;
use crate::votes::{Reply, Request, Vote};

/// What acceptors vote for: a key's value, and the writes that it comes from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyState {
    /// The value; `None` where there is none.
    pub value: Option<Bytes>,
    /// The writes. Its length is the key's revision: 0 before the first write.
    pub lineage: Lineage,
}

impl KeyState {
    /// The state after one write more.
    #[must_use]
    pub fn written(&self, write: WriteId, value: Option<Bytes>) -> Self {
        Self { value, lineage: self.lineage.followed_by(write) }
    }
}

/// From a proposer to an acceptor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyRequest {
    /// Say what you remember. Nothing is promised.
    Read {
        /// The epoch that the operation was planned with.
        epoch: Epoch,
    },
    /// Take part in a ballot.
    Vote(Request<KeyState>),
}

impl KeyRequest {
    /// The epoch that the operation was planned with.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        match self {
            Self::Read { epoch } => *epoch,
            Self::Vote(request) => request.ballot().epoch,
        }
    }
}

/// From an acceptor to a proposer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyReply {
    /// What the acceptor remembers.
    Seen {
        /// Its last vote.
        vote: Option<Vote<KeyState>>,
        /// Whether no ballot has begun since.
        at_rest: bool,
    },
    /// About a ballot.
    Vote(Reply<KeyState>),
    /// The acceptor has left this epoch.
    StaleEpoch {
        /// The first epoch that the operation may be planned with.
        needs: Epoch,
    },
    /// The acceptor does not have everything of this epoch yet. Ask again in a while.
    NotReady,
}

/// What happened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyEvent {
    /// An acceptor answered a request of this very operation: answers to reads name no ballot, so
    /// whoever carries them tells them apart.
    Answered {
        /// Who.
        from: NodeId,
        /// What.
        reply: KeyReply,
    },
    /// A node will not answer: its link is down, or takes no message.
    NodeDown {
        /// Who.
        node: NodeId,
    },
    /// Time has passed: [`KeyProposer::next_wakeup`] is due. Too early does no harm.
    TimePassed,
}

/// What is to be done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyAction {
    /// Send this to an acceptor, which may be this node.
    Send {
        /// Whom.
        to: NodeId,
        /// What.
        request: KeyRequest,
    },
    /// The operation is over. Exactly once; events that come later do nothing.
    Finish(Result<Outcome, KeyError>),
}

/// What was decided.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The value at some moment between the operation's begin and its end.
    Read {
        /// The value.
        value: Option<Bytes>,
        /// How many writes it went through.
        revision: u64,
    },
    /// The write took effect, once.
    Written {
        /// The key's revision with it.
        revision: u64,
    },
    /// The condition does not hold. Nothing was changed, and nothing will be because of this write.
    Refused {
        /// The value that it does not hold for.
        current: Option<Bytes>,
        /// That value's revision.
        revision: u64,
    },
}

/// Why an operation has no outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// No quorum answered in time. Nothing was changed, and nothing will be because of this
    /// operation. It may be tried again as it is.
    #[error("too few of the key's replicas responded; nothing was changed")]
    Unavailable,
    /// The key's replicas are others by now. Nothing was changed, and nothing will be because of
    /// this operation. Plan it anew.
    #[error("the key's replicas require layout epoch {needs} or later; nothing was changed")]
    StaleEpoch {
        /// The first epoch that it may be planned with.
        needs: Epoch,
    },
    /// The write was proposed, and it is not known whether it was decided. It took effect by now,
    /// or it will when the next operation on the key completes it, or never.
    ///
    /// To know: try again with the same write id and `tried`, which applies it once whatever became
    /// of it. Or read: a read that begins after this error, and does not show the write, says that
    /// it will never take effect.
    #[error("the outcome of the write is unknown; retry it with the same write id")]
    Unknown {
        /// To be handed in with the next try.
        tried: Tried,
        /// The first epoch that the next try may be planned with, where this one's has ended.
        needs: Option<Epoch>,
    },
    /// The write was proposed earlier, and so many others have been decided since that nobody
    /// remembers whether it was among them. Read the value, and decide.
    #[error(
        "the outcome of the write is unknown because too many later writes have replaced its \
         history"
    )]
    Forgotten,
}

/// The ballot of a vote, for comparing.
fn ballot_of(vote: &Option<Vote<KeyState>>) -> Option<Ballot> {
    vote.as_ref().map(|vote| vote.ballot)
}
