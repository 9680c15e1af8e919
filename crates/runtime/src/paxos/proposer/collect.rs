//! Checks with the other acceptors that this node may remove a register.

use std::sync::Arc;

use futures::future::join_all;
use meridian_register::{
    KeyReply, KeyRequest, KeyState, RegisterReply, RegisterRequest, Request, Vote,
};
use meridian_types::Millis;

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
