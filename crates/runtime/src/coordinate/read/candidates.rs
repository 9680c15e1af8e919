//! Collects the candidates of an index query from enough replicas of every vnode.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use meridian_coordinator::cover::Cover;
use meridian_coordinator::message::Refusal;
use meridian_crdt::Context;
use meridian_service::{AdminCall, RequestError};
use meridian_types::{ConsistencyLevel, KeyspaceId, NodeId, ReadClass, VnodeId};
use meridian_wire::replica::PeerCall;
use meridian_wire::v1::read_index_request::Run;
use meridian_wire::v1::{self, ReadIndexRequest, ReadIndexResponse};
use prost::Message;

use super::ReadCoordinator;
use super::divergence::{DivergedKeys, Divergence};
use crate::cluster::TableRef;
use crate::coordinate::session::{MaybeSession, raised_read_error};
use crate::load::{Budget, holder_of};

/// The first entries of a range on any of the replicas that were asked.
#[derive(Default)]
pub(crate) struct IndexCandidates {
    pub(crate) entries: BTreeSet<Bytes>,
    /// They are complete up to this entry; `None` if up to the end of the range.
    pub(crate) last: Option<Bytes>,
    /// Keys whose merged values may have no entry on any replica.
    pub(crate) diverged: DivergedKeys,
    /// Whether a replica may have the renewal of a value that only others have, as an expired one.
    needs_expired: bool,
}

impl IndexCandidates {
    /// Adds entries that are complete up to `last`, and keeps the first `limit` of all.
    pub(crate) fn add(&mut self, entries: Vec<Bytes>, last: Option<Bytes>, limit: usize) {
        self.entries.extend(entries);
        let cut =
            self.entries.iter().nth(limit - 1).filter(|_| self.entries.len() > limit).cloned();
        self.last = [self.last.take(), last, cut].into_iter().flatten().min();
        if let Some(last) = &self.last {
            self.entries.retain(|entry| entry <= last);
        }
    }
}

impl ReadCoordinator {
    /// Up to `limit` entries, which must be at least one, of the index on a field, and a page of
    /// the diverged keys from a ring position on.
    pub(crate) async fn index_candidates(
        &self,
        budget: &Budget,
        (table, field): (&TableRef, &str),
        (Range { start, end }, limit, changed_from): (Range<Bytes>, usize, Bytes),
        level: ConsistencyLevel,
        session: MaybeSession<'_>,
    ) -> Result<IndexCandidates, RequestError> {
        let (seen, asked) = match session.map(|it| (it, it.needs(table.def.keyspace, |_| true))) {
            None => (Vec::new(), level),
            Some((_, Some(seen))) => (seen, level),
            Some((session, None)) => (Vec::new(), session.level_for_folded(level)),
        };
        let mut request = ReadIndexRequest {
            keyspace: table.def.keyspace.0,
            table: table.def.id.0,
            field: field.to_owned(),
            start,
            end,
            changed_from,
            limit: u32::try_from(limit).unwrap_or(u32::MAX),
            class: v1::ReadClass::from(ReadClass::of(asked)).into(),
            merge: self.merger.function_of(&table.def).map(|it| it.version),
            omit_expired: true,
            ..ReadIndexRequest::default()
        };
        let mut unfinished = Vec::new();
        let read = loop {
            match self.cover_ring(budget, table, (&request, &seen), asked, &mut unfinished).await {
                Ok(found) if found.needs_expired && request.omit_expired => {
                    request.omit_expired = false
                }
                read => break read,
            }
            unfinished.clear();
        };
        read.map_err(|error| {
            if unfinished.is_empty() || matches!(error, RequestError::OwnersChanged { .. }) {
                return raised_read_error(level, asked, error);
            }
            let (table, nodes) = (&table.def.name, unfinished.join(", "));
            let why = format!(
                "the index on `{field}` of {table} is still being built on {nodes}; \
                 `meridian index list` shows its progress"
            );
            RequestError::Failed { level, acks: Vec::new(), why, write: false }
        })
    }

