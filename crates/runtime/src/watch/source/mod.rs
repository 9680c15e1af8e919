//! Answers the requests of watches from this replica's rows.

mod confirm;
mod poll;
mod vnode;

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use meridian_service::pool::Holder;
use meridian_service::{KeyChange, RequestError, Watch, WatchedState};
use meridian_store::{Store, VnodeView};
use meridian_types::{Epoch, Millis, ReadClass};
use meridian_wire::v1;
use meridian_wire::v1::watch_replica_request::Request;
use parking_lot::Mutex;
use prost::Message;

use self::vnode::{Unfinished, Unmerged};
use super::Pools;
use super::items::ChangedItems;
use super::key_rows::KeyRows;
use super::leases::Leases;
use super::merging::{active_module, merge, merge_digest};
use super::parked::Parked;
use super::starts::Starts;
use crate::cluster::{ClusterView, TableRef};
use crate::coordinate::Merger;
use crate::env::{Env, Permits, Spawner, invalid, spawner};
use crate::net::{Caller, Rpc, operation_failed};
use crate::read::RowReader;
use crate::replica::{Evaluator, Replica, is_lattice};
use crate::write::Prober;

/// How long a poll waits for a change.
pub(super) const POLL_MS: u64 = 5_000;

/// The number of fetches that read rows at once.
const MAX_READING: usize = 4;

/// A response ends with the key that brings it to this size.
pub(super) const RESPONSE_BYTES: usize = 256 << 10;

/// The approximate size of a change besides its key and values.
pub(super) const CHANGE_BYTES: usize = 64;

/// The pause after a pass over the collected keys: at least this long, and this multiple of its time.
const TRIM_EVERY_MS: u64 = 60_000;
const TRIM_PAUSE_FACTOR: u64 = 20;

pub(super) enum Changed {
    Key(KeyChange),
    /// Values to merge into those that the watcher has of a key.
    Delta(KeyChange),
    Items(ChangedItems),
}

/// Serves polls and fetches, and keeps parked cursors.
pub(crate) struct WatchSource {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) evaluator: Arc<Evaluator>,
    pub(crate) prober: Arc<Prober>,
    pub(crate) row_reader: Arc<RowReader>,
    pub(crate) merger: Arc<Merger>,
    pub(crate) starts: Arc<Starts>,
    /// Tells this start's feed positions from those of earlier ones. It is drawn on first use.
    pub(crate) start: OnceLock<u64>,
    pub(crate) pools: Pools,
    pub(crate) reading: Permits<MAX_READING>,
    pub(crate) parked: Mutex<Parked>,
    /// The changed keys whose delivery spans several fetches.
    pub(crate) deliveries: Leases<Unfinished>,
    /// The snapshots of the large keys that backups are reading.
    pub(crate) snapshots: Leases<Arc<VnodeView>>,
}

