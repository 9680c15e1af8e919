//! Runs one watch. It asks the replicas only while the client waits for an event, so a slow client
//! leaves changes in their rows and not in a queue.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use futures::future::OptionFuture;
use meridian_crdt::{DotSet, VnodeClock};
use meridian_service::pool::Permit;
use meridian_service::{
    CallContext, Checkpoint, DcShortfall, RequestError, Watch, WatchEvent, WatchStream,
    WatchedKeys, Watching,
};
use meridian_types::{ConsistencyLevel, Millis, NodeId, TableId, VnodeId};
use meridian_wire::v1;
use meridian_wire::v1::watch_fetched::Status;
use meridian_wire::v1::watch_replica_request::Request;
use tokio::sync::mpsc;

use super::cursor::{Annex, Origin, seal};
use super::lookout::{Alert, REVIEW_MS};
use super::merging::{is_unversioned, merge_digest};
use super::parked::{MAX_SHORT_BYTES, Reference};
use super::progress::{Ask, Fetched, Page, Progress, Refusal, Stall, Wanted};
use super::seen::Seen;
use super::{Watches, table_was_emptied};
use crate::cluster::TableRef;
use crate::env::{Alarm, Spawner};
use crate::net::operation_failed;

/// How long a new watch waits for a vnode that no replica serves. It outlasts one request to a
/// replica that has just died.
const OPEN_MS: u64 = 4_000;

/// How long a running watch waits for such a vnode.
const STALL_MS: u64 = 10_000;

/// How long a watch stays on an isolated node. A new one gets this time too, so a client that has no
/// other node still receives every event.
const ISOLATION_MS: u64 = 3_000;

/// The silence after which a heartbeat is sent.
const HEARTBEAT_MS: u64 = 4_000;

/// The shortest interval between checkpoints.
const CHECKPOINT_MS: u64 = 100;

/// The bandwidth that checkpoints may use, in bytes per millisecond.
const CHECKPOINT_RATE: u64 = 32;

enum Reply {
    Polled(Result<v1::WatchPolled, RequestError>),
    Fetched(Result<v1::WatchFetched, RequestError>),
}

/// What the choice of sources depends on: the layout and the order of the nodes.
type Surroundings = (u64, BTreeMap<NodeId, (bool, bool, bool)>);

pub(super) struct Stream {
    watches: Arc<Watches>,
    context: CallContext,
    watch: Watch,
    table: TableId,
    progress: Progress,
    annex: Annex,
    /// The nodes that have not confirmed the start that the resumed cursor knows of them. The
    /// client may have changes from them that followed the cursor.
    unconfirmed: BTreeSet<NodeId>,
    /// Whether the client must get a cursor with a new start before any change from that node.
    has_new_start: bool,
    surroundings: Surroundings,
    /// Fetched changes that the client has not taken yet.
    changes: VecDeque<WatchEvent>,
    /// Holds at most one poll per source and the fetches that `progress` allows. They are boxed,
    /// because a channel allocates room for 32.
    replies: mpsc::UnboundedReceiver<(NodeId, Box<Reply>)>,
    reply_to: mpsc::UnboundedSender<(NodeId, Box<Reply>)>,
    /// Why a request failed last, for the error of a stalled vnode.
    last_failure: Option<RequestError>,
    /// Names the last parked cursor.
    parked: Option<Reference>,
    alarm: Alarm,
    review_at: Millis,
    /// Set while no review needs a timer. The watch still reviews whenever it is woken.
    resting: Option<Alert>,
    checkpoint_at: Millis,
    isolated_since: Option<Millis>,
    _permit: Permit,
}

impl WatchStream for Stream {
    fn next(&mut self) -> Watching<'_, WatchEvent> {
        Box::pin(self.next_event())
    }
}

