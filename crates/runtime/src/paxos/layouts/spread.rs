//! Spreads new layouts to all datacenters.
//!
//! A node that learns a decree at once tells a few peers, which do the same, so it reaches all
//! nodes in a few round trips. A node that misses it catches up in the periodic version comparison
//! with one peer.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::replica::Place;
use futures::future::{Either, join_all, select};
use meridian_coordinator::Failure;
use meridian_register::{ChainReply, ChainRequest, RegisterReply, RegisterRequest};
use meridian_service::RequestError;
use meridian_types::{DcId, NodeId};

use super::LayoutChain;
use crate::cluster::chain_of;
use crate::env::Spawner;
use crate::paxos::learner::LearnError;

/// How often a node compares layout versions with one peer.
const COMPARE_EVERY_MS: u64 = 2_000;

/// How long a starting node asks for the layouts before it uses its stored ones; how long it waits
/// for one reply; and the pause before it asks again.
const INFORMED_WITHIN_MS: u64 = 1_000;

const ASK_MS: u64 = 300;

const ASK_AGAIN_MS: u64 = 20;

/// How many peers are told of a new decree.
const TELL: usize = 3;

/// How long an answer may take.
const ANSWER_MS: u64 = 5_000;

/// Nothing was learned from a node.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AskError {
    /// It does not answer, or gives a reply of the wrong kind.
    #[error("the peer did not report its layout versions")]
    Silent,
    /// Its decree could not be stored.
    #[error(transparent)]
    Learn(#[from] LearnError),
}

impl LayoutChain {
    /// Runs until the node stops.
    pub(crate) async fn spread(self: Arc<Self>) {
        self.catch_up().await;
        loop {
            let news = std::pin::pin!(self.learner.new_decree());
            let pause = self.env.sleep(self.env.now().plus(COMPARE_EVERY_MS));
            let count = match select(news, pause).await {
                Either::Left(_) => TELL,
                Either::Right(_) => 1,
            };
            let peers = self.some_peers(count);
            join_all(peers.into_iter().map(|peer| self.compare_layouts(peer))).await;
        }
    }

    /// Learns a datacenter's layouts from a node if that node has later ones. Returns the node's
    /// version.
    pub(super) async fn learn_layouts_from(
        self: &Arc<Self>,
        node: NodeId,
        dc: DcId,
    ) -> Result<u64, AskError> {
        let above = self.cluster.layouts().version(dc);
        match self.ask_about_layouts(node, dc, ChainRequest::Tell { above }).await {
            Some(ChainReply::Superseded(decree)) => {
                let version = decree.version();
                self.learner.learn_off_thread(dc, decree).await?;
                Ok(version)
            }
            Some(ChainReply::Knows { version }) => Ok(version),
            _ => Err(AskError::Silent),
        }
    }

    /// As [`Self::learn_layouts_from`], in the background.
    pub(crate) fn ask_for_layouts(self: &Arc<Self>, node: NodeId, dc: DcId) {
        self.spawn(move |this| async move {
            if let Err(error) = this.learn_layouts_from(node, dc).await {
                tracing::debug!(
                    peer = this.cluster.name_of(node), %error,
                    "cannot fetch newer layouts from the peer"
                );
            }
        });
    }

    /// Asks peers until one answers. A node restored from an older copy has forgotten its promises,
    /// and could count itself among owners that have been replaced.
    async fn catch_up(self: &Arc<Self>) {
        let until = self.env.now().plus(INFORMED_WITHIN_MS);
        while !self.cluster.is_informed() {
            let peers = self.some_peers(TELL);
            let asked = join_all(peers.into_iter().map(|peer| self.hear_all(peer)));
            let patience = if self.cluster.remembers() { ASK_MS } else { COMPARE_EVERY_MS };
            let late = self.env.now().plus(patience);
            select(std::pin::pin!(asked), self.env.sleep(late)).await;
            if self.cluster.remembers() && self.env.now() >= until {
                self.cluster.mark_informed();
            }
            self.env.pause(ASK_AGAIN_MS * self.cluster.pacing().stretch()).await;
        }
    }

    /// Learns the datacenters from one peer, and then their layouts.
    pub(crate) async fn hear_all(self: &Arc<Self>, peer: NodeId) {
        if self.catalog_sync.compare_catalog(peer).await && self.compare_layouts(peer).await {
            self.cluster.mark_informed();
        }
    }

    /// Whether the peer has answered for all datacenters.
    async fn compare_layouts(self: &Arc<Self>, peer: NodeId) -> bool {
        let dcs: Vec<DcId> = self.cluster.topology().dcs().iter().map(|dc| dc.id).collect();
        let compared = dcs.into_iter().map(|dc| async move {
            let compared = self.compare_layouts_of(peer, dc).await;
            if let Err(error) = &compared {
                tracing::debug!(
                    peer = self.cluster.name_of(peer), %error,
                    "cannot compare layouts with the peer"
                );
            }
            compared.is_ok()
        });
        join_all(compared).await.into_iter().all(|compared| compared)
    }

    /// Learns the peer's layouts if they are later, or sends it this node's if those are.
    async fn compare_layouts_of(self: &Arc<Self>, peer: NodeId, dc: DcId) -> Result<(), AskError> {
        let theirs = self.learn_layouts_from(peer, dc).await?;
        if theirs >= self.cluster.layouts().version(dc) {
            return Ok(());
        }
        let Some(latest) = self.learner.latest_decree(dc).await? else { return Ok(()) };
        let told = self.ask_about_layouts(peer, dc, ChainRequest::Learn(latest)).await;
        told.map(|_| ()).ok_or(AskError::Silent)
    }

    async fn ask_about_layouts(
        self: &Arc<Self>,
        node: NodeId,
        dc: DcId,
        request: ChainRequest,
    ) -> Option<ChainReply> {
        let request = RegisterRequest::Chain { chain: chain_of(dc), request };
        let deadline = self.env.now().plus(ANSWER_MS);
        match self.acceptor.ask_acceptor(None, node, request, deadline).await {
            (_, Some(RegisterReply::Chain(reply))) => Some(reply),
            _ => None,
        }
    }

    /// Some reachable peers, chosen at random so that no node is always skipped.
    fn some_peers(&self, count: usize) -> BTreeSet<NodeId> {
        let alive = |node: &NodeId| *node != self.env.id() && self.cluster.is_alive(*node);
        let others: Vec<NodeId> =
            self.cluster.topology().nodes().iter().map(|node| node.id).filter(alive).collect();
        let one = |_| {
            let at = self.env.random().checked_rem(others.len() as u64)?;
            usize::try_from(at).ok().and_then(|at| others.get(at)).copied()
        };
        (0..count).filter_map(one).collect()
    }

    /// The client's error. If a replica knows newer owners, this node learns them for the next request.
    pub(crate) fn error_of(self: &Arc<Self>, place: Place, failure: Failure) -> RequestError {
        if let Some(node) = failure.knows_newer_owners() {
            self.cluster.sealed().note(place.0, place.1);
            if let Some(dc) = self.cluster.topology().dc_of(node).filter(|_| node != self.env.id())
            {
                self.ask_for_layouts(node, dc);
            }
        }
        failure.into_error(self.cluster.topology())
    }
}
