//! The environment: what every other subsystem needs from the process around it.
//!
//! Owns the node's identity and options, the host (time, randomness, tasks), the checked wall
//! clock, the metrics, the queue to the control plane and the record of storage failures.
//!
//! Calls no other subsystem.

pub(crate) mod account;
mod alarm;
mod append_only;
mod clock;
mod control;
mod disk_reserve;
mod duty_cycle;
mod error;
mod health;
mod host;
mod job_queue;
mod merge_report;
mod options;
mod own_functions;
mod pauses;
mod permits;
mod placements;
mod scope;
mod striped;
mod tasks;
mod tokio_host;

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::future::BoxFuture;
use meridian_service::CallContext;
use meridian_telemetry::{Metrics, Task};
use meridian_types::{DcId, Millis, NodeId, RequestId, WriteId};
use tokio::sync::oneshot;
use uuid::{Builder, Uuid};

use control::ControlSender;
use pauses::Pauses;

pub(crate) use alarm::Alarm;
pub(crate) use append_only::AppendOnly;
pub use clock::ClockBehind;
pub(crate) use clock::{Clock, TimeUnknown, offset_of, wall_at};
pub(crate) use control::{ControlEvent, ControlReceiver, control_queue};
pub(crate) use disk_reserve::DiskReserve;
pub use error::{StartError, StopError};
pub(crate) use error::{failure, invalid};
pub(crate) use health::Health;
pub(crate) use host::Aborted;
pub use host::{Host, Linker, Network};
pub(crate) use merge_report::{report_merge_failure, with_merge_report};
pub use options::{ForgettingSettings, NodeOptions, VerificationSettings};
pub use own_functions::OwnFunctions;
pub(crate) use pauses::watch_pauses;
pub(crate) use permits::Permits;
pub use placements::PlacementCache;
pub(crate) use placements::{Placed, SharedVnodes};
pub(crate) use scope::Scope;
pub(crate) use striped::{STRIPES, Striped};
pub(crate) use tasks::Tasks;
pub use tokio_host::TokioHost;
pub(crate) use tokio_host::{BlockingHook, block_in_place, with_blocking_hook};

/// Lets a component run tasks and blocking jobs that hold a reference to it.
pub(crate) trait Spawner: Send + Sync + Sized + 'static {
    /// The host that runs them.
    fn host(&self) -> &dyn Host;

    /// Starts a task. Its panic counts as one of the calling task, whose account it shares.
    fn spawn<F>(self: &Arc<Self>, task: impl FnOnce(Arc<Self>) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let task: Pin<Box<dyn Future<Output = ()> + Send>> = Box::pin(task(Arc::clone(self)));
        self.host().spawn(match account::current() {
            Some(account) => Box::pin(account::scope(account, task)),
            None => task,
        });
    }

    /// Starts a task that the whole node depends on, even if a request is the occasion.
    fn spawn_critical<F>(self: &Arc<Self>, name: &'static str, task: impl FnOnce(Arc<Self>) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        Task::critical(name).enter(|| account::enter(None, || self.spawn(task)));
    }

    /// Starts a job that may wait for the disk; see [`Host::block`].
    fn block(self: &Arc<Self>, work: impl FnOnce(&Arc<Self>) + Send + 'static) {
        let this = Arc::clone(self);
        self.host().block(Box::new(move || work(&this)));
    }

    /// Starts a job that is not throttled, even from a background task.
    fn block_in_front(&self, job: impl FnOnce() + Send + 'static) {
        let (host, mut job) = (self.host(), Some(job));
        host.in_front(&mut || job.take().into_iter().for_each(|job| host.block(Box::new(job))));
    }

    /// Runs a job that may wait for the disk, and waits for its result.
    async fn off_thread<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Arc<Self>) -> T + Send + 'static,
    ) -> Result<T, Aborted> {
        let (sender, receiver) = oneshot::channel();
        // The caller may have stopped waiting.
        self.block(move |this| drop(sender.send(work(this))));
        receiver.await.map_err(|_closed| Aborted)
    }

    /// As [`Self::off_thread`], for a caller that only reports why the job failed or was aborted.
    async fn try_off_thread<T: Send + 'static, E: ToString>(
        self: &Arc<Self>,
        work: impl FnOnce(&Arc<Self>) -> Result<T, E> + Send + 'static,
    ) -> Result<T, String> {
        let done = self.off_thread(move |this| work(this).map_err(|error| error.to_string()));
        done.await.unwrap_or_else(|aborted| Err(aborted.to_string()))
    }
}

/// Implements [`Spawner`] for a component, with the host of its field `env`.
macro_rules! spawner {
    ($component:ty) => {
        impl $crate::env::Spawner for $component {
            fn host(&self) -> &dyn $crate::env::Host {
                self.env.host().as_ref()
            }
        }
    };
}
pub(crate) use spawner;

