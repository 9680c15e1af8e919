//! Looks for the effect of a fault from outside the cluster.
//!
//! The question is whether the cluster is in the state that the fault describes, whatever the
//! cause. A node that an overlapping fault has stopped is down, and its links are cut.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use meridian_client::ClientError;
use meridian_client::operations::PingRequest;
use meridian_service::{ClusterView, RequestError};
use meridian_types::NodeId;
use tokio::time::{Instant, sleep};

use super::remote::Remote;
use crate::fault::{Fault, NodeFault, WayFault, Ways};
use crate::history::FaultEffect;
use crate::schedule::Schedule;

/// The pause between two rounds of probes.
const PAUSE: Duration = Duration::from_millis(100);

/// A round trip is the fastest of at least this many pings.
const PINGS: usize = 3;

/// How long a link must stay slow, so that a burst of load is not mistaken for a fault.
const SLOW_FOR: Duration = Duration::from_secs(1);

/// The smallest added latency that can be told from noise.
const MIN_DELAY: Duration = Duration::from_millis(10);

/// A sender and a receiver.
type Pair = (NodeId, NodeId);

/// Probes the nodes of a run.
pub(super) struct Observer {
    nodes: BTreeMap<NodeId, Arc<Remote>>,
    /// Round trips before the first fault, on the links that will be slowed.
    baseline: BTreeMap<Pair, Duration>,
}

impl Observer {
    /// Measures the healthy cluster. Call this before any fault begins.
    pub(super) async fn new(nodes: &[Arc<Remote>], schedule: &Schedule) -> Self {
        let nodes = nodes.iter().map(|node| (node.id, Arc::clone(node))).collect();
        let mut observer = Self { nodes, baseline: BTreeMap::new() };
        let mut pairs = BTreeSet::new();
        for planned in schedule.planned() {
            if let Fault::Ways { ways, what: WayFault::Slow { .. } } = &planned.fault {
                pairs.extend(sample(ways));
            }
        }
        let measured =
            join_all(pairs.iter().map(|pair| observer.round_trip(*pair, Duration::ZERO))).await;
        let measured = pairs.into_iter().zip(measured);
        observer.baseline = measured.filter_map(|(pair, time)| Some((pair, time?))).collect();
        observer
    }

    /// Probes until the fault shows, or until a round that began after `give_up` returned true.
    pub(super) async fn watch(&self, fault: &Fault, give_up: impl Fn() -> bool) -> FaultEffect {
        let began = Instant::now();
        loop {
            let is_last = give_up();
            match self.look(fault, began).await {
                FaultEffect::Missing(_) if !is_last => sleep(PAUSE).await,
                effect => return effect,
            }
        }
    }

    async fn look(&self, fault: &Fault, began: Instant) -> FaultEffect {
        use NodeFault as N;
        match fault {
            Fault::Node {
                node,
                what: N::Kill {} | N::Stop {} | N::Pause {} | N::Leave {} | N::Remove {},
            } => self.stopped(*node, began).await,
            Fault::Node { node, what: N::Crash { .. } | N::Wipe { .. } } => {
                match self.stopped(*node, began).await {
                    FaultEffect::Observed(seen) => FaultEffect::Unverified(format!(
                        "{seen}, but clients cannot see what its disk lost"
                    )),
                    other => other,
                }
            }
            Fault::Node { node, what: N::Join {} } => self.joined(*node).await,
            Fault::Ways { ways, what: WayFault::Cut {} } => self.cut(ways).await,
            Fault::Ways { ways, what: WayFault::Slow { by, jitter } } => {
                self.slowed(ways, Duration::from_micros(by.0.saturating_sub(jitter.0))).await
            }
            _ => FaultEffect::Unverified(format!("clients cannot observe `{}`", fault.kind())),
        }
    }

    async fn stopped(&self, node: NodeId, began: Instant) -> FaultEffect {
        let (name, watched) = (self.name(node), began.elapsed());
        // A node reports its own state as unchanged since its start.
        let has_restarted = |view: &ClusterView| {
            let own = view.nodes.iter().find(|it| it.id == view.answered_by);
            own.is_some_and(|own| Duration::from_millis(own.state_ms) < watched)
        };
        match self.status(node).await {
            Status::Silent => FaultEffect::Observed(format!("{name} stopped answering")),
            Status::View(view) if has_restarted(&view) => {
                FaultEffect::Observed(format!("{name} restarted"))
            }
            _ => FaultEffect::Missing(format!("{name} kept answering")),
        }
    }

