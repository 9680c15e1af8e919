//! Reads the peers' clocks: one every few seconds, and all of them while something disagrees.

use std::sync::Arc;
use std::time::Duration;

use futures::future::select_ok;
use futures::stream::{FuturesUnordered, StreamExt};
use meridian_coordinator::message::{ReplicaReply, ReplicaRequest};
use meridian_node::clock::{ClockCheck, Offset, Reading, TOLERANCE_MS, Trust, agree};
use meridian_store::Store;
use meridian_transport::Class;
use meridian_types::{Millis, NodeId};
use meridian_wire::replica::PeerBody;

use super::rpc::Rpc;
use crate::cluster::ClusterView;
use crate::env::{ClockBehind, Env, Health, TimeUnknown, millis, offset_of, wall_at};

const POLL_EVERY_MS: u64 = 1_000;

/// Spot checks only have to find drift, because the monotonic clock reveals steps.
const SPOT_CHECK_EVERY_MS: u64 = 5_000;

/// A reading is off by at most half its round trip, so slower ones are discarded.
const MAX_ROUND_TRIP_MS: u64 = TOLERANCE_MS;

/// When a starting node repeats its request: the peer's link back may not be up yet.
const STARTUP_ATTEMPTS_MS: [u64; 5] = [0, 30, 150, 500, 1_200];

/// How long a starting node waits for its first poll, and how often it looks at its links.
const STARTUP_WAIT_MS: u64 = 3_000;

const STARTUP_LOOK: Duration = Duration::from_millis(20);

/// Compares this node's wall clock with those of its peers.
pub(crate) struct ClockPoller {
    pub(crate) env: Arc<Env>,
    pub(crate) store: Store,
    pub(crate) health: Arc<Health>,
    pub(crate) cluster: Arc<ClusterView>,
    pub(crate) rpc: Arc<Rpc>,
}

impl ClockPoller {
    /// Waits for the first clock comparison, or until no peer is left to try.
    pub(crate) async fn check_clock(&self) -> Result<(), ClockBehind> {
        let clock = self.env.clock();
        let until = self.env.now().plus(STARTUP_WAIT_MS);
        while self.env.now() < until {
            let peers = self.rpc.links().map(|links| links.states()).unwrap_or_default();
            let dialing = peers.iter().any(|peer| peer.problem.is_none());
            if !matches!(clock.usable(dialing, STARTUP_LOOK).await, Err(TimeUnknown::Checking)) {
                break;
            }
        }
        clock.fault().map_or(Ok(()), Err)
    }

    /// Runs until the node stops.
    pub(crate) async fn run(self: Arc<Self>) {
        let clock = self.env.clock();
        let mut poller = Poller { clock_poller: &self, last: self.env.id(), next_spot_check: None };
        loop {
            let links = clock.links_seen();
            poller.poll().await;
            clock.finish_poll(links);
            tokio::select! {
                biased;
                () = clock.next_link() => {}
                () = self.env.pause(POLL_EVERY_MS) => {}
            }
        }
    }
}

struct Poller<'a> {
    clock_poller: &'a Arc<ClockPoller>,
    /// The peer of the last spot check.
    last: NodeId,
    /// `None` until all peers have been polled: the first verdict may rest on one of them.
    next_spot_check: Option<Millis>,
}

