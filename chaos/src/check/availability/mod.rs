//! A request succeeds when enough healthy replicas are reachable.
//!
//! A replica is healthy if no fault impaired it or its links to the coordinator and the other
//! healthy replicas during the request. If these replicas meet the consistency level:
//!
//! - The coordinator must not refuse the request as `unavailable` or `session_behind`.
//! - A request that needs only the local datacenter must not time out or fail either, provided
//!   that each other local replica is plainly down or paused. A replica that is slow, or fails in
//!   the middle of the request, may cause a timeout.
//!
//! From the first topology change on, any member may be a replica of any key.
//!
//! Unjudged: sessions that have used another level than
//! `LOCAL_QUORUM` or another datacenter, which may depend on any single replica.

mod outages;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use meridian_types::{ConsistencyLevel, DcId, NodeId};

use self::outages::{Impairment, Outage, Outages};
use super::{Invariant, Report, Treatment, Violation};
use crate::history::{
    Answer, Ask, Attempt, Final, Invocation, Key, Need, Observation, Oracle, SessionId, Setting,
    What, WriteAnswer,
};
use crate::scenario::NodeSettings;
use crate::schedule::Planned;
use crate::sim::Micros;

const NAME: &str = "availability";

/// The error codes with which a coordinator says that it lacks replicas.
const REFUSALS: [&str; 2] = ["unavailable", "session_behind"];

/// The other outcomes that blame the cluster rather than the request.
const FAILURES: [&str; 7] =
    ["timeout", "failed", "overloaded", "stopping", "owners_changed", "storage", NO_REPLY];

const NO_REPLY: &str = "no reply";

/// Time for the failure detector to notice a silent node, beyond a configured `down_after`.
const DETECTION: Micros = Micros::from_secs(2);

/// With a shorter deadline a read has no time to hedge twice.
const MIN_DEADLINE: Micros = Micros::from_millis(500);

/// See the module.
#[derive(Clone, Debug)]
pub struct Availability {
    outages: Outages,
    detection: Micros,
    /// False where the scenario's settings can make a healthy node miss a deadline.
    checks_timeouts: bool,
    /// The datacenter of each session that has only used `LOCAL_QUORUM` there.
    sessions: BTreeMap<SessionId, Option<DcId>>,
    pending: BTreeMap<Attempt, (Micros, Invocation)>,
    answered: Vec<Request>,
    /// The number of requests of the other sessions.
    skipped: usize,
}

#[derive(Clone, Debug)]
struct Request {
    invocation: Invocation,
    began: Micros,
    ended: Micros,
    /// The first error code in the answer.
    error: Option<&'static str>,
}

impl Availability {
    /// The check for a run with these node settings and faults.
    #[must_use]
    pub fn new(setting: &Setting, node: &NodeSettings, faults: &[Planned]) -> Self {
        Self {
            outages: Outages::new(setting.nodes.keys().copied(), faults),
            detection: node.down_after.unwrap_or_default() + DETECTION,
            checks_timeouts: node.cpu_per_task.is_none() && node.hedge_after.is_none(),
            sessions: BTreeMap::new(),
            pending: BTreeMap::new(),
            answered: Vec::new(),
            skipped: 0,
        }
    }

    fn invoked(&mut self, at: Micros, invocation: &Invocation) {
        if let Some(session) = invocation.session {
            let here = (invocation.level == ConsistencyLevel::LocalQuorum).then_some(invocation.dc);
            let home = self.sessions.entry(session).or_insert(here);
            *home = home.filter(|_| *home == here);
            if home.is_none() {
                self.skipped += 1;
                return;
            }
        }
        self.pending.insert(invocation.attempt, (at, invocation.clone()));
    }

    fn ended(&mut self, attempt: Attempt, ended: Micros, error: Option<&'static str>) {
        if let Some((began, invocation)) = self.pending.remove(&attempt) {
            self.answered.push(Request { invocation, began, ended, error });
        }
    }

