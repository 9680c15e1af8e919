//! Chooses the object and the commands of each call, for simulated and real clients alike.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use meridian_service::CallContext;
use meridian_types::{
    ConflictPolicy, ConsistencyLevel, DcId, Millis, NodeId, RequestId, TableId, TableName,
};

use super::mix::Choice;
use super::request::{FOREIGN, Session, Target};
use super::{accounts, bounded, indexes, items};
use crate::history::{Call, Command, DataType, Object, Op, OpId, Reply, SessionId};
use crate::scenario::{Merge, OpKind, TableSpec, Workload};
use crate::sim::{Draw, Micros};
use crate::workload::client::BEHIND_IN_A_ROW;
use crate::workload::words::weighed;

/// A table that clients use.
#[derive(Clone, Debug)]
pub(crate) struct Table {
    pub(crate) name: TableName,
    pub(crate) id: TableId,
    pub(crate) spec: TableSpec,
}

impl Table {
    /// The user's merge function, if the table has one.
    pub(crate) fn merge(&self) -> Option<&Merge> {
        self.spec.merge.as_ref()?.loaded.as_deref()
    }

    /// The calls that one object takes. Once all samples are merged, a lost write would not show.
    pub(super) fn calls_per_object(&self) -> u32 {
        let samples = self.merge().and_then(|merge| u32::try_from(merge.samples.len()).ok());
        samples.unwrap_or(u32::MAX).clamp(4, Object::MAX_CALLS)
    }
}

/// A sequence of objects, of which clients use one at a time. Short histories are quick to check
/// and to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Lane {
    table: TableId,
    kind: OpKind,
    /// The only datacenter that uses it, at `LOCAL_QUORUM` or `LOCAL_SERIAL`. `None`: all do.
    home: Option<DcId>,
    number: u64,
}

/// What clients know about an object.
#[derive(Debug)]
struct Known {
    kind: OpKind,
    keys: BTreeSet<(u8, DataType)>,
    /// The latest value and context that a client was told.
    revision: Option<(i64, Bytes)>,
    /// The increments of the acknowledged updates.
    acknowledged: i64,
}

/// The client that makes a call.
pub(crate) struct Caller<'a> {
    /// The coordinator. `None` if it is down.
    pub(crate) node: Option<NodeId>,
    pub(crate) dc: DcId,
    pub(crate) now: Micros,
    pub(crate) session: &'a mut Option<Session>,
    pub(crate) draw: &'a mut Draw,
}

/// The objects of a run, shared by its clients.
#[derive(Debug)]
pub(crate) struct Objects {
    tables: Vec<Table>,
    epoch: Millis,
    /// The current object of each lane, and how many calls it has had.
    lanes: BTreeMap<Lane, (Object, u32)>,
    known: BTreeMap<Object, Known>,
    calls: u64,
    sessions: u32,
}

impl Objects {
    /// `epoch` is the wall time at which the run begins.
    pub(crate) fn new(tables: Vec<Table>, epoch: Millis) -> Self {
        let (lanes, known) = Default::default();
        Self { tables, epoch, lanes, known, calls: 0, sessions: 0 }
    }

    /// Draws a call. `None` if no table fits or the coordinator is down.
    pub(crate) fn draw(
        &mut self,
        kind: OpKind,
        workload: &Workload,
        caller: Caller<'_>,
    ) -> Option<(Call, Target)> {
        let Caller { node, dc, now, session, draw } = caller;
        let tables: Vec<_> = self.tables.iter().filter(|table| table.spec.fits(kind)).collect();
        let table = *draw.pick(&tables)?;
        let (policy, most) = (table.spec.policy, table.calls_per_object());
        let deadline = now + Micros(draw.between(workload.ttl.0 / 8, workload.ttl.0));
        let is_serial =
            kind == OpKind::CompareAndSet || kind == OpKind::SerialMixed && draw.below(2) == 0;
        let reads = draw.below(3) == 0;
        let level = match (is_serial, reads) {
            (true, _) => weighed(&workload.serial, draw)?,
            (false, true) if kind == OpKind::SessionCommands => ConsistencyLevel::One,
            (false, true) => weighed(&workload.reads, draw)?,
            (false, false) => weighed(&workload.writes, draw)?,
        };
        let level = match level {
            ConsistencyLevel::EachQuorum | ConsistencyLevel::All => level,
            _ if kind.uses_accounts() => ConsistencyLevel::LocalQuorum,
            _ => level,
        };
        let is_local = match kind {
            OpKind::CompareAndSet => level == ConsistencyLevel::LocalSerial,
            OpKind::StringCommands
            | OpKind::SetCommands
            | OpKind::ListCommands
            | OpKind::HashCommands
            | OpKind::Transaction
            | OpKind::CrossSlot => level == ConsistencyLevel::LocalQuorum && draw.below(4) > 0,
            _ => kind.uses_accounts(),
        };
        let number = draw.below(u64::from(workload.keys));
        let lane = Lane { table: table.id, kind, home: is_local.then_some(dc), number };
        let node = node?;
        let fresh = !reads
            && (kind == OpKind::BatchCommands || kind == OpKind::CrossSlot && draw.below(3) == 0);
        let (object, nth) = self.next(lane, if fresh { 0 } else { most });
        let revision = self.known.get(&object)?.revision.as_ref().map(|(value, _)| *value);
        let choice = Choice { policy, reads, is_local, is_serial, nth, deadline, revision };
        let commands = match kind {
            OpKind::Items => items::draw(choice, draw),
            OpKind::IndexQueries => indexes::draw(choice, draw),
            OpKind::BoundedCounters => bounded::draw(choice, draw),
            _ if kind.uses_accounts() => accounts::draw(kind, choice, draw),
            _ => choice.draw(kind, draw),
        };
        let (mut call, mut target) =
            self.begin(object, (node, dc), level, commands, (now, workload.deadline))?;
        // Other commands read a typed string as a number.
        target.value_bytes = if policy == ConflictPolicy::Typed { 0 } else { workload.value_bytes };
        if kind == OpKind::SessionCommands {
            let session = self.resume(session);
            (call.session, target.session) = (Some(session.id), Some(session));
        }
        Some((call, target))
    }