impl Stream {
    pub(super) fn new(
        watches: &Arc<Watches>,
        context: CallContext,
        (table, watch): (&TableRef, Watch),
        (progress, annex): (Progress, Annex),
        permit: Permit,
    ) -> Self {
        let (now, (reply_to, replies)) = (watches.env.now(), mpsc::unbounded_channel());
        Self {
            watches: Arc::clone(watches),
            context,
            watch,
            table: table.def.id,
            progress,
            unconfirmed: annex.starts.keys().copied().collect(),
            has_new_start: false,
            annex,
            surroundings: Surroundings::default(),
            changes: VecDeque::new(),
            replies,
            reply_to,
            last_failure: None,
            parked: None,
            alarm: Alarm::new(Arc::clone(watches.env.host())),
            review_at: now,
            resting: None,
            checkpoint_at: now,
            isolated_since: None,
            _permit: permit,
        }
    }

    /// Runs until every vnode has a clock. The first event is then a checkpoint.
    pub(super) async fn establish(&mut self) -> Result<(), RequestError> {
        let deadline = self.watches.env.now().plus(OPEN_MS);
        while !self.progress.is_open() {
            if let Some(stall) = self.worst_stall().filter(|_| self.watches.env.now() >= deadline) {
                return Err(self.stalled(stall));
            }
            self.step(self.review_at).await?;
        }
        self.progress.has_moved = true;
        Ok(())
    }

    async fn next_event(&mut self) -> Result<WatchEvent, RequestError> {
        let heartbeat_at = self.watches.env.now().plus(HEARTBEAT_MS);
        loop {
            if let Some(change) = self.changes.pop_front() {
                return Ok(change);
            }
            let (now, has_moved) = (self.watches.env.now(), self.progress.has_moved);
            if self.progress.was_lowered
                || self.has_new_start
                || has_moved && now >= self.checkpoint_at
            {
                return Ok(WatchEvent::Checkpoint(self.checkpoint(now)));
            }
            if now >= heartbeat_at {
                return Ok(WatchEvent::Heartbeat);
            }
            let until = match self.resting {
                Some(_) => heartbeat_at,
                None => self.review_at.min(heartbeat_at),
            };
            self.step(if has_moved { until.min(self.checkpoint_at) } else { until }).await?;
        }
    }

    /// Sends the requests that are due, and takes one reply or waits until a time.
    async fn step(&mut self, until: Millis) -> Result<(), RequestError> {
        if self.watches.env.now() >= self.review_at {
            return self.review();
        }
        let table = self.current_table()?;
        for (node, ask) in self.progress.requests() {
            self.send(&table, node, ask);
        }
        drop(table);
        let alert = OptionFuture::from(self.resting.as_ref().map(Alert::raised));
        let mut is_raised = false;
        let reply = tokio::select! {
            biased;
            reply = self.replies.recv() => reply.map(|(node, reply)| (node, *reply)),
            Some(()) = alert => {
                is_raised = true;
                None
            }
            () = self.alarm.until(Some(until)) => None,
        };
        // Any other reply can leave something to retry or a deadline to meet.
        if is_raised || !matches!(reply, None | Some((_, Reply::Polled(Ok(_))))) {
            self.resting = None;
        }
        let Some((node, reply)) = reply else { return Ok(()) };
        self.take(node, reply)?;
        let now = self.watches.env.now();
        let is_final = |stall: &Stall| {
            stall.expired > 0 && stall.unavailable == 0 || now >= stall.since.plus(STALL_MS)
        };
        self.worst_stall().filter(is_final).map_or(Ok(()), |stall| Err(self.stalled(stall)))
    }

    /// The table with its present placement. Holding it across a wait would delay migrations.
    fn current_table(&self) -> Result<Arc<TableRef>, RequestError> {
        if self.watches.env.is_stopping() {
            return Err(RequestError::Stopping);
        }
        let table = self.watches.cluster.known_table(&self.watch.table)?;
        if table.def.id == self.table { Ok(table) } else { Err(table_was_emptied(&self.watch)) }
    }

