//! Finds what an incremental backup must read (ADR 0083). Replicas list their keys as for a watch.

mod activity;
mod vnode;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::join_all;
use meridian_service::pool::Holder;
use meridian_service::{CallContext, RequestError, Watch, WatchedKeys};
use meridian_types::{NodeId, RowName, Token, VnodeId};
use meridian_wire::operations::{ChangedRange, ListChangesRequest, ListChangesResponse, RangeMark};
use meridian_wire::records::{from_base64, to_base64};
use meridian_wire::v1::{self, watch_replica_request::Request};
use prost::Message;

pub(crate) use self::activity::TableActivity;
use self::vnode::VnodeChanges;
use super::export::Exporter;
use crate::cluster::{ClusterView, TableRef};
use crate::env::invalid;
use crate::net::operation_failed;
use crate::watch::Watches;

/// The number of vnodes in one response.
const MAX_VNODES: usize = 256;

/// A response ends with the vnode that brings its keys to this size.
const RESPONSE_BYTES: usize = 1 << 20;

/// Serves `ListChanges`.
pub(crate) struct ChangeLister {
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) exporter: Arc<Exporter>,
    pub(crate) watches: Arc<Watches>,
}

impl ChangeLister {
    pub(crate) async fn list(
        self: Arc<Self>,
        context: CallContext,
        ListChangesRequest { range, since }: ListChangesRequest,
    ) -> Result<ListChangesResponse, RequestError> {
        let range = range.unwrap_or_default();
        let (table, sources) = self.exporter.resolve(&range)?;
        let from = from_base64(&range.cursor).filter(|_| range.first_token <= range.last_token);
        let mut from = from.ok_or_else(|| {
            invalid("cursor", "use a valid range and the previous response's cursor")
        })?;
        let count = table.keyspace.placement.vnode_count();
        let [first, last] = [range.first_token, range.last_token]
            .map(|it| count.vnode_of(Token(u128::from(it) << 64)).0);
        let (mut ranges, mut vnodes) = (Vec::new(), Vec::new());
        for vnode in (first..=last).take(MAX_VNODES).map(VnodeId) {
            let Some(tokens) = count.token_range(vnode) else { break };
            let now = RangeMark {
                first_token: tokens.start().high().max(range.first_token),
                last_token: tokens.end().high().min(range.last_token),
                ..Default::default()
            };
            let plan = self.exporter.plan(&table, vnode, &sources)?;
            let nodes = plan.contacts().iter().map(|replica| replica.node).collect();
            let mark = self.earlier_mark((&table, vnode), &since, &now);
            vnodes.push(VnodeChanges::new((vnode, std::mem::take(&mut from)), nodes, mark));
            ranges.push(now);
        }
        // One replica searches its rows. The others then look up only the few writes that it lacks.
        self.ask(&context, &table, &mut vnodes, 1).await?;
        vnodes.truncate(vnodes.iter().take_while(|vnode| vnode.has_answer()).count());
        self.ask(&context, &table, &mut vnodes, usize::MAX).await?;

        let (mut response, mut bytes) = (ListChangesResponse::default(), 0);
        response.partitioner = self.cluster.topology().partitioner().to_string();
        for (vnode, mut now) in vnodes.into_iter().zip(ranges) {
            if !vnode.sources.is_empty() || !response.cursor.is_empty() || bytes >= RESPONSE_BYTES {
                break;
            }
            let since = vnode.since();
            let ((mark, page), mut changed) = (vnode.finish(), ChangedRange::default());
            now.mark = to_base64(&mark.encode_to_vec());
            changed.by_item = page.is_some() && table.item_policy.is_some();
            (changed.now, changed.whole) = (Some(now), page.is_none() || changed.by_item);
            if !changed.whole && table.is_typed() {
                changed.since = to_base64(&since);
            }
            let (keys, next) = page.unwrap_or_default();
            // The changed items are found later, in the snapshot from which they are read.
            let names = keys
                .into_iter()
                .map(|key| if changed.by_item { RowName::join(&key, &since) } else { key });
            changed.keys_base64 = names.map(|name| to_base64(&name)).collect();
            bytes += changed.keys_base64.iter().map(String::len).sum::<usize>();
            response.cursor = to_base64(&next.unwrap_or_default());
            response.ranges.push(changed);
        }
        Ok(response)
    }

    /// The mark of a vnode or its ancestor, unless one of its sources has gone with its writes.
    fn earlier_mark(
        &self,
        (table, vnode): (&TableRef, VnodeId),
        since: &[RangeMark],
        now: &RangeMark,
    ) -> Option<v1::VnodeMark> {
        let earlier = since.get(since.partition_point(|it| it.last_token < now.last_token));
        let earlier = earlier.filter(|it| it.first_token <= now.first_token)?;
        let mut mark = v1::VnodeMark::decode(from_base64(&earlier.mark)?).ok()?;
        let is_member =
            |node| self.cluster.topology().node(node).is_some() && !table.keyspace.is_gone(node);
        let is_valid = mark.starts.keys().copied().map(NodeId).all(is_member);
        mark.starts.retain(|node, _| table.keyspace.is_owner(vnode, NodeId(*node)));
        is_valid.then_some(mark)
    }

    /// Asks the next `count` sources of each vnode. A source may answer only for its first vnodes.
    async fn ask(
        &self,
        context: &CallContext,
        table: &TableRef,
        vnodes: &mut [VnodeChanges],
        count: usize,
    ) -> Result<(), RequestError> {
        let mut asked = BTreeMap::<NodeId, Vec<usize>>::new();
        for (at, vnode) in vnodes.iter().enumerate() {
            vnode
                .sources
                .iter()
                .take(count)
                .for_each(|node| asked.entry(*node).or_default().push(at));
        }
        let mut calls = Vec::new();
        for (node, positions) in &asked {
            let fetch = v1::WatchFetch {
                watch: Some(Watch::new(table.def.name.clone(), WatchedKeys::ALL).into()),
                table_id: table.def.id.0,
                keys_only: true,
                vnodes: positions.iter().map(|at| vnodes[*at].ask(*node)).collect(),
                ..<_>::default()
            };
            calls.push(self.watches.ask::<v1::WatchFetched>(
                Holder::NODE,
                context,
                *node,
                Request::Fetch(fetch),
            ));
        }
        for (fetched, (node, positions)) in join_all(calls).await.into_iter().zip(asked) {
            let v1::WatchFetched { vnodes: answers, started_ms } = fetched?;
            for (answer, at) in answers.into_iter().zip(positions) {
                vnodes[at].answered((node, started_ms), answer).ok_or_else(|| {
                    let (node, table) = (self.cluster.name_of(node), &table.def.name);
                    operation_failed(format!("{node} cannot read its replica of {table}"), false)
                })?;
            }
        }
        Ok(())
    }
}
