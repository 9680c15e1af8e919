//! Waits until a write is as durable as the sync policy requires.

use std::sync::Arc;

use meridian_coordinator::message::Refusal;
use meridian_service::{Effect, RequestError};
use meridian_store::Commit;
use tokio::sync::oneshot;

use super::Replica;
use crate::net::Call;

/// Commits without a call move on to the next shard after this many seqnos.
const GROUP_SEQNOS: u64 = 1_024;

impl Replica {
    /// Calls `then` once a commit is as durable as the sync policy requires, in the round of `call`.
    ///
    /// The shard holds only a weak reference to `owner`, so a pending commit does not keep a dropped
    /// node alive. If `owner` is gone by then, nothing is called.
    pub(crate) fn when_committed<T: Send + Sync + 'static>(
        &self,
        (call, commit): (Call, &Commit),
        owner: &Arc<T>,
        then: impl FnOnce(&Arc<T>, Result<(), Refusal>) + Send + 'static,
    ) {
        let owner = Arc::downgrade(owner);
        let committed = move |result: Result<(), meridian_lsm::Error>| {
            if let Some(owner) = owner.upgrade() {
                then(&owner, result.map_err(|error| Refusal::Storage(error.to_string())));
            }
        };
        self.rounds.of(call).when_settled(*commit, Box::new(committed));
    }

    /// Waits briefly for the WAL write that concurrent requests share. It needs no timer or callback.
    pub(crate) async fn settles_with_next_write(&self, commit: &Commit) -> bool {
        if !self.store.is_settled(commit) {
            self.rounds.of(commit.seqno() / GROUP_SEQNOS).next_write().await;
        }
        self.store.is_settled(commit)
    }

    /// As [`Self::committed`], for the writes that a command has read.
    pub(crate) async fn read_committed(
        self: &Arc<Self>,
        commit: &Commit,
    ) -> Result<(), RequestError> {
        self.committed(commit).await.map_err(|refusal| RequestError::Storage {
            why: refusal.to_string(),
            effect: Effect::NotApplied,
        })
    }

    /// Waits until a commit is as durable as the sync policy says.
    pub(crate) async fn committed(self: &Arc<Self>, commit: &Commit) -> Result<(), Refusal> {
        if self.store.is_settled(commit) {
            return Ok(());
        }
        let (sender, receiver) = oneshot::channel();
        // The caller may have stopped waiting.
        self.when_committed((commit.seqno() / GROUP_SEQNOS, commit), self, move |_, settled| {
            drop(sender.send(settled))
        });
        receiver
            .await
            .unwrap_or_else(|_closed| Err(Refusal::Storage("the node stopped".to_owned())))
    }
}
