//! ANY writes that reached no replica. They stay durable on this node until the replica that
//! reserved their dot has them durably. See [`PendingWrites`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::stream;
use futures::stream::StreamExt;
use meridian_coordinator::message::{NamedWrite, ReplicaReply, ReplicaRequest, Reserve, VnodeDot};
use meridian_crdt::{Context, Delta, Entry};
use meridian_service::{Effect, RequestError};
use meridian_store::{HintError, HintId, HintLog, Intent, LocalWrite, Store, WriteContext};
use meridian_transport::Class;
use meridian_types::{Hlc, KeptAs, Mutation, RowKey, WriteId, broken};
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::pending::PendingWrites;
use super::write_behind::{Fate, WriteBehind};
use crate::cluster::ClusterView;
use crate::env::{Env, Health, Host, Spawner};
use crate::hints::Hints;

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
    env: Arc<Env>,
    store: Store,
    intent_calls: Arc<IntentCalls>,
    health: Arc<Health>,
    cluster: Arc<ClusterView>,
    hints: Arc<Hints>,
    pending: Arc<PendingWrites>,
    write_behind: Arc<WriteBehind>,
}

impl Intents {
    #[expect(clippy::too_many_arguments, reason = "one argument for each dependency")]
    pub(crate) fn new(
        env: Arc<Env>,
        store: Store,
        intent_calls: Arc<IntentCalls>,
        health: Arc<Health>,
        cluster: Arc<ClusterView>,
        hints: Arc<Hints>,
        pending: Arc<PendingWrites>,
        write_behind: Arc<WriteBehind>,
    ) -> Self {
        Self { env, store, intent_calls, health, cluster, hints, pending, write_behind }
    }