    fn review(&mut self) -> Result<(), RequestError> {
        let alert = self.watches.lookout.alert(&self.watches);
        let (table, now) = (self.current_table()?, self.watches.env.now());
        self.review_at = now.plus(REVIEW_MS);
        let isolation = self.watches.cluster.isolation().filter(|_| self.progress.is_open());
        self.isolated_since = isolation.as_ref().map(|_| self.isolated_since.unwrap_or(now));
        if let Some((error, since)) = isolation.zip(self.isolated_since)
            && now.since(since) >= ISOLATION_MS
        {
            return Err(error);
        }
        let wall = self.watches.env.wall();
        if merge_digest(&self.watches.env, &self.watches.store, &table) != self.annex.merge_digest {
            let why = format!("the merge function of {} has changed", self.watch.table);
            return Err(RequestError::cursor_expired(&why));
        }
        self.progress.tick(now, wall);
        self.review_starts(&table)?;
        let surroundings = (table.keyspace.layout(), self.watches.preferences());
        if self.progress.is_unsettled || surroundings != self.surroundings {
            self.surroundings = surroundings;
            self.progress.assign(&|vnode| replicas(&table, &self.surroundings, vnode), now);
        }
        self.resting = self.may_rest(&table, wall).then_some(alert);
        Ok(())
    }

    /// Whether time alone brings nothing to do before the next heartbeat.
    fn may_rest(&self, table: &TableRef, wall: Millis) -> bool {
        let horizon = wall.plus(HEARTBEAT_MS + REVIEW_MS);
        let is_quiet = |seen: &Seen| {
            seen.missing_since.is_none() && seen.next_expiry.is_none_or(|at| at > horizon)
        };
        !self.progress.is_unsettled
            && self.isolated_since.is_none()
            && self.unconfirmed.is_empty()
            && !is_unversioned(&self.watches.env, table)
            && self.progress.seen().all(|(_, seen)| is_quiet(seen))
    }

    /// Polls the nodes whose start matters although they may serve no vnode, and drops former owners.
    fn review_starts(&mut self, table: &TableRef) -> Result<(), RequestError> {
        let is_unversioned = is_unversioned(&self.watches.env, table);
        let idle = self.annex.starts.keys().copied().filter(|node| !self.progress.follows(*node));
        for node in Vec::from_iter(idle) {
            let is_needed = is_unversioned || self.unconfirmed.contains(&node);
            if is_needed && self.watches.cluster.is_alive(node) {
                self.progress.probe(node);
            } else if table.keyspace.placement.vnodes_of(node).next().is_none() {
                if is_needed {
                    return Err(self.expired_by(node, "served the watch and has been removed"));
                }
                self.annex.starts.remove(&node);
                self.progress.has_moved = true;
            }
        }
        Ok(())
    }

    fn send(&self, table: &TableRef, node: NodeId, ask: Ask) {
        let (context, holder, replies) = (self.context, self.watch.holder, self.reply_to.clone());
        let request = match ask {
            Ask::Poll(since) => {
                let (WatchedKeys::Key(prefix) | WatchedKeys::Prefix(prefix)) = &self.watch.keys;
                let is_key = matches!(self.watch.keys, WatchedKeys::Key(_));
                let vnode = is_key.then(|| self.watches.store.vnode_of(prefix).0);
                // Events are named from the recent dots, which other writes would evict.
                let keys = (!self.watch.summaries).then(|| v1::watch_poll::Keys {
                    table: self.watch.table.table().to_owned(),
                    prefix: prefix.clone(),
                    is_key,
                });
                let known_start_ms = self.annex.starts.get(&node).copied().unwrap_or(0);
                let keyspace = table.keyspace.def.id.0;
                Request::Poll(v1::WatchPoll { keyspace, since, vnode, known_start_ms, keys })
            }
            Ask::Fetch(wanted) => Request::Fetch(v1::WatchFetch {
                watch: Some(self.watch.clone().into()),
                table_id: self.table.0,
                merge_digest: Some(self.annex.merge_digest),
                check_only: !self.progress.is_open(),
                keys_only: false,
                summaries: self.watch.summaries,
                deltas: self.watch.deltas,
                vnodes: wanted.into_iter().map(encode_wanted).collect(),
            }),
        };
        // A task of its own finishes, and frees the replica, even if the client stops reading.
        self.watches.spawn(move |watches| async move {
            let call = async {
                match request {
                    Request::Poll(_) => {
                        Reply::Polled(watches.ask(holder, &context, node, request).await)
                    }
                    _ => Reply::Fetched(watches.ask(holder, &context, node, request).await),
                }
            };
            // A request to another node stays in flight until its answer, and must stay counted.
            let is_cancelled = async {
                replies.closed().await;
                if node != watches.env.id() {
                    std::future::pending::<()>().await;
                }
            };
            tokio::select! {
                biased;
                reply = call => drop(replies.send((node, Box::new(reply)))),
                () = is_cancelled => {}
            }
        });
    }

