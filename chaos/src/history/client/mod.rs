//! The client history of a run: every request with its reply, the faults and the measurements.
//!
//! Simulated and real runs produce the same [`History`]. Its calls contain only what a client can
//! know. All times are measured from the start of the run on one monotonic clock.

pub(super) mod application;
mod edn;
mod expectation;
mod jsonl;
mod recorder;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use meridian_types::{ConsistencyLevel, DcId, NodeId, TableId};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use self::application::Application;
pub use self::expectation::{Expectation, ExpectationError};
pub use self::jsonl::ReadError;
pub(crate) use self::recorder::Recorder;
use super::{Call, Failure, FaultId};
use crate::check::TableFacts;
use crate::scenario::{InvariantName, Scenario};
use crate::sim::Micros;

/// The most distinct error codes and request kinds that a process keeps.
const MAX_INTERNED: usize = 1_024;

/// Everything that the checks and the report need to know about a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// The name of the scenario.
    pub scenario: String,
    /// The seed of the fault schedule and the workload.
    pub seed: u64,
    /// The command that produced the history.
    pub source: String,
    /// The name and datacenter of each node.
    pub nodes: BTreeMap<NodeId, (String, DcId)>,
    /// The name of each datacenter.
    pub dcs: BTreeMap<DcId, String>,
    /// The name and settings of each table.
    pub tables: BTreeMap<TableId, (String, TableFacts)>,
    /// The invariants to check; empty means all.
    pub invariants: BTreeSet<InvariantName>,
    /// The invariants that may judge too few operations.
    pub unjudged: BTreeSet<InvariantName>,
    /// What the user requires besides the invariants.
    pub expectations: Vec<Expectation>,
    /// The calls whose replies are checked, in any order.
    pub calls: Vec<Call>,
    /// Other requests, which only count towards latency and availability.
    pub requests: Vec<Request>,
    /// The injected faults.
    pub faults: Vec<FaultWindow>,
    /// Measurements of the replication lag.
    pub lag: Vec<LagSample>,
    /// Measurements of the traffic between datacenters, in the order of their times.
    pub wan: Vec<WanSample>,
    /// When the cluster had started. Earlier requests are checked, but not measured.
    pub ready: Micros,
    /// When the clients had stopped and the last fault had ended.
    pub healed: Micros,
    /// When the replicas agreed after that; `None` if they did not in the time allowed.
    pub converged: Option<Micros>,
    /// Processes that failed by themselves: when, and how.
    pub crashes: Vec<(Micros, String)>,
    /// What the user's application did, and what happened to its data.
    pub application: Application,
    /// Why the run did not finish. Such a history can fail, but it cannot pass.
    pub incomplete: Option<String>,
}

impl History {
    /// An empty history on the cluster of a scenario. The caller adds the tables.
    #[must_use]
    pub fn new(scenario: &Scenario, seed: u64) -> Self {
        let topology = scenario.shape.topology();
        Self {
            scenario: scenario.name.clone(),
            seed,
            nodes: topology.nodes().iter().map(|it| (it.id, (it.name.clone(), it.dc))).collect(),
            dcs: topology.dcs().iter().map(|dc| (dc.id, dc.name.clone())).collect(),
            invariants: scenario.invariants.clone(),
            unjudged: scenario.expect.unjudged.clone(),
            expectations: scenario.expect.that.clone(),
            ..Self::default()
        }
    }

    /// The timing and outcome of every request once the cluster was ready, except final reads.
    pub fn traffic(&self) -> impl Iterator<Item = Request> {
        let calls = self.calls.iter().filter(|call| !call.is_final).map(|call| {
            let Call { node, dc, level, began, ended, .. } = *call;
            let failure = call.result.as_ref().err().copied().filter(|it| !it.is_conflict());
            Request { kind: call.kind(), node, dc, level, began, ended, failure }
        });
        calls.chain(self.requests.iter().copied()).filter(|request| request.began >= self.ready)
    }

    /// How long the replicas took to agree after the last fault.
    #[must_use]
    pub fn time_to_converge(&self) -> Option<Micros> {
        self.converged.map(|at| at - self.healed)
    }

    pub(crate) fn dc_name(&self, dc: DcId) -> String {
        self.dcs.get(&dc).cloned().unwrap_or_else(|| dc.to_string())
    }

    pub(crate) fn node_name(&self, node: NodeId) -> String {
        self.nodes.get(&node).map_or_else(|| node.to_string(), |(name, _)| name.clone())
    }

    pub(crate) fn table_name(&self, table: TableId) -> String {
        self.tables.get(&table).map_or_else(|| table.to_string(), |(name, _)| name.clone())
    }
}

/// The timing and outcome of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Request {
    /// What was requested, such as `get`.
    pub kind: &'static str,
    /// The coordinator.
    pub node: NodeId,
    /// The coordinator's datacenter.
    pub dc: DcId,
    /// The consistency level.
    pub level: ConsistencyLevel,
    /// When the client sent it.
    pub began: Micros,
    /// When the client got the reply or gave up.
    pub ended: Micros,
    /// Why it failed, if it did.
    pub failure: Option<Failure>,
}

/// The time during which a fault was active.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FaultWindow {
    /// Its place in the schedule.
    pub id: FaultId,
    /// The kind, as scenarios name it.
    pub kind: String,
    /// The fault and its targets in one line.
    pub text: String,
    /// The nodes that it impaired. Empty if the history does not say.
    pub nodes: Vec<NodeId>,
    /// When it was injected.
    pub began: Micros,
    /// When it was healed.
    pub ended: Micros,
    /// What the runner saw of it. `None` if the runner injected the fault itself.
    pub effect: Option<FaultEffect>,
}

/// What the runner saw of a fault that a user's command injected. Each text is the evidence or the
/// reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum FaultEffect {
    /// The cluster showed the fault.
    Observed(String),
    /// The cluster should have shown the fault, and did not. The run cannot pass.
    Missing(String),
    /// A client cannot tell whether this fault is active.
    Unverified(String),
}

impl fmt::Display for FaultEffect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Observed(text) => write!(f, "observed: {text}"),
            Self::Missing(text) => write!(f, "no effect: {text}"),
            Self::Unverified(text) => write!(f, "not verified: {text}"),
        }
    }
}

/// How far one datacenter was behind another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LagSample {
    /// When it was measured.
    pub at: Micros,
    /// The datacenter that has the writes.
    pub from: DcId,
    /// The datacenter that receives them.
    pub to: DcId,
    /// The age of the oldest write that had not arrived.
    pub lag: Micros,
}

/// The traffic from one datacenter to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct WanSample {
    /// When it was measured.
    pub at: Micros,
    /// The sender.
    pub from: DcId,
    /// The receiver.
    pub to: DcId,
    /// The bytes since the previous sample.
    pub bytes: u64,
}

/// Returns a static copy of a short name. Memory is bounded: further names become `other`.
pub(crate) fn intern(name: &str) -> &'static str {
    static NAMES: Mutex<BTreeSet<&'static str>> = Mutex::new(BTreeSet::new());
    let mut names = NAMES.lock();
    match names.get(name) {
        Some(known) => known,
        None if names.len() >= MAX_INTERNED => "other",
        None => {
            let name = &*Box::leak(Box::<str>::from(name));
            names.insert(name);
            name
        }
    }
}
