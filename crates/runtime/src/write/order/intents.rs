//! ANY writes that reached no replica. They stay durable on this node until the replica that
//! reserved their dot has them durably. See [`PendingWrites`].

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::join_all;
use meridian_coordinator::message::{NamedWrite, ReplicaReply, ReplicaRequest, Reserve, VnodeDot};
use meridian_crdt::{Context, Delta, Entry, fingerprint};
use meridian_service::{Effect, RequestError};
use meridian_store::{HintError, HintId, HintLog, Intent, LocalWrite, Store, WriteContext};
use meridian_transport::Class;
use meridian_types::{ConsistencyLevel, Hlc, KeptAs, Millis, Mutation, RowKey, broken};
use parking_lot::Mutex;

use super::pending::{PendingWrites, Rivals};
use crate::cluster::ClusterView;
use crate::env::{Env, Health, Spawner, spawner};
use crate::hints::Hints;
use crate::repair::{PendingFloor, PendingLog};
use crate::write::group::Deltas;
use crate::write::replicate::{LocalState, WriteCoordinator};

/// How often undelivered intents are tried.
const TRY_EVERY_MS: u64 = 1_000;

/// Intents that are read from the log at a time.
const PAGE: usize = 64;

/// The maximum size of such a page.
const PAGE_BYTES: usize = 4 << 20;

/// The running dot reservations, by intent.
///
/// INVARIANT: a reply is accepted under the lock, and only for the latest call. A dot that
/// [`Self::needs`] has denied is therefore never accepted afterwards.
#[derive(Debug, Default)]
pub(crate) struct IntentCalls(Mutex<Calls>);

#[derive(Debug, Default)]
struct Calls {
    open: BTreeMap<HintId, u64>,
    last: u64,
}

impl IntentCalls {
    fn begin(&self, id: HintId) -> u64 {
        let mut calls = self.0.lock();
        calls.last += 1;
        let call = calls.last;
        calls.open.insert(id, call);
        call
    }

    /// Accepts the reply to a call, unless the call was abandoned.
    fn take(
        &self,
        log: &dyn HintLog,
        id: HintId,
        call: u64,
        named: &Intent,
    ) -> Result<bool, HintError> {
        let mut calls = self.0.lock();
        if calls.open.get(&id) != Some(&call) {
            return Ok(false);
        }
        calls.open.remove(&id);
        log.name_intent(id, named)?;
        Ok(true)
    }

    /// Whether an intent has this dot. If not, it will never get it.
    pub(crate) fn needs(
        &self,
        log: &dyn HintLog,
        number: u64,
        dot: VnodeDot,
    ) -> Result<bool, HintError> {
        let id = HintId(number);
        let mut calls = self.0.lock();
        let intent = log.intent(id)?;
        let named = intent.and_then(|intent| Some(VnodeDot::of(&intent.row, &intent.delta()?)));
        if named == Some(dot) {
            return Ok(true);
        }
        calls.open.remove(&id);
        Ok(false)
    }
}

/// Logs and delivers ANY writes that reached no replica.
pub(crate) struct Intents {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) intent_calls: Arc<IntentCalls>,
    pub(crate) health: Arc<Health>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) hints: Arc<Hints>,
    pub(crate) pending: Arc<PendingWrites>,
    pub(crate) floor: Arc<PendingFloor>,
    pub(crate) write_coordinator: Arc<WriteCoordinator>,
}

