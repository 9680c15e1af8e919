//! Answers the requests of watches from this replica's rows.

use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::VnodeClock;
use meridian_crdt::typed::Element;
use meridian_service::{
    KeyChange, KeyElement, KeyOutcome, KeyPart, ReadKey, RequestError, Watch, WatchedKeys,
    WatchedState,
};
use meridian_store::{ChangePage, Changes, ChangesSince, Listing, Store, StoreError};
use meridian_types::{ConsistencyLevel, Epoch, KeyspaceId, Millis, ReadClass, VnodeId};
use meridian_wire::v1;
use meridian_wire::v1::watch_fetched::{Status, Vnode as Answer};
use meridian_wire::v1::watch_replica_request::Request;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::Semaphore;

use super::expiry::{ELEMENTS, PartialExpiry, earlier};
use super::items::{ChangedItems, ItemReader};
use super::merging::{active_module, merge_digest};
use super::parked::Parked;
use super::starts::Starts;
use crate::api::data::resolve::Resolver;
use crate::api::data::rows::RowReader;
use crate::cluster::{ClusterView, TableRef};
use crate::coordinate::Merger;
use crate::env::{Env, Host, Spawner, millis};
use crate::net::{Caller, Rpc, operation_failed};
use crate::replica::{Attempt, Evaluator, Replica};

/// How long a poll waits for a change.
pub(super) const POLL_MS: u64 = 5_000;

/// The maximum number of other nodes' requests that wait or run here.
const MAX_PEER_REQUESTS: usize = 16_384;

/// The number of fetches that read rows at once.
const MAX_READING: usize = 4;

/// A response ends with the key that brings it to this size.
pub(super) const RESPONSE_BYTES: usize = 256 << 10;

/// A response ends with the vnode that brings its reading time to this.
const RESPONSE_MS: u64 = 100;

/// The approximate size of a change besides its key and values.
pub(super) const CHANGE_BYTES: usize = 64;

/// The pause after a pass over the collected keys: at least this long, and this multiple of its time.
const TRIM_EVERY_MS: u64 = 60_000;
const TRIM_PAUSE_FACTOR: u64 = 20;

/// The answer for one vnode, with siblings that are not merged yet.
type Unmerged = (Answer, Vec<Changed>);

enum Changed {
    Key(KeyChange),
    Items(ChangedItems),
}

/// Serves polls and fetches, and keeps parked cursors.
pub(crate) struct WatchSource {
    env: Arc<Env>,
    store: Store,
    cluster: Arc<ClusterView>,
    rpc: Arc<Rpc>,
    replica: Arc<Replica>,
    evaluator: Arc<Evaluator>,
    resolver: Arc<Resolver>,
    row_reader: Arc<RowReader>,
    merger: Arc<Merger>,
    starts: Starts,
    peer_requests: Arc<Semaphore>,
    reading: Semaphore,
    parked: Mutex<Parked>,
    /// Tells this start's feed positions from those of earlier ones. It is drawn on first use.
    start: std::sync::OnceLock<u64>,
}

impl WatchSource {
    /// The name under which requests are forwarded. No client can call it.
    pub(crate) const OPERATION: &str = "Watch";

    #[expect(clippy::too_many_arguments, reason = "one argument for each dependency")]
    pub(crate) fn new(
        env: Arc<Env>,
        store: Store,
        cluster: Arc<ClusterView>,
        rpc: Arc<Rpc>,
        replica: Arc<Replica>,
        evaluator: Arc<Evaluator>,
        resolver: Arc<Resolver>,
        row_reader: Arc<RowReader>,
        merger: Arc<Merger>,
    ) -> Self {
        Self {
            starts: Starts::record(&store, env.wall()),
            env,
            store,
            cluster,
            rpc,
            replica,
            evaluator,
            resolver,
            row_reader,
            merger,
            peer_requests: Arc::new(Semaphore::new(MAX_PEER_REQUESTS)),
            reading: Semaphore::new(MAX_READING),
            parked: Mutex::default(),
            start: std::sync::OnceLock::new(),
        }
    }

