//! Finds the nodes that answer pings but finish no work (`docs/internals/membership.md`).
//!
//! 1. A request that waits for a node of its datacenter **doubts** it. So does a late routine probe.
//! 2. This node **probes** it. A probe needs what a request needs: full packets in both directions on
//!    the foreground stream, CPU time and the disk.
//! 3. If the answer is late, the same probe goes to some **fellows**, this node included. The doubted
//!    node is slow only if two of them are much faster, so a general slowdown excludes nobody.
//! 4. The verdict is **reported** to all nodes, and the probes continue until the node has recovered.
//!
//! A verdict only changes whom requests ask first and how long they wait. The fences and withdrawals of
//! `coordinate::failover` make their retries safe, so a wrong one loses nothing.

mod disk;

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{FuturesUnordered, StreamExt};
use meridian_node::impairment::{Impairment, Probed};
use meridian_service::{AdminCall, CallContext};
use meridian_transport::Class;
use meridian_types::{Mutation, NodeId, broken};
use meridian_wire::replica::{OperationBody, OperationMessage, PeerCall};
use parking_lot::Mutex;

use super::{Caller, Rpc};
use crate::cluster::ClusterView;
use crate::env::{Env, Permits, Spawner, spawner};
use disk::DiskProbe;

/// More than a jumbo frame holds.
static PADDING: [u8; 9_216] = [0; 9_216];

/// The pause between two probes of a doubted node.
const PROBE_EVERY_MS: u64 = 250;

/// The pause between two routine probes.
const ROUTINE_EVERY_MS: u64 = 2_000;

/// A probe times out after so many times its limit.
const TIMEOUT_FACTOR: u64 = 16;

/// A slow node takes so many times as long as its fellows, beyond the limit.
const SLOW_FACTOR: u64 = 4;

/// The peers that are asked as fellows, and those that verify a report.
const FELLOWS: usize = 3;

/// The most probes that wait for this node's disk. Further ones get no answer.
const MAX_WAITING: usize = 256;

/// Probes the nodes of this datacenter, answers their probes, and publishes the impaired nodes.
pub(crate) struct ProgressChecks {
    pub(crate) env: Arc<Env>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
    pub(crate) disk: DiskProbe,
    pub(crate) waiting: Permits<MAX_WAITING>,
    pub(crate) nodes: Mutex<BTreeMap<NodeId, Impairment>>,
}

impl ProgressChecks {
    /// Follows each doubted node until it is healthy.
    pub(crate) async fn run(self: Arc<Self>) {
        let (mut running, mut followed) = (FuturesUnordered::new(), BTreeSet::new());
        loop {
            let doubted = tokio::select! {
                biased;
                Some(node) = running.next() => {
                    followed.remove(&node);
                    continue;
                }
                doubted = self.cluster.impaired().next_doubts() => doubted,
            };
            running.extend(
                doubted.into_iter().filter(|it| followed.insert(*it)).map(|it| self.follow(it)),
            );
        }
    }

    /// On a real machine, probes the next node of the datacenter, so that faults show without requests.
    pub(crate) async fn probe_routinely(self: Arc<Self>) {
        self.use_data_dir();
        loop {
            self.cluster.pause_routine(ROUTINE_EVERY_MS).await;
            let next = self.successors(self.env.id()).next().filter(|it| self.may_judge(*it));
            if let Some(node) = next
                && !self.probe(node, self.limit_ms()).await
            {
                self.cluster.impaired().doubt(node);
            }
        }
    }

    pub(crate) fn serve_probe(self: &Arc<Self>, caller: Caller) {
        let Ok(permit) = Arc::clone(&self.waiting).try_acquire_owned() else { return };
        self.spawn(move |this| async move {
            this.probe_disk().await;
            this.rpc.answer_operation(caller, Ok(Bytes::from_static(&PADDING)));
            drop(permit);
        });
    }

    pub(crate) fn hear_report(&self, from: NodeId, node: NodeId, is_slow: bool, was_slow: bool) {
        if self.cluster.topology().node(node).is_none() {
            return;
        }
        self.update(node, Some(was_slow), |it| it.reported(from, is_slow, self.env.now()));
        let verifies = is_slow && self.successors(node).take(FELLOWS).any(|it| it == self.env.id());
        if verifies || self.cluster.impaired().contains(node) {
            self.cluster.impaired().doubt(node);
        }
    }

    /// A node that others have excluded needs no probes from here, but their reports may expire.
    async fn follow(self: &Arc<Self>, node: NodeId) -> NodeId {
        let mut was_slow = false;
        let mut probes = self.may_judge(node) && !self.cluster.impaired().contains(node);
        loop {
            if probes {
                let result = self.check(node).await;
                let is_slow = result == Probed::Slow;
                let has_changed = std::mem::replace(&mut was_slow, is_slow) != is_slow;
                let due = self.update(node, Some(is_slow), |it| it.probed(result, self.env.now()));
                if let Some(is_on_probation) = due.or(has_changed.then_some(true)) {
                    self.report(node, [is_on_probation, is_slow]);
                }
            }
            self.env.pause(PROBE_EVERY_MS).await;
            probes = self.update(node, None, |it| it.is_on_probation());
            if !self.cluster.impaired().contains(node) {
                return node;
            }
        }
    }

