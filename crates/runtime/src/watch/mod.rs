//! Watches: streams of the keys that changed since a set of vnode clocks (ADR 0056).
//!
//! - `seen`, `cursor`: what a watcher has seen, and its encoding.
//! - `expiry`, `merging`, `starts`: the changes that no clock shows.
//! - `progress`: the pure state machine that follows one replica of each vnode.
//! - `stream`: runs that machine for one client.
//! - `lookout`: wakes the quiet streams when the catalog or the live nodes change.
//! - `source`: answers the machine's requests from this replica's rows.
//! - `by_row`, `items`, `entries`: partitions and Redis streams, whose events have the changed rows.
//! - `deltas`: lattices, whose events can have only the added values.
//! - `leases`, `key_rows`: snapshots that outlast a request, and the pages that backups read of them.
//! - `parked`: cursors that are too long for an HTTP header.

mod by_row;
mod cursor;
mod deltas;
mod entries;
mod events;
mod expiry;
mod items;
mod key_rows;
mod leases;
mod lookout;
mod merging;
mod parked;
mod progress;
mod seen;
mod source;
mod starts;
mod stream;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use meridian_service::pool::{Holder, Pool};
use meridian_service::{AdminCall, CallContext, RequestError, Watch, WatchStream, WatchedKeys};
use meridian_store::Store;
use meridian_types::{NodeId, VnodeId};
use meridian_wire::replica::PeerCall;
use meridian_wire::v1;
use meridian_wire::v1::watch_replica_request::Request as ReplicaRequest;
use prost::Message;

use self::cursor::{Annex, Cursor, CursorScope};
use self::lookout::Lookout;
use self::merging::merge_digest;
use self::parked::Reference;
pub(crate) use self::seen::common;
pub(crate) use self::source::WatchSource;
pub(crate) use self::starts::Starts;
use self::stream::Stream;
use crate::cluster::{ClusterView, TableRef};
use crate::command::Resolver;
use crate::env::{Env, Spawner, invalid, spawner};
use crate::net::{Rpc, operation_failed};
use crate::paxos::TableModes;

/// The maximum number of watches of one key on one node.
const MAX_WATCHES: usize = 16_384;

/// A watch of a prefix or table counts as so many. It polls every node, and buffers more changes.
const PREFIX_WEIGHT: u32 = 16;

/// It counts that much for each so many vnodes, because it holds a clock of each.
const VNODES_PER_WATCH: u32 = 1_024;

/// The maximum number of vnodes of one watch. Its cursor then has a few megabytes.
const MAX_VNODES: u32 = 65_536;

/// The maximum number of requests that watches have open at other nodes: a poll and a fetch for
/// each key.
const MAX_REMOTE_CALLS: usize = 2 * MAX_WATCHES;

/// The maximum number of other nodes' requests that wait or run here.
const MAX_PEER_REQUESTS: usize = 4 * MAX_WATCHES;

/// How long a replica may take for a request, besides the wait of a poll.
const CALL_TIMEOUT_MS: u64 = 3_000;

/// How long a fetch may take, whose response can hold a large key. A dead replica is noticed
/// earlier, by its link.
const FETCH_TIMEOUT_MS: u64 = 15_000;

/// How long a node may take to learn of a table or split that a cursor refers to. After that, the
/// cluster is taken to have gone back to a time before it.
const LEARN_MS: u64 = 30_000;

/// The number of other nodes that keep a parked cursor.
const PARKED_COPIES: usize = 2;

/// The room for watches and their requests on this node.
pub(crate) struct Pools {
    open: Pool,
    remote_calls: Pool,
    peer_requests: Pool,
}

impl Default for Pools {
    fn default() -> Self {
        Self {
            open: Pool::new("watches", MAX_WATCHES),
            remote_calls: Pool::new("requests of watches", MAX_REMOTE_CALLS),
            peer_requests: Pool::new("requests of watches", MAX_PEER_REQUESTS),
        }
    }
}

/// Opens watches, and carries their requests to the replicas.
pub(crate) struct Watches {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) modes: Arc<TableModes>,
    pub(crate) resolver: Arc<Resolver>,
    pub(crate) source: Arc<WatchSource>,
    pub(crate) lookout: Lookout,
}

