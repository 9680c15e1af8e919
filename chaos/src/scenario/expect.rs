//! Refuses expectations that no run of the scenario could meet or test.

use std::collections::BTreeSet;

use meridian_types::ConsistencyLevel;

use super::{InvariantName, OpKind, Refusal, Scenario};
use crate::check::Contract;
use crate::history::Expectation;

impl Scenario {
    pub(super) fn check_expectations(&self) -> Result<(), Refusal> {
        let dcs: Vec<_> = self.shape.topology().dcs().iter().map(|dc| dc.name.as_str()).collect();
        let levels = self.levels();
        for (entry, expectation) in self.expect.that.iter().enumerate() {
            let allowed = if expectation.dc().is_some_and(|dc| !dcs.contains(&dc)) {
                format!("`every DC` or a datacenter of the cluster ({})", dcs.join(", "))
            } else if expectation.level().is_some_and(|level| !levels.contains(&level)) {
                let names: Vec<_> = levels.iter().map(|level| level.name()).collect();
                format!("a level that the workload uses ({})", names.join(", "))
            } else if expectation.fault_kind().is_some_and(|kind| !self.may_inject(kind)) {
                "a kind of fault that the scenario injects".to_owned()
            } else {
                continue;
            };
            return Err((self.invalid("expect.that", format!("`{expectation}`"), &allowed), entry));
        }
        Ok(())
    }

    /// Findings are about an application's data, and the simulator has no application.
    pub(super) fn check_without_application(&self) -> Result<(), Refusal> {
        let mut expectations = self.expect.that.iter().enumerate();
        let Some((entry, found)) = expectations.find(|it| matches!(it.1, Expectation::Without(_)))
        else {
            return Ok(());
        };
        let allowed = "the other expectations; this one needs `chaos run -- COMMAND`";
        Err((self.invalid("expect.that", format!("`{found}`"), allowed), entry))
    }

    /// Real processes are checked from the client history, which has fewer invariants.
    pub(super) fn check_for_real_processes(&self) -> Result<(), Refusal> {
        if self.workload.clients == 0 {
            return Err((self.invalid("workload.clients", "0", "1 to 1000"), 0));
        }
        let contracts = Contract::ALL.map(Contract::invariant);
        let mut possible: Vec<_> = contracts.into_iter().filter(|it| self.checks(*it)).collect();
        if possible.is_empty() {
            let allowed = format!("with `chaos run`, at least one of {}", names(contracts));
            return Err((self.invalid("invariants", names(self.invariants.clone()), &allowed), 0));
        }
        possible.extend([InvariantName::Liveness, InvariantName::Application]);
        possible.extend(self.expect.that.iter().map(|it| match it {
            Expectation::Converges(_) | Expectation::Lag(_) | Expectation::WanBytes(_) => {
                InvariantName::Convergence
            }
            Expectation::Without(_) => InvariantName::Application,
            _ => InvariantName::Availability,
        }));
        match self.expect.violation.filter(|it| !possible.contains(it)) {
            Some(violation) => {
                let allowed = format!("an invariant that this run checks ({})", names(possible));
                Err((self.invalid("expect.violation", violation.name(), &allowed), 0))
            }
            None => Ok(()),
        }
    }

    fn may_inject(&self, kind: &str) -> bool {
        self.faults.iter().any(|line| line.kind.name() == kind)
            || self.nemesis.iter().any(|it| it.kinds.is_empty() || it.kinds.contains(kind))
    }

    /// The levels at which clients may send requests.
    fn levels(&self) -> BTreeSet<ConsistencyLevel> {
        let workload = &self.workload;
        let uses = |is: fn(OpKind) -> bool| workload.mix.iter().any(|it| *it.1 > 0 && is(*it.0));
        let is_serial = uses(|kind| {
            kind.is_serial() || matches!(kind, OpKind::CompareAndSet | OpKind::SerialMixed)
        });
        let serial = workload.serial.iter().filter(|_| is_serial);
        let weighted = workload.reads.iter().chain(&workload.writes).chain(serial);
        let has_sessions = workload.sessions > 0 || uses(|kind| kind == OpKind::SessionCommands);
        let levels = weighted.filter(|(_, weight)| **weight > 0).map(|(level, _)| *level);
        let levels =
            levels.chain(uses(OpKind::uses_accounts).then_some(ConsistencyLevel::LocalQuorum));
        levels.chain(has_sessions.then_some(ConsistencyLevel::One)).collect()
    }
}

fn names(invariants: impl IntoIterator<Item = InvariantName>) -> String {
    let names: BTreeSet<_> = invariants.into_iter().map(InvariantName::name).collect();
    Vec::from_iter(names).join(", ")
}
