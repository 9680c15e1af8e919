//! Reads a typed key from one snapshot on each replica, and joins the rows.
//!
//! A replica stores a batch in one step, so each snapshot has it whole or not at all, and so has
//! their join. The snapshots need not be of the same time. Where a repair may have left
//! [part of a batch](super::partial), the key is refused unless another snapshot has the rest.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use futures::future::{join_all, try_join_all};
use futures::stream::{self, StreamExt, TryStreamExt};
use meridian_coordinator::ReadPlan;
use meridian_coordinator::get::reconcile;
use meridian_crdt::{ConflictPolicy, DecodeError, DotSet, Liveness, Row, RowVersion, VnodeClock};
use meridian_service::RequestError;
use meridian_service::pool::Holder;
use meridian_store::VnodeView;
use meridian_types::{Epoch, NodeId, ReadClass, RowName};
use meridian_wire::v1::watch_replica_request::Request;
use meridian_wire::v1::{KeyRowsRequest, KeyRowsResponse};

use super::partial::required_writes;
use super::range::{AT_ONCE, RangeReader, Rows};
use crate::env::{invalid, millis};
use crate::net::operation_failed;

/// The longest interval at which the replicas are asked whether missing writes have arrived.
const MAX_POLL_MS: u64 = 200;

/// The snapshots that the replicas keep of a large key, and how far they have been read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Snapshots {
    id: u64,
    /// The nearest first.
    nodes: Vec<NodeId>,
    /// Whether only the rows that changed since the previous backup are read.
    pub(super) changes_only: bool,
    /// The first subkey of the next page.
    start: Bytes,
}

impl Snapshots {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = vec![self.changes_only.into()];
        out.put_u64(self.id);
        out.put_u64(self.nodes.len() as u64);
        self.nodes.iter().for_each(|node| out.put_u32(node.0));
        out.put_slice(&self.start);
        out
    }

    pub(super) fn decode(mut bytes: Bytes) -> Option<Self> {
        let (changes_only, id) = (bytes.try_get_u8().ok()? != 0, bytes.try_get_u64().ok()?);
        let count =
            bytes.try_get_u64().ok().filter(|count| (1..=u8::MAX.into()).contains(count))?;
        let nodes =
            (0..count).map(|_| bytes.try_get_u32().ok().map(NodeId)).collect::<Option<_>>()?;
        Some(Self { id, nodes, changes_only, start: bytes })
    }
}

/// Asks the replicas of one key.
pub(super) struct KeyReader<'a> {
    range: &'a RangeReader<'a>,
    plan: ReadPlan,
    /// A request for all rows.
    all: KeyRowsRequest,
}

impl<'a> KeyReader<'a> {
    pub(crate) fn new(range: &'a RangeReader<'a>, key: &Bytes) -> Result<Self, RequestError> {
        let RangeReader { exporter, table, sources, .. } = range;
        let plan = exporter.plan(table, exporter.store.vnode_of(key), sources)?;
        let all = KeyRowsRequest {
            table: table.def.name.to_string(),
            table_id: table.def.id.0,
            key: key.clone(),
            read_class: ReadClass::of(plan.level) as u32,
            end: VnodeView::SUBKEYS.end,
            ..KeyRowsRequest::default()
        };
        Ok(Self { range, plan, all })
    }

    /// A request that takes a snapshot.
    fn opening(&self, since: Option<Bytes>) -> KeyRowsRequest {
        let request = KeyRowsRequest { open: true, ..self.all.clone() };
        match self.range.table.item_policy {
            Some(_) => KeyRowsRequest { since, ..request },
            None => KeyRowsRequest { elements_since: since, ..request },
        }
    }

    /// All rows, or those that changed since a clock. `None` if one page cannot tell them.
    pub(super) async fn at_once(&self, since: Option<Bytes>) -> Result<Option<Rows>, RequestError> {
        let changes_only = since.is_some();
        let request = KeyRowsRequest { changes_only, ..self.opening(since) };
        let nodes = self.sources();
        let pages = self.ask(&nodes, &request).await?;
        if pages.iter().any(|page| page.next.is_some() || changes_only && !page.has_changes) {
            return Ok(None);
        }
        let missing = self.missing(&pages)?;
        if !missing.is_empty() {
            return Err(self.refuse(&nodes, &missing).await);
        }
        self.join(pages, changes_only).await.map(Some)
    }

    /// Has the replicas take snapshots and keep them.
    pub(super) async fn open(&self, since: Option<Bytes>) -> Result<Snapshots, RequestError> {
        let (id, nodes) = (self.range.exporter.env.fresh_uuid().as_u64_pair().1, self.sources());
        let request =
            KeyRowsRequest { snapshot: Some(id), end: Bytes::new(), ..self.opening(since) };
        let changes_only = self.ask(&nodes, &request).await?.iter().all(|it| it.has_changes);
        Ok(Snapshots { id, nodes, changes_only, start: Bytes::new() })
    }

