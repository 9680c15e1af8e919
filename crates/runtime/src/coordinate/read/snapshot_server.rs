//! Answers snapshot requests from this replica's rows, for this node and its peers.

use std::sync::Arc;

use meridian_coordinator::message::{ReadKind, Refusal, ReplicaReply};
use meridian_coordinator::snapshot::{KeySnapshot, SnapshotRequest};
use meridian_crdt::typed::{Kind, Part, Subkey};
use meridian_crdt::{Context, VnodeClock};
use meridian_service::{KeyPart, ReadKey};
use meridian_store::Commit;
use meridian_types::{Millis, Mutation, NodeId, ReadClass, RowKey, VnodeId, broken};
use meridian_vfs::at_once;

use super::SnapshotReads;
use crate::cluster::TableRef;
use crate::env::{Spawner, millis};
use crate::load::holder_of;
use crate::net::Caller;
use crate::replica::{Attempt, EarlierParts, LocalRead, Observed, wanted_by_read};

/// A read of more elements than this does not run in a shard's round.
const INLINE_ELEMENTS: usize = 64;

type Answer = Result<KeySnapshot, Refusal>;

impl SnapshotReads {
    /// Serves the request of a peer.
    pub(crate) fn serve(self: &Arc<Self>, caller: Caller, request: SnapshotRequest) {
        let reply = move |this: &Arc<Self>, answer: Answer| {
            let reply = answer.map(|snapshot| ReplicaReply::Snapshot(Box::new(snapshot)));
            this.rpc.answer(caller, reply.unwrap_or_else(ReplicaReply::Refused));
        };
        let is_small = match &request.read.part {
            KeyPart::Members(_, names) => names.len() <= INLINE_ELEMENTS,
            KeyPart::Page { limit, .. } => *limit <= INLINE_ELEMENTS,
            KeyPart::Kind | KeyPart::Count | KeyPart::Selected(..) => true,
        };
        if is_small && let Some(answer) = self.read_now(&request) {
            return reply(self, answer);
        }
        let timeout = millis(self.env.options().request_timeout);
        let until = caller.deadline.unwrap_or_else(|| self.env.now().plus(timeout));
        self.read_later(caller.node, request, until, reply);
    }

    /// The answer, unless it needs a wait for other replicas, the disk or a commit.
    pub(super) fn read_now(&self, request: &SnapshotRequest) -> Option<Answer> {
        match self.locate(request) {
            Ok((table, vnode)) => self.read_located((&table, vnode), request, true),
            Err(refusal) => Some(Err(refusal)),
        }
    }

    /// As [`Self::read_now`], for a caller that knows the request's table and vnode. Only an
    /// answer that is compared has a digest and dots.
    pub(super) fn read_located(
        &self,
        (table, vnode): (&TableRef, VnodeId),
        request: &SnapshotRequest,
        is_compared: bool,
    ) -> Option<Answer> {
        if self.lags(table, vnode, request) {
            return None;
        }
        match at_once(|| self.evaluate(table, vnode, request, is_compared))? {
            Ok(Attempt::Done((snapshot, commit))) if self.store.is_settled(&commit) => {
                Some(Ok(snapshot))
            }
            Ok(_) => None,
            Err(refusal) => Some(Err(refusal)),
        }
    }

    /// Whether a read depends on writes that this replica lacks.
    fn lags(&self, table: &TableRef, vnode: VnodeId, request: &SnapshotRequest) -> bool {
        let has = |wanted| self.store.has_seen(table.keyspace.def.id, vnode, wanted);
        !request.wanted.as_ref().is_none_or(has)
            || self.earlier_parts(table, vnode, &request.read).is_some()
    }

    /// Answers in a new task.
    pub(super) fn read_later(
        self: &Arc<Self>,
        from: NodeId,
        request: SnapshotRequest,
        until: Millis,
        then: impl FnOnce(&Arc<Self>, Answer) + Send + 'static,
    ) {
        let limits = &self.load.peer_limits;
        let lags =
            self.locate(&request).is_ok_and(|(table, vnode)| self.lags(&table, vnode, &request));
        let pool = if lags { &limits.lagging } else { &limits.cold_reads };
        let permit = pool.try_claim(holder_of(from), 1);
        self.spawn(move |this| async move {
            let answer = match &permit {
                Ok(_) => this.wait_and_read(Arc::new(request), until).await,
                Err(_) => Err(Refusal::Overloaded),
            };
            then(&this, answer);
        });
    }

