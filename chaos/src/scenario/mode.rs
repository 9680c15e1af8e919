//! What each way of running a scenario supports.

use std::collections::{BTreeMap, BTreeSet};

use super::{FaultKind, OpKind, Refusal, Scenario};
use crate::schedule::ASKED_FOR;

/// Faults that need simulated disks or links.
const SIMULATED_ONLY: [&str; 7] =
    ["crash", "crash-at-sync", "restore", "lose-row", "full-disk", "datagrams", "fewer-replicas"];

/// Where a scenario runs.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Mode {
    /// In the simulator.
    Simulated,
    /// On processes that the runner starts.
    Local,
    /// On the user's cluster, which has commands for these fault kinds.
    External(BTreeSet<String>),
}

impl Mode {
    fn injects(&self, kind: &str) -> bool {
        match self {
            Self::Simulated => !["reset", "cut-clients"].contains(&kind),
            Self::Local => !SIMULATED_ONLY.contains(&kind),
            Self::External(kinds) => kinds.contains(kind),
        }
    }

    /// Refuses a scenario that this mode cannot run. A nemesis that names no fault kinds is limited
    /// to those that the mode can inject.
    pub(super) fn admit(&self, scenario: &mut Scenario) -> Result<(), Refusal> {
        let possible: Vec<_> = FaultKind::names().filter(|kind| self.injects(kind)).collect();
        let by = match self {
            Self::Simulated => "that `chaos sim` can inject",
            Self::Local => "that `chaos run` can inject",
            Self::External(_) => "that the cluster file has commands for",
        };
        let allowed = format!("the faults {by} ({})", possible.join(", "));
        for (entry, line) in scenario.faults.iter().enumerate() {
            if !self.injects(line.kind.name()) {
                return Err((scenario.invalid("fault.kind", line.kind.name(), &allowed), entry));
            }
        }
        let mut asked = scenario.nemesis.iter().flat_map(|nemesis| &nemesis.kinds);
        if let Some(kind) = asked.find(|kind| !self.injects(kind)) {
            return Err((scenario.invalid("nemesis.kinds", kind.clone(), &allowed), 0));
        }
        if *self == Self::Simulated {
            scenario.check_without_application()?;
            if scenario.workload.mix.contains_key(&OpKind::StreamCommands) {
                let allowed = "the other workloads; this one needs `chaos run`";
                return Err((scenario.invalid("workload.mix", "stream-commands", allowed), 0));
            }
            return Ok(());
        }
        if let Some(nemesis) = scenario.nemesis.as_mut().filter(|it| it.kinds.is_empty()) {
            // A local `slow-disk` needs a C compiler.
            let needs_tool = |kind: &str| *self == Self::Local && kind == "slow-disk";
            let unasked =
                possible.iter().filter(|kind| !ASKED_FOR.contains(kind) && !needs_tool(kind));
            nemesis.kinds = unasked.map(|kind| (*kind).to_owned()).collect();
            if nemesis.kinds.is_empty() {
                return Err((scenario.invalid("nemesis.kinds", "empty", &allowed), 0));
            }
        }
        if scenario.command_mix().is_empty() {
            let allowed = "operations that fit a table without `merges` and `default_ttl`";
            return Err((scenario.invalid("workload.mix", "unusable", allowed), 0));
        }
        scenario.check_for_real_processes()
    }
}

impl Scenario {
    /// The command workload that real processes run for an entry of the mix. Other entries are
    /// checked with data from inside the nodes, which only the simulator has. `None`: no table fits.
    #[must_use]
    pub fn command_for(&self, kind: OpKind) -> Option<OpKind> {
        use OpKind as K;
        let candidates: &[OpKind] = match kind {
            K::Get | K::Put | K::Delete if self.workload.sessions > 0 => &[K::SessionCommands],
            K::Get | K::Put | K::Delete | K::Scan | K::PutMany | K::GetMany | K::Add => {
                &[K::StringCommands]
            }
            K::PutSeen | K::DeleteSeen => &[K::ReadModifyWrite, K::StringCommands],
            K::PutExpiring | K::Expire => &[K::ExpiryCommands],
            K::PutAtomic => &[K::BatchCommands],
            K::Insert | K::Remove | K::Clear => &[K::SetCommands],
            K::Elements | K::Count => &[K::HashCommands],
            K::SerialGet | K::SerialPut | K::SerialSwap | K::SerialDelete => &[K::CompareAndSet],
            _ => &[kind],
        };
        candidates.iter().copied().find(|kind| self.tables.iter().any(|table| table.fits(*kind)))
    }

    /// The mix that real processes run.
    pub(crate) fn command_mix(&self) -> BTreeMap<OpKind, u32> {
        let mut mix = BTreeMap::<OpKind, u32>::new();
        for (&kind, &weight) in self.workload.mix.iter().filter(|(_, weight)| **weight > 0) {
            if let Some(command) = self.command_for(kind) {
                let sum = mix.entry(command).or_default();
                *sum = sum.saturating_add(weight);
            }
        }
        mix
    }
}
