//! Who holds what in a datacenter: shown, thought through, changed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::join_all;
use meridian_node::layouts::{Progress, Report, Steward, StewardEvent};
use meridian_service::{
    CallContext, ChangeLayout, DcTally, Effect, LayoutEdit, LayoutFlow, LayoutProgress, LayoutStep,
    LayoutView, NewNode, NodeShare, Outcome, Request, RequestError,
};
use meridian_topology::plan::{Edit, Knowledge, Plan};
use meridian_topology::{Capacity, DcLayouts, NodeInfo, Transition};
use meridian_types::{ConsistencyLevel, DcId, KeyspaceId, Millis, NodeId, WriteId};
use tokio::sync::oneshot;

use super::replicas::Awaited;
use crate::catalog::{CatalogView, KeyspaceView};
use crate::control::ControlEvent;
use crate::layouts::DecideError;
use crate::moves::{ChangeError, OwnersChange, report_of};
use crate::node::Inner;

impl Inner {
    /// Has a node of the datacenter concerned do it: each decides about its own nodes.
    pub(crate) async fn change_layout(
        self: &Arc<Self>,
        context: &CallContext,
        change: ChangeLayout,
    ) -> Result<Outcome, RequestError> {
        let edits = change.edits.as_slice();
        if let [LayoutEdit::Found { .. } | LayoutEdit::Remove] = edits
            && let Some(changed) = self.change_datacenter(context, &change).await
        {
            return changed;
        }
        let dc = self.dc_meant(&change)?;
        if dc != self.dc {
            let there = self.topology().nodes_in(dc).map(|node| node.id);
            let Some(node) = there.into_iter().find(|node| self.is_alive(*node)) else {
                let name = self.topology().dc_name(dc).unwrap_or("?");
                return Err(refused("datacenter", format!("no node of `{name}` is reachable")));
            };
            let request = Request::ChangeLayout(change);
            return self.hand_to(context, node, ConsistencyLevel::One, request).await;
        }
        if let Some(changed) = self.change_datacenter(context, &change).await {
            return changed;
        }
        let mut wanted = self.owners_change(&change)?;
        if wanted.edits.contains(&Edit::Rebalance) {
            wanted.known.loads = self.loads(context).await;
        }
        if !wanted.edits.is_empty() {
            self.learn_sizes(&mut wanted.known).await;
        }
        let id = WriteId(self.fresh_uuid());
        let plan = || self.plan_owners(&wanted.edits, &wanted.known).map_err(|it| self.unfit(&it));
        let plans = match change.step {
            LayoutStep::Plan if wanted.edits.is_empty() => Vec::new(),
            LayoutStep::Plan => plan()?,
            LayoutStep::Commit => {
                let plans = plan()?;
                let gone = &wanted.known.gone;
                if let Some(done) = self.see_who_decides(context, &change, gone).await {
                    return done;
                }
                self.change_owners(id, &wanted).await.map_err(|error| self.undecided(error))?;
                plans
            }
            LayoutStep::Stop => {
                self.stop_changes(id).await.map_err(|error| self.undecided(error))?;
                self.stop_replicas(context).await?;
                Vec::new()
            }
        };
        Ok(Outcome::Layout(self.layout_view(&plans).await))
    }

    /// Sees to it that somebody can decide without the nodes that are gone. `Some`: the request has come to its end with that.
    async fn see_who_decides(
        self: &Arc<Self>,
        context: &CallContext,
        change: &ChangeLayout,
        gone: &BTreeSet<NodeId>,
    ) -> Option<Result<Outcome, RequestError>> {
        if gone.is_empty() || self.can_decide_without(gone).await {
            return None;
        }
        if let Some(first) = self.who_recovers(gone).filter(|first| *first != self.id) {
            let request = Request::ChangeLayout(change.clone());
            return Some(self.hand_to(context, first, ConsistencyLevel::One, request).await);
        }
        let recovered = self.recover_layouts(gone).await;
        recovered.err().map(|error| Err(not_decided(error.to_string(), false)))
    }

    pub(super) fn unfit(&self, error: &ChangeError) -> RequestError {
        refused("layout", self.describe_change(error))
    }

