//! Serves the comparisons and pulls of peers.

use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::VnodeClock;
use meridian_node::limits::PULL_BATCH;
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
use crate::env::Spawner;
use crate::load::Direction;
use crate::net::Caller;
use crate::repair::{PAGE_BYTES, STREAM_PAGE_FACTOR};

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
            RepairReply::Receipts(page) => page.receipts.len() as u64,
            _ => 0,
        };
        let peer = caller.node;
        let is_throttled = bytes > 0 && caller.class != Class::Foreground;
        let pause = match is_throttled {
            true => self.load.charge(Direction::Out, peer, bytes).min(MAX_THROTTLE_MS),
            false => 0,
        };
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
        let OwnClocks { digest: own, each: digests, unsound } =
            self.own_clocks(keyspace, peer, losses);
        if own == digest {
            return RepairReply::Same { unsound };
        }
        RepairReply::Differs { digests, unsound }
    }

    pub(crate) fn serve_pull(&self, peer: NodeId, request: &PullRequest) -> RepairReply {
        let PullRequest { keyspace, vnode, clock, after, full, max_bytes, held, stream } = request;
        let (place, bytes) =
            ((*keyspace, *vnode), (*max_bytes).min(STREAM_PAGE_FACTOR * PAGE_BYTES));
        let votes = after.is_none().then(|| self.votes_for(peer, place)).flatten();
        match self.page((peer, *stream, place), clock, after.as_ref(), full.then_some(held), bytes)
        {
            Ok((page, collected)) => RepairReply::Page(as_told(page, collected, votes, *full)),
            Err(error) => self.health.refuse_repair(&error),
        }
    }

    /// Serves one vnode after another until the page's size or scan limit is reached. Later pages
    /// carry the rest.
    pub(crate) fn serve_pulls(&self, peer: NodeId, request: &PullMany) -> RepairReply {
        let PullMany { keyspace, vnodes, max_bytes, all, full, held, stream } = request;
        let mut bytes_left = (*max_bytes).min(PAGE_BYTES);
        let mut rows_left = PULL_ROWS_EXAMINED;
        let mut told = PulledPages::default();
        for (vnode, clock) in vnodes.iter().take(PULL_BATCH) {
            let held = held.iter().filter(|(of, _)| of == vnode).map(|(_, span)| span);
            let held = full.then(|| held);
            let votes = self.votes_for(peer, (*keyspace, *vnode));
            bytes_left =
                bytes_left.saturating_sub(votes.as_ref().map_or(0, |it| it.1.len())).max(1);
            let name = (peer, *stream, (*keyspace, *vnode));
            let (page, collected) = match self.page(name, clock, None, held, bytes_left) {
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
            told.pages.push((*vnode, as_told(page, collected, votes, *full)));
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
    /// to be equal. Also returns [`meridian_store::PullSource::collected`].
    fn page<'a>(
        &self,
        (peer, stream, place): (NodeId, u64, (KeyspaceId, VnodeId)),
        puller: &VnodeClock,
        after: Option<&PullPosition>,
        held: Option<impl IntoIterator<Item = &'a HeldSpan>>,
        max_bytes: usize,
    ) -> Result<(VnodePage, VnodeClock), StoreError> {
        let stored = |position: &PullPosition| (position.table, position.at.clone());
        let after = after.map(stored);
        let (is_full, held) = (held.is_some(), held.into_iter().flatten());
        let held = Vec::from_iter(held.map(|span| (span.until.as_ref().map(stored), span.digest)));
        let name = (peer, stream, place, self.store.drops(place.0, place.1));
        let mut source = match self.sources.take(name).filter(|_| after.is_some()) {
            Some(source) => source,
            None => self.store.pull_source(place, puller, is_full)?,
        };
        source.send_additions();
        let page = self.store.page_of(&mut source, puller, (after, &held), max_bytes)?;
        let collected = source.collected().clone();
        if is_full {
            self.load.note_streaming();
            if stream != 0 && page.next.is_some() {
                self.sources.keep(name, source, self.env.now());
            }
        }
        Ok((page, collected))
    }
}

fn as_told(
    page: VnodePage,
    collected: VnodeClock,
    votes: Option<(Epoch, Bytes)>,
    is_full: bool,
) -> PullPage {
    let VnodePage { clock, standing, fence, rows, closings, next, same, .. } = page;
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
