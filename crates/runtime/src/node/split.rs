//! Moves a running node to a finer ring (`docs/internals/splits.md`).
//!
//! Components cache vnode numbers everywhere, so none of them outlives a split. For the data, the
//! replacement is a clean restart; clients and peers keep their connections and see a pause.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use meridian_store::{MetadataError, Opened, RegisterError, StoreError};
use meridian_types::{Incarnation, Millis};
use parking_lot::Mutex;

use super::gate::RequestGate;
use super::generation::{Blueprint, ControlStart, Generation};
use super::wiring::Storage;
use crate::env::{AppendOnly, Host, Network, Scope, Spawner, StartError};
use crate::paxos::split_registers;

/// How long the node's own requests may take to finish. The outcome of a later one is unknown.
const DRAIN_MS: u64 = 1_000;

/// How long after the start of the pause the node still serves the requests of its peers.
const PEERS_MS: u64 = 1_500;

/// How long running jobs may delay the split. A longer one, such as a manual compaction, finds the
/// old store and Paxos state closed.
const JOBS_MS: u64 = 1_000;

/// How long the new components may take to see the links and learn the layouts.
const READY_MS: u64 = 1_500;

/// How long a starting node keeps its listeners closed for a split that it has missed.
const STARTUP_MS: u64 = 10_000;

/// The interval at which the waits above check their condition.
const POLL_MS: u64 = 2;

/// The interval of reminders to peers, and of attempts on a full disk.
const RETRY_MS: u64 = 1_000;

/// Applies a setting or a listener's callback to a generation.
type Attachment = Box<dyn Fn(&Generation) + Send + Sync>;

/// The generations of a node. It dereferences to the present one.
pub(super) struct Generations {
    all: AppendOnly<Generation>,
    blueprint: Blueprint,
    pub(super) opened: Opened,
    pub(super) transport: Arc<dyn Network>,
    pub(super) gate: RequestGate,
    attachments: Mutex<Vec<Attachment>>,
    /// Held during a split, so that the node does not stop between two generations.
    pub(super) splitting: tokio::sync::Mutex<()>,
    is_stopping: AtomicBool,
    /// Why a split left the node without working components.
    failure: Mutex<Option<String>>,
}

impl Deref for Generations {
    type Target = Generation;

    fn deref(&self) -> &Generation {
        self.all.latest()
    }
}

impl Spawner for Generations {
    /// Unlike a generation's host, this one outlives a split.
    fn host(&self) -> &dyn Host {
        &*self.blueprint.scope
    }
}

impl Generations {
    pub(super) fn new(
        first: Generation,
        blueprint: Blueprint,
        opened: Opened,
        transport: Arc<dyn Network>,
    ) -> Self {
        let (gate, attachments, splitting, is_stopping, failure) = Default::default();
        let all = AppendOnly::new(first);
        Self {
            all,
            blueprint,
            opened,
            transport,
            gate,
            attachments,
            splitting,
            is_stopping,
            failure,
        }
    }

    /// The scope that outlives a split.
    pub(super) fn scope(&self) -> &Arc<Scope> {
        &self.blueprint.scope
    }

    /// The present generation.
    pub(super) fn current(&self) -> &Generation {
        self
    }

    /// Applies `attach` to the present generation and to every later one.
    pub(super) fn attach(&self, attach: impl Fn(&Generation) + Send + Sync + 'static) {
        let mut attachments = self.attachments.lock();
        attach(self);
        attachments.push(Box::new(attach));
    }