impl Poller<'_> {
    async fn poll(&mut self) {
        let (clock_poller, clock) = (self.clock_poller, self.clock_poller.env.clock());
        let mut peers: Vec<NodeId> = clock_poller.cluster.others().map(|peer| peer.id).collect();
        if peers.is_empty() {
            clock.update(ClockCheck::polled_alone);
            return;
        }
        peers.retain(|peer| clock_poller.rpc.incarnation_of(*peer).is_some());
        let mut check = clock.update(|_| {});
        let is_calm = check.trust() == Trust::Confirmed && check.follows_system();
        if !is_calm || self.needs_full_poll(&peers, &check).await {
            let readings = self.read_all(&peers, &check).await;
            let before = check;
            check = clock.update(|check| check.polled(&readings));
            if before.trust() != Trust::Confirmed {
                self.check_incarnation(before.time(), check.time());
            }
        }
        if check.trust() == Trust::Confirmed {
            self.rewind_hlc();
        }
    }

    async fn needs_full_poll(&mut self, peers: &[NodeId], check: &ClockCheck) -> bool {
        let now = self.clock_poller.env.now();
        if self.next_spot_check.is_some_and(|due| now < due) {
            return false;
        }
        if self.next_spot_check.replace(now.plus(SPOT_CHECK_EVERY_MS)).is_none() {
            return true;
        }
        let Some(&peer) = peers.iter().find(|peer| **peer > self.last).or(peers.first()) else {
            return false;
        };
        self.last = peer;
        self.read(peer).await.is_some_and(|reading| !agree(reading.vote, check.time()))
    }

    /// Requests wait for a starting node's poll, so that one ends with the first verdict.
    async fn read_all(&self, peers: &[NodeId], check: &ClockCheck) -> Vec<Reading> {
        let starting = check.trust() != Trust::Confirmed;
        let delays: &[u64] = if starting { &STARTUP_ATTEMPTS_MS } else { &[0] };
        let attempt = |peer, delay_ms| {
            Box::pin(async move {
                self.clock_poller.env.pause(delay_ms).await;
                self.read(peer).await.ok_or(())
            })
        };
        let mut answers = FuturesUnordered::new();
        for &peer in peers {
            answers.push(select_ok(delays.iter().map(|&delay_ms| attempt(peer, delay_ms))));
        }
        let mut readings = Vec::new();
        while let Some(answer) = answers.next().await {
            readings.extend(answer.map(|(reading, _)| reading));
            if starting && check.verdict(&readings).is_some() {
                break;
            }
        }
        readings
    }

    async fn read(&self, peer: NodeId) -> Option<Reading> {
        let (sent, body) =
            (self.clock_poller.env.now(), PeerBody::Request(ReplicaRequest::ReadClock));
        let answer =
            self.clock_poller.rpc.ask(peer, Class::Control, None, body, MAX_ROUND_TRIP_MS).await;
        let Ok(PeerBody::Reply(ReplicaReply::Clock { vote, confirmed })) = answer else {
            return None;
        };
        let took = self.clock_poller.env.now().since(sent);
        let offset = |time| offset_of(time, sent.plus(took / 2));
        (took <= MAX_ROUND_TRIP_MS)
            .then(|| Reading { vote: offset(vote), confirmed: confirmed.map(offset) })
    }

    /// The store opens before any peer can be asked, so a new incarnation is named by `unchecked`.
    fn check_incarnation(&self, unchecked: Offset, corrected: Offset) {
        let clock_poller = self.clock_poller;
        let (clock, store, options) =
            (clock_poller.env.clock(), &clock_poller.store, clock_poller.env.options());
        let began = store.actor().incarnation.began();
        let is_new = (clock.first_reading()
            ..=wall_at(unchecked, clock_poller.env.started()).plus(TOLERANCE_MS))
            .contains(&began);
        let behind_ms = u64::try_from(corrected.saturating_sub(unchecked)).unwrap_or(0);
        if is_new && behind_ms > millis(options.forgetting.max_skew) {
            store.end_life();
            clock.note_behind(behind_ms);
        }
    }

    fn rewind_hlc(&self) {
        let now = self.clock_poller.env.clock().time();
        match self.clock_poller.store.rewind_hlc(now) {
            Ok(None) => {}
            Ok(Some(from)) => {
                let ahead_ms = from.millis().since(now);
                tracing::warn!(ahead_ms, "reset the HLC, which a wrong clock had moved ahead");
                self.clock_poller.env.clock().note_rewound(from.millis());
            }
            Err(error) => self.clock_poller.health.note_storage_error(&error),
        }
    }
}
