//! Waits until a write is as durable as the sync policy requires.

use std::sync::Arc;

use meridian_coordinator::message::Refusal;
use meridian_service::{Effect, RequestError};
use meridian_store::Commit;
use tokio::sync::oneshot;

use super::Replica;

impl Replica {
    /// Calls `then` once a commit is as durable as the sync policy requires.
    ///
    /// The store holds only a weak reference to `owner`, so a pending commit does not keep a dropped
    /// node alive. If `owner` is gone by then, nothing is called.
    pub(crate) fn when_committed<T: Send + Sync + 'static>(
        &self,
        commit: &Commit,
        owner: &Arc<T>,
        then: impl FnOnce(&Arc<T>, Result<(), Refusal>) + Send + 'static,
    ) {
        let owner = Arc::downgrade(owner);
        let committed = move |result: Result<(), meridian_lsm::Error>| {
            if let Some(owner) = owner.upgrade() {
                then(&owner, result.map_err(|error| Refusal::Storage(error.to_string())));
            }
        };
        self.store.on_settled(commit, Box::new(committed));
        self.wal_flusher.request();
    }

    /// Returns the task that writes the WAL buffer for waiting commits.
    pub(crate) fn flush_wal(&self) -> impl Future<Output = ()> + Send + use<> {
        Arc::clone(&self.wal_flusher).run(self.store.clone(), Arc::clone(self.env.host()))
    }

    /// Returns the task that bounds [`Self::settles_with_next_write`].
    pub(crate) fn watch_wal(&self) -> impl Future<Output = ()> + Send + use<> {
        Arc::clone(&self.wal_flusher).watch(Arc::clone(self.env.host()))
    }

    /// Waits briefly for the WAL write that concurrent requests share. It needs no timer or callback.
    pub(crate) async fn settles_with_next_write(&self, commit: &Commit) -> bool {
        if !self.store.is_settled(commit) {
            self.wal_flusher.next_write(*commit).await;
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
        self.when_committed(commit, self, move |_, settled| drop(sender.send(settled)));
        receiver
            .await
            .unwrap_or_else(|_closed| Err(Refusal::Storage("the node stopped".to_owned())))
    }
}