    pub(super) fn mark_stopping(&self) {
        let _no_new_generation = self.attachments.lock();
        self.is_stopping.store(true, Ordering::SeqCst);
        self.env.mark_stopping();
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::SeqCst)
    }

    /// Why the process must restart to complete a split, if it must.
    pub(super) fn failure(&self) -> Option<String> {
        self.failure.lock().clone()
    }

    /// Returns whether a split beyond `splits` is known, after waiting for its end.
    pub(super) async fn finish_split_after(&self, splits: u8) -> bool {
        let wanted = self.blueprint.ring.own().wanted;
        let is_done = || self.store.splits() >= wanted && !self.gate.is_closed();
        self.wait(self.host().now().plus(STARTUP_MS), is_done).await;
        wanted > splits
    }

    /// Follows the cluster's splits for the node's lifetime.
    pub(super) async fn follow_splits(self: Arc<Self>) {
        let ring = &self.blueprint.ring;
        ring.remind();
        while !self.is_stopping() && self.failure().is_none() {
            let own = ring.own();
            if own.wanted == 0 {
                ring.next_want().await;
            } else if own.wanted == own.splits {
                tokio::select! {
                    biased;
                    () = ring.next_want() => {}
                    () = self.pause(RETRY_MS) => ring.remind(),
                }
            } else if let Err(error) = self.record(own.wanted).await {
                tracing::warn!(%error, "cannot record the vnode split; will retry");
                ring.drop_held();
                self.pause(RETRY_MS).await;
            } else {
                self.split(own.wanted).await;
            }
        }
    }

    async fn record(self: &Arc<Self>, splits: u8) -> Result<(), StoreError> {
        let recorded = self.off_thread(move |this| this.store.record_split(splits));
        recorded.await.unwrap_or(Err(StoreError::Closed))
    }

    async fn split(self: &Arc<Self>, splits: u8) {
        let _splitting = self.splitting.lock().await;
        if self.is_stopping() {
            return;
        }
        let (ring, began) = (&self.blueprint.ring, self.host().now());
        // A node that missed the split may have missed layouts too, and given up asking for them.
        let is_informed = self.cluster.is_informed() && !ring.is_behind();
        self.gate.close();
        self.wait(began.plus(DRAIN_MS), || self.gate.is_idle()).await;
        self.rpc.rounds().flush();
        ring.drained(splits);
        self.wait(began.plus(PEERS_MS), || ring.have_peers_drained(splits)).await;
        self.retire().await;
        match self.build_next(is_informed).await {
            Ok((next, control)) => {
                self.install(next, control).await;
                let (vnodes, paused_ms) =
                    (self.store.vnode_count().get(), self.host().now().since(began));
                tracing::info!(vnodes, paused_ms, "split the vnodes");
            }
            Err(error) => {
                *self.failure.lock() = Some(format!("cannot split the vnodes: {error}"));
            }
        }
        self.gate.open();
    }

    /// Stops the present components. Unacknowledged replica writes become hints.
    async fn retire(self: &Arc<Self>) {
        self.env.mark_stopping();
        self.blueprint.ring.suspend();
        self.disconnect().await;
        self.cluster.others().for_each(|peer| self.rpc.tell_node_down(peer.id));
        self.end_requests();
        self.hints.stopped().await;
        if let Ok(Err(error)) = self.off_thread(|this| this.hints.flush_queue()).await {
            tracing::warn!(%error, "cannot store hints before the split; anti-entropy replaces them");
        }
        self.env.scope().end();
        self.wait(self.host().now().plus(JOBS_MS), || !self.env.scope().has_running_jobs()).await;
    }

    async fn build_next(
        self: &Arc<Self>,
        is_informed: bool,
    ) -> Result<(Generation, ControlStart), StartError> {
        let store = self
            .on_disk(|this| {
                let (host, options) = (this.host(), this.blueprint.options.store.clone());
                let incarnation = Incarnation::begun(host.wall(), host.random());
                Ok(this.store.split(options, incarnation, host.wall())?)
            })
            .await?;
        let bootstrap = self.bootstrap.as_ref().and_then(|bootstrap| {
            self.cluster.address_book().map(|book| bootstrap.with_addresses(&book))
        });
        let mut opened = self.opened.clone();
        if is_informed {
            (opened.first, opened.clean, opened.unproven, opened.data_lost) =
                (false, true, false, false);
        }
        self.on_disk(move |this| {
            let registers = Arc::new(split_registers(&this.storage.registers, &store)?);
            let storage = Storage { store: store.clone(), registers, ..this.storage.clone() };
            Generation::build(&this.blueprint, storage, &opened, bootstrap.clone())
        })
        .await
    }

    async fn install(&self, next: Generation, control: ControlStart) {
        let ring = &self.blueprint.ring;
        next.watches.inherit(&self.watches);
        {
            let attachments = self.attachments.lock();
            attachments.iter().for_each(|attach| attach(&next));
            if self.is_stopping() {
                next.env.mark_stopping();
            }
            self.all.push(next);
        }
        self.run(control, &self.transport, ring);
        ring.switch(self.store.splits(), self.store.actor().incarnation, self.inbound());
        // Until then, requests would be refused for lack of live replicas.
        let limit = self.host().now().plus(READY_MS);
        self.wait(limit, || ring.linked().into_iter().all(|peer| self.cluster.is_alive(peer)))
            .await;
        ring.resume();
        // A peer splits under a new incarnation, which fails the requests that wait for it.
        self.wait(limit, || self.cluster.is_informed() && ring.have_peers_followed()).await;
    }

    /// Runs a step that can be repeated, until the disk has room for it.
    async fn on_disk<T: Send + 'static>(
        self: &Arc<Self>,
        step: impl Fn(&Self) -> Result<T, StartError> + Send + Sync + 'static,
    ) -> Result<T, StartError> {
        let step = Arc::new(step);
        loop {
            let step = Arc::clone(&step);
            let result = self.off_thread(move |this| step(this)).await;
            match result.unwrap_or(Err(StoreError::Closed.into())) {
                Err(error) if is_disk_full(&error) && !self.is_stopping() => {
                    tracing::warn!(%error, "the vnode split is waiting for disk space");
                    self.blueprint.ring.drop_held();
                    self.pause(RETRY_MS).await;
                }
                result => return result,
            }
        }
    }

    async fn wait(&self, limit: Millis, is_done: impl Fn() -> bool) {
        while !is_done() && self.host().now() < limit {
            self.pause(POLL_MS).await;
        }
    }

    async fn pause(&self, millis: u64) {
        self.host().pause(millis).await;
    }
}

fn is_disk_full(error: &StartError) -> bool {
    match error {
        StartError::Store(error) => error.is_for_want_of_room(),
        StartError::Registers(RegisterError::Metadata(error)) => MetadataError::is_disk_full(error),
        _ => false,
    }
}