    fn undecided(&self, error: DecideError<ChangeError>) -> RequestError {
        let effect = error.effect();
        match error {
            DecideError::Refused(error) => self.unfit(&error),
            DecideError::NotBegun(error) => {
                not_decided(self.describe_begin(&error), effect == Effect::Unknown)
            }
            DecideError::Unavailable => {
                let acceptors = self.acceptors();
                let acceptors = acceptors.iter().flat_map(|acceptors| acceptors.nodes());
                let silent = acceptors.filter(|node| !self.is_alive(*node));
                let silent: Vec<&str> = silent.map(|node| self.name_of(node)).collect();
                let help = match silent.is_empty() {
                    true => String::new(),
                    false => format!(
                        "; unreachable: {}; list permanently lost nodes in --dead",
                        silent.join(", ")
                    ),
                };
                not_decided(format!("{error}{help}"), false)
            }
            other => not_decided(other.to_string(), effect == Effect::Unknown),
        }
    }

    /// A change in numbers instead of names.
    fn owners_change(&self, change: &ChangeLayout) -> Result<OwnersChange, RequestError> {
        let mut wanted = OwnersChange::default();
        for edit in &change.edits {
            match edit {
                LayoutEdit::Forget(node) => wanted.forget.push(self.node_named(node)?.id),
                edit => wanted.edits.push(self.edit(edit)?),
            }
            if let LayoutEdit::Join { new: Some(new), .. }
            | LayoutEdit::Replace { new: Some(new), .. } = edit
            {
                wanted.addresses.push((NodeId(new.number), new.address.clone()));
            }
        }
        for name in &change.gone {
            wanted.known.gone.insert(self.node_named(name)?.id);
        }
        wanted.known.down = self.down();
        Ok(wanted)
    }

    /// The nodes that cannot be reached.
    pub(super) fn down(&self) -> BTreeSet<NodeId> {
        let nodes = self.topology().nodes().iter().map(|node| node.id);
        nodes.filter(|node| !self.is_alive(*node)).collect()
    }

    /// The datacenter that a change is about.
    fn dc_meant(&self, change: &ChangeLayout) -> Result<DcId, RequestError> {
        if let Some(name) = &change.datacenter {
            let dc = self.topology().dc_id(name);
            return dc.ok_or_else(|| refused("datacenter", format!("`{name}` does not exist")));
        }
        let named = change.edits.iter().find_map(|edit| match edit {
            LayoutEdit::Join { new: Some(_), .. } => None,
            LayoutEdit::Leave(node)
            | LayoutEdit::Forget(node)
            | LayoutEdit::Join { node, .. }
            | LayoutEdit::Replace { node, .. }
            | LayoutEdit::MoveRack { node, .. }
            | LayoutEdit::Weigh { node, .. } => Some(node),
            LayoutEdit::Rebalance
            | LayoutEdit::Replicas { .. }
            | LayoutEdit::Found { .. }
            | LayoutEdit::Remove => None,
        });
        named.map_or(Ok(self.dc), |name| Ok(self.node_named(name)?.dc))
    }

    fn node_named(&self, name: &str) -> Result<&NodeInfo, RequestError> {
        // One that was forgotten may come back.
        let founder = || self.founders().node_named(name);
        self.topology().node_named(name).or_else(founder).ok_or_else(|| {
            let names: Vec<&str> =
                self.topology().nodes().iter().map(|node| node.name.as_str()).collect();
            refused("node", format!("`{name}` does not exist; known nodes: {}", names.join(", ")))
        })
    }

    fn edit(&self, edit: &LayoutEdit) -> Result<Edit, RequestError> {
        Ok(match edit {
            LayoutEdit::Leave(node) | LayoutEdit::Forget(node) => {
                Edit::Leave(self.node_named(node)?.id)
            }
            LayoutEdit::Join { node, new: None } => Edit::Join(self.node_named(node)?.clone()),
            LayoutEdit::Join { node, new: Some(new) } => Edit::Join(self.new_node(node, new)?),
            LayoutEdit::Replace { node, by, new } => {
                let node = self.node_named(node)?;
                let by = match new {
                    None => self.node_named(by)?.clone(),
                    Some(new) => NodeInfo { capacity: node.capacity, ..self.new_node(by, new)? },
                };
                Edit::Replace { node: node.id, by }
            }
            LayoutEdit::Weigh { node, thousandths } => {
                let capacity = Capacity::from_thousandths(*thousandths);
                let capacity = capacity.ok_or_else(|| {
                    refused("capacity", format!("{thousandths} thousandths is out of range; use a capacity from 0.001 to \
                         1000"))
                })?;
                Edit::Weigh { node: self.node_named(node)?.id, capacity }
            }
            LayoutEdit::MoveRack { node, rack } => {
                Edit::MoveRack { node: self.node_named(node)?.id, rack: rack.clone() }
            }
            LayoutEdit::Rebalance => Edit::Rebalance,
            LayoutEdit::Replicas { .. } | LayoutEdit::Found { .. } | LayoutEdit::Remove => {
                return Err(refused(
                    "edits",
                    "an edit that affects a whole datacenter cannot be combined with other edits"
                        .to_owned(),
                ));
            }
        })
    }