    /// Forgets the collected keys that no cursor may ask for any more.
    pub(crate) async fn trim_collected_keys(self: Arc<Self>) {
        let mut took = 0;
        loop {
            self.env.pause(TRIM_EVERY_MS.max(TRIM_PAUSE_FACTOR * took)).await;
            let (start, mut from) = (self.env.now(), None);
            while let Ok(page) = self
                .off_thread(move |this| this.store.trim_collected_keys(from, this.env.wall()))
                .await
            {
                from = page.unwrap_or_else(|error| {
                    tracing::warn!(error = %self.unreadable(&error), "cannot trim the collected keys");
                    None
                });
                if from.is_none() {
                    break;
                }
            }
            took = self.env.now().since(start);
        }
    }

    /// Serves another node. Polls wait for seconds, so they do not count as forwarded requests.
    pub(crate) fn serve_peer(self: &Arc<Self>, caller: Caller, request: Bytes) {
        let Ok(permit) = Arc::clone(&self.peer_requests).try_acquire_owned() else {
            let (queue, limit) = ("requests of watches", MAX_PEER_REQUESTS);
            return self
                .rpc
                .answer_operation(caller, Err(RequestError::Overloaded { queue, limit }));
        };
        self.spawn(move |this| async move {
            let result = match v1::WatchReplicaRequest::decode(request) {
                Ok(v1::WatchReplicaRequest { request: Some(request) }) => this.serve(request).await,
                _ => Err(failed("the request is malformed")),
            };
            this.rpc.answer_operation(caller, result);
            drop(permit);
        });
    }

    /// Returns the encoded response.
    pub(super) async fn serve(self: &Arc<Self>, request: Request) -> Result<Bytes, RequestError> {
        if self.env.is_stopping() {
            return Err(RequestError::Stopping);
        }
        Ok(Bytes::from(match request {
            Request::Poll(poll) => self.poll(poll).await?.encode_to_vec(),
            Request::Fetch(fetch) => Box::pin(self.fetch(fetch)).await?.encode_to_vec(),
            Request::Unpark(wanted) => self.unpark(&wanted).encode_to_vec(),
            Request::Park(parked) => {
                self.park(&parked);
                Vec::new()
            }
        }))
    }

    pub(super) fn park(&self, parked: &v1::ParkedCursor) {
        self.parked.lock().insert(parked);
    }

    pub(super) fn inherit(&self, replaced: &Self) {
        *self.parked.lock() = std::mem::take(&mut *replaced.parked.lock());
    }

    pub(super) fn unpark(&self, wanted: &v1::ParkedCursor) -> v1::ParkedCursor {
        self.parked.lock().find(wanted)
    }

    async fn poll(&self, poll: v1::WatchPoll) -> Result<v1::WatchPolled, RequestError> {
        let start = *self.start.get_or_init(|| self.env.random() ^ self.env.wall().0);
        let since = poll.since.filter(|since| since.start == start).map(|since| since.sequence);
        let next =
            self.store.next_changes(KeyspaceId(poll.keyspace), since, poll.vnode.map(VnodeId));
        let next = next.map_err(failed)?;
        let unchanged = v1::WatchPolled {
            position: poll.since,
            started_ms: self.starts.current(),
            rolled_back: self.starts.has_undone(poll.known_start_ms),
            wiped: self.starts.began_after(poll.known_start_ms),
            ..v1::WatchPolled::default()
        };
        tokio::select! {
            biased;
            changed = next => Ok(v1::WatchPolled {
                position: Some(v1::WatchPosition { start, sequence: changed.position }),
                all: changed.vnodes.is_none(),
                vnodes: changed.vnodes.into_iter().flatten().map(|vnode| vnode.0).collect(),
                ..unchanged
            }),
            () = self.env.pause(POLL_MS) => Ok(unchanged),
        }
    }

