//! The datacenter in which calls start, and the way back home (`docs/reference/failover.md`).

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use meridian_client_wire::operations::AwaitReplicationRequest;
use tokio::sync::{RwLock, RwLockReadGuard};
use tokio::time::{Instant, timeout};

use super::{Destination, Router};
use crate::ClientError;
use crate::node::Node;
use crate::retry::is_retryable;

const CHECK_EVERY: Duration = Duration::from_secs(1);
const CHECK_AFTER_HOLD: Duration = Duration::from_secs(10);

/// The time limit of one wait for replication, and of holding writes back.
const WAIT: Duration = Duration::from_secs(2);

/// How long home must refuse that wait before the client returns without it.
const UNCHECKED_RETURN: Duration = Duration::from_secs(30);

/// See [`crate::Client::on_datacenter_change`].
type Observer = dyn Fn(&str, &str) + Send + Sync;

#[derive(Default)]
pub(crate) struct Location {
    state: Mutex<State>,
    /// Each write shares it, and a return takes it exclusively.
    writing: RwLock<()>,
    ended_writes: AtomicU64,
    /// The earliest start of the next check. A running check holds the lock.
    next_check: Arc<tokio::sync::Mutex<Option<Instant>>>,
}

#[derive(Default)]
struct State {
    current: Option<String>,
    observer: Option<Arc<Observer>>,
    refused_since: Option<Instant>,
}

/// A running write, which keeps the client from returning.
pub(super) struct Writing<'a> {
    ended_writes: &'a AtomicU64,
    _shared: RwLockReadGuard<'a, ()>,
}

impl Drop for Writing<'_> {
    fn drop(&mut self) {
        self.ended_writes.fetch_add(1, Ordering::SeqCst);
    }
}

impl Location {
    pub(crate) fn observe(&self, observer: Arc<Observer>) {
        self.state().observer = Some(observer);
    }

    pub(super) async fn begin_write(&self) -> Writing<'_> {
        Writing { ended_writes: &self.ended_writes, _shared: self.writing.read().await }
    }

    /// Does nothing if another call has already moved the client.
    pub(super) fn change(&self, old: &str, new: &str) {
        let mut state = self.state();
        if state.current.as_deref() != Some(old) {
            return;
        }
        (state.current, state.refused_since) = (Some(new.to_owned()), None);
        let observer = state.observer.clone();
        drop(state);
        if let Some(observer) = observer {
            observer(old, new);
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Router {
    pub(crate) fn current_datacenter(&self) -> Option<String> {
        let current = self.location.state().current.clone();
        current.or_else(|| self.view().local.clone())
    }

    /// The datacenter in which a call starts. Checks in the background whether home is back.
    pub(super) fn start_call(self: &Arc<Self>) -> Option<String> {
        let view = self.view();
        let home = view.local.as_ref()?;
        self.look_for_home(&view);
        let current = self.location.state().current.get_or_insert_with(|| home.clone()).clone();
        if current != *home
            && let Ok(mut next_check) = Arc::clone(&self.location.next_check).try_lock_owned()
            && next_check.is_none_or(|at| Instant::now() >= at)
        {
            let (this, away, home) = (Arc::clone(self), current.clone(), home.clone());
            tokio::spawn(async move {
                let pause = this.try_return(&away, &home, UNCHECKED_RETURN).await;
                *next_check = Some(Instant::now() + pause);
            });
        }
        Some(current)
    }

    /// Continues where an earlier client has written, unless home has those writes.
    pub(crate) async fn resume(self: &Arc<Self>, last: Option<&str>) {
        self.find_home(Instant::now() + self.options.timeout).await;
        let view = self.view();
        // Without a named datacenter, an endpoint that has not been probed may be there.
        let is_usable = |name: &&str| match self.policy.datacenter {
            Some(_) => self.policy.failover.iter().any(|it| it == name),
            None => view.datacenters.iter().any(|it| it == name),
        };
        let places = last.filter(is_usable).zip(view.local.as_deref());
        let Some((away, home)) = places.filter(|(away, home)| away != home) else { return };
        let mut next_check = self.location.next_check.lock().await;
        self.location.state().current = Some(away.to_owned());
        // Short-lived clients would never outlast a home that refuses the question.
        let pause = self.try_return(away, home, Duration::ZERO).await;
        *next_check = Some(Instant::now() + pause);
    }

    /// Moves home if that has this client's writes. Returns the pause before the next check.
    async fn try_return(
        self: &Arc<Self>,
        away: &str,
        home: &str,
        unchecked_after: Duration,
    ) -> Duration {
        let location = &self.location;
        let refused_since = location.state().refused_since.take();
        let nodes = self.order(Some(home), Destination::Datacenter, |_| true, usize::MAX);
        let found = self.first_alive(nodes, Some(home), self.options.connect_timeout).await;
        let Some(target) = found else { return CHECK_EVERY };
        let covered = location.ended_writes.load(Ordering::SeqCst);
        match self.has_caught_up(&target.node, away, home).await {
            Ok(true) => {}
            Err(error) if !is_retryable(&error) => {
                let since = refused_since.unwrap_or_else(Instant::now);
                location.state().refused_since = Some(since);
                if since.elapsed() >= unchecked_after {
                    location.change(away, home);
                }
                return CHECK_EVERY;
            }
            Ok(false) | Err(_) => {
                // It may be cut off, so the next check prefers another.
                target.node.avoid();
                return CHECK_EVERY;
            }
        }
        let finish = async {
            let _held = location.writing.write().await;
            let is_safe = location.ended_writes.load(Ordering::SeqCst) == covered
                || self.has_caught_up(&target.node, away, home).await == Ok(true);
            is_safe.then(|| location.change(away, home))
        };
        match timeout(WAIT.min(self.options.timeout / 2), finish).await {
            Ok(Some(())) => CHECK_EVERY,
            Ok(None) | Err(_) => CHECK_AFTER_HOLD,
        }
    }

    async fn has_caught_up(
        &self,
        node: &Node,
        away: &str,
        home: &str,
    ) -> Result<bool, ClientError> {
        let mut request = AwaitReplicationRequest::default();
        (request.datacenters, request.sources) = (vec![home.to_owned()], vec![away.to_owned()]);
        Ok(self.operate(node, &request, WAIT).await?.complete)
    }
}
