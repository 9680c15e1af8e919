//! Orders the transactions of one datacenter on a vnode (`docs/internals/transactions.md`).
//!
//! A leading replica catches up with a read quorum ([`ProbeRound`]), evaluates, and proposes the
//! deltas. No replica applies them before a majority of [`Acceptor`]s has voted for them.

mod acceptor;
mod ledger;
mod message;
#[cfg(test)]
mod model;
mod probe;
mod round;
#[cfg(test)]
mod tests;

pub use acceptor::{Acceptor, Ballot, Electorate, Term, Vote};
pub use ledger::{DotRange, Ledger, Retry, SlotHold, Submission};
pub use message::{
    Earlier, ForwardedTransaction, GroupWrite, Groups, PendingGroup, Probe, ProbeReply, Promise,
    Proposal, Standing, VnodeAcceptor, VnodeVote,
};
pub use probe::ProbeRound;
pub use round::{VoteAction, VoteActions, VoteRound, VoterAnswer};
