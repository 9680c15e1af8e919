//! Serves the comparisons and pulls of peers.

use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::VnodeClock;
use meridian_node::limits::PULL_BATCH;
use meridian_node::{AntiEntropyEvent, NodeEvent};
use meridian_repair::message::{
    HeldSpan, PullMany, PullPage, PullPosition, PullRequest, PulledPages, PulledRow, RepairReply,
};
use meridian_store::{PULL_ROWS_EXAMINED, StoreError, VnodePage};
use meridian_transport::Class;
use meridian_types::{Epoch, KeyspaceId, NodeId, VnodeId};
use meridian_wire::replica::PeerBody;

use super::AntiEntropy;
use super::clocks::OwnClocks;
use super::pull::bytes_of;
use crate::env::{ControlEvent, Spawner};
use crate::net::Caller;
use crate::repair::PAGE_BYTES;

/// The longest that throttling delays a page. One very large row would otherwise wait beyond the
/// puller's timeout at every attempt. The remaining delay is charged to later pages.
const MAX_THROTTLE_MS: u64 = 5_000;

impl AntiEntropy {
    /// Sends a reply. A reply with rows waits for the throttle.
    pub(crate) fn give(self: &Arc<Self>, caller: Caller, reply: RepairReply) {
        let bytes = match &reply {
            RepairReply::Page(page) => bytes_of(&page.rows),
            RepairReply::Pages(told) => {
                told.pages.iter().map(|(_, page)| bytes_of(&page.rows)).sum()
            }
            _ => 0,
        };
        let (peer, now) = (caller.node, self.env.now());
        let is_throttled = bytes > 0 && caller.class != Class::Foreground;
        // Between datacenters the puller always does the throttling.
        let rate = self.rows_a_second(peer).filter(|_| is_throttled && self.cluster.is_near(peer));
        let pause = rate.map_or(0, |rate| {
            self.load.rate_limits().outgoing.came(peer, bytes, rate, now);
            self.load.rate_limits().outgoing.pause(peer, now).min(MAX_THROTTLE_MS)
        });
        if pause == 0 {
            return self.rpc.send_back(caller, PeerBody::RepairReply(reply));
        }
        self.spawn(move |this| async move {
            this.env.pause(pause).await;
            this.rpc.send_back(caller, PeerBody::RepairReply(reply));
        });
    }

    pub(crate) fn compare_clocks(
        &self,
        peer: NodeId,
        keyspace: KeyspaceId,
        (digest, losses): (u128, bool),
    ) -> RepairReply {
        if self.cluster.catalog().keyspace(keyspace).is_none() {
            return RepairReply::Refused(format!(
                "keyspace {keyspace} is not yet known to this node"
            ));
        }
        let known = self.cached_digest(keyspace, peer).filter(|own| !losses && *own == digest);
        let OwnClocks { digest: own, each: digests, unsound } = match known {
            Some(digest) => OwnClocks { digest, ..OwnClocks::default() },
            None => self.own_clocks(keyspace, peer, losses),
        };
        let same = own == digest;
        let asked = AntiEntropyEvent::Asked { peer, keyspace, digest: own, same };
        self.env.control().tell(ControlEvent::Node(NodeEvent::AntiEntropy(asked)));
        if same {
            self.lags.compared(peer, keyspace, &[]);
            return RepairReply::Same { unsound };
        }
        RepairReply::Differs { digests, unsound }
    }

    pub(crate) fn serve_pull(&self, peer: NodeId, request: &PullRequest) -> RepairReply {
        let PullRequest { keyspace, vnode, clock, after, full, max_bytes, held } = request;
        let (place, bytes) = ((*keyspace, *vnode), (*max_bytes).min(PAGE_BYTES));
        let votes = after.is_none().then(|| self.votes_for(peer, place)).flatten();
        match self.page(place, clock, after.as_ref(), full.then_some(held), bytes) {
            Ok(page) => RepairReply::Page(as_told(page, votes, *full)),
            Err(error) => self.health.refuse_repair(&error),
        }
    }