    /// A node of this datacenter that the cluster may not know yet.
    fn new_node(&self, name: &str, new: &NewNode) -> Result<NodeInfo, RequestError> {
        let (id, name, rack) = (NodeId(new.number), name.to_owned(), new.rack.clone());
        // Its number is in every dot that it writes.
        if let Some(other) = self.topology().node(id).filter(|other| other.name != name) {
            let why = format!("id {id} is already used by `{}`", other.name);
            return Err(refused("number", why));
        }
        Ok(NodeInfo { id, name, dc: self.dc, rack, capacity: Capacity::ONE })
    }

    pub(super) async fn layout_view(self: &Arc<Self>, plans: &[(KeyspaceId, Plan)]) -> LayoutView {
        let (version, latest) = self.own_layouts();
        let view = self.catalog.load_full();
        let moving = view.keyspaces().map(|keyspace| self.progress_of(keyspace, &latest));
        let moving = join_all(moving).await.into_iter().flatten().collect();
        let mut flows: BTreeMap<(NodeId, NodeId), (u64, u64)> = BTreeMap::new();
        for ((from, to), flow) in plans.iter().flat_map(|(_, plan)| &plan.movement.flows) {
            let (vnodes, bytes) = flows.entry((*from, *to)).or_default();
            (*vnodes, *bytes) = (*vnodes + flow.vnodes as u64, *bytes + flow.bytes);
        }
        let planned = plans.first().map(|(_, plan)| &plan.topology);
        let name = |id| {
            let new = || planned.and_then(|topology| topology.node(id));
            self.topology().node(id).or_else(new).map_or_else(String::new, |node| node.name.clone())
        };
        let flow = |((from, to), (vnodes, bytes)): ((NodeId, NodeId), _)| LayoutFlow {
            from: name(from),
            to: name(to),
            vnodes,
            bytes,
        };
        let takes = plans.iter().map(|(_, plan)| crate::put::millis(plan.takes())).max();
        let risks: BTreeSet<_> = plans.iter().flat_map(|(_, plan)| &plan.risks).collect();
        let dc = |dc| self.topology().dc_name(dc).unwrap_or("?").to_owned();
        LayoutView {
            datacenter: dc(self.dc),
            version,
            nodes: self.shares(&latest).await,
            flows: flows.into_iter().map(flow).collect(),
            takes: Millis(takes.unwrap_or(0)),
            risks: risks.into_iter().map(|risk| risk.named(dc, name)).collect(),
            moving,
        }
    }

    /// How many vnodes each node of this datacenter holds.
    async fn shares(self: &Arc<Self>, latest: &DcLayouts) -> BTreeMap<String, NodeShare> {
        let mut held: BTreeMap<NodeId, u64> = BTreeMap::new();
        let view = self.catalog.load_full();
        for keyspace in view.keyspaces() {
            for vnode in keyspace.placement.vnode_count().vnodes() {
                for node in keyspace.placement.replicas(vnode).in_dc(self.dc) {
                    *held.entry(*node).or_default() += 1;
                }
            }
        }
        let mut shares = BTreeMap::new();
        for node in latest.nodes().values() {
            let (vnodes, leaves) = (held.get(&node.id).copied().unwrap_or(0), node.leaves);
            let keeps = if leaves { self.kept_by(node.id, &view).await } else { 0 };
            shares.insert(node.name.clone(), NodeShare { vnodes, leaves, keeps });
        }
        shares
    }

    /// Copies and writes that a node has and others may still need, by what it says; 0 where it does not answer.
    async fn kept_by(self: &Arc<Self>, node: NodeId, view: &CatalogView) -> u64 {
        let asked = view.keyspaces().filter(|_| self.is_alive(node));
        let reports = join_all(asked.map(|keyspace| self.report_by(node, keyspace.def.id))).await;
        let said = || reports.iter().flatten();
        let copies: u64 = said().map(|report| report.leaving as u64).sum();
        // The writes are those of all keyspaces in each.
        copies + said().map(|report| report.own.keeps).max().unwrap_or(0)
    }

