//! This replica as a learner: it finds out within its datacenter that a ballot is decided.
//!
//! The proposer names the acceptors that have voted in its own datacenter. This node repeats the
//! Accept to those in this one, which Paxos allows. If both are a majority, the write is decided, and
//! this replica stores it one WAN round trip before the commit could ask it to.

use std::sync::Arc;

use futures::stream::{FuturesUnordered, StreamExt};
use meridian_coordinator::leadership::GroupWrite;
use meridian_coordinator::message::WriteDelta;
use meridian_register::{
    EarlyCommit, KeyRequest, KeyState, RegisterReply, RegisterRequest, Request,
};
use meridian_types::{NodeId, RowKey};
use meridian_wire::replica::PeerBody;
use tokio::sync::Semaphore;

use super::{Acceptor, overloaded};
use crate::env::Spawner;
use crate::net::Caller;
use crate::paxos::DecidedWrite;

/// Bounds the early commits that wait for votes.
pub(crate) struct EarlyCommitRoom(Arc<Semaphore>);

impl Default for EarlyCommitRoom {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(4_096)))
    }
}

/// How long an early commit waits for votes. The ordinary commit has arrived by then.
const VOTES_MS: u64 = 1_000;

impl Acceptor {
    /// Passes a ballot's deltas to `write` once they are known to be decided. `write` answers the caller.
    pub(crate) fn commit_early(
        self: &Arc<Self>,
        caller: Caller,
        mut commit: EarlyCommit,
        write: impl FnOnce(GroupWrite) + Send + 'static,
    ) {
        let Ok(permit) = Arc::clone(&self.early_commits.0).try_acquire_owned() else {
            return self.rpc.send_back(caller, PeerBody::RegisterReply(overloaded()));
        };
        self.spawn(move |this| async move {
            let decided = this.learn(caller, &mut commit).await;
            drop(permit);
            match decided.and_then(|state| replica_write(&state, commit, caller.node)) {
                Some(group) => write(group),
                None => {
                    let why = "the ballot is not known to be decided".to_owned();
                    this.rpc.send_back(caller, PeerBody::RegisterReply(RegisterReply::Failed(why)));
                }
            }
        });
    }

    /// The ballot's value, if the votes in this datacenter complete a majority.
    async fn learn(self: &Arc<Self>, caller: Caller, commit: &mut EarlyCommit) -> Option<KeyState> {
        let deadline = self.env.now().plus(VOTES_MS);
        let ask = |to: NodeId, request: KeyRequest| {
            let (row, scope, among) = (commit.row.clone(), commit.scope, commit.among.clone());
            let request = RegisterRequest::Key { row, scope, among, request };
            self.ask_acceptor(caller.trace, to, request, deadline)
        };
        // The Accept was sent earlier on the same link, so the value need not cross the WAN again.
        let own = ask(self.env.id(), KeyRequest::Read { epoch: commit.ballot.epoch }).await.1?;
        let RegisterReply::Key(own) = own else { return None };
        let vote = commit.vote_in(own)?;
        let mut asked = FuturesUnordered::new();
        for &node in commit.among.iter().filter(|node| self.cluster.is_near(**node)) {
            asked.push(ask(node, KeyRequest::Vote(Request::Accept(vote.clone()))));
        }
        while !commit.is_decided() {
            if let (from, Some(RegisterReply::Key(reply))) = asked.next().await? {
                commit.count(from, &reply);
            }
        }
        Some(vote.value)
    }
}

/// The message with which the proposer would commit a decided value.
fn replica_write(state: &KeyState, commit: EarlyCommit, proposer: NodeId) -> Option<GroupWrite> {
    let mut earlier = DecidedWrite::in_state(state)?.deltas;
    let (key, delta) = earlier.pop()?;
    let last = WriteDelta {
        row: RowKey { key, ..commit.row },
        delta,
        write_id: None,
        forward_to: Vec::new(),
        reply_to: proposer,
        hinted: false,
        epoch: commit.layout,
    };
    Some(GroupWrite { last, earlier })
}