    async fn joined(&self, node: NodeId) -> FaultEffect {
        let (name, others) = (self.name(node), self.nodes.keys().filter(|other| **other != node));
        let statuses = join_all(others.map(|other| self.status(*other))).await;
        match statuses.iter().any(|status| status.reaches(name) == Some(true)) {
            true => FaultEffect::Observed(format!("the cluster reaches {name}")),
            false => FaultEffect::Missing(format!("no other node reaches {name}")),
        }
    }

    /// A cut in one direction takes the link down too, because the receiver hears nothing.
    async fn cut(&self, ways: &Ways) -> FaultEffect {
        let nodes = ways.from.iter().chain(&ways.to);
        let statuses = join_all(nodes.map(|node| async { (*node, self.status(*node).await) }));
        let statuses: BTreeMap<_, _> = statuses.await.into_iter().collect();
        let has_lost = |node, peer| {
            statuses.get(&node).is_some_and(|it| it.reaches(self.name(peer)) == Some(false))
        };
        match ways.pairs().find(|&(a, b)| !has_lost(a, b) && !has_lost(b, a)) {
            Some((a, b)) => {
                FaultEffect::Missing(format!("{} still reaches {}", self.name(a), self.name(b)))
            }
            None => FaultEffect::Observed("the links are down".to_owned()),
        }
    }

    /// Requires half of the added `delay`, which leaves room for an imprecise baseline.
    async fn slowed(&self, ways: &Ways, delay: Duration) -> FaultEffect {
        if delay < MIN_DELAY {
            return FaultEffect::Unverified("the added latency is too small to measure".to_owned());
        }
        let pairs = sample(ways).filter_map(|pair| Some((pair, *self.baseline.get(&pair)?)));
        let pairs: Vec<_> = pairs.collect();
        if pairs.is_empty() {
            return FaultEffect::Unverified("the links answered no ping before the run".to_owned());
        }
        let times = join_all(pairs.iter().map(|(pair, _)| self.round_trip(*pair, SLOW_FOR))).await;
        for (((a, b), before), time) in pairs.into_iter().zip(times) {
            if let Some(time) = time.filter(|time| *time < before + delay / 2) {
                let (a, b) = (self.name(a), self.name(b));
                return FaultEffect::Missing(format!(
                    "a round trip from {a} to {b} took {time:.1?}, and {before:.1?} before the run"
                ));
            }
        }
        FaultEffect::Observed("round trips take longer".to_owned())
    }

    /// The extra time of a ping that one node forwards to another, over one that it answers itself.
    /// `None` if no ping was answered.
    async fn round_trip(&self, (from, to): Pair, ping_for: Duration) -> Option<Duration> {
        let (from, to) = (self.nodes.get(&from)?, self.name(to));
        let (began, mut times) = (Instant::now(), Vec::new());
        while times.len() < PINGS || began.elapsed() < ping_for {
            let (forwarded, direct) = tokio::join!(ping(from, to), ping(from, &from.name));
            times.push(forwarded.map(|time| time.saturating_sub(direct.unwrap_or_default())));
            sleep(PAUSE.min(ping_for)).await;
        }
        times.into_iter().flatten().min()
    }

    async fn status(&self, node: NodeId) -> Status {
        let Some(node) = self.nodes.get(&node) else { return Status::Refused };
        match node.probe.cluster().await {
            Ok(view) => Status::View(view),
            Err(
                ClientError::NotReached { .. }
                | ClientError::NoAnswer { .. }
                | ClientError::Request(RequestError::Stopping),
            ) => Status::Silent,
            Err(_) => Status::Refused,
        }
    }

    fn name(&self, node: NodeId) -> &str {
        self.nodes.get(&node).map_or("", |node| &node.name)
    }
}

/// The time of a ping that is sent through `node` to the node `target`, if it is answered.
async fn ping(node: &Remote, target: &str) -> Option<Duration> {
    let (sent, request) = (Instant::now(), PingRequest::default());
    node.probe.admin_on(target, &request).await.ok().map(|_| sent.elapsed())
}

/// A node's reply to a status request.
enum Status {
    View(ClusterView),
    /// The node is down, paused or shutting down.
    Silent,
    /// The node runs, but returned an error.
    Refused,
}

impl Status {
    /// Whether the node reaches a peer, if that is known.
    fn reaches(&self, peer: &str) -> Option<bool> {
        match self {
            Self::View(view) => Some(view.nodes.iter().any(|it| it.name == peer && it.alive)),
            Self::Silent => Some(false),
            Self::Refused => None,
        }
    }
}

/// A few links that include every node of both sides.
fn sample(ways: &Ways) -> impl Iterator<Item = Pair> {
    let pairs = ways.from.iter().copied().cycle().zip(ways.to.iter().copied().cycle());
    pairs.take(ways.from.len().max(ways.to.len()))
}