    fn take(&mut self, node: NodeId, reply: Reply) -> Result<(), RequestError> {
        let (table, now) = (self.current_table()?, self.watches.env.now());
        if let Reply::Polled(Ok(answer)) = &reply {
            self.note_start(&table, node, answer)?;
        }
        let replicas = |vnode| replicas(&table, &self.surroundings, vnode);
        match reply {
            Reply::Polled(result) => {
                let mut answer = result.map_err(|error| self.last_failure = Some(error)).ok();
                let unaffected = answer.as_mut().map(|it| std::mem::take(&mut it.unaffected));
                self.progress.polled(node, answer, &replicas, now);
                for it in unaffected.into_iter().flatten() {
                    let clock = VnodeClock::from_bytes(&it.clock).ok();
                    self.progress.unaffected(node, VnodeId(it.vnode), clock);
                }
            }
            Reply::Fetched(result) => {
                let fetched = result.map_err(|error| self.last_failure = Some(error));
                let decode = |answer| decode_answer(answer, &mut self.changes);
                let answers = fetched.unwrap_or_default().vnodes.into_iter().map(decode).collect();
                self.progress.fetched(node, answers, &replicas, now);
            }
        }
        let Some(vnode) = self.progress.lost else { return Ok(()) };
        Err(RequestError::cursor_expired(&format!(
            "vnode {vnode} of {} has lost writes that the watcher may have seen",
            self.watch.table
        )))
    }

    fn note_start(
        &mut self,
        table: &TableRef,
        node: NodeId,
        answer: &v1::WatchPolled,
    ) -> Result<(), RequestError> {
        if answer.rolled_back {
            return Err(
                self.expired_by(node, "was restored from a copy that is older than the cursor")
            );
        }
        if self.unconfirmed.remove(&node) && answer.wiped {
            return Err(self.expired_by(node, "may have lost writes that the watcher has seen"));
        }
        let known = self.annex.starts.get(&node).copied();
        let is_new = known != Some(answer.started_ms);
        let is_unversioned = is_unversioned(&self.watches.env, table);
        if is_unversioned && is_new && known.is_some() {
            return Err(
                self.expired_by(node, "has restarted, and its merge function has no version")
            );
        }
        if self.progress.follows(node) {
            self.annex.starts.insert(node, answer.started_ms);
            self.has_new_start |= is_new;
        } else if !is_unversioned {
            self.progress.has_moved |= self.annex.starts.remove(&node).is_some();
        }
        Ok(())
    }

    fn expired_by(&self, node: NodeId, what: &str) -> RequestError {
        RequestError::cursor_expired(&format!("node {} {what}", self.watches.cluster.name_of(node)))
    }

