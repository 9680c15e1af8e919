//! The contracts of commands, judged by what clients were told and by nothing else.
//!
//! Each [`Contract`] is a function of one object's [`Call`]s, so it can also judge a history that was
//! recorded from real processes.

mod accounts;
mod agreement;
mod atomicity;
mod bounded;
mod events;
mod lists;
mod model;
mod order;
mod ranges;
mod serial;
mod streams;
#[cfg(test)]
mod tests;
mod visibility;

use std::collections::BTreeMap;

use meridian_types::{ConflictPolicy, ConsistencyLevel, DcId, TableId};

use super::reads::reaches_majority;
use super::{Invariant, Report, Treatment, Violation};
use crate::history::{
    Call, CallText, Final, Key, Labels, Need, Object, Observation, Oracle, Setting, What, overlap,
};
use crate::scenario::InvariantName;
use crate::sim::Micros;

/// A guarantee about the commands on one object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Contract {
    /// A command sees every write, delete and expiry that a read at its level would have seen.
    Visibility,
    /// The commands of one datacenter at `LOCAL_QUORUM` are linearizable.
    Order,
    /// No reader sees part of a command or transaction.
    Atomicity,
    /// A key that is only used at one serial level is linearizable.
    Registers,
    /// After the cluster has converged, all nodes return the same.
    Agreement,
}

impl Contract {
    /// All of them.
    pub(crate) const ALL: [Self; 5] =
        [Self::Visibility, Self::Atomicity, Self::Order, Self::Registers, Self::Agreement];

    /// The name of its invariant.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.invariant().name()
    }

    pub(crate) fn invariant(self) -> InvariantName {
        match self {
            Self::Visibility => InvariantName::Visibility,
            Self::Order => InvariantName::Order,
            Self::Atomicity => InvariantName::Atomicity,
            Self::Registers => InvariantName::Registers,
            Self::Agreement => InvariantName::Convergence,
        }
    }

    /// Finds a reply that breaks the contract. `calls` may have run, and are sorted by their start.
    pub(super) fn find<'a>(
        self,
        calls: &[&'a Call],
        table: &TableFacts,
        report: &mut Report,
    ) -> Result<(), Anomaly<'a>> {
        match self {
            Self::Visibility | Self::Order | Self::Atomicity if streams::applies(calls) => {
                streams::check(self, calls, table, report)
            }
            Self::Visibility if bounded::applies(calls) => bounded::check(calls, table, report),
            Self::Order | Self::Atomicity if bounded::applies(calls) => Ok(()),
            Self::Order if ranges::applies(calls) => ranges::check(calls, report),
            Self::Order if lists::applies(calls) => {
                lists::check(self, calls, table, report)?;
                // The rules of lists have counted these calls.
                let counted = (report.checked, report.coverage.clone());
                let result = order::check(calls, table, report);
                (report.checked, report.coverage) = counted;
                result
            }
            Self::Visibility | Self::Atomicity if lists::applies(calls) => {
                lists::check(self, calls, table, report)
            }
            // A balance does not identify its writes, so only the order can explain it.
            Self::Visibility if accounts::applies(calls) => {
                report.coverage.count(Treatment::Exempt, acknowledged(calls));
                Ok(())
            }
            Self::Atomicity if accounts::applies(calls) => accounts::check(calls, table, report),
            Self::Visibility => visibility::check(calls, table, report),
            Self::Order => order::check(calls, table, report),
            Self::Atomicity => atomicity::check(calls, table, report),
            Self::Registers => serial::check(calls, report),
            Self::Agreement => agreement::check(calls, table, report),
        }
    }

    /// Checks all calls on one object, and adds what was checked to `report`.
    ///
    /// # Errors
    /// The contract was violated. The error lists the calls that show it.
    pub fn check(
        self,
        calls: &[Call],
        table: &TableFacts,
        report: &mut Report,
    ) -> Result<(), Violation> {
        self.check_labelled(calls, table, &Labels::default(), None, report)
    }

    /// As [`Self::check`], with names in the error. The calls may stand for requests on a `key`.
    pub(super) fn check_labelled(
        self,
        calls: &[Call],
        table: &TableFacts,
        labels: &Labels,
        key: Option<Key>,
        report: &mut Report,
    ) -> Result<(), Violation> {
        let mut calls: Vec<_> = calls.iter().filter(|call| call.may_have_run()).collect();
        calls.sort_by_key(|call| (call.began, call.id));
        self.find(&calls, table, report).map_err(|Anomaly { property, call, cause }| {
            let text = CallText { labels, object: call.object, key };
            let shown = calls.iter().copied().filter(|other| other.began <= call.ended);
            let is_proof =
                |it: &Call| it.id == call.id || cause.is_some_and(|cause| cause.id == it.id);
            let mut what = match key {
                Some(_) => "the marked calls show it".to_owned(),
                None => text.title(shown.clone().filter(|it| is_proof(it))),
            };
            for other in shown.clone() {
                let mark = if is_proof(other) { '>' } else { ' ' };
                what.push_str(&format!("\n{mark} {}", text.line(other)));
            }
            what.push_str(text.note(shown));
            let (invariant, writes) = (self.name(), Vec::new());
            Violation { invariant, property, key, writes, at: call.ended, what }
        })
    }
}

