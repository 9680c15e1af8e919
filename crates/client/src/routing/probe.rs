//! Tells silent nodes from live ones (`docs/reference/failover.md`).

use std::sync::Arc;
use std::time::Duration;

use meridian_client_wire::operations::GetRoutesRequest;
use tokio::time::{Instant, sleep, timeout_at};

use super::Router;
use super::view::{Target, View};
use crate::ClientError;
use crate::connection::Connection;
use crate::node::{Identity, Probe, is_same_cluster};

const PROBE_EVERY: Duration = Duration::from_millis(100);

const LOOK_FOR_HOME_EVERY: Duration = Duration::from_secs(1);

/// Nodes that answer within one such period count as equally fast, and keep their order.
const POLL: Duration = Duration::from_millis(10);

pub(super) const SILENT: &str = "the node is silent";

impl Router {
    /// Asks a node who it is. Concurrent calls share one request, which outlives them.
    pub(super) fn probe(self: &Arc<Self>, target: &Arc<Target>) -> Probe {
        let (probe, answered) = target.node.join_probe();
        if let Some(answered) = answered {
            let (this, target) = (Arc::clone(self), Arc::clone(target));
            tokio::spawn(async move { answered.send_replace(this.identify(&target).await) });
        }
        probe
    }

    /// Returns whether the expected node answered.
    async fn identify(&self, target: &Target) -> bool {
        let (node, request, start) = (&target.node, GetRoutesRequest::default(), Instant::now());
        match self.ask(node, &request, self.options.timeout).await {
            Ok(routes) => match &target.expected {
                Some(expected) => {
                    if let Some(why) = node.with_identity(|it| objection(expected, it)).flatten() {
                        node.fail(why);
                        return false;
                    }
                }
                None if target.is_in(&routes.datacenter) => {}
                None => self.apply(&request, routes),
            },
            Err(ClientError::NotReached { .. } | ClientError::NoAnswer { .. }) => return false,
            Err(error) if self.needs_identity(target) && !self.is_verified(target) => {
                node.fail(error);
            }
            Err(_) => {}
        }
        // A slower answer comes from a node that was hung, and says nothing about its distance.
        node.answered(Some(start.elapsed()).filter(|it| *it < self.options.connect_timeout));
        true
    }

    fn needs_identity(&self, target: &Target) -> bool {
        target.expected.is_some()
            || (self.policy.datacenter.is_some() && self.view().local.is_some())
    }

    fn is_verified(&self, target: &Target) -> bool {
        let is_expected = |it: &Identity| target.expected.as_ref().is_none_or(|id| id.matches(it));
        let identified = target.node.with_identity(is_expected);
        identified.unwrap_or_else(|| target.node.is_alive() && !self.needs_identity(target))
    }

    /// A connection to the target, provided that the expected node has answered there since it
    /// last failed. `patience` is the least time that it gets.
    pub(super) async fn open(
        self: &Arc<Self>,
        target: &Arc<Target>,
        patience: Duration,
    ) -> Result<Arc<Connection>, ClientError> {
        let node = &target.node;
        if !self.is_verified(target) {
            let is_alone = self.view().is_alone();
            if !is_alone || self.needs_identity(target) {
                let limit = if is_alone { self.options.timeout } else { node.patience(patience) };
                self.probe(target).answered_within(limit).await;
                if !self.is_verified(target) {
                    node.avoid();
                    let why = node.failure().unwrap_or_else(|| SILENT.to_owned());
                    return Err(node.not_reached(&why));
                }
            }
        }
        node.connection().await
    }

    /// Ends when a node that keeps a request waiting sends nothing, although it has a probe.
    pub(super) async fn silence(self: &Arc<Self>, target: &Arc<Target>, patience: Duration) {
        loop {
            sleep(PROBE_EVERY).await;
            let (probe, limit) = (self.probe(target), target.node.patience(patience));
            let end = probe.started + limit;
            if !probe.answered_within(limit).await {
                // A node that is shutting down refuses probes, but finishes its requests.
                tokio::time::sleep_until(end).await;
                // The probe may only be queued behind a large value.
                if !target.node.traffic().has_moved_within(limit) {
                    return;
                }
            }
        }
    }

    /// Ends after an attempt's share of the time. While a large value is moving it waits until the
    /// deadline, because another attempt would have to move it again.
    pub(super) async fn overdue(target: &Target, share: Duration, deadline: Instant) {
        sleep(share).await;
        let node = &target.node;
        while Instant::now() < deadline
            && node.traffic().has_bulk_within(node.patience(Duration::ZERO))
        {
            tokio::time::sleep_until(deadline.min(Instant::now() + PROBE_EVERY)).await;
        }
    }

    /// Probes the endpoints that precede home and have never answered. The first that does is home.
    pub(super) fn look_for_home(self: &Arc<Self>, view: &View) {
        if self.policy.datacenter.is_some() {
            return;
        }
        for target in view.given.iter().take_while(|it| it.datacenter.is_none()) {
            if !target.node.is_alive() && !target.node.was_probed_within(LOOK_FOR_HOME_EVERY) {
                drop(self.probe(target));
            }
        }
    }

    /// Probes all nodes at once, each for `limit`.
    pub(super) async fn first_alive(
        self: &Arc<Self>,
        nodes: Vec<Arc<Target>>,
        datacenter: Option<&str>,
        limit: Duration,
    ) -> Option<Arc<Target>> {
        let mut probes = Vec::from_iter(nodes.into_iter().map(|it| (self.probe(&it), it)));
        while !probes.is_empty() {
            sleep(POLL).await;
            for (probe, target) in std::mem::take(&mut probes) {
                let is_running = probe.is_running();
                if probe.is_answered() && self.is_verified(&target) && target.may_be_in(datacenter)
                {
                    return Some(target);
                }
                if is_running && probe.started.elapsed() < limit {
                    probes.push((probe, target));
                }
            }
        }
        None
    }

    /// Learns the datacenter of the first endpoint, once.
    pub(super) async fn find_home(self: &Arc<Self>, deadline: Instant) {
        let find = || async {
            let (view, limit) = (self.view(), self.options.connect_timeout);
            if view.is_alone() {
                return;
            }
            for target in &view.given {
                if self.probe(target).answered_within(target.node.patience(Duration::ZERO)).await {
                    break;
                }
            }
            // A first endpoint that is only slow must still decide where home is.
            let view = self.view();
            if self.policy.datacenter.is_none() && view.datacenters.len() != 1 {
                let is_unplaced =
                    |it: &&Arc<Target>| it.datacenter.is_none() && !it.node.is_alive();
                let unplaced = view.given.iter().take_while(is_unplaced).cloned().collect();
                self.first_alive(unplaced, None, limit).await;
            }
        };
        // The call itself reports that no node answers.
        let _found = timeout_at(deadline, self.home_search.get_or_init(find)).await;
    }
}

/// Why an advertised address must not get requests.
fn objection(expected: &Identity, found: &Identity) -> Option<String> {
    if !is_same_cluster(&expected.cluster_id, &found.cluster_id) {
        return Some("the address leads to another cluster".to_owned());
    }
    let why = || format!("the address leads to {}, not {}", found.name, expected.name);
    (!expected.matches(found)).then(why)
}