    /// Whether nothing can explain a timeout or another failure of a request with a healthy quorum.
    fn must_succeed(&self, request: &Request, view: &View<'_>) -> bool {
        let Invocation { level, deadline, ask, .. } = &request.invocation;
        // A read hedges. A write may be forwarded to a node whose failure is not yet detected.
        let detection = if is_read(ask) { Micros::ZERO } else { self.detection };
        let is_absent = |node: NodeId| {
            view.outages.iter().any(|it| {
                it.what == Impairment::Silent(node)
                    && it.from + detection <= request.began
                    && it.until >= request.ended
            })
        };
        let nodes = &view.setting.nodes;
        let is_local = matches!(level, ConsistencyLevel::LocalOne | ConsistencyLevel::LocalQuorum)
            || nodes.values().all(|dc| *dc == request.invocation.dc);
        let mut local = nodes.iter().filter(|(_, dc)| **dc == request.invocation.dc);
        // Paxos rounds can time out through contention.
        self.checks_timeouts
            && is_local
            && !matches!(ask, Ask::Register { .. })
            && *deadline - request.began >= MIN_DEADLINE
            && local.all(|(node, _)| view.healthy.contains(node) || is_absent(*node))
    }
}

impl Invariant for Availability {
    fn name(&self) -> &'static str {
        NAME
    }

    fn observe(&mut self, observation: &Observation) {
        self.outages.observe(observation);
        let at = observation.at;
        match &observation.what {
            What::Invoked(invocation) => self.invoked(at, invocation),
            What::Returned { attempt, answer } => self.ended(*attempt, at, error_code(answer)),
            What::Abandoned { attempt } => self.ended(*attempt, at, Some(NO_REPLY)),
            _ => {}
        }
    }

    fn finish(&mut self, oracle: &Oracle, _: &Final) -> Result<Report, Violation> {
        let mut report = Report::default();
        let roaming = Treatment::Unjudged("in a session that left LOCAL_QUORUM or its datacenter");
        report.coverage.count(roaming, self.skipped);
        for request in &self.answered {
            let Request { invocation, began, ended, error } = request;
            let mut outages = self.outages.during(*began, *ended);
            outages.retain(|it| {
                !matches!(it.what, Impairment::Outside(_))
                    || it.from <= *began && *ended <= it.until
            });
            let view = View::of(oracle, invocation, outages);
            report.coverage.count(view.as_ref().err().copied().unwrap_or(Treatment::Judged), 1);
            let Ok(view) = view else { continue };
            report.checked += 1;
            let property = match error {
                Some(code) if REFUSALS.contains(code) => "a healthy quorum is not refused",
                Some(code) if FAILURES.contains(code) && self.must_succeed(request, &view) => {
                    "a healthy local quorum answers"
                }
                Some(_) | None => continue,
            };
            let Invocation { attempt, node, level, ask, .. } = invocation;
            let what = format!(
                "{} ({} at {level}) failed on {} with `{}`, although {} were \
                 healthy and reachable",
                attempt.op,
                super::vacuous::kind(ask),
                oracle.labels().node(*node),
                error.unwrap_or_default(),
                oracle.labels().nodes(&view.healthy),
            );
            let key = keys(ask).first().copied();
            let (writes, at) = (Vec::new(), *ended);
            return Err(Violation { invariant: NAME, property, key, writes, at, what });
        }
        Ok(report)
    }
}

/// The cluster as one request met it.
struct View<'a> {
    setting: &'a Setting,
    outages: Vec<Outage>,
    healthy: BTreeSet<NodeId>,
}

