//! The operator who splits the vnodes and grows the cluster.

use std::sync::Arc;
use std::time::Duration;

use meridian_runtime::Node;
use meridian_service::{CallContext, ChangeLayout, LayoutEdit, LayoutStep, Request, Service};
use meridian_types::{NodeId, RequestId};
use meridian_wire::operations::{AdminOperation, GetVnodesRequest, SplitVnodesRequest};

use super::{Machine, SAMPLE_EVERY, World};
use crate::fault::{Fault, NodeFault};
use crate::history::FaultId;
use crate::scenario::Scenario;
use crate::schedule::Schedule;

/// The number of splits in a run, as far as the ring allows them.
pub(super) fn planned(scenario: &Scenario, seed: u64) -> u8 {
    let schedule = Schedule::drawn(scenario, seed).unwrap_or_default();
    let is_split = |fault: &Fault| matches!(fault, Fault::Node { what: NodeFault::Split {}, .. });
    let count = schedule.planned().iter().filter(|planned| is_split(&planned.fault)).count();
    let possible = (1..=u8::MAX).take_while(|splits| scenario.vnodes.split(*splits).is_some());
    possible.take(count).last().unwrap_or(0)
}

fn context() -> CallContext {
    CallContext { id: RequestId::from_bytes([0; 16]), timeout: Duration::from_secs(10) }
}

/// A refused split is asked for again, so the result is not needed.
async fn split(node: &Node, vnodes: u32) {
    drop(node.admin(context(), SplitVnodesRequest { vnodes }.to_call(None)).await);
}

impl World {
    pub(super) fn begin_split(&mut self, node: NodeId, fault: FaultId) {
        let splits = self.cluster.splits.min(self.wanted_splits() + 1);
        self.wishes.splits.insert(fault, splits);
        self.ask_for_split(node);
    }

    /// Asks the nodes in turn while none of them has split.
    pub(super) fn repeat_split(&self) {
        if self.splits_of_nodes().all(|splits| splits < self.wanted_splits()) {
            let turn =
                (self.agenda.now().0 / SAMPLE_EVERY.0).checked_rem(self.machines.len() as u64);
            let turn = turn.and_then(|turn| usize::try_from(turn).ok());
            if let Some(node) = turn.and_then(|turn| self.machines.keys().nth(turn)) {
                self.ask_for_split(*node);
            }
        }
    }

    /// Whether any node has completed the split of a fault.
    pub(super) fn has_split(&self, fault: FaultId) -> bool {
        let wanted = self.wishes.splits.get(&fault);
        wanted.is_some_and(|wanted| self.splits_of_nodes().any(|splits| splits >= *wanted))
    }

    /// Whether all running nodes have the same ring, with every split that was asked for.
    pub(crate) fn splits_are_done(&self) -> bool {
        let wanted = self.splits_of_nodes().fold(self.wanted_splits(), u8::max);
        self.splits_of_nodes().all(|splits| splits == wanted)
    }

    /// Splits the vnodes as far as a node proposes.
    pub(crate) fn split_as_proposed(&self, node: NodeId) {
        self.operate(node, |node| async move {
            let report =
                node.admin(context(), GetVnodesRequest { local: true }.to_call(None)).await;
            if let Some(report) =
                report.ok().and_then(|it| GetVnodesRequest::decode_response(it).ok())
            {
                split(&node, report.proposed).await;
            }
        });
    }

    /// Evens out the vnodes in a node's datacenter.
    pub(crate) fn rebalance(&self, node: NodeId) {
        let (edits, step) = (vec![LayoutEdit::Rebalance], LayoutStep::Commit);
        let change = Request::ChangeLayout(ChangeLayout { edits, step, ..ChangeLayout::default() });
        self.operate(node, |node| async move { drop(node.call(context(), change).await) });
    }

    /// Asks for this replication factor in every datacenter.
    pub(crate) fn want_replicas(&mut self, replicas: u8) {
        self.wishes.replicas = Some(replicas);
    }

    fn wanted_splits(&self) -> u8 {
        self.wishes.splits.values().copied().max().unwrap_or(0)
    }

    fn splits_of_nodes(&self) -> impl Iterator<Item = u8> {
        self.machines.values().filter_map(Machine::up).map(|up| up.node.store().splits())
    }

    fn ask_for_split(&self, node: NodeId) {
        if let Some(vnodes) = self.cluster.topology.vnode_count().split(self.wanted_splits()) {
            self.operate(node, |node| async move { split(&node, vnodes.get()).await });
        }
    }

    /// Runs a task in a node's process, if that is running.
    pub fn operate<F: Future<Output = ()> + Send + 'static>(
        &self,
        node: NodeId,
        task: impl FnOnce(Arc<Node>) -> F,
    ) {
        let machine = self.machines.get(&node);
        if let Some((owner, up)) = machine.and_then(|machine| machine.owner().zip(machine.up())) {
            self.executor.spawn(owner, task(Arc::clone(&up.node)));
        }
    }
}