    async fn wait_and_read(
        self: &Arc<Self>,
        request: Arc<SnapshotRequest>,
        until: Millis,
    ) -> Answer {
        let (table, vnode) = self.locate(&request)?;
        if let Some(parts) = self.earlier_parts(&table, vnode, &request.read)
            && !parts.wait(until).await
        {
            return Err(Refusal::DeadlinePassed);
        }
        if !self.reach_wanted(&table, vnode, &request, until).await {
            return Err(Refusal::Behind);
        }
        let (mut preparations, mut is_fetched) = (0, false);
        loop {
            if self.env.now() >= until {
                return Err(Refusal::DeadlinePassed);
            }
            let attempt = match at_once(|| self.evaluate(&table, vnode, &request, true)) {
                Some(attempt) => attempt?,
                // An evaluation holds the vnode's lock, which would keep other reads from overlapping.
                None if !is_fetched => {
                    is_fetched = true;
                    let rows = wanted_by_read(table.def.id, &request.read);
                    if let Some(rows) = self.replica.disk.fetch(rows, 0) {
                        rows.wait_until(&self.env, until).await;
                    }
                    continue;
                }
                None => {
                    let (this, table) = (Arc::clone(self), Arc::clone(&table));
                    let request = Arc::clone(&request);
                    let read = move || this.evaluate(&table, vnode, &request, true);
                    self.replica.disk.run(until, read).await??
                }
            };
            match attempt {
                Attempt::Done((snapshot, commit)) => {
                    return self.replica.committed(&commit).await.map(|()| snapshot);
                }
                Attempt::Held(release) => release.wait().await,
                Attempt::NeedsIndex(preparation) => {
                    let prepared = self.evaluator.prepare(&table, preparation, preparations).await;
                    prepared.map_err(|error| Refusal::Storage(error.to_string()))?;
                    preparations += 1;
                }
            }
        }
    }

    fn earlier_parts(
        &self,
        table: &TableRef,
        vnode: VnodeId,
        read: &ReadKey,
    ) -> Option<EarlierParts> {
        let (place, class) = ((table.def.keyspace, vnode), ReadClass::of(read.consistency));
        self.replica.unapplied.before_read(place, (table.def.id, &read.key), class)
    }

    async fn reach_wanted(
        &self,
        table: &TableRef,
        vnode: VnodeId,
        request: &SnapshotRequest,
        until: Millis,
    ) -> bool {
        let (Some(wanted), keyspace) = (&request.wanted, table.keyspace.def.id) else {
            return true;
        };
        for source in request.sources.iter().filter(|source| **source != self.env.id()) {
            if self.catch_up.reach(keyspace, vnode, wanted, *source, until).await {
                return true;
            }
        }
        let until = until.min(self.replica.session_wait());
        self.replica.wait_for_seen(keyspace, vnode, wanted, until).await
    }

    fn locate(&self, request: &SnapshotRequest) -> Result<(Arc<TableRef>, VnodeId), Refusal> {
        let table = self.cluster.known_table(&request.read.table).ok();
        let table = table.filter(|table| table.def.id == request.table);
        let table = table.ok_or(Refusal::UnknownTable(request.table))?;
        Ok((table, self.store.vnode_of(&request.read.key)))
    }

    /// Reads one snapshot, and returns it with the commit that must settle before it counts.
    fn evaluate(
        &self,
        table: &TableRef,
        vnode: VnodeId,
        request: &SnapshotRequest,
        is_compared: bool,
    ) -> Result<Attempt<(KeySnapshot, Commit)>, Refusal> {
        let SnapshotRequest { read, now, epoch, in_session, .. } = request;
        let (keyspace, class) = (table.keyspace.def.id, ReadClass::of(read.consistency));
        let check = || self.replica.check_read(keyspace, vnode, *epoch, class);
        check()?;
        let observed = is_compared.then(|| Observed::new(*in_session));
        let row = RowKey { keyspace, table: table.def.id, vnode, key: read.key.clone() };
        let done = self
            .replica
            .timed(&row, |_| self.evaluator.read_observed((table, vnode), read, *now, observed));
        // The vnode may have left this node since the check.
        let refusal = |why: String| check().err().unwrap_or(Refusal::Storage(why));
        let LocalRead { outcome, commit, clock, observed } =
            match done.map_err(|error| refusal(error.to_string()))? {
                Attempt::Done(done) => done,
                Attempt::Held(release) => return Ok(Attempt::Held(release)),
                Attempt::NeedsIndex(preparation) => return Ok(Attempt::NeedsIndex(preparation)),
            };
        let is_unchanged = |wanted| self.is_unchanged(table, read, wanted, &clock);
        let snapshot = KeySnapshot {
            digest: observed.digest(&outcome),
            outcome: (request.kind == ReadKind::Data).then_some(outcome),
            is_summary: observed.is_summary,
            dots: observed.dots.unwrap_or_default(),
            is_unchanged: request.wanted.as_ref().is_some_and(is_unchanged),
            clock,
        };
        let counts_alone = class == ReadClass::One && !in_session;
        let waits = !counts_alone && !broken(Mutation::AnswerUnsynced);
        Ok(Attempt::Done((snapshot, if waits { commit } else { Commit::default() })))
    }

    /// Whether no write in `clock` beyond `wanted` touched a row that the read depends on.
    fn is_unchanged(
        &self,
        table: &TableRef,
        read: &ReadKey,
        wanted: &Context,
        clock: &VnodeClock,
    ) -> bool {
        let later = clock.dots().counted().difference(wanted.dots());
        let rows = self.store.rows_written_by(&table.def, &read.key, &later);
        rows.is_some_and(|rows| !rows.iter().any(|row| depends_on(read, row)))
    }
}

/// Whether a write to this row of the key can change the elements that the read returns.
fn depends_on(read: &ReadKey, row: &Subkey) -> bool {
    match (&read.part, &row.field, &row.part) {
        (_, Some(field), _) if read.field.is_some() => read.field.as_ref() == Some(field),
        (KeyPart::Members(Kind::Map, names), Some(field), _) => names.contains(field),
        (KeyPart::Members(kind, names), None, Part::Row(of, name)) if kind == of => {
            name.is_empty() || names.contains(name)
        }
        _ => true,
    }
}
