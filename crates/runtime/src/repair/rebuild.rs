//! Performs the comparisons and pulls that rebuild a vnode.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;

use futures::StreamExt;
use futures::future::join;
use meridian_crdt::VnodeClock;
use meridian_node::limits::PULL_BATCH;
use meridian_node::{RebuildAction, RebuildEvent};
use meridian_repair::PullKind;
use meridian_store::{Before, EndedPull, Store};
use meridian_transport::Class;
use meridian_types::{KeyspaceId, Mutation, NodeId, VnodeId, VnodeKind, broken};

use super::anti_entropy::{AntiEntropy, Comparison, ReceiptCopy};
use super::rebuild_state::RebuildState;
use crate::cluster::ClusterView;
use crate::env::{Env, Health, Spawner, spawner};

/// How often a replica asks whether its neighbour is still pulling.
const TURN_POLL_MS: u64 = 200;

/// How long a comparison may take, in milliseconds: other vnodes wait for it.
const COMPARE_TIMEOUT_MS: u64 = 2_000;

/// Rebuilds vnodes from their other replicas.
pub(crate) struct Rebuilder {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) health: Arc<Health>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rebuild_state: Arc<RebuildState>,
    pub(crate) anti_entropy: Arc<AntiEntropy>,
}

impl Rebuilder {
    /// Performs the rebuild machine's actions, grouping the pulls from each peer.
    pub(crate) fn perform(self: &Arc<Self>, actions: Vec<RebuildAction>) {
        let mut pulls = BTreeMap::<(NodeId, KeyspaceId, bool), Vec<VnodeId>>::new();
        for action in actions {
            match action {
                RebuildAction::Compare { peer, keyspace, vnodes } => {
                    self.spawn(move |this| async move {
                        let unsettled = this.compare_with(peer, keyspace, vnodes).await;
                        this.env.control().tell_rebuild(RebuildEvent::Compared {
                            peer,
                            keyspace,
                            unsettled,
                        });
                    });
                }
                RebuildAction::Pull { peer, keyspace, vnode, full } => {
                    pulls.entry((peer, keyspace, full)).or_default().push(vnode);
                }
                RebuildAction::End { keyspace, vnode } => self.block(move |this| {
                    let others = this.rebuild_state.other_replicas(keyspace, vnode);
                    let ended = this.store.end_rebuild(keyspace, vnode, &others);
                    let done = ended.is_ok();
                    match ended {
                        Ok(_) => this.rebuild_state.report_missing(keyspace, &[vnode]),
                        Err(error) => this.health.note_storage_error(&error),
                    }
                    this.env.control().tell_rebuild(RebuildEvent::Ended { keyspace, vnode, done });
                }),
            }
        }
        for ((peer, keyspace, full), vnodes) in pulls {
            for some in vnodes.chunks(PULL_BATCH).map(<[_]>::to_vec) {
                self.spawn(move |this| this.pull_some(peer, keyspace, some, full));
            }
        }
    }

    /// 0 in a small cluster.
    fn crowding(&self) -> u64 {
        self.cluster.topology().nodes().len() as u64 / 10
    }

    /// Pulls vnodes that may have lost data from a peer.
    async fn pull_some(
        self: Arc<Self>,
        peer: NodeId,
        keyspace: KeyspaceId,
        vnodes: Vec<VnodeId>,
        full: bool,
    ) {
        let full = full && !broken(Mutation::RebuildWithoutFullPull);
        let kind = if full { PullKind::Full } else { PullKind::Missing };
        let is_unfilled = |vnode: &VnodeId| {
            full && !self.cluster.is_near(peer)
                && self.store.state(keyspace, *vnode).awaits_stream()
        };
        let (unfilled, others): (Vec<_>, Vec<_>) = vnodes.into_iter().partition(is_unfilled);
        join(self.fill_in_turn(peer, keyspace, unfilled), self.pull(peer, keyspace, others, kind))
            .await;
    }

    /// When a datacenter has lost all copies of a vnode, its replicas take turns. The later ones first
    /// copy from a neighbour, so that their pulls from the other datacenter find equal spans.
    async fn fill_in_turn(&self, peer: NodeId, keyspace: KeyspaceId, mut waiting: Vec<VnodeId>) {
        while !waiting.is_empty() && !self.env.is_stopping() {
            let turn = self.anti_entropy.neighbours.claim(keyspace, &waiting).await;
            if turn.vnodes.is_empty() {
                self.env.pause(TURN_POLL_MS).await;
                continue;
            }
            waiting.retain(|vnode| !turn.vnodes.contains(vnode));
            for (neighbour, mut shared) in turn.neighbours.clone() {
                shared.retain(|vnode| turn.vnodes.contains(vnode));
                if !shared.is_empty() {
                    self.anti_entropy
                        .pull_each(neighbour, keyspace, shared, PullKind::Full)
                        .count()
                        .await;
                }
            }
            self.pull(peer, keyspace, turn.vnodes.clone(), PullKind::Full).await;
        }
    }