    async fn fetch(
        self: &Arc<Self>,
        mut fetch: v1::WatchFetch,
    ) -> Result<v1::WatchFetched, RequestError> {
        let mut watch = Watch::try_from(fetch.watch.take().unwrap_or_default())?;
        watch.summaries = fetch.summaries;
        let table = self.cluster.table(&watch.table)?;
        if table.def.id.0 != fetch.table_id {
            return Err(failed("the nodes have different versions of the table"));
        }
        let (expected, keys_only) = (fetch.merge_digest, fetch.keys_only);
        let check_merge = || if keys_only { Ok(()) } else { self.check_merge(&table, expected) };
        check_merge()?;
        let (permit, of) = (self.reading.acquire().await, Arc::clone(&table));
        let read = self.off_thread(move |this| this.read_vnodes(&of, &watch, &fetch)).await;
        drop(permit);
        let read = read.map_err(|_aborted| RequestError::Stopping)?;
        // A crash of this process must not expire a cursor.
        self.replica.committed(&self.store.latest()).await.map_err(failed)?;
        let mut vnodes = Vec::with_capacity(read.len());
        for (mut answer, changes) in read {
            for change in changes {
                let mut change = match change {
                    Changed::Key(change) => change,
                    Changed::Items(items) => items.merged(&table, &self.row_reader).await,
                };
                if let WatchedState::Plain(values) = &mut change.state
                    && values.len() > 1
                {
                    let merging = self.row_reader.merge_values(&table, &change.key, values.clone());
                    let (merged, report) = crate::env::with_merge_report(merging).await;
                    change.merge_fault = report;
                    // A faulty merge function must not block the other keys, so siblings stay.
                    if let Ok(merged) = merged {
                        *values = merged;
                    }
                }
                answer.changes.push(change.into());
            }
            vnodes.push(answer);
        }
        check_merge()?;
        Ok(v1::WatchFetched { vnodes, started_ms: self.starts.current() })
    }

    /// Refuses to merge differently than the watcher expects, because no later event would correct
    /// the result.
    fn check_merge(&self, table: &TableRef, expected: Option<u64>) -> Result<(), RequestError> {
        let (now, merge) = (self.env.wall(), table.def.options.merge.as_ref());
        let serving = merge.and_then(|merge| self.merger.serving_module(&merge.function));
        if serving != active_module(&self.store, table, now)
            || expected
                .is_some_and(|digest| digest != merge_digest(&self.env, &self.store, table, now))
        {
            return Err(failed("the replica has not loaded the watch's merge function"));
        }
        Ok(())
    }

    fn read_vnodes(
        &self,
        table: &TableRef,
        watch: &Watch,
        fetch: &v1::WatchFetch,
    ) -> Vec<Unmerged> {
        let (until, mut bytes, mut answers) = (self.env.now().plus(RESPONSE_MS), 0, Vec::new());
        for asked in &fetch.vnodes {
            let check = || {
                let (keyspace, vnode) = (table.keyspace.def.id, VnodeId(asked.vnode));
                self.replica.check_read(keyspace, vnode, Epoch(0), ReadClass::One).map_err(failed)
            };
            let read = check()
                .and_then(|()| self.read_vnode(table, watch, (asked, fetch), &mut bytes))
                // Rows that a departing vnode has dropped meanwhile must not pass for deletes.
                .and_then(|answer| check().map(|()| answer));
            answers.push(read.unwrap_or_else(|error| {
                tracing::debug!(vnode = asked.vnode, %error, "cannot serve a watch");
                (answer(Status::Unavailable, &VnodeClock::default()), Vec::new())
            }));
            if bytes >= RESPONSE_BYTES || self.env.now() >= until {
                break;
            }
        }
        answers
    }