    pub(super) async fn row(
        &self,
        snapshots: &Snapshots,
        start: Bytes,
    ) -> Result<Row, RequestError> {
        let end = [&start[..], &[0]].concat().into();
        let request =
            KeyRowsRequest { snapshot: Some(snapshots.id), start, end, ..self.all.clone() };
        let pages = self.ask(&snapshots.nodes, &request).await?;
        Ok(self.join(pages, false).await?.pop().unwrap_or_default().1)
    }

    /// The next rows, and whether more follow. The last page releases the snapshots.
    pub(super) async fn next_page(
        &self,
        snapshots: &mut Snapshots,
    ) -> Result<(Rows, bool), RequestError> {
        let Snapshots { id, nodes, changes_only, start } = snapshots.clone();
        let mut request =
            KeyRowsRequest { snapshot: Some(id), changes_only, start, ..self.all.clone() };
        let (nearest, others) = nodes.split_at(nodes.len().min(1));
        let mut pages = self.ask(nearest, &request).await?;
        request.known_digest = pages.first().map(|it| it.digest.clone()).unwrap_or_default();
        pages.extend(self.ask(others, &request).await?);
        let missing = self.missing(&pages)?;
        if !missing.is_empty() {
            self.release(snapshots).await;
            return Err(self.refuse(&nodes, &missing).await);
        }
        let others = pages.split_off(nearest.len());
        pages.extend(others.into_iter().filter(|it| it.digest != request.known_digest));
        let next = pages.iter().filter_map(|page| page.next.clone()).min();
        for page in &mut pages {
            page.rows.retain(|row| next.as_ref().is_none_or(|next| row.subkey < next));
        }
        let rows = self.join(pages, changes_only).await?;
        let Some(next) = next else {
            self.release(snapshots).await;
            return Ok((rows, false));
        };
        snapshots.start = next;
        Ok((rows, true))
    }

    /// A replica that misses this drops its snapshot when the lease ends.
    async fn release(&self, Snapshots { id, nodes, .. }: &Snapshots) {
        join_all(Vec::from_iter(nodes.iter().map(|node| self.send(*node, Request::Release(*id)))))
            .await;
    }

    /// The replicas that take snapshots.
    fn sources(&self) -> Vec<NodeId> {
        self.plan.contacts().iter().map(|replica| replica.node).collect()
    }

    /// Waits until the replicas have these writes between them, for at most a quarter of the time left.
    async fn await_writes(&self, nodes: &[NodeId], wanted: &DotSet) -> Result<(), RequestError> {
        let (env, mut pause) = (&self.range.exporter.env, 5);
        let until = env.now().plus(millis(self.range.budget.left(env.now()).timeout) / 4);
        let request = KeyRowsRequest { open: true, end: Bytes::new(), ..self.all.clone() };
        loop {
            let has_all =
                self.lacking(wanted.clone(), &self.ask(nodes, &request).await?)?.is_empty();
            if has_all || env.now() >= until {
                return Ok(());
            }
            env.pause(pause).await;
            pause = MAX_POLL_MS.min(2 * pause);
        }
    }

    /// The writes that the rows of these pages require, and that none of the snapshots has.
    fn missing(&self, pages: &[KeyRowsResponse]) -> Result<DotSet, RequestError> {
        let mut required = DotSet::default();
        if self.range.salvages {
            return Ok(required);
        }
        for stored in pages.iter().flat_map(|page| &page.rows) {
            let row = Row::from_bytes(&stored.row).map_err(|cause| self.unreadable(cause))?;
            required.union_with(&required_writes(&stored.subkey, &row));
        }
        self.lacking(required, pages)
    }

    fn lacking(&self, wanted: DotSet, pages: &[KeyRowsResponse]) -> Result<DotSet, RequestError> {
        pages.iter().try_fold(wanted, |left, page| {
            let clock = VnodeClock::from_bytes(&page.clock).map_err(|it| self.unreadable(it))?;
            Ok(left.difference(clock.dots()))
        })
    }

    /// Waits for the missing writes, so that the client's next attempt is likely to succeed.
    async fn refuse(&self, nodes: &[NodeId], missing: &DotSet) -> RequestError {
        if let Err(error) = self.await_writes(nodes, missing).await {
            return error;
        }
        let why = format!(
            "{} may hold part of a batch until its repair on {} has ended; start the nodes that are \
             down and retry, or pass `--replicas salvage` to a backup to save the key as it is",
            self.name(),
            self.range.exporter.names(nodes.iter().copied()).join(", "),
        );
        if self.range.is_within_key { invalid("cursor", why) } else { operation_failed(why, false) }
    }

