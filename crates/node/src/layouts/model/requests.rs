//! What coordinators do, by any of the epochs that there were.

use meridian_topology::{Admission, Reach};
use meridian_types::Epoch;

use super::Rule;
use super::epochs::{bit, id, names};
use super::world::{Laws, Plan, Replica, Request, World};

impl World {
    /// Plans that differ, by all epochs there were.
    pub(super) fn plans(&self, laws: &Laws<'_>) -> Vec<Plan> {
        let mut seen = Vec::new();
        let mut plans = Vec::new();
        for &epoch in &self.epochs[usize::from(self.oldest)..=usize::from(self.now)] {
            let ownership = laws.epochs.ownership(epoch);
            for reach in [Reach::Held, Reach::Both] {
                let asks = (ownership.held.since, ownership.epoch(reach));
                if !seen.contains(&asks) {
                    seen.push(asks);
                    plans.push(Plan::By(epoch, reach));
                }
            }
        }
        if self.ownership(laws).target.is_some() && laws.lacks(Rule::ReadHeld) {
            plans.push(Plan::Target(self.epoch_now()));
        }
        plans
    }

    /// What a request carries to a node; `None` if it does not ask it.
    pub(super) fn epoch(node: usize, plan: Plan, laws: &Laws<'_>) -> Option<Epoch> {
        let (epoch, reach) = match plan {
            Plan::By(epoch, reach) => (epoch, reach),
            Plan::Target(epoch) => (epoch, Reach::Both),
        };
        if laws.is_remote(node) {
            return Some(Epoch(1));
        }
        let ownership = laws.epochs.ownership(epoch);
        let is_asked = match plan {
            Plan::By(_, Reach::Held) => ownership.held.contains(id(node)),
            Plan::By(_, Reach::Both) => ownership.contains(id(node)),
            Plan::Target(_) => ownership.target.is_some_and(|it| it.contains(id(node))),
        };
        is_asked.then(|| ownership.epoch(reach))
    }

    pub(super) fn store(&mut self, by: usize, plan: Plan, laws: &Laws<'_>) -> bool {
        let Some(epoch) = Self::epoch(by, plan, laws) else { return false };
        let admission = self.replicas[by].tenure.gate().admit(epoch);
        let is_fenced = !laws.lacks(Rule::FenceWrites);
        if self.replicas[by].gone || admission != Admission::Accept && is_fenced {
            return false;
        }
        self.replicas[by].has = true;
        let mut request = self.request.unwrap_or(Request { plan, answers: 0 });
        request.answers |= bit(by);
        self.observed = self.is_enough(request, laws);
        self.request = (!self.observed).then_some(request);
        true
    }

    pub(super) fn answers(&self, node: usize, plan: Plan, laws: &Laws<'_>) -> bool {
        let Some(epoch) = Self::epoch(node, plan, laws) else { return false };
        let Replica { tenure, gone, .. } = self.replicas[node];
        let accepted = tenure.gate().admit(epoch) == Admission::Accept;
        tenure.source().sound && !gone && (accepted || laws.lacks(Rule::FenceReads))
    }

    pub(super) fn is_enough(&self, request: Request, laws: &Laws<'_>) -> bool {
        let Request { plan, answers } = request;
        let of_target = |epoch| {
            let target = laws.epochs.ownership(epoch).target;
            target.is_some_and(|target| {
                let answered = names(answers);
                let count = target.nodes.iter().filter(|node| answered.contains(node)).count();
                2 * count > target.nodes.len()
            })
        };
        match plan {
            Plan::Target(epoch) => of_target(epoch),
            Plan::By(epoch, Reach::Both) if !self.observed && laws.lacks(Rule::WriteToTarget) => {
                laws.epochs.is_enough(epoch, Reach::Held, answers)
            }
            Plan::By(epoch, Reach::Both)
                if !self.observed
                    && laws.lacks(Rule::WriteToHeld)
                    && laws.epochs.ownership(epoch).target.is_some() =>
            {
                of_target(epoch)
            }
            Plan::By(epoch, reach) => laws.epochs.is_enough(epoch, reach, answers),
        }
    }
}