    /// A pull request contains the peer's clocks, which may show writes that this node lacks.
    pub(crate) fn note_behind(&self, peer: NodeId, request: &PullMany) {
        let PullMany { keyspace, vnodes, .. } = request;
        let lacks = |(vnode, theirs): &&(VnodeId, VnodeClock)| {
            let own = self.store.clock(*keyspace, *vnode);
            let (behind, ahead) = (theirs.beyond(&own).len(), own.beyond(theirs).len());
            self.lags.seen(peer, (*keyspace, *vnode), behind, ahead);
            behind > 0
        };
        let vnodes: Vec<_> = vnodes.iter().filter(lacks).map(|(vnode, _)| *vnode).collect();
        if !vnodes.is_empty() {
            let behind = AntiEntropyEvent::Behind { peer, keyspace: *keyspace, vnodes };
            self.env.control().tell(ControlEvent::Node(NodeEvent::AntiEntropy(behind)));
        }
    }

    /// Serves one vnode after another until the page's size or scan limit is reached. Later pages
    /// carry the rest.
    pub(crate) fn serve_pulls(&self, peer: NodeId, request: &PullMany) -> RepairReply {
        let PullMany { keyspace, vnodes, max_bytes, all, full, held } = request;
        let mut bytes_left = (*max_bytes).min(PAGE_BYTES);
        let mut rows_left = PULL_ROWS_EXAMINED;
        let mut told = PulledPages::default();
        for (vnode, clock) in vnodes.iter().take(PULL_BATCH) {
            let held = held.iter().filter(|(of, _)| of == vnode).map(|(_, span)| span);
            let held = full.then(|| held);
            let votes = self.votes_for(peer, (*keyspace, *vnode));
            bytes_left =
                bytes_left.saturating_sub(votes.as_ref().map_or(0, |it| it.1.len())).max(1);
            let page = match self.page((*keyspace, *vnode), clock, None, held, bytes_left) {
                Ok(page) => page,
                Err(error) => return self.health.refuse_repair(&error),
            };
            let is_covered =
                page.clock.is_covered_by(clock) && page.rows.is_empty() && page.next.is_none();
            if is_covered && !all && !full {
                told.covered.push(*vnode);
                continue;
            }
            bytes_left = bytes_left.saturating_sub(page.bytes);
            rows_left = rows_left.saturating_sub(page.rows_examined);
            told.pages.push((*vnode, as_told(page, votes, *full)));
            if bytes_left == 0 || rows_left == 0 {
                break;
            }
        }
        RepairReply::Pages(told)
    }

    /// The vnode's fence and then its vote record, which must be read before its rows: a sealed page
    /// then has every vote from before the seal, and the rows that those votes build on.
    fn votes_for(
        &self,
        peer: NodeId,
        (keyspace, vnode): (KeyspaceId, VnodeId),
    ) -> Option<(Epoch, Bytes)> {
        self.cluster.is_near(peer).then(|| {
            (
                self.store.gate(keyspace, vnode).map_or(Epoch(0), |gate| gate.fence),
                self.votes.record((keyspace, vnode)),
            )
        })
    }

    /// Reads a page of a vnode. A full pull skips the spans that the puller's `held` digests show
    /// to be equal.
    fn page<'a>(
        &self,
        (keyspace, vnode): (KeyspaceId, VnodeId),
        puller: &VnodeClock,
        after: Option<&PullPosition>,
        held: Option<impl IntoIterator<Item = &'a HeldSpan>>,
        max_bytes: usize,
    ) -> Result<VnodePage, StoreError> {
        let stored = |position: &PullPosition| (position.table, position.at.clone());
        let after = after.map(stored);
        let Some(held) = held else {
            return self.store.pull_page(keyspace, vnode, puller, after, false, max_bytes);
        };
        let held = held.into_iter().map(|span| (span.until.as_ref().map(stored), span.digest));
        let held: Vec<_> = held.collect();
        self.store.pull_differing(keyspace, vnode, puller, after, &held, max_bytes)
    }
}

fn as_told(page: VnodePage, votes: Option<(Epoch, Bytes)>, is_full: bool) -> PullPage {
    let VnodePage { clock, standing, fence, rows, closings, collected, next, same, .. } = page;
    if !is_full && !collected.is_empty() {
        return PullPage { must_sweep: true, ..PullPage::default() };
    }
    let row = |(table, key, row)| PulledRow { table, key, row };
    let (fence, vote_record) = votes.map_or((fence, Bytes::new()), |it| (it.0.min(fence), it.1));
    PullPage {
        clock: VnodeClock::clone(&clock),
        standing,
        fence,
        rows: rows.into_iter().map(row).collect(),
        closings,
        collected,
        next: next.map(|(table, at)| PullPosition { table, at }),
        must_sweep: false,
        same,
        vote_record,
    }
}