/// What the checks need to know about an object's table and cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TableFacts {
    /// How concurrent writes merge.
    pub policy: ConflictPolicy,
    /// The replication factor of each datacenter.
    pub replicas: BTreeMap<DcId, usize>,
    /// The largest difference between any two clocks, the clients' included.
    pub skew: Micros,
}

impl TableFacts {
    /// See the fields.
    #[must_use]
    pub fn new(policy: ConflictPolicy, replicas: BTreeMap<DcId, usize>, skew: Micros) -> Self {
        Self { policy, replicas, skew }
    }

    pub(crate) fn of(setting: &Setting, object: Object) -> Option<Self> {
        let key = *setting.keys.keys().find(|key| key.table == object.table)?;
        // Timestamps and deadlines are rounded to milliseconds.
        let skew = Micros::from_millis(setting.skew_ms + 2);
        Some(Self::new(setting.policy(key), setting.replicas_by_dc(key), skew))
    }

    /// Whether a call always reaches a replica that a request at `level` in `dc` reaches too.
    fn overlaps(&self, call: &Call, level: ConsistencyLevel, dc: DcId) -> bool {
        let need = |level, dc| Need::of(level, dc, &self.replicas);
        overlap(&need(call.level, call.dc), &need(level, dc), &self.replicas)
    }

    /// Whether a call reaches a majority, so that the loss of a minority cannot undo it.
    fn is_durable(&self, call: &Call) -> bool {
        reaches_majority((call.level, call.dc), &self.replicas)
    }
}

/// The number of calls that have a reply to judge.
fn acknowledged(calls: &[&Call]) -> usize {
    calls.iter().filter(|call| call.result.is_ok()).count()
}

/// A reply that breaks a contract.
#[derive(Clone, Copy, Debug)]
pub(super) struct Anomaly<'a> {
    pub(super) property: &'static str,
    pub(super) call: &'a Call,
    /// The call that it contradicts, if there is a single one.
    pub(super) cause: Option<&'a Call>,
}

impl<'a> Anomaly<'a> {
    /// An earlier read without which the reply would not contradict its cause.
    pub(super) fn witness(&self, calls: &[&'a Call], table: &TableFacts) -> Option<&'a Call> {
        events::Events::new(calls, table).witness(self.call, self.cause?)
    }
}

/// Checks one contract for one table of a simulated run.
#[derive(Debug)]
pub(super) struct Commands {
    contract: Contract,
    table: TableId,
    calls: BTreeMap<Object, Vec<Call>>,
}

impl Commands {
    pub(super) fn new(contract: Contract, table: TableId) -> Self {
        Self { contract, table, calls: BTreeMap::new() }
    }
}

impl Invariant for Commands {
    fn name(&self) -> &'static str {
        self.contract.name()
    }

    fn observe(&mut self, observation: &Observation) {
        if let What::Called(call) = &observation.what
            && call.object.table == self.table
        {
            self.calls.entry(call.object).or_default().push(call.clone());
        }
    }

    fn finish(&mut self, oracle: &Oracle, _: &Final) -> Result<Report, Violation> {
        let mut report = Report::default();
        for (object, calls) in &self.calls {
            if let Some(table) = TableFacts::of(oracle.setting(), *object) {
                self.contract.check_labelled(calls, &table, oracle.labels(), None, &mut report)?;
            }
        }
        Ok(report)
    }
}