    async fn cover_ring(
        &self,
        budget: &Budget,
        table: &TableRef,
        (request, seen): (&ReadIndexRequest, &[(VnodeId, Context)]),
        level: ConsistencyLevel,
        unfinished: &mut Vec<String>,
    ) -> Result<IndexCandidates, RequestError> {
        self.load.check_time(&budget.left(self.env.now()), level)?;
        self.rpc.check_room()?;
        let mut plans = Vec::new();
        for group in table.keyspace.groups() {
            plans.push((group, self.plan_read(table, group.first(), level)?));
        }
        let (mut cover, mut candidates) = (Cover::new(plans), IndexCandidates::default());
        let (mut running, mut hedge_at) = (FuturesUnordered::new(), None);
        let mut divergence = Divergence::default();
        loop {
            let asks = cover.advance().map_err(|it| it.into_error(self.cluster.topology()))?;
            if cover.is_complete() {
                let failed =
                    |why| RequestError::Failed { level, acks: Vec::new(), why, write: false };
                candidates.diverged =
                    self.diverged_keys(budget, divergence).await.map_err(failed)?;
                return Ok(candidates);
            }
            if !asks.is_empty() {
                hedge_at = self.schedule_hedge(self.env.now());
            }
            for node in asks {
                let request = request_to(node, &cover, request, seen);
                divergence.asked(node, &request);
                running.push(async move { (node, self.ask_index(budget, node, request).await) });
            }
            let (node, answer) = tokio::select! {
                biased;
                Some(answer) = running.next() => answer,
                () = self.env.sleep(hedge_at.unwrap_or_default()), if hedge_at.is_some() => {
                    hedge_at = None;
                    if self.may_hedge(cover.awaited(), self.env.now()) {
                        cover.hedge();
                    } else {
                        hedge_at = self.next_hedge(self.env.now());
                    }
                    continue;
                }
            };
            match answer {
                Ok(response) if response.unfinished => {
                    unfinished.push(self.cluster.name_of(node).to_owned());
                    cover.failed(node, None);
                }
                Ok(mut response) => {
                    let refused = std::mem::take(&mut response.refused_vnodes).into_iter();
                    let refused =
                        refused.map(|(vnode, why)| (VnodeId(vnode), refusal_of(why))).collect();
                    self.learn_owners(node, table.def.keyspace, &refused);
                    divergence.answered(node, response.clocks, &refused);
                    cover.answered(node, refused);
                    candidates.needs_expired |= !response.has_renewed_values;
                    candidates.add(response.entries, response.last, request.limit as usize);
                }
                Err(refusal) => cover.failed(node, refusal),
            }
        }
    }

    /// Ends by the deadline. An error without a refusal means that the node did not answer.
    pub(super) async fn ask_index(
        &self,
        budget: &Budget,
        node: NodeId,
        request: ReadIndexRequest,
    ) -> Result<ReadIndexResponse, Option<Refusal>> {
        if node == self.env.id() {
            let (merge, deadline) = (self.merger.function_for(&request), budget.deadline());
            return tokio::select! {
                biased;
                read = self.replica.read_index(request, merge, deadline) => read.map_err(Some),
                () = self.env.sleep(deadline) => Err(None),
            };
        }
        let mut call = AdminCall::from(PeerCall::ReadIndex(Box::new(request)));
        call.holder = holder_of(self.env.id());
        let reply =
            self.rpc.forward_operation(&budget.left(self.env.now()), node, &call, true).await;
        let Ok(reply) = reply else { return Err(None) };
        match ReadIndexResponse::decode(reply) {
            Ok(ReadIndexResponse { refusal: Some(refusal), .. }) => Err(Some(refusal_of(refusal))),
            Ok(response) => Ok(response),
            Err(why) => Err(Some(Refusal::Malformed(why.to_string()))),
        }
    }

    /// Lets the next attempt include the newer owners that a node knows.
    fn learn_owners(
        &self,
        node: NodeId,
        keyspace: KeyspaceId,
        refused: &BTreeMap<VnodeId, Refusal>,
    ) {
        let mut is_outdated = false;
        for (vnode, _) in refused.iter().filter(|(_, it)| matches!(it, Refusal::StaleEpoch { .. }))
        {
            self.cluster.sealed().note(keyspace, *vnode);
            is_outdated = node != self.env.id();
        }
        if let Some(dc) = self.cluster.topology().dc_of(node).filter(|_| is_outdated) {
            self.layout_chain.ask_for_layouts(node, dc);
        }
    }
}

/// Adds a node's vnodes to a request, and what the session has seen of them.
fn request_to(
    node: NodeId,
    cover: &Cover<'_>,
    request: &ReadIndexRequest,
    seen: &[(VnodeId, Context)],
) -> ReadIndexRequest {
    let mut request = request.clone();
    for (run, epoch) in cover.vnodes_of(node) {
        let (first, last) = run.into_inner();
        request.runs.push(Run { first, last, epoch: epoch.0 });
        let from = seen.partition_point(|(vnode, _)| vnode.0 < first);
        for (vnode, seen) in seen[from..].iter().take_while(|(vnode, _)| vnode.0 <= last) {
            request.seen.push(v1::VnodeSeen { vnode: vnode.0, seen: seen.to_bytes().into() });
        }
    }
    request
}

fn refusal_of(refusal: v1::Refusal) -> Refusal {
    Refusal::try_from(refusal).unwrap_or_else(|why| Refusal::Malformed(why.to_string()))
}
