//! Reports the garbage that is due and not collected, and what it waits for.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use meridian_node::Forgetting;
use meridian_service::{Aspect, Finding, Severity};
use meridian_store::{Backlog, Collecting, Store, StoreError};
use meridian_types::Millis;
use parking_lot::Mutex;

use crate::cluster::ClusterView;
use crate::env::{Env, Health, Spawner, millis, spawner};

const SAMPLE_EVERY_MS: u64 = 5_000;

/// The rows of this many vnodes stand for all with the same cause.
const SAMPLED_VNODES: usize = 4;

/// Garbage normally goes within this many intervals.
const USUAL_INTERVALS: u64 = 4;

/// A cause is a finding once it has lasted this many intervals, and at least `MIN_LASTING_MS`.
const LASTING_INTERVALS: u64 = 20;
const MIN_LASTING_MS: u64 = 300_000;

/// How long the pace of the collector is remembered, to span the pause between two cycles.
const PACE_SHOWN_MS: u64 = 60_000;

/// What garbage waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    NextPass,
    Load,
    ReplicaDown,
    Migration,
    Rebuild,
    Replication,
}

impl Cause {
    const ALL: [Self; 6] = [
        Self::NextPass,
        Self::Load,
        Self::ReplicaDown,
        Self::Migration,
        Self::Rebuild,
        Self::Replication,
    ];

    const fn label(self) -> &'static str {
        match self {
            Self::NextPass => "next_pass",
            Self::Load => "load",
            Self::ReplicaDown => "replica_down",
            Self::Migration => "migration",
            Self::Rebuild => "rebuild",
            Self::Replication => "replication",
        }
    }

    /// The reason and the remedy. They have no figures, so that `doctor` can group the nodes.
    const fn explanation(self) -> Option<(&'static str, &'static str)> {
        Some(match self {
            Self::NextPass => return None,
            Self::Load => ("collection cannot keep up", MORE_CAPACITY),
            Self::ReplicaDown => ("a replica is down", "start that node, or replace or remove it"),
            Self::Migration => ("their vnodes are moving", "let the topology change finish"),
            Self::Rebuild => ("this node is rebuilding their vnodes", "let the rebuild finish"),
            Self::Replication => (
                "some replica lacks them or keeps crashing, or a node holds undelivered writes",
                "run `meridian lag`, and check the uptime, the hints and the clock of each node",
            ),
        })
    }
}

const MORE_CAPACITY: &str = "add nodes or faster disks, or write fewer deletes and TTLs";

/// The recent history of the backlog.
#[derive(Default)]
struct History {
    interval_ms: u64,
    /// Since when each cause has been seen without a break.
    causes: BTreeMap<Cause, Millis>,
    /// When the collector last took more than its usual share, and when it last slowed writes.
    urgent: Option<Millis>,
    slowed: Option<Millis>,
}

impl History {
    fn is_recent(&self, time: Option<Millis>, now: Millis) -> bool {
        time.is_some_and(|time| now.since(time) < PACE_SHOWN_MS.max(2 * self.interval_ms))
    }

    fn is_behind(&self, now: Millis) -> bool {
        self.is_recent(self.urgent, now)
    }

    fn note_causes(&mut self, seen: &BTreeSet<Cause>, now: Millis) {
        self.causes.retain(|cause, _| seen.contains(cause));
        seen.iter().for_each(|cause| _ = self.causes.entry(*cause).or_insert(now));
    }

    fn findings(&self, now: Millis) -> Vec<Finding> {
        let warning = |aspect, what: String, help: &str| Finding {
            severity: Severity::Warning,
            aspect,
            what,
            help: help.to_owned(),
        };
        let limit_ms = self.interval_ms.saturating_mul(LASTING_INTERVALS).max(MIN_LASTING_MS);
        let lasting = self.causes.iter().filter(|(_, since)| now.since(**since) >= limit_ms);
        let explained = lasting.filter_map(|(cause, _)| cause.explanation());
        let mut findings = Vec::from_iter(explained.map(|(why, help)| {
            warning(Aspect::Data, format!("deleted and expired rows pile up, because {why}"), help)
        }));
        findings.extend(self.is_recent(self.slowed, now).then(|| {
            let what = "writes are slowed, because they leave garbage faster than it is collected";
            warning(Aspect::Performance, what.to_owned(), MORE_CAPACITY)
        }));
        findings
    }
}

/// Samples the backlog of collection for its metrics and findings.
pub(crate) struct GcBacklog {
    env: Arc<Env>,
    store: Store,
    health: Arc<Health>,
    cluster: Arc<ClusterView>,
    history: Mutex<History>,
}