    /// Only a datacenter's own nodes can tell a slow node from a slow link to the datacenter.
    fn may_judge(&self, node: NodeId) -> bool {
        node != self.env.id() && self.cluster.is_near(node) && !broken(Mutation::TrustPings)
    }

    fn limit_ms(&self) -> u64 {
        self.rpc.patience_ms() * 3 / 2
    }

    async fn check(self: &Arc<Self>, node: NodeId) -> Probed {
        let (is_impaired, limit_ms) = (self.cluster.impaired().contains(node), self.limit_ms());
        let (me, timeout_ms) = (self.env.id(), TIMEOUT_FACTOR * limit_ms);
        let fellows_win = async {
            // A node near the limit must not come and go.
            self.env.pause(if is_impaired { limit_ms / 2 } else { limit_ms }).await;
            let (asked, peers) = (self.env.now(), self.successors(me).filter(|it| *it != node));
            let probes = peers.take(FELLOWS).chain([me]).map(|it| self.probe(it, timeout_ms));
            let answers = FuturesUnordered::from_iter(probes).filter(|it| ready(*it));
            let are_enough = answers.take(2).count().await == 2;
            self.env.pause((SLOW_FACTOR - 1) * self.env.now().since(asked)).await;
            are_enough
        };
        let progress = || self.rpc.links().map(|it| it.fragments_moved(node, Class::Foreground));
        let before = progress();
        tokio::select! {
            biased;
            is_answered = self.probe(node, timeout_ms) => if is_answered { Probed::Passed } else { Probed::Unreachable },
            have_won = fellows_win => {
                // The probe may only be behind a large value.
                let is_excused = !is_impaired && progress() != before;
                if have_won && !is_excused { Probed::Slow } else { Probed::Passed }
            }
        }
    }

    /// Returns whether the node has answered.
    async fn probe(self: &Arc<Self>, node: NodeId, timeout_ms: u64) -> bool {
        if node == self.env.id() {
            self.probe_disk().await;
            return true;
        }
        let (id, timeout) = (self.env.fresh_request_id(), Duration::from_millis(timeout_ms));
        let call = AdminCall::from(PeerCall::ProbeProgress(Bytes::from_static(&PADDING)));
        let deadline = self.env.now().plus(timeout_ms);
        // A queue that is full refuses the probe, which then counts as waiting.
        while self
            .rpc
            .forward_operation(&CallContext { id, timeout }, node, &call, true)
            .await
            .is_err()
        {
            if self.rpc.incarnation_of(node).is_none() || self.env.now() >= deadline {
                return false;
            }
            self.env.pause(PROBE_EVERY_MS).await;
        }
        true
    }

    /// The healthy nodes of this datacenter, in the cyclic order of IDs after a node.
    fn successors(&self, node: NodeId) -> impl Iterator<Item = NodeId> + use<> {
        let mut nodes =
            Vec::from_iter(self.cluster.topology().nodes_in(self.env.dc()).map(|it| it.id));
        nodes.retain(|it| *it != node && self.cluster.is_responsive(*it));
        nodes.sort_unstable_by_key(|it| (*it < node, *it));
        nodes.into_iter()
    }

    fn report(&self, node: NodeId, [is_slow, was_slow]: [bool; 2]) {
        let report = PeerCall::ReportProgress { node, is_slow, was_slow };
        let body = OperationBody::Call(report.into());
        let message = OperationMessage { call: 0, trace: None, deadline_ms: None, body }.encode();
        for peer in self.cluster.others() {
            // Reports are repeated, and expire.
            _ = self.rpc.send(peer.id, Class::Control, message.clone());
        }
    }

    /// Changes what is known of a node, and publishes the verdict. `is_slow` is a probe's result.
    fn update<T>(
        &self,
        node: NodeId,
        is_slow: Option<bool>,
        change: impl FnOnce(&mut Impairment) -> T,
    ) -> T {
        let mut nodes = self.nodes.lock();
        let known = nodes.entry(node).or_default();
        let (result, is_impaired) = (change(known), known.is_impaired(self.env.now()));
        let is_slow = is_slow.unwrap_or_else(|| self.cluster.impaired().is_slow(node));
        if self.cluster.impaired().set(node, is_impaired, is_slow) {
            let peer = self.cluster.name_of(node);
            match is_impaired {
                true => tracing::warn!(peer, "node is impaired: it is much slower than its peers"),
                false => tracing::info!(peer, "node is no longer impaired"),
            }
        }
        result
    }
}

spawner!(ProgressChecks);
