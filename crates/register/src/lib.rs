//! A leaderless Paxos register: what Meridian decides, rather than joins.
//!
//! Rows, clocks and gossip are joins: whatever order things arrive in, all end with the same. Three
//! things are not like that, and are decided here, among a few nodes, without a leader and off the
//! data path:
//!
//! | what | machine | acceptors |
//! |---|---|---|
//! | the next layout of a datacenter | [`ChainProposer`] | 3 to 7 of its nodes, named by the layout before |
//! | the catalog | [`ChainProposer`] | nodes of all datacenters, named by the catalog before |
//! | `SERIAL`, `LOCAL_SERIAL` | [`KeyProposer`] | the key's replicas, by the layout |
//!
//! Both are Paxos with an *epoch* in the ballot that says who votes ([`ballot`]), on common ground:
//! what an acceptor remembers and answers ([`votes`]), and how a proposer gets a ballot through
//! ([`rounds`]).
//!
//! Every machine is `step(event, now, &mut actions)` and `next_wakeup()`: whoever runs it sends
//! what it asks for, and calls `step` with its `TimePassed` once that time has come. An acceptor's
//! actions are done in their order, and what is to be persisted is durable before the answer
//! leaves.
//!
//! Knows: nodes, ballots, quorums, values as opaque bytes.
//! Must not know: what a value means, where votes are stored, how messages travel, who is alive.
#![deny(missing_docs)]

pub mod ballot;
pub mod chain;
pub mod codec;
mod durable;
pub mod group;
pub mod key;
pub mod lineage;
pub mod message;
#[cfg(test)]
mod model;
mod mutation;
pub mod rounds;
pub mod stored;
pub mod votes;

pub use ballot::{Ballot, ProposerId};
pub use chain::{
    ChainAcceptor, ChainAction, ChainError, ChainEvent, ChainProposer, ChainReply, ChainRequest,
    ChainState, Decided, Decree, Learned, Proposal,
};
pub use codec::Encoded;
pub use durable::AcceptorAction;
pub use group::{Group, GroupError};
pub use key::{
    Change, Course, FirstBallot, Founder, Founding, FoundingAction, FoundingError, FoundingReply,
    FoundingRequest, Guest, HandOver, HandOverError, KeyAcceptor, KeyAction, KeyError, KeyEvent,
    KeyProposer, KeyReply, KeyRequest, KeyState, Membership, Next, Operation, Outcome, Seat,
    Succession, Tried,
};
pub use lineage::Lineage;
pub use message::{EarlyCommit, KeptRegister, RegisterReply, RegisterRequest, Scope};
pub use rounds::Attempt;
pub use stored::{
    answer_above_floor, answer_for_chain, answer_for_key, answer_for_vnode, answer_to_successor,
    join_votes, promise_early,
};
pub use votes::{Reply, Request, Vote, Votes};
