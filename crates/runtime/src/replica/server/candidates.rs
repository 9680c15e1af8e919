//! Reads the candidates of an index query from this node.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use meridian_coordinator::message::Refusal;
use meridian_crdt::{Context, VnodeClock};
use meridian_service::pool::Holder;
use meridian_store::{
    ChangePage, ChangesSince, IndexMerge, IndexScan, Listing, StoreError, VnodeView, WantedRow,
};
use meridian_topology::Gate;
use meridian_types::{
    ConflictPolicy, Epoch, KeyspaceId, Millis, ReadClass, RingPosition, RowName, TableId, VnodeId,
    VnodeKind,
};
use meridian_vfs::at_once;
use meridian_wire::v1::read_index_response::ChangedKey;
use meridian_wire::v1::{self, ReadIndexRequest, ReadIndexResponse};
use prost::Message;

use super::ReplicaServer;
use crate::env::{Spawner, millis};
use crate::net::Caller;
use crate::replica::{QueuedMerge, Replica};

/// A query merges up to this many rows just for itself. Of more it stores the results.
const TOLERATED_BACKLOG: usize = 32;

/// A page of changed keys ends after this many keys, bytes of keys or milliseconds.
const CHANGED_KEYS: usize = 1_000;
const CHANGED_BYTES: usize = 256 << 10;
const CHANGED_MS: u64 = 100;

/// The result of an attempt to read a page.
enum IndexRead {
    Done(ReadIndexResponse),
    /// The page needs the disk, and will check its entries against these rows.
    Uncached(Vec<WantedRow>),
}

impl ReplicaServer {
    pub(crate) fn serve_index<M: QueuedMerge>(
        self: &Arc<Self>,
        caller: Caller,
        holder: Holder,
        request: ReadIndexRequest,
        merge_for: impl FnOnce(&ReadIndexRequest) -> Option<M>,
    ) {
        let Ok(permit) = self.load.peer_limits.blocking.try_claim(holder, 1) else {
            return self.answer_index(caller, Err(Refusal::Overloaded));
        };
        let latest = self.env.now().plus(millis(self.env.options().max_timeout));
        let (merge, deadline) = (merge_for(&request), caller.deadline.unwrap_or(latest));
        self.spawn(move |this| async move {
            let result = this.replica.read_index(request, merge, deadline).await;
            this.answer_index(caller, result);
            drop(permit);
        });
    }

    fn answer_index(&self, caller: Caller, mut result: Result<ReadIndexResponse, Refusal>) {
        if self.cluster.is_fenced(caller.node) {
            result = Err(Refusal::StaleEpoch { asked: Epoch(0), has: Gate::CLOSED.fence });
        }
        let response = result.unwrap_or_else(|refusal| ReadIndexResponse {
            refusal: Some((&refusal).into()),
            ..ReadIndexResponse::default()
        });
        self.rpc.answer_operation(caller, Ok(response.encode_to_vec().into()));
    }
}

impl Replica {
    /// Reads a page of an index under the rules of an ordinary read of each vnode.
    pub(crate) async fn read_index(
        self: &Arc<Self>,
        request: ReadIndexRequest,
        merge: Option<impl QueuedMerge>,
        deadline: Millis,
    ) -> Result<ReadIndexResponse, Refusal> {
        let (keyspace, table) = (KeyspaceId(request.keyspace), TableId(request.table));
        let class = ReadClass::try_from(request.class()).map_err(malformed)?;
        let count = self.store.vnode_count().get();
        let runs = request.runs.iter().map(|run| run.last);
        if runs.chain(request.seen.iter().map(|it| it.vnode)).any(|vnode| vnode >= count) {
            return Err(malformed("no such vnode"));
        }
        let ring = (keyspace, VnodeId(0))..=(keyspace, VnodeId(count));
        if let Some(parts) = self.unapplied.among(ring, class, |hold| hold.table == table)
            && !parts.wait(deadline).await
        {
            return Err(Refusal::DeadlinePassed);
        }
        let (mut refused_vnodes, until) = (BTreeMap::new(), self.session_wait());
        for v1::VnodeSeen { vnode, seen } in &request.seen {
            let seen = Context::from_bytes(seen).map_err(malformed)?;
            if !self.wait_for_seen(keyspace, VnodeId(*vnode), &seen, until).await {
                refused_vnodes.insert(*vnode, (&Refusal::Behind).into());
            }
        }
        let merge = merge.map(|it| Arc::new(it.until(deadline)));
        let queued = merge.clone().filter(|_| request.changed_since.is_empty());
        let mut attempt = move |this: &Self, may_wait: bool| {
            if this.env.now() >= deadline {
                return Err(Refusal::DeadlinePassed);
            }
            // A vnode may arrive or leave during the read.
            this.check_runs(&request, class, &mut refused_vnodes);
            let mut response = ReadIndexResponse::default();
            if request.merge.is_some() && merge.is_none() {
                response.unfinished = true;
            } else if request.changed_since.is_empty() {
                let merge = merge.as_deref().map(|it| -> &dyn IndexMerge { it });
                response = match this.read_entries(&request, class, merge, deadline, may_wait)? {
                    IndexRead::Done(response) => response,
                    uncached @ IndexRead::Uncached(_) => return Ok(uncached),
                };
            } else {
                (response.changed_keys, response.changed_next) =
                    this.keys_changed_since(&request, deadline)?;
            }
            this.check_runs(&request, class, &mut refused_vnodes);
            response.refused_vnodes = std::mem::take(&mut refused_vnodes);
            Ok(IndexRead::Done(response))
        };
        let mut may_wait = false;
        let response = loop {
            let job = move |this: &Self| (attempt(this, may_wait), attempt);
            let read;
            (read, attempt) = self.run_attempt(queued.as_deref(), deadline, job).await?;
            match read? {
                IndexRead::Done(response) => break response,
                IndexRead::Uncached(rows) => {
                    if let Some(rows) = self.disk.prefetch(&rows, || 0) {
                        rows.wait().await;
                    }
                    may_wait = true;
                }
            }
        };
        if class != ReadClass::One {
            self.committed(&self.store.latest()).await?;
        }
        Ok(response)
    }