    fn checkpoint(&mut self, now: Millis) -> Checkpoint {
        self.annex.issued = self.watches.env.wall();
        let annex = Some(self.annex.clone());
        let origin = Origin { table: self.table, vnodes: self.watches.vnode_count(), annex };
        let mut cursor = seal(&origin, self.progress.seen(), &self.watches.scope(&self.watch));
        self.checkpoint_at = now.plus(CHECKPOINT_MS.max(cursor.len() as u64 / CHECKPOINT_RATE));
        self.progress.has_moved = false;
        if std::mem::take(&mut self.progress.was_lowered) | std::mem::take(&mut self.has_new_start)
        {
            // The earlier cursors claim more or lack a start, so they cannot stand in for this one.
            self.parked = None;
        }
        if self.watch.short_cursors && cursor.len() > MAX_SHORT_BYTES {
            let reference = match self.parked {
                Some(last) => Reference { sequence: last.sequence + 1, ..last },
                None => Reference { watch: self.watches.env.fresh_uuid().as_u128(), sequence: 0 },
            };
            self.watches.park(self.context, &reference, cursor);
            (cursor, self.parked) = (reference.encode(), Some(reference));
        }
        Checkpoint { cursor, initial_done: self.progress.seen().all(|(_, seen)| !seen.initial) }
    }

    /// A stalled vnode whose cursor has expired everywhere, or else the oldest one.
    fn worst_stall(&self) -> Option<Stall> {
        self.progress.stalls().min_by_key(|stall| (stall.unavailable > 0, stall.since)).copied()
    }

    fn stalled(&self, Stall { vnode, expired, unavailable, .. }: Stall) -> RequestError {
        let table = &self.watch.table;
        if expired > 0 {
            return RequestError::cursor_expired(&format!(
                "no reachable replica of vnode {vnode} still knows all deletes of {table} since \
                 the cursor"
            ));
        }
        match &self.last_failure {
            Some(overloaded @ RequestError::Overloaded { .. }) => overloaded.clone(),
            // A replica runs a release without watches, which may change soon.
            Some(old @ RequestError::InvalidArgument { .. }) => operation_failed(
                format!("vnode {vnode} of {table} cannot be watched: {old}"),
                false,
            ),
            // This error sends clients to another node, which may reach the replicas.
            _ => {
                let datacenter = "*".to_owned();
                let missing =
                    DcShortfall { datacenter, required: 1, alive: 0, replicas: unavailable };
                let (level, rebuilding) = (ConsistencyLevel::One, Vec::new());
                RequestError::Unavailable { level, missing: vec![missing], rebuilding }
            }
        }
    }
}

/// The owners of a vnode, the preferred one first.
fn replicas(table: &TableRef, (_, preferences): &Surroundings, vnode: VnodeId) -> Vec<NodeId> {
    let mut nodes = table.keyspace.placement.replicas(vnode).all().to_vec();
    nodes.sort_by_key(|node| preferences.get(node).unwrap_or(&(true, true, true)));
    nodes
}

fn encode_wanted(wanted: Wanted) -> v1::watch_fetch::Vnode {
    let Wanted { vnode, clock, initial, from, expired_since } = wanted;
    let expired_since_ms = expired_since.map(|at| at.0);
    let clock = clock.map(|clock| clock.to_bytes().into());
    v1::watch_fetch::Vnode {
        vnode: vnode.0,
        clock,
        initial,
        from,
        expired_since_ms,
        known_start_ms: 0,
    }
}

/// Appends the answer's changes to `changes`.
fn decode_answer(answer: v1::watch_fetched::Vnode, changes: &mut VecDeque<WatchEvent>) -> Fetched {
    let clock = VnodeClock::from_bytes(&answer.clock).or(Err(Refusal::Unavailable))?;
    match answer.status() {
        Status::Ok => {}
        Status::Behind => return Err(Refusal::Behind(clock)),
        Status::Expired => return Err(Refusal::Expired),
        Status::Unavailable => return Err(Refusal::Unavailable),
    }
    let applied = match &answer.applied {
        Some(bytes) => DotSet::from_bytes(bytes).or(Err(Refusal::Unavailable))?,
        None => clock.dots().clone(),
    };
    for change in answer.changes {
        let event = if change.is_delta() { WatchEvent::Delta } else { WatchEvent::Change };
        changes.push_back(event(change.try_into().or(Err(Refusal::Unavailable))?));
    }
    Ok(Page { clock, applied, next: answer.next, next_expiry: answer.next_expiry_ms.map(Millis) })
}