    /// Logs an intent durably, and returns its timestamp.
    pub(crate) async fn log_intent(
        self: &Arc<Self>,
        row: RowKey,
        write: LocalWrite,
    ) -> Result<Hlc, RequestError> {
        let now = self.env.wall();
        let failed = |why: String| RequestError::Storage { why, effect: Effect::Unknown };
        let stamp = self.store.tick(now).map_err(|error| failed(error.to_string()))?;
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
            write_id: write_id.unwrap_or_else(|| WriteId(self.env.fresh_uuid())),
            created: now,
        };
        let kept = self.off_thread(move |this| {
            this.hints.log().append_intent(&intent)?;
            this.hints.log().flush()
        });
        match kept.await {
            Ok(Ok(())) => Ok(stamp),
            Ok(Err(HintError::IntentsFull { .. })) => {
                Err(RequestError::Overloaded { queue: "intents", limit: self.intent_limit() })
            }
            Ok(Err(error)) => {
                self.health.note_storage_failure(&error);
                Err(failed(error.to_string()))
            }
            Err(aborted) => Err(failed(aborted.to_string())),
        }
    }

    /// Delivers intents to replicas, for the node's lifetime.
    pub(crate) async fn deliver(self: Arc<Self>) {
        loop {
            if self.hints.log().counters().intents > 0
                && let Err(error) = self.deliver_all().await
            {
                tracing::error!(%error, "cannot read or update pending ANY writes");
                self.health.note_storage_failure(&error);
            }
            self.env.pause(TRY_EVERY_MS).await;
        }
    }

    async fn deliver_all(self: &Arc<Self>) -> Result<(), HintError> {
        let mut after: Option<HintId> = None;
        let mut held_back = BTreeSet::new();
        loop {
            let page = self.hints.log().intents(after, PAGE, PAGE_BYTES)?;
            let Some((last, _)) = page.last() else { return Ok(()) };
            after = Some(*last);
            let is_gone = |(_, intent): &(HintId, Intent)| self.store.is_dropped(intent.row.table);
            let (gone, page): (Vec<_>, Vec<_>) = page.into_iter().partition(is_gone);
            if !gone.is_empty() {
                let gone: Vec<HintId> = gone.into_iter().map(|(id, _)| id).collect();
                self.hints.log().remove_intents(&gone)?;
            }
            let page = self.drop_superseded(page, &mut held_back).await?;
            let named = self.name_in_order(page, &mut held_back).await;
            // The dots must be durable before the first delta leaves, because a forgotten dot would
            // be released.
            if let Ok(flushed) = self.off_thread(|this| this.hints.log().flush()).await {
                flushed?;
            }
            let (ids, writes): (Vec<HintId>, Vec<NamedWrite>) = named.into_iter().unzip();
            let delivery = self.pending.deliver(&writes).await;
            for (id, _) in ids.iter().zip(&delivery).filter(|(_, delivery)| delivery.void) {
                // The next round asks for another dot.
                if let Some(intent) = self.hints.log().intent(*id)? {
                    self.hints.log().name_intent(*id, &Intent { dot: None, ..intent })?;
                }
            }
            let done = ids.iter().zip(writes.iter().zip(&delivery));
            let done = done
                .filter(|(_, (write, delivery))| self.pending.is_done(write, &delivery.holders));
            let done: Vec<HintId> = done.map(|(id, _)| *id).collect();
            if !done.is_empty() {
                self.hints.log().remove_intents(&done)?;
            }
        }
    }

    /// Removes superseded writes from the log, and returns the rest of the page.
    async fn drop_superseded(
        &self,
        page: Vec<(HintId, Intent)>,
        held_back: &mut BTreeSet<u64>,
    ) -> Result<Vec<(HintId, Intent)>, HintError> {
        let fates = self.write_behind.fates(&page).await;
        let (mut rest, mut superseded) = (Vec::new(), Vec::new());
        for ((id, intent), fate) in page.into_iter().zip(fates) {
            match fate {
                Fate::Deliver => rest.push((id, intent)),
                Fate::Superseded => superseded.push(id),
                Fate::Undecided => {
                    held_back.insert(row_hash(&intent));
                }
            }
        }
        if !superseded.is_empty() {
            self.hints.log().remove_intents(&superseded)?;
        }
        Ok(rest)
    }

    /// Gets dots for a page of intents, one after another for each row: a replica may raise their
    /// timestamps to one value, and their dots then decide their order. `held_back` has the hashes of
    /// the rows whose later intents must wait for one that got no dot.
    async fn name_in_order(
        self: &Arc<Self>,
        mut page: Vec<(HintId, Intent)>,
        held_back: &mut BTreeSet<u64>,
    ) -> Vec<(HintId, NamedWrite)> {
        let mut named = Vec::new();
        while !page.is_empty() {
            page.retain(|(_, intent)| !held_back.contains(&row_hash(intent)));
            let mut rows = BTreeSet::new();
            let first = page.extract_if(.., |(_, intent)| rows.insert(row_hash(intent)));
            let (rows, first): (Vec<_>, Vec<_>) =
                first.map(|(id, intent)| (row_hash(&intent), self.name(id, intent))).unzip();
            let first: Vec<_> = stream::iter(first).buffered(PAGE).collect().await;
            for (row, write) in rows.into_iter().zip(first) {
                match write {
                    Some(write) => named.push(write),
                    None => {
                        held_back.insert(row);
                    }
                }
            }
        }
        named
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
            (write_id, kept_as) =
                (WriteId(self.env.fresh_uuid()), KeptAs::Intent(self.env.random()));
        }
        let request = ReplicaRequest::Reserve(Reserve {
            row: intent.row.clone(),
            write_id,
            kept_as,
            holders: Vec::new(),
            over_what_is_here: intent.over_what_is_here,
            seen: None,
        });
        let named = match self.pending.ask_about_pending(replica, Class::Background, request).await
        {
            Ok(ReplicaReply::Reserved { dot, context, not_below }) => {
                let stamp = self.write_behind.stamp(&intent, not_below);
                let context = if intent.over_what_is_here { context } else { intent.context };
                Intent { dot: Some(dot), context, stamp, ..intent }
            }
            Ok(ReplicaReply::Named(Delta { entry, context })) => {
                let Entry { dot, stamp, expires, value } = entry;
                Intent { dot: Some(dot), stamp, expires, value, context, ..intent }
            }
            Ok(_) | Err(_) => return None,
        };
        let taken = self.off_thread(move |this| {
            let taken = this.intent_calls.take(&**this.hints.log(), id, call, &named)?;
            Ok::<_, HintError>(taken.then_some(named))
        });
        match taken.await {
            Ok(Ok(named)) => named,
            Ok(Err(error)) => {
                self.health.note_storage_failure(&error);
                None
            }
            Err(_) => None,
        }
    }

    fn intent_limit(&self) -> usize {
        usize::try_from(self.env.options().hints.intent_bytes).unwrap_or(usize::MAX)
    }
}

fn row_hash(intent: &Intent) -> u64 {
    xxh3_64_with_seed(&intent.row.key, intent.row.table.0.into())
}

impl Spawner for Intents {
    fn host(&self) -> &dyn Host {
        self.env.host().as_ref()
    }
}