impl<'a> View<'a> {
    /// Fails if the coordinator or too many replicas were impaired.
    fn of(
        oracle: &'a Oracle,
        invocation: &Invocation,
        outages: Vec<Outage>,
    ) -> Result<Self, Treatment> {
        let (setting, coordinator) = (oracle.setting(), invocation.node);
        let mut healthy: BTreeSet<NodeId> = setting.nodes.keys().copied().collect();
        for outage in &outages {
            let impaired = match outage.what {
                Impairment::Topology | Impairment::FewerReplicas(_) => continue,
                Impairment::Silent(node) | Impairment::Degraded(node) if node == coordinator => {
                    return Err(Treatment::Exempt);
                }
                Impairment::Silent(node)
                | Impairment::Degraded(node)
                | Impairment::Outside(node)
                | Impairment::Recovering(node) => node,
                Impairment::Link(from, to) if from == coordinator => to,
                Impairment::Link(from, to) if to == coordinator => from,
                Impairment::Link(..) => continue,
            };
            healthy.remove(&impaired);
        }
        // Any healthy replica may lead a write, so they must reach each other too.
        let reachable = healthy.clone();
        for outage in &outages {
            if let Impairment::Link(from, to) = outage.what
                && reachable.contains(&from)
                && reachable.contains(&to)
            {
                healthy.retain(|node| ![from, to].contains(node));
            }
        }
        if matches!(invocation.ask, Ask::Register { .. }) {
            // An acceptor that lost its votes stays out until its Paxos group is reconfigured.
            healthy.retain(|node| oracle.disk_changes(*node).is_empty());
        }
        let view = Self { setting, outages, healthy };
        if view.has_quorum(invocation) { Ok(view) } else { Err(Treatment::Exempt) }
    }

    fn has(&self, what: Impairment) -> bool {
        self.outages.iter().any(|it| it.what == what)
    }

    fn has_quorum(&self, invocation: &Invocation) -> bool {
        let Invocation { level, dc, ask, .. } = invocation;
        let has_moved = self
            .outages
            .iter()
            .any(|it| matches!(it.what, Impairment::Topology | Impairment::FewerReplicas(_)));
        let meets = |level, key| {
            let by_dc = self.setting.replicas_by_dc(key);
            let need = Need::of(level, *dc, &by_dc);
            // A scan also reads vnodes without keys, whose replicas may be any nodes.
            let replicas = self
                .setting
                .keys
                .get(&key)
                .filter(|_| !has_moved && !matches!(ask, Ask::Scan { .. }));
            let mut have = by_dc;
            for (node, dc) in &self.setting.nodes {
                let is_missing = !self.healthy.contains(node)
                    && !self.has(Impairment::Outside(*node))
                    && replicas.is_none_or(|place| place.replicas.contains(node));
                let missing = usize::from(is_missing)
                    + usize::from(self.has(Impairment::FewerReplicas(*node)));
                have.entry(*dc).and_modify(|count| *count = count.saturating_sub(missing));
            }
            have.values().sum::<usize>() >= need.total
                && need.in_dc.iter().all(|(dc, need)| have.get(dc).is_some_and(|n| n >= need))
        };
        match ask {
            Ask::Scan { table, .. } => {
                let key = self.setting.keys.keys().find(|key| key.table == *table);
                key.is_some_and(|key| meets(*level, *key))
            }
            // The batchlog needs local nodes, whatever the level.
            Ask::Batch { atomic: true, .. } => keys(ask)
                .into_iter()
                .all(|key| meets(*level, key) && meets(ConsistencyLevel::LocalQuorum, key)),
            _ => keys(ask).into_iter().all(|key| meets(*level, key)),
        }
    }
}

fn keys(ask: &Ask) -> Vec<Key> {
    match ask {
        Ask::Write(write) => vec![write.key],
        Ask::Batch { writes, .. } => writes.iter().map(|write| write.key).collect(),
        Ask::Get(key) | Ask::Elements(key) | Ask::Count(key) | Ask::Register { key, .. } => {
            vec![*key]
        }
        Ask::MultiGet(keys) => keys.clone(),
        Ask::Scan { .. } => Vec::new(),
    }
}

fn is_read(ask: &Ask) -> bool {
    !matches!(ask, Ask::Write(_) | Ask::Batch { .. } | Ask::Register { .. })
}

fn error_code(answer: &Answer) -> Option<&'static str> {
    let failure = match answer {
        Answer::Failed(failure) => Some(failure),
        Answer::Written(all) => all.iter().find_map(|one| match one {
            WriteAnswer::Failed(failure) => Some(failure),
            WriteAnswer::Done { .. } => None,
        }),
        Answer::Read(all) => all.iter().find_map(|one| one.result.as_ref().err()),
        Answer::Register(_) => None,
    };
    failure.map(|failure| failure.code)
}