impl Intents {
    /// Logs an intent durably, and returns its timestamp.
    pub(crate) async fn log_intent(
        self: &Arc<Self>,
        row: RowKey,
        write: LocalWrite,
    ) -> Result<Hlc, RequestError> {
        let now = self.env.wall();
        let failed = |why: String| RequestError::Storage { why, effect: Effect::Unknown };
        let stamp = self.floor.begin_logging(now).map_err(|error| failed(error.to_string()))?;
        let LocalWrite { value, expires, context, write_id, .. } = write;
        let (context, over_what_is_here) = match context {
            _ if broken(Mutation::IntentWithoutContext) => (Context::default(), false),
            WriteContext::None => (Context::default(), false),
            WriteContext::Seen(context) => (context, false),
            WriteContext::WhatIsHere => (Context::default(), true),
        };
        let intent = Intent {
            row,
            value,
            expires,
            stamp,
            context,
            over_what_is_here,
            dot: None,
            write_id: write_id.unwrap_or_else(|| self.env.fresh_write_id()),
            created: now,
        };
        let kept = self.off_thread(move |this| {
            let appended = this.hints.log().append_intent(&intent);
            this.floor.logged(stamp);
            let id = appended?;
            this.pending.queued.insert(&intent.row, id);
            // A delivery round may have finished it already.
            if this.hints.log().intent(id)?.is_none() {
                this.pending.queued.remove(&intent.row, id);
            }
            this.hints.log().flush()
        });
        match kept.await {
            Ok(Ok(())) => Ok(stamp),
            Ok(Err(HintError::IntentsFull { .. })) => {
                let limit = self.env.options().hints.intent_bytes.try_into().unwrap_or(usize::MAX);
                Err(RequestError::Overloaded { queue: "intents", limit })
            }
            Ok(Err(error)) => {
                self.health.note_storage_error(&error);
                Err(failed(error.to_string()))
            }
            Err(aborted) => Err(failed(aborted.to_string())),
        }
    }

    /// Delivers intents to replicas, for the node's lifetime.
    pub(crate) async fn deliver(self: Arc<Self>) {
        if self.hints.log().counters().intents > 0 {
            // The first round meets the same error, and reports it.
            drop(self.off_thread(|this| this.load_queued_rows()).await);
        }
        self.pending.queued.mark_complete();
        loop {
            let began = self.floor.begin_scan();
            let oldest = match self.hints.log().counters().intents {
                0 => Ok(began),
                _ => self.deliver_all(began).await,
            };
            match oldest {
                Ok(oldest) => self.floor.end_scan(PendingLog::Intents, oldest),
                Err(error) => {
                    tracing::error!(%error, "cannot read or update pending ANY writes");
                    self.health.note_storage_error(&error);
                }
            }
            tokio::select! {
                biased;
                () = self.env.pause(TRY_EVERY_MS) => {}
                () = self.pending.queued.awaited.notified() => {}
            }
        }
    }

    fn load_queued_rows(&self) -> Result<(), HintError> {
        let mut after = None;
        loop {
            let page = self.hints.log().intents(after, PAGE, PAGE_BYTES)?;
            let Some((last, _)) = page.last() else { return Ok(()) };
            after = Some(*last);
            page.iter().for_each(|(id, intent)| self.pending.queued.insert(&intent.row, *id));
        }
    }

    /// Tries each intent once. Returns the time of the oldest that it found, if before `oldest`.
    async fn deliver_all(self: &Arc<Self>, mut oldest: Millis) -> Result<Millis, HintError> {
        let mut after: Option<HintId> = None;
        loop {
            let page = self.hints.log().intents(after, PAGE, PAGE_BYTES)?;
            let Some((last, _)) = page.last() else { return Ok(oldest) };
            after = Some(*last);
            oldest = page.iter().map(|(_, it)| it.stamp.millis()).fold(oldest, Millis::min);
            let is_gone = |(_, intent): &(HintId, Intent)| self.store.is_dropped(intent.row.table);
            let (gone, page): (Vec<_>, Vec<_>) = page.into_iter().partition(is_gone);
            self.remove(&Vec::from_iter(gone.iter().map(|(id, intent)| (*id, &intent.row))))?;
            let unsent = Vec::from_iter(page.iter().filter(|it| it.1.dot.is_none()).map(|it| it.0));
            let named =
                join_all(Vec::from_iter(page.into_iter().map(|(id, it)| self.name(id, it)))).await;
            // The dots must be durable before the first delta leaves, because a forgotten dot would
            // be released.
            if let Ok(flushed) = self.off_thread(|this| this.hints.log().flush()).await {
                flushed?;
            }
            let (ids, writes): (Vec<HintId>, Vec<NamedWrite>) = named.into_iter().flatten().unzip();
            let first = ids.iter().zip(&writes).filter(|(id, _)| unsent.contains(id));
            // Where this fails, the delivery tries again and learns why.
            join_all(Vec::from_iter(first.map(|(_, write)| self.replicate(write)))).await;
            let delivery = self.pending.deliver(&writes, Rivals::Ignore).await;
            for (id, _) in ids.iter().zip(&delivery).filter(|(_, delivery)| delivery.void) {
                // The next round asks for another dot.
                if let Some(intent) = self.hints.log().intent(*id)? {
                    self.hints.log().name_intent(*id, &Intent { dot: None, ..intent })?;
                }
            }
            let done = ids.iter().zip(writes.iter().zip(&delivery));
            let done = done
                .filter(|(_, (write, delivery))| self.pending.is_done(write, &delivery.holders));
            self.remove(&Vec::from_iter(done.map(|(id, (write, _))| (*id, &write.row))))?;
        }
    }

