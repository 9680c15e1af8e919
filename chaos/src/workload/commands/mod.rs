//! Workloads of commands whose replies are checked; see [`crate::check::Contract`].

mod mix;
mod request;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use futures::channel::oneshot;
use futures::future::{Either, select};
use meridian_runtime::Node;
use meridian_service::{CallContext, Effect};
use meridian_types::{ConsistencyLevel, DcId, NodeId, RequestId, TableId};
use xxhash_rust::xxh3::Xxh3;

use super::Clients;
use super::client::PATIENCE;
use super::words::weighed;
use crate::history::{Call, Command, DataType, Failure, Object, Op, OpId, Reply, What};
use crate::scenario::{OpKind, Workload};
use crate::sim::{Draw, Micros, Owner};

use mix::Choice;
use request::Target;

const NO_REPLY: Failure = Failure { effect: Effect::Unknown, code: "no reply" };

/// A sequence of objects, of which clients use one at a time. Short histories are quick to check
/// and to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Lane {
    table: TableId,
    kind: OpKind,
    /// The only datacenter that uses it, at `LOCAL_QUORUM`. `None`: all do, at any level.
    home: Option<DcId>,
    number: u64,
}

/// The objects of a run, shared by its clients.
#[derive(Debug, Default)]
pub(crate) struct Objects {
    /// The current object of each lane, and how many calls it has had.
    lanes: BTreeMap<Lane, (Object, u32)>,
    keys: BTreeMap<Object, BTreeSet<(u8, DataType)>>,
    calls: u64,
}

impl Objects {
    /// The object for a lane's next call, and the number of that call.
    fn next(&mut self, lane: Lane, fresh: bool) -> (Object, u32) {
        let current =
            self.lanes.get(&lane).filter(|(_, calls)| !fresh && *calls < Object::MAX_CALLS);
        let number = u32::try_from(self.keys.len()).unwrap_or(u32::MAX);
        let (object, nth) = current.copied().unwrap_or((Object { table: lane.table, number }, 0));
        self.keys.entry(object).or_default();
        self.lanes.insert(lane, (object, nth + 1));
        (object, nth)
    }

    /// Notes the keys that a call uses, and returns its id. Other operations have lower ids.
    fn register(&mut self, object: Object, commands: &[Command]) -> OpId {
        self.keys.entry(object).or_default().extend(commands.iter().map(|it| (it.key, it.data)));
        self.calls += 1;
        OpId(1 << 63 | self.calls)
    }
}

impl Clients {
    /// Draws one call of a command workload, sends it to a node and records the result. Returns
    /// `None` if nothing was sent, for example because the node is down.
    pub(super) async fn command(
        &self,
        (client, node, dc): (Owner, NodeId, DcId),
        (kind, workload): (OpKind, &Workload),
        draw: &mut Draw,
    ) -> Option<()> {
        let table = *draw.pick(&self.cluster.tables_for(kind))?;
        let policy = self.cluster.setting.tables.get(&table)?.policy;
        let deadline = self.agenda.now() + Micros(draw.between(workload.ttl.0 / 8, workload.ttl.0));
        let is_serial = kind == OpKind::SerialMixed && draw.below(2) == 0;
        let reads = draw.below(3) == 0;
        let levels = match (is_serial, reads) {
            (true, _) => &workload.serial,
            (false, true) => &workload.reads,
            (false, false) => &workload.writes,
        };
        let level = weighed(levels, draw)?;
        let may_be_local = !matches!(kind, OpKind::ExpiryCommands | OpKind::SerialMixed);
        let is_local = may_be_local && level == ConsistencyLevel::LocalQuorum && draw.below(4) > 0;
        let number = draw.below(u64::from(workload.keys));
        let lane = Lane { table, kind, home: is_local.then_some(dc), number };
        let (owner, running) = self.doors.of(node)?;
        let fresh = kind == OpKind::CrossSlot && !reads && draw.below(3) == 0;
        let (object, nth) = self.objects.lock().next(lane, fresh);
        let commands =
            Choice { policy, reads, is_local, is_serial, nth, deadline }.draw(kind, draw);
        let mut call = self.begin(object, (node, dc), level, commands);
        let target = self.target(&call, workload.deadline)?;
        let (sender, result) = oneshot::channel();
        let commands = call.commands.clone();
        self.record.note(client, "invoked", call.id.0);
        self.spawner.spawn(owner, async move {
            // The client may have given up.
            drop(sender.send(target.run(&*running, &commands).await));
        });
        let patience = self.agenda.sleep(call.began + workload.deadline + PATIENCE);
        if let Either::Left((Ok(result), _)) = select(result, patience).await {
            call.result = result;
        }
        self.finish(client, call);
        Some(())
    }

    /// Reads every object in every datacenter, after the cluster has converged. Returns whether
    /// there are any.
    pub(super) fn read_objects(&self, timeout: Micros) -> bool {
        let (running, objects) = (self.doors.all(), self.objects.lock().keys.clone());
        for dc in self.cluster.topology.dcs() {
            let nodes = self.cluster.topology.nodes_in(dc.id);
            let nodes: Vec<_> = nodes.filter_map(|it| running.get_key_value(&it.id)).collect();
            for ((object, keys), (id, (owner, node))) in objects.iter().zip(nodes.iter().cycle()) {
                let reads = keys.iter().map(|&(key, data)| Command { key, data, op: Op::Read });
                let call =
                    self.begin(*object, (**id, dc.id), ConsistencyLevel::One, reads.collect());
                let (clients, owner, node) = (self.clone(), *owner, Arc::clone(node));
                self.spawner.spawn(owner, async move {
                    let result = clients.read_each(&node, &call, timeout).await;
                    clients.finish(owner, Call { is_final: true, result, ..call });
                });
            }
        }
        !objects.is_empty()
    }

    async fn read_each(
        &self,
        node: &Node,
        call: &Call,
        timeout: Micros,
    ) -> Result<Vec<Reply>, Failure> {
        let (target, mut replies) = (self.target(call, timeout).ok_or(NO_REPLY)?, Vec::new());
        for command in call.commands.chunks(1) {
            replies.extend(target.run(node, command).await?);
        }
        Ok(replies)
    }

    fn begin(
        &self,
        object: Object,
        (node, dc): (NodeId, DcId),
        level: ConsistencyLevel,
        commands: Vec<Command>,
    ) -> Call {
        let (id, began) = (self.objects.lock().register(object, &commands), self.agenda.now());
        Call::new(id, object, (node, dc), level, began, commands)
    }

    fn target(&self, call: &Call, timeout: Micros) -> Option<Target> {
        let table = self.cluster.tables.iter().find(|table| table.id == call.object.table)?;
        let id = RequestId::from_bytes(u128::from(call.id.0).to_be_bytes());
        Some(Target {
            context: CallContext { id, timeout: Duration::from_micros(timeout.0) },
            table: table.name.clone(),
            policy: self.cluster.setting.tables.get(&table.id)?.policy,
            object: call.object,
            consistency: call.level,
        })
    }

    fn finish(&self, owner: Owner, call: Call) {
        let mut hasher = Xxh3::new();
        call.result.as_ref().map_err(|failure| failure.code).hash(&mut hasher);
        self.record.note(owner, "returned", hasher.finish());
        self.record.tell(What::Called(Call { ended: self.agenda.now(), ..call }));
    }
}
