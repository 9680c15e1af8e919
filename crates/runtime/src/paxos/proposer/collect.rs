//! Reads the votes of all acceptors, before a register is removed or converted.

use std::sync::Arc;

use futures::future::join_all;
use meridian_register::{
    KeyReply, KeyRequest, KeyState, RegisterReply, RegisterRequest, Request, Vote,
};
use meridian_types::{Epoch, Millis};

use super::Proposer;
use crate::paxos::key::SerialKey;

impl Proposer {
    /// Whether no acceptor has, or can still accept, a vote below this one. Removing this node's
    /// copy then uncovers no older vote. `None` if an acceptor did not answer.
    pub(crate) async fn is_lowest_vote(
        self: &Arc<Self>,
        key: &SerialKey,
        vote: Vote<KeyState>,
        deadline: Millis,
    ) -> Option<bool> {
        let ballot = vote.ballot;
        // Paxos allows duplicate messages. Whatever the answer, lower ballots are refused afterwards.
        let repeated = KeyRequest::Vote(Request::Accept(vote));
        if self.ask_all(key, &repeated, deadline).await?.contains(&KeyReply::NotReady) {
            return Some(false);
        }
        let seen = self.ask_all(key, &KeyRequest::Read { epoch: key.epoch }, deadline).await?;
        Some(seen.iter().all(|reply| match reply {
            KeyReply::Seen { vote, .. } => vote.as_ref().is_none_or(|it| it.ballot >= ballot),
            _ => false,
        }))
    }

    /// The state with the highest vote in a group, which may be another datacenter's. It need not
    /// be decided. `None` if an acceptor did not answer.
    pub(crate) async fn highest_vote(
        self: &Arc<Self>,
        key: &SerialKey,
        deadline: Millis,
    ) -> Option<KeyState> {
        let (mut epoch, mut votes) = (Epoch(0), Vec::new());
        loop {
            let asked = epoch;
            for reply in self.ask_all(key, &KeyRequest::Read { epoch }, deadline).await? {
                match reply {
                    KeyReply::Seen { vote, .. } => votes.extend(vote),
                    KeyReply::StaleEpoch { needs } => epoch = epoch.max(needs),
                    _ => {}
                }
            }
            if epoch == asked {
                let highest = votes.into_iter().max_by_key(|vote| vote.ballot);
                return Some(highest.map(|vote| vote.value).unwrap_or_default());
            }
        }
    }

    async fn ask_all(
        self: &Arc<Self>,
        key: &SerialKey,
        request: &KeyRequest,
        deadline: Millis,
    ) -> Option<Vec<KeyReply>> {
        let asked = key.acceptors.iter().map(|to| {
            let (row, among, request) = (key.row.clone(), key.acceptors.clone(), request.clone());
            let request = RegisterRequest::Key { row, scope: key.scope, among, request };
            self.acceptor.ask_acceptor(None, *to, request, deadline)
        });
        let replies = join_all(asked.collect::<Vec<_>>()).await.into_iter();
        let of_key = |(_, reply)| match reply {
            Some(RegisterReply::Key(reply)) => Some(reply),
            _ => None,
        };
        replies.map(of_key).collect()
    }
}