    fn name(&self) -> String {
        format!("{:?} in {}", self.all.key, self.all.table)
    }

    fn unreadable(&self, cause: DecodeError) -> RequestError {
        self.range.unreadable(&self.all.key, cause)
    }

    fn lost(&self) -> RequestError {
        invalid(
            "cursor",
            format!("a replica no longer has its snapshot of {}; read it again", self.name()),
        )
    }

    fn epoch_of(&self, node: NodeId) -> Result<Epoch, RequestError> {
        let is_planned = self.plan.replicas.iter().any(|replica| replica.node == node);
        let dc = self.range.exporter.cluster.topology().dc_of(node).filter(|_| is_planned);
        Ok(self.plan.epochs.of(dc.ok_or_else(|| self.lost())?))
    }

    async fn ask(
        &self,
        nodes: &[NodeId],
        request: &KeyRowsRequest,
    ) -> Result<Vec<KeyRowsResponse>, RequestError> {
        let mut calls = Vec::new();
        for &node in nodes {
            let epoch = self.epoch_of(node)?.0;
            calls.push(self.send(node, Request::Rows(KeyRowsRequest { epoch, ..request.clone() })));
        }
        let pages = try_join_all(calls).await?;
        if pages.iter().any(|page| page.lost) { Err(self.lost()) } else { Ok(pages) }
    }

    async fn send(&self, node: NodeId, request: Request) -> Result<KeyRowsResponse, RequestError> {
        let RangeReader { exporter, budget, .. } = self.range;
        exporter.watches.ask(Holder::NODE, &budget.left(exporter.env.now()), node, request).await
    }

    async fn join(
        &self,
        pages: Vec<KeyRowsResponse>,
        changes_only: bool,
    ) -> Result<Rows, RequestError> {
        let versions = versions(pages, changes_only).map_err(|cause| self.unreadable(cause))?;
        let (mut rows, mut votes) = (Rows::new(), Vec::new());
        for (at, (subkey, mut versions)) in versions.into_iter().enumerate() {
            if versions.windows(2).all(|pair| pair[0].row.entries() == pair[1].row.entries()) {
                rows.push((subkey, versions.swap_remove(0).row));
                continue;
            }
            let row = reconcile(ConflictPolicy::Typed, &versions).row;
            // A damaged replica may have lost these entries, which the vote of an ordinary read decides.
            let liveness = Liveness::of_subkey(&subkey, self.range.exporter.env.wall());
            let disputes = liveness.disputes(&Vec::from_iter(&versions), |_| versions.len());
            let dots = Vec::from_iter(disputes.iter().map(|dispute| dispute.entry.dot));
            if !dots.is_empty() {
                let name = RowName::join(&self.all.key, &subkey);
                votes
                    .push(async move { self.range.row(name).await.map(|voted| (at, dots, voted)) });
            }
            rows.push((subkey, row));
        }
        let mut votes = stream::iter(votes).buffer_unordered(AT_ONCE);
        while let Some((at, dots, voted)) = votes.try_next().await? {
            let kept = dots.into_iter().filter_map(|dot| voted.entry(dot));
            let mut row =
                Row::new(rows[at].1.entries().iter().chain(kept).cloned(), <_>::default());
            row.copy_write_contexts(&rows[at].1);
            rows[at].1 = row;
        }
        Ok(rows)
    }
}

/// The replicas' versions of each row. Among changes, a missing row is an unchanged one, which every
/// other replica has seen; otherwise it is an empty one.
fn versions(
    pages: Vec<KeyRowsResponse>,
    changes_only: bool,
) -> Result<BTreeMap<Bytes, Vec<RowVersion>>, DecodeError> {
    let subkeys = pages.iter().flat_map(|page| &page.rows).map(|row| row.subkey.clone());
    let mut all = BTreeMap::from_iter(subkeys.map(|subkey| (subkey, Vec::new())));
    for page in pages {
        let clock = Arc::new(VnodeClock::from_bytes(&page.clock)?);
        let rows = BTreeMap::from_iter(page.rows.into_iter().map(|it| (it.subkey, it.row)));
        for (subkey, versions) in &mut all {
            let row = rows.get(subkey).map(Row::from_bytes).transpose()?;
            let row = row.or_else(|| (!changes_only).then(Row::default));
            versions.extend(row.map(|row| RowVersion { row, clock: Arc::clone(&clock) }));
        }
    }
    Ok(all)
}