    fn read_vnode(
        &self,
        table: &TableRef,
        watch: &Watch,
        (asked, fetch): (&v1::watch_fetch::Vnode, &v1::WatchFetch),
        bytes: &mut usize,
    ) -> Result<Unmerged, RequestError> {
        let vnode = VnodeId(asked.vnode);
        let without_keys = |status, clock: &VnodeClock| Ok((answer(status, clock), Vec::new()));
        let Some(seen) = &asked.clock else {
            let clock = self.store.clock(table.keyspace.def.id, vnode);
            return Ok((self.accepted(table, vnode, &clock)?, Vec::new()));
        };
        let expired =
            || without_keys(Status::Expired, &self.store.clock(table.keyspace.def.id, vnode));
        if self.starts.has_undone(asked.known_start_ms)
            || self.starts.began_after(asked.known_start_ms)
        {
            return expired();
        }
        let (WatchedKeys::Key(prefix) | WatchedKeys::Prefix(prefix)) = &watch.keys;
        let wanted = ChangesSince {
            table: table.def.id,
            vnode,
            seen: &VnodeClock::from_bytes(seen).map_err(failed)?,
            prefix,
            is_key: matches!(watch.keys, WatchedKeys::Key(_)),
            initial: asked.initial,
            from: (!fetch.check_only).then_some(&asked.from),
        };
        let (now, kept_ms) = (self.env.wall(), self.expired_parts_kept_ms());
        let mut expired_since = asked.expired_since_ms.map(Millis);
        let listing = match expired_since.take_if(|since| now >= since.plus(kept_ms)) {
            Some(since) if watch.expiries => Listing::Expiries { since, now },
            _ if fetch.keys_only => Listing::Backup,
            _ => Listing::Watch,
        };
        let found = self.store.list_changes(&wanted, listing);
        let ChangePage { clock, keys, mut next } = match found.map_err(|it| self.unreadable(&it))? {
            Changes::Page(page) => page,
            Changes::Behind(clock) => return without_keys(Status::Behind, &clock),
            Changes::Expired => return expired(),
        };
        if table.item_policy.is_some() && !fetch.keys_only {
            let (store, expiries) = (&self.store, watch.expiries);
            let reader = ItemReader { store, table, now: self.env.wall(), expiries, expired_since };
            let page = reader.read(vnode, keys, bytes).map_err(failed)?;
            let (next, next_expiry_ms) = (page.next.or(next), page.next_expiry.map(|at| at.0));
            let answer = Answer { next, next_expiry_ms, ..self.accepted(table, vnode, &clock)? };
            return Ok((answer, page.changes.into_iter().map(Changed::Items).collect()));
        }
        let (count, mut changes, mut next_expiry) = (keys.len(), Vec::new(), None);
        for (at, (key, after)) in keys.into_iter().enumerate() {
            let (state, expiry) = match fetch.keys_only {
                true => (Some(WatchedState::Deleted), None),
                false => self.examine(table, &key, expired_since, watch)?,
            };
            next_expiry = earlier(next_expiry, expiry);
            let Some(state) = state else { continue };
            *bytes += CHANGE_BYTES + key.len() + size_of_state(&state);
            changes.push(Changed::Key(KeyChange { key, state, merge_fault: None }));
            if *bytes >= RESPONSE_BYTES && at + 1 < count {
                next = Some(after);
                break;
            }
        }
        let next_expiry_ms = next_expiry.map(|at| at.0);
        Ok((Answer { next, next_expiry_ms, ..self.accepted(table, vnode, &clock)? }, changes))
    }

    /// Collection keeps expired parts for three times the skew, and then only their keys.
    fn expired_parts_kept_ms(&self) -> u64 {
        2 * millis(self.env.options().forgetting.max_skew)
    }

    /// Call it after reading the keys, whose states can be newer than `clock`.
    fn accepted(
        &self,
        table: &TableRef,
        vnode: VnodeId,
        clock: &VnodeClock,
    ) -> Result<Answer, RequestError> {
        let applied = self.store.applied(table.keyspace.def.id, vnode);
        let applied = applied.map_err(|error| self.unreadable(&error))?;
        let applied = (applied != *clock.dots()).then(|| applied.to_bytes().into());
        Ok(Answer { applied, ..answer(Status::Ok, clock) })
    }