    /// Runs a job on a blocking thread. One that merges waits for its function's turn.
    async fn run_attempt<T: Send + 'static>(
        self: &Arc<Self>,
        merge: Option<&impl QueuedMerge>,
        deadline: Millis,
        job: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Result<T, Refusal> {
        let this = Arc::clone(self);
        let done = match merge {
            None => self.off_thread(|this| job(this)).await,
            Some(merge) => tokio::select! {
                biased;
                done = merge.in_turn(move || job(&this)) => done,
                () = self.env.sleep(deadline) => return Err(Refusal::DeadlinePassed),
            },
        };
        done.map_err(|aborted| Refusal::Storage(aborted.to_string()))
    }

    fn read_entries(
        &self,
        request: &ReadIndexRequest,
        class: ReadClass,
        merge: Option<&dyn IndexMerge>,
        deadline: Millis,
        may_wait: bool,
    ) -> Result<IndexRead, Refusal> {
        let (table, field) = (TableId(request.table), &request.field);
        let (mut response, failed) = (ReadIndexResponse::default(), |error| self.refusal(&error));
        if let Some(merge) = merge {
            // The other half of the time is for asking another replica.
            let until = Millis(self.env.now().0.midpoint(deadline.0));
            while self.store.merge_index(table, field, merge, TOLERATED_BACKLOG).map_err(failed)? {
                if self.env.now() >= until {
                    return Ok(IndexRead::Done(ReadIndexResponse { unfinished: true, ..response }));
                }
            }
            let runs = request.runs.iter().filter(|_| class != ReadClass::One);
            for vnode in runs.flat_map(|run| run.first..=run.last) {
                let clock = self.store.clock(KeyspaceId(request.keyspace), VnodeId(vnode));
                if !clock.is_empty() {
                    response.clocks.insert(vnode, clock.to_bytes().into());
                }
            }
        }
        let now = request.omit_expired.then(|| self.env.wall());
        if let Some(now) = now {
            // Checked first, so that the page has the values that it vouches for.
            response.has_renewed_values =
                self.store.has_renewed_values(table, field, now).map_err(failed)?;
        }
        let wanted =
            IndexScan::new(request.start.clone()..request.end.clone(), request.limit as usize, now);
        let read = || self.store.index_page(table, field, &wanted, merge);
        let Some(page) = (if may_wait { Some(read()) } else { at_once(read) }) else {
            return Ok(IndexRead::Uncached(self.store.indexed_rows(table, field, &wanted)));
        };
        match page.map_err(failed)? {
            Some(page) => (response.entries, response.last) = (page.entries, page.last),
            None => response.unfinished = true,
        }
        Ok(IndexRead::Done(response))
    }