    /// How much data each vnode has, and how much room there is, as far as the nodes of the datacenter say.
    async fn learn_sizes(self: &Arc<Self>, known: &mut Knowledge) {
        let view = self.catalog.load_full();
        let reports = view.keyspaces().map(|keyspace| self.reports_about(keyspace.def.id));
        for (keyspace, reports) in view.keyspaces().zip(join_all(reports).await) {
            let (mut bytes, mut replicas) = (0, 0);
            for (node, report) in reports {
                let Some(Report { own, .. }) = report else { continue };
                bytes += own.bytes;
                replicas += keyspace.placement.vnodes_of(node).count() as u64;
                known.free.extend(own.free.map(|free| (node, free)));
            }
            known.vnode_bytes.insert(keyspace.def.id, bytes.checked_div(replicas).unwrap_or(0));
        }
    }

    /// How far a keyspace is; `None` if nothing is left to do.
    async fn progress_of(
        self: &Arc<Self>,
        keyspace: &KeyspaceView,
        latest: &DcLayouts,
    ) -> Option<LayoutProgress> {
        let moves = match latest.keyspaces().get(&keyspace.def.id) {
            Some(layout) => self.moves_of(keyspace.def.id, layout).await,
            None => None,
        };
        let awaited = self.awaited(keyspace, latest).await;
        if moves.is_none() && awaited.is_none() {
            return None;
        }
        let mut progress = moves.unwrap_or_default();
        progress.keyspace.clone_from(&keyspace.def.name);
        if let Some(Awaited { now, wanted, waits_for }) = awaited {
            (progress.replicas, progress.waits_for) = ((now, wanted), waits_for);
        }
        Some(progress)
    }

    /// How far its vnodes are on their way, by what its nodes say now.
    async fn moves_of(
        self: &Arc<Self>,
        keyspace: KeyspaceId,
        layout: &Arc<Transition>,
    ) -> Option<LayoutProgress> {
        let (mut watch, mut out, now) = (Steward::new(self.id), Vec::new(), self.host.now());
        let learned = StewardEvent::Learned { keyspace, layout: Arc::clone(layout) };
        watch.step(learned, now, &mut out);
        let mut a_minute = None;
        for (node, report) in self.reports_about(keyspace).await {
            watch.step(StewardEvent::PeerUp { node }, now, &mut out);
            if let Some(report) = report {
                a_minute = a_minute.max(report.own.a_minute);
                watch.step(StewardEvent::Reported { node, keyspace, report }, now, &mut out);
            }
        }
        let progress = watch.progress(keyspace)?;
        let is_over = layout.is_settled() && progress.leaving == 0;
        (!is_over).then(|| LayoutProgress { a_minute, ..self.named_progress(&progress) })
    }

    /// What the nodes of this datacenter that can be reached say of a keyspace.
    async fn reports_about(
        self: &Arc<Self>,
        keyspace: KeyspaceId,
    ) -> Vec<(NodeId, Option<Report>)> {
        let nodes = self.topology().nodes_in(self.dc).map(|node| node.id);
        let there: Vec<NodeId> = nodes.filter(|node| self.is_alive(*node)).collect();
        let reports =
            there.iter().map(|&node| async move { (node, self.report_by(node, keyspace).await) });
        join_all(reports).await
    }

    async fn report_by(self: &Arc<Self>, node: NodeId, keyspace: KeyspaceId) -> Option<Report> {
        match node == self.id {
            true => self.own_report(keyspace).await,
            false => report_of(self, node, keyspace).await,
        }
    }

    pub(super) async fn own_report(&self, keyspace: KeyspaceId) -> Option<Report> {
        let (sender, receiver) = oneshot::channel();
        self.control.tell(ControlEvent::ReportWanted { keyspace, reply: sender });
        receiver.await.ok()
    }

    fn named_progress(&self, progress: &Progress) -> LayoutProgress {
        let missing = progress.missing.iter();
        LayoutProgress {
            planned: progress.planned as u64,
            moved: progress.moved as u64,
            copying: progress.copying as u64,
            catching_up: progress.catching_up as u64,
            leaving: progress.leaving as u64,
            lost: progress.lost as u64,
            missing: missing.map(|(id, n)| (self.name_of(*id).to_owned(), *n as u64)).collect(),
            ..LayoutProgress::default()
        }
    }
}

pub(super) fn refused(what: &'static str, why: String) -> RequestError {
    RequestError::InvalidArgument { what, why }
}

#[expect(clippy::needless_pass_by_value, reason = "for map_err")]
/// `write`: it may have been decided all the same.
fn not_decided(why: String, write: bool) -> RequestError {
    let (level, acks) = (ConsistencyLevel::LocalSerial, Vec::<DcTally>::new());
    RequestError::Failed { level, acks, why, write }
}