impl Watches {
    /// Returns once a replica of every vnode has accepted the watch.
    pub(crate) async fn open(
        self: &Arc<Self>,
        context: CallContext,
        mut watch: Watch,
    ) -> Result<Box<dyn WatchStream>, RequestError> {
        let table = self.cluster.table(&watch.table)?;
        self.modes.check_converted(&table)?;
        if watch.deltas {
            self.source.check_lattice(&table)?;
            // A delta is of use only to a watcher whose copy is complete and has not expired.
            (watch.initial, watch.expiries) = (true, true);
        }
        let vnodes = self.vnodes_of(&watch.keys)?;
        let weight = match watch.keys {
            WatchedKeys::Key(_) => 1,
            WatchedKeys::Prefix(_) => PREFIX_WEIGHT * vnodes.end.div_ceil(VNODES_PER_WATCH),
        };
        let permit = self.source.pools.open.try_claim(watch.holder, weight as usize)?;
        let vnodes = vnodes.map(VnodeId);
        let (progress, annex) = match watch.cursor.take() {
            Some(sealed) => {
                let (cursor, annex) = self.read_cursor(&context, &table, &watch, sealed).await?;
                (progress::Progress::resume(vnodes, cursor), annex)
            }
            None => {
                // A first scan finds the deadlines of the existing keys.
                let next_expiry = (watch.expiries && !watch.initial).then(|| self.env.wall());
                let seen = seen::Seen { initial: watch.initial, next_expiry, ..<_>::default() };
                (progress::Progress::start(vnodes, &seen), None)
            }
        };
        let annex = annex.unwrap_or_else(|| {
            let (issued, starts) = (self.env.wall(), BTreeMap::new());
            Annex { merge_digest: merge_digest(&self.env, &self.store, &table), issued, starts }
        });
        let position = (progress, annex);
        let mut stream = Box::new(Stream::new(self, context, (&table, watch), position, permit));
        stream.establish().await?;
        Ok(stream)
    }

    fn vnodes_of(&self, keys: &WatchedKeys) -> Result<std::ops::Range<u32>, RequestError> {
        let (limits, count) = (&self.env.options().limits, self.vnode_count());
        match keys {
            WatchedKeys::Key(key) => {
                limits.check_key(key)?;
                let VnodeId(vnode) = self.store.vnode_of(key);
                return Ok(vnode..vnode + 1);
            }
            WatchedKeys::Prefix(prefix) if !prefix.is_empty() => limits.check_key(prefix)?,
            WatchedKeys::Prefix(_) => {}
        }
        if count > MAX_VNODES {
            let why = format!("only single keys can be watched with more than {MAX_VNODES} vnodes");
            return Err(invalid("watch", why));
        }
        Ok(0..count)
    }

    fn vnode_count(&self) -> u32 {
        self.cluster.topology().vnode_count().get()
    }

    fn scope<'a>(&'a self, watch: &'a Watch) -> CursorScope<'a> {
        CursorScope {
            secret: self.resolver.token_key(),
            table: &watch.table,
            keys: &watch.keys,
            expiries: watch.expiries,
        }
    }

    async fn read_cursor(
        &self,
        context: &CallContext,
        table: &TableRef,
        watch: &Watch,
        mut sealed: Bytes,
    ) -> Result<(Cursor, Option<Annex>), RequestError> {
        if let Some(reference) = Reference::decode(&sealed) {
            sealed = self.unpark(context, &reference).await?;
        }
        let (origin, cursor) = Cursor::open(&sealed, &self.scope(watch))?;
        let is_recent = |annex: &Annex| self.env.wall() < annex.issued.plus(LEARN_MS);
        let unknown = |what: &str| match origin.annex.as_ref().is_some_and(is_recent) {
            true => operation_failed(format!("this node does not know {what} yet"), false),
            false => RequestError::cursor_expired(&format!("the cluster no longer has {what}")),
        };
        if origin.table != table.def.id {
            return Err(match self.store.is_dropped(origin.table) {
                true => table_was_emptied(watch),
                false => unknown("the cursor's version of the table"),
            });
        }
        let cursor = cursor.split(origin.vnodes, self.vnode_count());
        Ok((cursor.ok_or_else(|| unknown("the cursor's number of vnodes"))?, origin.annex))
    }