impl WatchSource {
    /// Forgets abandoned snapshots, and the collected keys that no cursor may ask for any more.
    pub(crate) async fn trim_collected_keys(self: Arc<Self>) {
        let mut took = 0;
        loop {
            self.env.pause(TRIM_EVERY_MS.max(TRIM_PAUSE_FACTOR * took)).await;
            let (start, mut from) = (self.env.now(), None);
            self.deliveries.expire(start);
            self.snapshots.expire(start);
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
    pub(crate) fn serve_peer(self: &Arc<Self>, caller: Caller, holder: Holder, request: Request) {
        let permit = match self.pools.peer_requests.try_claim(holder, 1) {
            Ok(permit) => permit,
            Err(error) => return self.rpc.answer_operation(caller, Err(error)),
        };
        self.spawn(move |this| async move {
            let result = this.serve(request, caller.deadline).await;
            this.rpc.answer_operation(caller, result);
            drop(permit);
        });
    }

    /// Returns the encoded response. A watch on this node has no deadline, because it drops the call
    /// when it ends.
    pub(super) async fn serve(
        self: &Arc<Self>,
        request: Request,
        deadline: Option<Millis>,
    ) -> Result<Bytes, RequestError> {
        if self.env.is_stopping() {
            return Err(RequestError::Stopping);
        }
        Ok(Bytes::from(match request {
            Request::Poll(poll) => self.poll(poll).await?.encode_to_vec(),
            Request::Fetch(fetch) => Box::pin(self.fetch(fetch, deadline)).await?.encode_to_vec(),
            Request::Rows(rows) => Box::pin(self.key_rows(rows)).await?.encode_to_vec(),
            Request::Release(id) => {
                self.snapshots.remove(id);
                Vec::new()
            }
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

    async fn fetch(
        self: &Arc<Self>,
        mut fetch: v1::WatchFetch,
        deadline: Option<Millis>,
    ) -> Result<v1::WatchFetched, RequestError> {
        let mut watch = Watch::try_from(fetch.watch.take().unwrap_or_default())?;
        watch.summaries = fetch.summaries;
        watch.deltas = fetch.deltas;
        let table = self.cluster.table(&watch.table)?;
        if table.def.id.0 != fetch.table_id {
            return Err(failed("the nodes have different versions of the table"));
        }
        let (expected, keys_only) = (fetch.merge_digest, fetch.keys_only);
        let check_merge = || if keys_only { Ok(()) } else { self.check_merge(&table, expected) };
        check_merge()?;
        let confirmed = self.confirm(&table, &watch, &fetch.vnodes).await;
        let asked = Arc::new((watch, fetch, confirmed));
        let mut function = self.row_reader.outline_function(&table);
        loop {
            let (permit, of, asked) =
                (self.reading.acquire().await, Arc::clone(&table), Arc::clone(&asked));
            let read = move |this: &Arc<Self>| {
                this.read_vnodes((&of, function), &asked.0, &asked.1, &asked.2)
            };
            let read = self.off_thread(read).await;
            drop(permit);
            let read = read.map_err(|_aborted| RequestError::Stopping)?;
            // A crash of this process must not expire a cursor.
            self.replica.committed(&self.store.latest()).await.map_err(failed)?;
            let answers = self.merged((&table, function), read);
            let answers = match deadline {
                Some(deadline) => self.merger.within(&table.def, deadline, answers).await?,
                None => answers.await,
            };
            check_merge()?;
            if let Some(vnodes) = answers {
                return Ok(v1::WatchFetched { vnodes, started_ms: self.starts.current() });
            }
            // With whole rows, the fault and the fallback are those of a get.
            function = None;
        }
    }

    async fn key_rows(
        self: &Arc<Self>,
        request: v1::KeyRowsRequest,
    ) -> Result<v1::KeyRowsResponse, RequestError> {
        let table = self.cluster.table(&request.table.parse().map_err(failed)?)?;
        if table.def.id.0 != request.table_id {
            return Err(failed("the nodes have different versions of the table"));
        }
        let class = ReadClass::EVERY.get(request.read_class as usize);
        let class = *class.ok_or_else(|| failed("the request is malformed"))?;
        let (keyspace, vnode) = (table.keyspace.def.id, self.store.vnode_of(&request.key));
        let epoch = Epoch(request.epoch);
        let check = || self.replica.check_read(keyspace, vnode, epoch, class).map_err(failed);
        check()?;
        let permit = self.reading.acquire().await;
        let read = self.off_thread(move |this| {
            let (store, key, snapshots) = (&this.store, this.locate(&request.key), &this.snapshots);
            KeyRows { store, table: &table, key, snapshots }.read(&request, this.env.now())
        });
        let page = read.await.map_err(|_aborted| RequestError::Stopping)?;
        drop(permit);
        check()?;
        self.replica.committed(&self.store.latest()).await.map_err(failed)?;
        page.map_err(|error| self.row_error(error))
    }

    /// Adds the merged changes to their answers. `None` if values from an outline cannot be merged.
    async fn merged(
        &self,
        (table, function): (&TableRef, Option<u64>),
        read: Vec<Unmerged>,
    ) -> Option<Vec<v1::watch_fetched::Vnode>> {
        let (rows, mut answers) = (&self.row_reader, Vec::with_capacity(read.len()));
        for (mut answer, changes) in read {
            for mut change in changes {
                match (&mut change, function) {
                    (Changed::Items(items), _) => items.merge_outlines(table, rows).await?,
                    (
                        Changed::Key(KeyChange { key, state: WatchedState::Plain(values), .. }),
                        Some(id),
                    ) => {
                        *values = vec![rows.merge_outline((table, key), id, (values, None)).await?];
                    }
                    _ => {}
                }
                answer.changes.push(self.encode(table, change).await);
            }
            answers.push(answer);
        }
        Some(answers)
    }

    /// Merges the siblings of a change, and encodes it.
    async fn encode(&self, table: &TableRef, change: Changed) -> v1::KeyChange {
        let (is_delta, mut change) = match change {
            Changed::Key(change) => (false, change),
            Changed::Delta(change) => (true, change),
            Changed::Items(items) => (items.is_delta, items.merged(table, &self.row_reader).await),
        };
        if let WatchedState::Plain(values) = &mut change.state {
            change.merge_fault =
                merge(&self.row_reader, (table, &change.key), values, is_delta).await;
        }
        if is_delta { v1::KeyChange::delta(change) } else { change.into() }
    }

    pub(super) fn check_lattice(&self, table: &TableRef) -> Result<(), RequestError> {
        if is_lattice(&self.env, &self.store, &table.def) {
            return Ok(());
        }
        let why = format!("{} has no merge function that is a lattice", table.def.name);
        Err(invalid("deltas", why))
    }

    /// Refuses to merge differently than the watcher expects, because no later event would correct
    /// the result.
    fn check_merge(&self, table: &TableRef, expected: Option<u64>) -> Result<(), RequestError> {
        let merge = table.def.options.merge.as_ref();
        let serving = merge.and_then(|merge| self.merger.serving_module(&merge.function));
        if serving != active_module(&self.store, table)
            || self.row_reader.current_def(table).options.merge.as_ref() != merge
            || expected.is_some_and(|digest| digest != merge_digest(&self.env, &self.store, table))
        {
            return Err(failed("the replica has not loaded the watch's merge function"));
        }
        Ok(())
    }
}

spawner!(WatchSource);

fn failed(why: impl ToString) -> RequestError {
    operation_failed(why.to_string(), false)
}