impl GcBacklog {
    pub(crate) fn new(
        env: Arc<Env>,
        store: Store,
        health: Arc<Health>,
        cluster: Arc<ClusterView>,
    ) -> Self {
        let interval_ms = millis(env.options().forgetting.every);
        let history = Mutex::new(History { interval_ms, ..History::default() });
        Self { env, store, health, cluster, history }
    }

    pub(super) fn note_pace(&self, machine: &Forgetting, now: Millis) {
        let mut history = self.history.lock();
        history.urgent = machine.is_urgent().then_some(now).or(history.urgent);
        history.slowed = machine.slows_writes().then_some(now).or(history.slowed);
    }

    pub(crate) fn findings(&self, now: Millis) -> Vec<Finding> {
        self.history.lock().findings(now)
    }

    /// Runs for as long as the node does.
    pub(crate) async fn run(self: Arc<Self>) {
        for cause in Cause::ALL {
            self.env.metrics().health().set_gc_backlog(cause.label(), 0, 0);
        }
        while self.env.options().forgetting.enabled {
            self.cluster.pause_routine(SAMPLE_EVERY_MS).await;
            if let Ok(Err(error)) = self.off_thread(|this| this.sample()).await {
                self.health.note_storage_error(&error);
            }
        }
    }

    fn sample(&self) -> Result<(), StoreError> {
        let max_skew_ms = millis(self.env.options().forgetting.max_skew);
        let (expired, now) = (Collecting::expired(self.env.wall(), max_skew_ms), self.env.now());
        let is_behind = self.history.lock().is_behind(now);
        let mut by_cause: BTreeMap<Cause, Vec<Backlog>> = BTreeMap::new();
        for vnode in self.store.backlog(expired) {
            by_cause.entry(self.cause_of(&vnode, expired, is_behind)).or_default().push(vnode);
        }
        self.history.lock().note_causes(&by_cause.keys().copied().collect(), now);
        for cause in Cause::ALL {
            let vnodes = by_cause.remove(&cause).unwrap_or_default();
            let sample = vnodes.iter().step_by(vnodes.len().div_ceil(SAMPLED_VNODES).max(1));
            let sampled = sample.len().max(1) as u64;
            let rows: Result<u64, _> = sample.map(|it| self.store.backlog_rows(it, expired)).sum();
            let rows = rows?.saturating_mul(vnodes.len() as u64) / sampled;
            let oldest_ms = vnodes.iter().map(|it| expired.since(it.since)).max().unwrap_or(0);
            self.env.metrics().health().set_gc_backlog(cause.label(), rows, oldest_ms / 1_000);
        }
        Ok(())
    }

    fn cause_of(&self, backlog: &Backlog, expired: Millis, is_behind: bool) -> Cause {
        let Backlog { keyspace, vnode, since, is_rebuilding, .. } = *backlog;
        if self.cluster.reachable_others((keyspace, vnode)).is_none() {
            let view = self.cluster.catalog();
            let replicas = view.keyspace(keyspace).map(|it| it.placement.replicas(vnode));
            let is_down = replicas
                .is_some_and(|it| it.all().iter().any(|node| !self.cluster.is_alive(*node)));
            return if is_down { Cause::ReplicaDown } else { Cause::Migration };
        }
        let usual_ms = millis(self.env.options().forgetting.every).saturating_mul(USUAL_INTERVALS);
        if is_rebuilding {
            Cause::Rebuild
        } else if expired.since(since) <= usual_ms.max(SAMPLE_EVERY_MS) {
            Cause::NextPass
        } else if is_behind {
            Cause::Load
        } else {
            Cause::Replication
        }
    }
}

spawner!(GcBacklog);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_cause_that_lasts_without_a_break_is_a_finding() {
        let mut history = History { interval_ms: 1_000, ..History::default() };
        let mut found = |causes: &[Cause], now| {
            history.note_causes(&causes.iter().copied().collect(), Millis(now));
            Vec::from_iter(history.findings(Millis(now)).into_iter().map(|finding| finding.what))
        };
        assert!(found(&[Cause::NextPass, Cause::ReplicaDown, Cause::Load], 0).is_empty());
        assert!(found(&[Cause::NextPass, Cause::ReplicaDown], MIN_LASTING_MS - 1).is_empty());
        assert_eq!(
            found(&[Cause::NextPass, Cause::ReplicaDown, Cause::Load], MIN_LASTING_MS),
            ["deleted and expired rows pile up, because a replica is down"]
        );
        assert!(found(&[Cause::NextPass], MIN_LASTING_MS + 1).is_empty());
    }
}