    /// Returns a key's state, and when a part of it expires next. With `expired_since`, it returns
    /// the state only if a part may have expired since then.
    fn examine(
        &self,
        table: &TableRef,
        key: &Bytes,
        expired_since: Option<Millis>,
        &Watch { expiries, summaries, .. }: &Watch,
    ) -> Result<(Option<WatchedState>, Option<Millis>), RequestError> {
        let now = self.env.wall();
        let expiry_at =
            |at| PartialExpiry::of(&self.store, table, key, (at, now), expiries).map_err(failed);
        if let Some(since) = expired_since {
            let next = expiry_at(now.min(Millis(since.0.saturating_sub(1))))?.map(|it| it.next);
            if next.is_none_or(|next| next > now) {
                return Ok((None, next));
            }
        }
        let elements = if summaries { 1 } else { ELEMENTS };
        let (expiry, mut state) = (expiry_at(now)?, self.state_of(table, key, elements)?);
        if summaries && state == WatchedState::Deleted {
            // A deleted key shows nothing at earlier times either.
            let earlier = Millis(now.0.saturating_sub(self.expired_parts_kept_ms()));
            if let Some(ended) = expiry_at(earlier)?.filter(|it| it.next <= self.env.wall()) {
                state = WatchedState::Typed(KeyOutcome {
                    expires: Some(ended.next),
                    ..KeyOutcome::default()
                });
            }
        }
        // A key that is collected before the watcher returns is in no rescan.
        if let (WatchedState::Typed(page), Some(expiry)) = (&mut state, expiry) {
            page.expires = earlier(page.expires, expiry.end);
        }
        Ok((Some(state), expiry.map(|it| it.next)))
    }

    /// Reads a key from this replica, which has every write that the page's clock names.
    fn state_of(
        &self,
        table: &TableRef,
        key: &Bytes,
        elements: usize,
    ) -> Result<WatchedState, RequestError> {
        if !table.is_typed() {
            let read = self.store.read(&self.store.row_key(&table.def, key.clone()));
            let values =
                self.resolver.visible_values(&read.map_err(|it| self.unreadable(&it))?.row);
            let is_deleted = values.is_empty();
            return Ok(if is_deleted {
                WatchedState::Deleted
            } else {
                WatchedState::Plain(values)
            });
        }
        let (limit, mut after) = (elements.min(self.env.options().limits.page_rows), None);
        loop {
            let read = ReadKey {
                table: table.def.name.clone(),
                key: key.clone(),
                field: None,
                part: KeyPart::Page { after, limit },
                consistency: ConsistencyLevel::LocalOne,
            };
            let Attempt::Done(done) = self.evaluator.read(table, &read, self.env.wall())? else {
                return Err(failed("a page of a key could not be read at once"));
            };
            let page = done.outcome?;
            if page.kind.is_some() {
                return Ok(WatchedState::Typed(with_counter_fields(page)));
            }
            if page.next.is_none() {
                return Ok(WatchedState::Deleted);
            }
            // The page held only tombstones.
            after = page.next;
        }
    }

    fn unreadable(&self, error: &StoreError) -> RequestError {
        failed(self.replica.refusal(error))
    }
}

impl Spawner for WatchSource {
    fn host(&self) -> &dyn Host {
        self.env.host().as_ref()
    }
}

/// Adds the numbers of a bounded counter as text, for clients that cannot decode its row.
fn with_counter_fields(mut page: KeyOutcome) -> KeyOutcome {
    let Some(counter) = page.bounded() else { return page };
    for (name, number) in [("value", counter.value()), ("bound", counter.bound())] {
        let (element, stamp) = (Element::Value(number.to_string().into()), page.elements[0].stamp);
        page.elements.push(KeyElement { field: Some(name.into()), element, stamp });
    }
    page
}

fn answer(status: Status, clock: &VnodeClock) -> Answer {
    Answer { status: status.into(), clock: clock.to_bytes().into(), ..Answer::default() }
}

fn failed(why: impl ToString) -> RequestError {
    operation_failed(why.to_string(), false)
}

fn size_of_state(state: &WatchedState) -> usize {
    match state {
        WatchedState::Deleted => 0,
        WatchedState::Plain(values) => values.iter().map(|read| read.value.len()).sum(),
        WatchedState::Typed(page) => page.elements.iter().map(|it| CHANGE_BYTES + it.bytes()).sum(),
    }
}