/// The node's identity and settings, and its access to time, randomness and tasks.
pub(crate) struct Env {
    id: NodeId,
    dc: DcId,
    options: NodeOptions,
    accepted_secret: Option<Vec<u8>>,
    /// When the node started, on the monotonic clock.
    started: Millis,
    /// The host, whose wall clock is the checked one of `clock`.
    host: Arc<dyn Host>,
    scope: Arc<Scope>,
    clock: Arc<Clock>,
    metrics: Arc<Metrics>,
    /// The queue of the control plane task.
    control: ControlSender,
    stopping: AtomicBool,
    pauses: Pauses,
}

impl Env {
    pub(crate) fn new(
        (id, dc): (NodeId, DcId),
        (options, accepted_secret): (NodeOptions, Option<Vec<u8>>),
        clock: Arc<Clock>,
        metrics: Arc<Metrics>,
        control: ControlSender,
    ) -> Self {
        let scope = Arc::new(Scope::new(Arc::clone(&clock), metrics.panics().clone()));
        Self {
            id,
            dc,
            options,
            accepted_secret,
            started: scope.now(),
            host: scope.clone(),
            scope,
            clock,
            metrics,
            control,
            stopping: AtomicBool::default(),
            pauses: Pauses::default(),
        }
    }

    pub(crate) fn id(&self) -> NodeId {
        self.id
    }

    pub(crate) fn dc(&self) -> DcId {
        self.dc
    }

    pub(crate) fn options(&self) -> &NodeOptions {
        &self.options
    }

    pub(crate) fn accepted_secret(&self) -> Option<&[u8]> {
        self.accepted_secret.as_deref()
    }

    pub(crate) fn started(&self) -> Millis {
        self.started
    }

    pub(crate) fn host(&self) -> &Arc<dyn Host> {
        &self.host
    }

    pub(crate) fn scope(&self) -> &Scope {
        &self.scope
    }

    pub(crate) fn clock(&self) -> &Arc<Clock> {
        &self.clock
    }

    pub(crate) fn metrics(&self) -> &Arc<Metrics> {
        &self.metrics
    }

    pub(crate) fn control(&self) -> &ControlSender {
        &self.control
    }

    /// The monotonic time.
    pub(crate) fn now(&self) -> Millis {
        self.host.now()
    }

    /// The monotonic time at which the last pause of this process ended.
    pub(crate) fn resumed(&self) -> Option<Millis> {
        self.pauses.resumed(self.now())
    }

    /// The checked wall-clock time.
    pub(crate) fn wall(&self) -> Millis {
        self.host.wall()
    }

    /// The monotonic time in nanoseconds.
    pub(crate) fn nanos(&self) -> u64 {
        self.host.nanos()
    }

    pub(crate) fn random(&self) -> u64 {
        self.host.random()
    }

    /// Sleeps for `millis` milliseconds.
    pub(crate) async fn pause(&self, millis: u64) {
        self.host.pause(millis).await;
    }

    /// Sleeps until a monotonic time.
    pub(crate) fn sleep(&self, until: Millis) -> BoxFuture<'static, ()> {
        self.host.sleep(until)
    }

    /// Makes the node refuse new requests.
    pub(crate) fn mark_stopping(&self) {
        self.stopping.store(true, Ordering::Release);
    }

    /// Starts background work; see [`Host::behind`].
    pub(crate) fn in_background(&self, begin: impl FnOnce()) {
        let mut begin = Some(begin);
        self.host.behind(&mut || {
            if let Some(begin) = begin.take() {
                begin();
            }
        });
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    /// A unique ID for a request or write that came without one.
    pub(crate) fn fresh_uuid(&self) -> Uuid {
        let (high, low) = (self.host.random().to_be_bytes(), self.host.random().to_be_bytes());
        let mut random = [0; 10];
        random[..8].copy_from_slice(&high);
        random[8..].copy_from_slice(&low[..2]);
        Builder::from_unix_timestamp_millis(self.host.wall().0, &random).into_uuid()
    }

    /// An ID for a write that came without one.
    pub(crate) fn fresh_write_id(&self) -> WriteId {
        WriteId::internal(self.fresh_uuid())
    }

    /// An ID for a request that came without one.
    pub(crate) fn fresh_request_id(&self) -> RequestId {
        RequestId(self.fresh_uuid())
    }

    /// The context of a request that the node makes for itself.
    pub(crate) fn new_call(&self) -> CallContext {
        CallContext { id: self.fresh_request_id(), timeout: self.options.request_timeout }
    }
}

/// A duration in whole milliseconds, saturating.
pub(crate) fn millis(duration: std::time::Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