    /// Continues a session, or starts a new one if its nodes stay behind: what it saw may be lost.
    fn resume(&mut self, session: &mut Option<Session>) -> Session {
        session.take_if(|session| session.behind >= BEHIND_IN_A_ROW);
        let session = session.get_or_insert_with(|| {
            self.sessions += 1;
            Session { id: SessionId(self.sessions), tokens: Vec::new(), behind: 0 }
        });
        session.clone()
    }

    /// The object for a lane's next call, and the number of that call. An object that has had `most`
    /// calls is replaced.
    fn next(&mut self, lane: Lane, most: u32) -> (Object, u32) {
        let current = self.lanes.get(&lane).filter(|(_, calls)| *calls < most);
        let number = u32::try_from(self.known.len()).unwrap_or(u32::MAX);
        let (object, nth) = current.copied().unwrap_or((Object { table: lane.table, number }, 0));
        let (kind, keys) = (lane.kind, BTreeSet::new());
        self.known.entry(object).or_insert(Known { kind, keys, revision: None, acknowledged: 0 });
        self.lanes.insert(lane, (object, nth + 1));
        (object, nth)
    }

    fn begin(
        &mut self,
        object: Object,
        coordinator: (NodeId, DcId),
        consistency: ConsistencyLevel,
        commands: Vec<Command>,
        (now, timeout): (Micros, Micros),
    ) -> Option<(Call, Target)> {
        let known = self.known.get_mut(&object)?;
        known.keys.extend(commands.iter().flat_map(|it| it.keys().map(|key| (key, it.data))));
        self.calls += 1;
        // Other operations have lower ids.
        let id = OpId(1 << 63 | self.calls);
        let request = RequestId::from_bytes(u128::from(id.0).to_be_bytes());
        let target = Target {
            context: CallContext { id: request, timeout: Duration::from_micros(timeout.0) },
            table: self.tables.iter().find(|table| table.id == object.table)?.clone(),
            kind: known.kind,
            object,
            consistency,
            epoch: self.epoch,
            value_bytes: 0,
            session: None,
            revision: known.revision.clone(),
        };
        Some((Call::new(id, object, coordinator, consistency, now, commands), target))
    }

    /// Every object that has had a call.
    pub(crate) fn all(&self) -> Vec<Object> {
        self.known.keys().copied().collect()
    }

    /// A read of all keys of an object at ONE, for after the cluster has converged. `times` are the
    /// present time and the timeout.
    pub(crate) fn final_read(
        &mut self,
        object: Object,
        coordinator: (NodeId, DcId),
        times: (Micros, Micros),
    ) -> Option<(Call, Target)> {
        let keys = self.known.get(&object)?.keys.iter();
        let reads = keys.map(|&(key, data)| Command { key, data, op: Op::Read }).collect();
        let (mut call, target) =
            self.begin(object, coordinator, ConsistencyLevel::One, reads, times)?;
        call.is_final = true;
        Some((call, target))
    }

    /// A read by a stream's group at ALL; `None` for any other object.
    pub(crate) fn delivery(
        &mut self,
        object: Object,
        command: Command,
        coordinator: (NodeId, DcId),
        times: (Micros, Micros),
    ) -> Option<(Call, Target)> {
        self.known.get(&object).filter(|known| known.kind == OpKind::StreamCommands)?;
        self.begin(object, coordinator, ConsistencyLevel::All, vec![command], times)
    }

    /// Takes an amount from a bounded counter at `LOCAL_QUORUM`.
    pub(crate) fn take(
        &mut self,
        object: Object,
        amount: i64,
        coordinator: (NodeId, DcId),
        times: (Micros, Micros),
    ) -> Option<(Call, Target)> {
        let take = Command { key: 0, data: DataType::Bounded, op: Op::Add(0, -amount) };
        self.begin(object, coordinator, ConsistencyLevel::LocalQuorum, vec![take], times)
    }

    /// Keeps the tokens that a completed call received. Returns its session, if it had one.
    pub(crate) fn finish(&mut self, call: &mut Call, target: Target) -> Option<Session> {
        if let (Some(known), Ok(replies)) = (self.known.get_mut(&call.object), &mut call.result) {
            known.revision = target.revision.or(known.revision.take());
            match (call.commands.first().map(|it| it.op), replies.as_mut_slice()) {
                (Some(Op::Update(bit)), _) => known.acknowledged |= bit,
                // A merged value can subsume samples that nobody wrote, so it proves nothing about
                // a write that is not acknowledged.
                (_, [Reply::Elements(all)]) if known.kind == OpKind::MergeCommands => {
                    all.retain_mut(|(_, bits)| {
                        *bits &= if *bits == FOREIGN { FOREIGN } else { known.acknowledged };
                        *bits != 0
                    });
                }
                _ => {}
            }
        }
        target.session
    }
}