    /// A page of the changed keys, and where the next one starts.
    fn keys_changed_since(
        &self,
        request: &ReadIndexRequest,
        deadline: Millis,
    ) -> Result<(Vec<ChangedKey>, Option<Bytes>), Refusal> {
        let now = self.env.now();
        let until = now.plus(CHANGED_MS.min(deadline.since(now) / 4));
        let (mut keys, mut bytes, mut has_advanced) = (Vec::new(), 0, false);
        for (vnode, clock) in &request.changed_since {
            let vnode = VnodeId(*vnode);
            let tokens = self.store.vnode_count().token_range(vnode);
            let tokens = tokens.ok_or_else(|| malformed("no such vnode"))?;
            // A ring position starts with its token, so it outlasts a split.
            let [first, last] = [tokens.start(), tokens.end()].map(|it| it.high().to_be_bytes());
            if request.changed_from.first_chunk().is_some_and(|token| last < *token) {
                continue;
            }
            let seen = VnodeClock::from_bytes(clock).map_err(malformed)?;
            let mut next = Some(Bytes::copy_from_slice(&first).max(request.changed_from.clone()));
            while let Some(from) = next {
                if has_advanced && self.env.now() >= until {
                    return Ok((keys, Some(from)));
                }
                let page = self.changed_page(request, vnode, &seen, &from)?;
                for (key, after) in page.keys {
                    bytes += key.len();
                    keys.push(ChangedKey { key, after: after.clone() });
                    if keys.len() >= CHANGED_KEYS || bytes >= CHANGED_BYTES {
                        return Ok((keys, Some(after)));
                    }
                }
                (next, has_advanced) = (page.next, true);
            }
        }
        Ok((keys, None))
    }

    fn changed_page(
        &self,
        request: &ReadIndexRequest,
        vnode: VnodeId,
        seen: &VnodeClock,
        from: &Bytes,
    ) -> Result<ChangePage, Refusal> {
        let (table, from, failed) = (TableId(request.table), Some(from), |it| self.refusal(&it));
        let mut wanted =
            ChangesSince { table, vnode, seen, prefix: b"", is_key: false, initial: false, from };
        let mut view = self.store.view_changes(&wanted, Listing::Backup).map_err(failed)?;
        if view.is_err() {
            // The changes are no longer known, so every key with a value or a new tombstone counts.
            wanted.initial = true;
            let own = self.store.clock(KeyspaceId(request.keyspace), vnode);
            let current = ChangesSince { seen: &own, ..wanted };
            view = self.store.view_changes(&current, Listing::Backup).map_err(failed)?;
        }
        let Ok(view) = view else { return Err(Refusal::Rebuilding) };
        let page = self.store.changed_keys(&view, &wanted).map_err(failed)?;
        match self.store.table(table).is_some_and(|it| it.options.policy == ConflictPolicy::Typed) {
            true => changed_items(&view, page, &wanted).map_err(failed),
            false => Ok(page),
        }
    }

    fn check_runs(
        &self,
        request: &ReadIndexRequest,
        class: ReadClass,
        refused: &mut BTreeMap<u32, v1::Refusal>,
    ) {
        let keyspace = KeyspaceId(request.keyspace);
        let has_fences =
            self.cluster.catalog().keyspace(keyspace).is_some_and(|it| it.changed.is_some());
        for run in &request.runs {
            if request.merge.is_some() {
                // Readers do not see orphaned siblings, but the index has merged them.
                let hides = |it: &u32| {
                    self.store.standing(keyspace, VnodeId(*it)).kind() == VnodeKind::Rebuilding
                };
                let vnodes = (run.first..=run.last).filter(hides);
                refused.extend(vnodes.map(|vnode| (vnode, (&Refusal::Rebuilding).into())));
            }
            if !has_fences
                && self.store.all_answer(keyspace, VnodeId(run.first), VnodeId(run.last), class)
            {
                continue;
            }
            for vnode in run.first..=run.last {
                let checked = self.check_read(keyspace, VnodeId(vnode), Epoch(run.epoch), class);
                refused.extend(checked.err().map(|refusal| (vnode, (&refusal).into())));
            }
        }
    }
}

/// Replaces the partitions in a page with the names of their changed items.
fn changed_items(
    view: &VnodeView,
    mut page: ChangePage,
    wanted: &ChangesSince<'_>,
) -> Result<ChangePage, StoreError> {
    for (key, after) in std::mem::take(&mut page.keys) {
        let partition = RingPosition {
            token: after.first_chunk().map_or(0, |it| u64::from_be_bytes(*it)),
            key,
        };
        let (head, mut subkeys) = (VnodeView::position(&partition), VnodeView::SUBKEYS);
        if let Some(from) = wanted.from.filter(|it| it.starts_with(&head)) {
            subkeys.start = from.slice(head.len()..);
        }
        let found = view.rows(&partition, &subkeys, wanted.initial, CHANGED_BYTES)?;
        for row in found.rows {
            let after = [&head[..], &row.subkey, &[0]].concat().into();
            page.keys.push((RowName::join(&partition.key, &row.subkey), after));
        }
        if found.next.is_some() || page.keys.len() >= CHANGED_KEYS {
            page.next = Some(found.next.map_or(after, |next| [head, next].concat().into()));
            break;
        }
    }
    Ok(page)
}

fn malformed(why: impl std::fmt::Display) -> Refusal {
    Refusal::Malformed(why.to_string())
}