    async fn pull(&self, peer: NodeId, keyspace: KeyspaceId, vnodes: Vec<VnodeId>, kind: PullKind) {
        if vnodes.is_empty() {
            return;
        }
        let mut pulls = pin!(self.anti_entropy.pull_each(peer, keyspace, vnodes, kind));
        while let Some(ended) = pulls.next().await {
            let vnodes =
                ended.into_iter().map(|(vnode, pulled)| (vnode, pulled.is_some())).collect();
            self.env.control().tell_rebuild(RebuildEvent::PullsEnded { peer, keyspace, vnodes });
        }
    }

    /// Compares clocks with a peer and records what that alone proves: a suspect replica has
    /// everything of a peer with an equal clock, and an empty peer has nothing to pull. Returns the
    /// remaining vnodes, or `None` without a reply.
    async fn compare_with(
        self: &Arc<Self>,
        peer: NodeId,
        keyspace: KeyspaceId,
        vnodes: Vec<VnodeId>,
    ) -> Option<BTreeSet<VnodeId>> {
        // The round is read before the clocks, because a loss reported later restarts the full
        // sync.
        let before = move |this: &Arc<Self>| {
            let others = |vnode| this.rebuild_state.other_replicas(keyspace, vnode);
            let before = |vnode| this.store.before(keyspace, vnode, &others(vnode)).ok();
            vnodes.into_iter().filter_map(|vnode| Some((vnode, before(vnode)?))).collect::<Vec<_>>()
        };
        let before = self.off_thread(before).await.ok()?;
        let timeout_ms = COMPARE_TIMEOUT_MS * (1 + self.crowding());
        let compared = self.anti_entropy.compare(peer, keyspace, true, timeout_ms).await?;
        // A write that changed nothing leaves a receipt even in an empty vnode.
        let is_empty_there = |(vnode, before): &&(VnodeId, Before)| {
            shown_by(peer, *vnode, *before, &compared)
                .is_some_and(|pull| pull.full && pull.at.kind != VnodeKind::Fresh)
        };
        let empty = before.iter().filter(is_empty_there).filter(|_| self.cluster.is_near(peer));
        let pulled = BTreeMap::from_iter(empty.map(|(vnode, _)| (*vnode, VnodeClock::default())));
        let is_repeat = self.rebuild_state.has_receipts_of(peer, keyspace, pulled.keys());
        let copy = ReceiptCopy { peer, keyspace, pulled, class: Class::Background, is_repeat };
        self.anti_entropy.copy_receipts(copy).await.ok()?;
        let settle = move |this: &Arc<Self>| {
            let (mut unsettled, mut shown) = (BTreeSet::new(), BTreeMap::new());
            for (vnode, before) in before {
                if before.is_stuck {
                    // If the peer is intact by now, it must be pulled from again.
                    if !compared.standing_of(vnode).kind.is_unproven() {
                        unsettled.insert(vnode);
                    }
                    continue;
                }
                // Equal clocks do not show lost votes, which a pull brings.
                let lacks_votes = before.kind == VnodeKind::Suspect && this.cluster.is_near(peer);
                match shown_by(peer, vnode, before, &compared).filter(|_| !lacks_votes) {
                    Some(pull) => drop(shown.insert(vnode, pull)),
                    None => drop(unsettled.insert(vnode)),
                }
            }
            let others = |vnode| this.rebuild_state.other_replicas(keyspace, vnode);
            if this.health.check(this.store.compared(keyspace, &shown, &others)).is_none() {
                unsettled.extend(shown.keys());
            }
            this.rebuild_state.report_missing(keyspace, &shown.into_keys().collect::<Vec<_>>());
            unsettled
        };
        self.off_thread(settle).await.ok()
    }
}

spawner!(Rebuilder);

/// The pull that a comparison replaces, given the vnode's state before the comparison.
fn shown_by(
    peer: NodeId,
    vnode: VnodeId,
    before: Before,
    compared: &Comparison,
) -> Option<EndedPull> {
    let mine = compared.same(vnode)?;
    let at = compared.standing_of(vnode);
    // A rebuilding replica can have orphaned entries that its clock does not show.
    let nothing_there = at.kind != VnodeKind::Rebuilding && mine == VnodeClock::default().digest();
    let (full, proves) = match before.kind {
        VnodeKind::Sound | VnodeKind::Rebuilding => (false, false),
        VnodeKind::Suspect => (false, true),
        VnodeKind::Fresh => (true, nothing_there),
    };
    proves.then_some(EndedPull { peer, at, full, round: before.round })
}
