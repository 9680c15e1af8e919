//! Waits for merges: until a request's deadline, and on threads that start only for a waiting caller.

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::{Either, select};
use meridian_service::RequestError;
use meridian_types::{Millis, TableDef, TableId};
use tokio::sync::oneshot;

use super::Merger;
use super::cache::MergeCache;
use crate::env::{Aborted, Spawner};
use crate::net::operation_failed;

tokio::task_local! {
    /// Set by [`Merger::within`].
    static DEADLINE: Millis;
}

/// Tells a job whether its caller has stopped waiting.
pub(crate) type IsAbandoned<'a> = &'a (dyn Fn() -> bool + Sync);

impl Merger {
    /// Waits for work that merges a table's values, but not beyond a request's deadline. Merges that
    /// are running then finish, so that a retry finds their results. The others are not started.
    ///
    /// # Errors
    /// The deadline has passed. That is no fault of a merge, so the table's fallback does not apply.
    pub(crate) async fn within<T>(
        &self,
        table: &TableDef,
        deadline: Millis,
        work: impl Future<Output = T>,
    ) -> Result<T, RequestError> {
        // Most work is ready at once, and needs no timer.
        let passed = pin!(async { self.env.sleep(deadline).await });
        if let Either::Left((done, _)) = select(pin!(DEADLINE.scope(deadline, work)), passed).await
        {
            return Ok(done);
        }
        Err(match &table.options.merge {
            Some(merge) if self.is_loading(&merge.function) => still_loading(&merge.function),
            _ => RequestError::merge_timed_out(&table.name),
        })
    }

    /// Runs a job that is not throttled, unless its caller has gone before it starts.
    pub(super) async fn in_front<T: Send + 'static>(
        self: &Arc<Self>,
        job: impl FnOnce(&Self, IsAbandoned<'_>) -> T + Send + 'static,
    ) -> Result<T, Aborted> {
        if DEADLINE.try_with(|deadline| self.env.now() >= *deadline) == Ok(true) {
            // `within` is about to drop this future.
            std::future::pending::<()>().await;
        }
        let ((sender, receiver), this) = (oneshot::channel(), Arc::clone(self));
        self.block_in_front(move || {
            if !sender.is_closed() {
                let done = job(&this, &|| sender.is_closed());
                drop(sender.send(done));
            }
        });
        receiver.await.map_err(|_closed| Aborted)
    }

    /// Runs the check of a new version of a function. Checks have slots of their own.
    ///
    /// # Errors
    /// Other checks hold all slots until the deadline, or the node is stopping.
    pub(crate) async fn run_check<T: Send + 'static>(
        self: &Arc<Self>,
        function: &str,
        deadline: Millis,
        check: impl FnOnce(IsAbandoned<'_>) -> T + Send + 'static,
    ) -> Result<T, RequestError> {
        let slot = pin!(self.queue.check(function));
        let Either::Left((slot, _)) = select(slot, self.env.sleep(deadline)).await else {
            let why = "this node is still checking other merge functions; nothing was registered";
            return Err(operation_failed(why.to_owned(), false));
        };
        let checked = self.in_front(move |this, is_abandoned| {
            let _slot = slot;
            check(&|| is_abandoned() || this.env.is_stopping())
        });
        checked.await.ok().filter(|_| !self.env.is_stopping()).ok_or(RequestError::Stopping)
    }

    /// Waits for the turn of a function's next background fold. Other functions do not wait for it.
    pub(crate) async fn lock_folds(&self, function: &str) -> impl Send + use<> {
        self.queue.lock(MergeCache::key("", function.as_bytes(), &[])).await
    }

    /// Waits until no other writer folds a row.
    pub(crate) async fn lock_row(&self, table: TableId, row: &Bytes) -> impl Send + use<> {
        let key = MergeCache::key("", &table.0.to_be_bytes(), std::slice::from_ref(row));
        self.queue.lock(key).await
    }
}

pub(super) fn still_loading(function: &str) -> RequestError {
    operation_failed(format!("this node is still loading the merge function {function}"), false)
}
