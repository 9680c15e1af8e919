//! One client of a real cluster.

use std::sync::Arc;

use meridian_types::{ConflictPolicy, DcId, NodeId};

use super::remote::{NOT_REACHED, Remote};
use super::run::Run;
use crate::history::Call;
use crate::scenario::OpKind;
use crate::sim::{Draw, Micros};
use crate::workload::commands::{Caller, Session, Target};
use crate::workload::weighed;

struct Client<'a> {
    run: &'a Run,
    node: &'a Remote,
    session: Option<Session>,
    draw: Draw,
}

/// Makes one call after another until the run stops.
pub(super) async fn run(run: Arc<Run>, dc: DcId, mut draw: Draw) {
    let (workload, mix) = (&run.scenario.workload, run.scenario.command_mix());
    let Some(&node) = draw.pick(&run.members(Some(dc))) else { return };
    let mut client = Client { run: &run, node, session: None, draw };
    let interval = workload
        .rate
        .map(|rate| Micros(1_000_000 * u64::from(workload.clients) / u64::from(rate).max(1)));
    let mut next = Micros(client.draw.below(workload.pause.0));
    while run.wait_until(next).await {
        let began = run.now();
        let Some(kind) = weighed(&mix, &mut client.draw) else { return };
        if workload.has_begun(kind, began) {
            client.call(kind).await;
        }
        if client.draw.below(100) < u64::from(workload.hop_percent) {
            client.node = client.draw.pick(&run.members(None)).copied().unwrap_or(client.node);
        }
        next = match interval {
            Some(interval) => began + interval,
            None => run.now() + Micros(client.draw.between(1, 2 * workload.pause.0)),
        };
    }
}

impl Client<'_> {
    async fn call(&mut self, kind: OpKind) {
        let Self { run, node, session, draw } = self;
        let caller = Caller { node: Some(node.id), dc: node.dc, now: run.now(), session, draw };
        let drawn = run.objects.lock().draw(kind, &run.scenario.workload, caller);
        let Some((mut call, mut target)) = drawn else { return };
        // Redis clients use typed tables. Half of those calls go over RESP.
        let over_resp = target.table.spec.policy == ConflictPolicy::Typed
            && kind != OpKind::BoundedCounters
            && call.session.is_none()
            && !call.is_serial()
            && self.draw.below(2) == 0;
        self.send(&mut call, &mut target, over_resp).await;
        self.session = self.run.objects.lock().finish(&mut call, target).or(self.session.take());
        // A read shows only the updates that `finish` has seen, so an update must not end earlier.
        call.ended = self.run.now();
        self.run.record(call);
    }

    /// Sends a call. Like the SDK, it fails over within the datacenter if the call was not sent, and
    /// leaves a node that could not serve it.
    async fn send(&mut self, call: &mut Call, target: &mut Target, over_resp: bool) {
        let mut tried: Vec<NodeId> = Vec::new();
        loop {
            call.node = self.node.id;
            call.result = match over_resp {
                true => self.node.resp.run(target, &call.commands).await,
                false => target.run(self.node, &call.commands).await,
            };
            let Err(failure) = call.result else { return };
            if failure.is_conflict() {
                return;
            }
            let was_not_sent =
                failure == NOT_REACHED || failure.code == "stopping" && !call.may_have_run();
            tried.push(self.node.id);
            let mut others = self.run.members(Some(self.node.dc));
            others.retain(|other| !tried.contains(&other.id));
            let Some(&other) = self.draw.pick(&others) else { return };
            self.node = other;
            // A node that used up the deadline is to blame for the call, not the next one.
            if !was_not_sent || self.run.now() >= call.began + self.run.scenario.workload.deadline {
                return;
            }
        }
    }
}