    async fn replicate(&self, write: &NamedWrite) -> Result<(), RequestError> {
        let (call, deltas) = (self.env.new_call(), Deltas::of_row(write.clone()));
        let decided = LocalState::Decided { level: ConsistencyLevel::One };
        self.write_coordinator.replicate(&call, deltas, decided).acknowledged().await
    }

    fn remove(&self, intents: &[(HintId, &RowKey)]) -> Result<(), HintError> {
        if !intents.is_empty() {
            self.hints.log().remove_intents(&Vec::from_iter(intents.iter().map(|it| it.0)))?;
            intents.iter().for_each(|(id, row)| self.pending.queued.remove(row, *id));
        }
        Ok(())
    }

    /// The intent as a write with a dot. If it has none, a replica reserves one.
    async fn name(self: &Arc<Self>, id: HintId, intent: Intent) -> Option<(HintId, NamedWrite)> {
        let mints_anew = broken(Mutation::ReplayMintsAnew);
        let named = match intent.dot {
            Some(_) if !mints_anew => intent,
            _ => self.ask_for_dot(id, intent).await?,
        };
        let delta = named.delta()?;
        Some((id, NamedWrite { row: named.row, delta, write_id: Some(named.write_id) }))
    }

    async fn ask_for_dot(self: &Arc<Self>, id: HintId, intent: Intent) -> Option<Intent> {
        let replica = *self.cluster.live_replicas(&intent.row).first()?;
        let call = self.intent_calls.begin(id);
        let (mut write_id, mut kept_as) = (intent.write_id, KeptAs::Intent(id.0));
        if broken(Mutation::ReplayMintsAnew) {
            (write_id, kept_as) = (self.env.fresh_write_id(), KeptAs::Intent(self.env.random()));
        }
        let request = ReplicaRequest::ReserveLate(
            Reserve {
                row: intent.row.clone(),
                write_id,
                kept_as,
                holders: Vec::new(),
                over_what_is_here: intent.over_what_is_here,
                seen: None,
                fingerprint: fingerprint::of(intent.value.as_ref()),
            },
            intent.stamp,
        );
        let named = match self.pending.ask_about_pending(replica, Class::Background, request).await
        {
            Ok(ReplicaReply::Reserved { dot, context, not_below }) => {
                let stamp = intent.stamp.max(not_below);
                let context = if intent.over_what_is_here { context } else { intent.context };
                Intent { dot: Some(dot), context, stamp, ..intent }
            }
            Ok(ReplicaReply::Named(delta)) => {
                let Delta { entry, context } =
                    fingerprint::restore_or_keep(delta, intent.value.as_ref());
                let Entry { dot, stamp, expires, value } = entry;
                Intent { dot: Some(dot), stamp, expires, value, context, ..intent }
            }
            Ok(_) | Err(_) => return None,
        };
        let taken = self.off_thread(move |this| {
            let taken = this.intent_calls.take(&**this.hints.log(), id, call, &named)?;
            Ok::<_, HintError>(taken.then_some(named))
        });
        self.health.check_job(taken.await)?
    }
}

spawner!(Intents);