    /// Takes over the parked cursors of the component that a split has replaced.
    pub(crate) fn inherit(&self, replaced: &Self) {
        self.source.inherit(&replaced.source);
    }

    /// Keeps a cursor here and, without waiting for them, on the next live nodes.
    fn park(self: &Arc<Self>, context: CallContext, reference: &Reference, cursor: Bytes) {
        let parked = reference.with(cursor);
        self.source.park(&parked);
        let (me, topology) = (self.env.id(), self.cluster.topology());
        let mut others: Vec<NodeId> = self.live_nodes().filter(|node| *node != me).collect();
        others
            .sort_by_key(|node| (topology.dc_of(*node) != Some(self.env.dc()), *node < me, *node));
        for node in others.into_iter().take(PARKED_COPIES) {
            let request = ReplicaRequest::Park(parked.clone());
            // A client whose cursor is missing resumes from an earlier one, or is refused.
            self.spawn(move |this| async move {
                drop(this.ask::<v1::ParkedCursor>(Holder::NODE, &context, node, request).await);
            });
        }
    }

    /// Finds a parked cursor, or the latest earlier one of the same stream.
    async fn unpark(
        &self,
        context: &CallContext,
        reference: &Reference,
    ) -> Result<Bytes, RequestError> {
        let wanted = reference.with(Bytes::new());
        let own = self.source.unpark(&wanted);
        if own.sequence == wanted.sequence && !own.cursor.is_empty() {
            return Ok(own.cursor);
        }
        let ask = |node| {
            self.ask::<v1::ParkedCursor>(
                Holder::NODE,
                context,
                node,
                ReplicaRequest::Unpark(wanted.clone()),
            )
        };
        let answers = join_all(self.live_nodes().map(ask)).await;
        let failure = answers.iter().find_map(|answer| answer.clone().err());
        let found = answers.into_iter().flatten().filter(|parked| !parked.cursor.is_empty());
        match found.max_by_key(|parked| parked.sequence) {
            Some(parked) => Ok(parked.cursor),
            None => Err(failure.filter(RequestError::is_retryable).unwrap_or_else(|| {
                RequestError::cursor_expired("no reachable node has kept this cursor")
            })),
        }
    }

    fn live_nodes(&self) -> impl Iterator<Item = NodeId> {
        let nodes = self.cluster.node_ids();
        nodes.filter(|node| self.cluster.is_alive(*node))
    }

    /// The order in which nodes are preferred as the source of a vnode; the lowest is first.
    fn preferences(&self) -> BTreeMap<NodeId, (bool, bool, bool)> {
        let rank = |node: NodeId, dc| {
            let is_down = !self.cluster.is_alive(node) || self.cluster.is_suspect(node);
            (is_down, dc != self.env.dc(), node != self.env.id())
        };
        self.cluster.topology().nodes().iter().map(|it| (it.id, rank(it.id, it.dc))).collect()
    }

    /// Sends a request to a replica, which may be this node.
    pub(super) async fn ask<R: Message + Default>(
        &self,
        holder: Holder,
        context: &CallContext,
        node: NodeId,
        request: ReplicaRequest,
    ) -> Result<R, RequestError> {
        let response = if node == self.env.id() {
            self.source.serve(request, None).await?
        } else {
            let _permit =
                self.rpc.in_flight().exempt(self.source.pools.remote_calls.try_claim(holder, 1)?);
            let timeout = match &request {
                ReplicaRequest::Fetch(_) | ReplicaRequest::Rows(_) => FETCH_TIMEOUT_MS,
                ReplicaRequest::Poll(poll) if poll.since.is_some() => {
                    source::POLL_MS + CALL_TIMEOUT_MS
                }
                _ => CALL_TIMEOUT_MS,
            };
            let context = CallContext { timeout: Duration::from_millis(timeout), ..*context };
            let mut call = AdminCall::from(PeerCall::Watch(Box::new(request)));
            call.holder = holder;
            self.rpc.forward_operation(&context, node, &call, true).await?
        };
        R::decode(response).map_err(|_malformed| self.rpc.unexpected_reply(node))
    }
}

spawner!(Watches);

fn table_was_emptied(watch: &Watch) -> RequestError {
    RequestError::cursor_expired(&format!("{} was truncated or recreated", watch.table))
}
