//! Translates commands into requests, and outcomes into replies.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_client::DataRequest;
use meridian_crdt::typed::{Element, Kind, Operation};
use meridian_runtime::Node;
use meridian_service::{
    AtomicBatch, CallContext, Change, Condition, Delete, End, Expiry, Get, InSession, KeyPart,
    KeyVersion, Outcome, Pop, Program, Put, PutItem, ReadKey, Request, Results, Service,
    SessionOutcome, Shows, Step, StepOutcome, TableWrite, Touch, Transaction,
};
use meridian_types::{ConflictPolicy, ConsistencyLevel, Millis};
use meridian_wire::client::{Defaults, consistency};

use super::Table;
use super::accounts::{Balances, unsent};
use super::padding::{padded, unpadded};
use crate::history::{Command, DataType, Failure, Object, Op, Reply, SessionId};
use crate::scenario::OpKind;
use crate::sim::Micros;
use crate::workload::failure;

/// More elements than any key has.
const PAGE: usize = 100;

/// A read that has not ended after this many pages has a cursor that does not advance.
pub(super) const MAX_PAGES: usize = 1_000;

/// Stands for a value that no client wrote.
pub(super) const FOREIGN: i64 = -1;

/// A client's connection to a coordinator, simulated or real.
pub(crate) trait Connection: Sync {
    /// Sends one request.
    fn send(
        &self,
        context: CallContext,
        request: Request,
    ) -> impl Future<Output = Result<Outcome, Failure>> + Send;

    /// Sends one request on items, an index or a bounded counter.
    fn send_data<O: DataRequest>(
        &self,
        target: &Target,
        request: O,
    ) -> impl Future<Output = Result<O::Response, Failure>> + Send;

    /// Runs commands on a typed table as one transaction.
    fn transaction(
        &self,
        target: &Target,
        commands: &[Command],
    ) -> impl Future<Output = Result<Vec<Reply>, Failure>> + Send;
}

impl Connection for Node {
    async fn send(&self, context: CallContext, request: Request) -> Result<Outcome, Failure> {
        self.call(context, request).await.map_err(|error| failure(&error))
    }

    async fn send_data<O: DataRequest>(
        &self,
        target: &Target,
        request: O,
    ) -> Result<O::Response, Failure> {
        let defaults =
            Defaults { consistency: target.consistency, page_rows: PAGE, now: target.epoch };
        let call = request.to_call(&defaults, None).map_err(|error| failure(&error))?;
        let reply = Service::data(self, target.context, call, Box::new(request)).await;
        reply.and_then(|it| O::response_of(it.response)).map_err(|error| failure(&error))
    }

    async fn transaction(
        &self,
        target: &Target,
        commands: &[Command],
    ) -> Result<Vec<Reply>, Failure> {
        if let [command @ Command { data: DataType::List, .. }] = commands {
            return Ok(vec![super::list::run(self, target, command).await?]);
        }
        let (mut balances, mut versions) = (Balances::default(), Vec::new());
        for read in Balances::reads(commands) {
            let (version, replies) = target.watch(self, read).await.map_err(unsent)?;
            balances.record(&read, &replies);
            versions.push((read, version));
        }
        let resolved = balances.resolve(commands);
        let groups = groups(&resolved);
        let slots = groups.chunk_by(|a, b| a[0].key / 2 == b[0].key / 2);
        let mut parts: BTreeMap<_, _> =
            slots.map(|slot| (slot[0][0].key / 2, target.transaction(slot))).collect();
        for (read, version) in versions {
            let part = parts.entry(read.key / 2).or_insert_with(|| target.transaction(&[]));
            part.keys.push(target.key(&read));
            part.watched.push((target.key(&read), version));
        }
        let mut parts = Vec::from_iter(parts.into_values());
        let outcomes = match parts.len() {
            1 => self.transact(target.context, parts.remove(0)).await.map(|one| vec![one]),
            _ => self.transact_all(target.context, parts).await,
        };
        let outcomes = outcomes.map_err(|error| failure(&error))?;
        if outcomes.iter().any(|outcome| outcome.results.is_none()) {
            return Err(Failure::ABORTED);
        }
        let outcomes = outcomes.into_iter().flat_map(|outcome| match outcome.results {
            Some(Results::Outcomes(outcomes)) => outcomes,
            _ => Vec::new(),
        });
        Ok(balances.replies(commands, target.replies(&groups, &outcomes.collect::<Vec<_>>())))
    }
}

/// A client's session.
#[derive(Clone, Debug)]
pub(crate) struct Session {
    pub(super) id: SessionId,
    pub(super) tokens: Vec<Bytes>,
    /// Consecutive `session_behind` errors.
    pub(super) behind: u32,
}

/// Where and how a call runs, and the tokens that it sends and receives.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    pub(crate) context: CallContext,
    pub(crate) table: Table,
    pub(crate) kind: OpKind,
    pub(crate) object: Object,
    pub(crate) consistency: ConsistencyLevel,
    /// The wall time at which the run began.
    pub(crate) epoch: Millis,
    /// The size to which assigned strings are padded.
    pub(super) value_bytes: u32,
    pub(super) session: Option<Session>,
    /// A value of a compare-and-set object and its causal context.
    pub(super) revision: Option<(i64, Bytes)>,
}

/// Splits commands into requests. Changes to several elements of a key are one request, as in
/// `HSET h a 1 b 1`.
pub(crate) fn groups(commands: &[Command]) -> Vec<&[Command]> {
    let is_step = |it: &Command| {
        it.data != DataType::String && matches!(it.op, Op::Assign(..) | Op::Remove(_))
    };
    commands.chunk_by(|a, b| a.key == b.key && is_step(a) && is_step(b)).collect()
}

/// Stands for a reply that does not fit its command, which the checks then reject.
pub(crate) fn foreign() -> Reply {
    Reply::Elements(vec![(0, FOREIGN)])
}

impl Target {
    /// Runs commands atomically: as one request, a transaction, or an atomic batch.
    pub(crate) async fn run(
        &mut self,
        connection: &impl Connection,
        commands: &[Command],
    ) -> Result<Vec<Reply>, Failure> {
        if let ([command], true) = (commands, self.is_updated()) {
            return Ok(vec![self.run_update(connection, command).await?]);
        }
        match (self.kind, commands) {
            (OpKind::Items, _) => return self.run_items(connection, commands).await,
            (OpKind::IndexQueries, [only]) => {
                return Ok(vec![self.run_indexed(connection, only.op).await?]);
            }
            (OpKind::BoundedCounters, [only]) => {
                return Ok(vec![self.run_bounded(connection, only).await?]);
            }
            _ => {}
        }
        let is_sequence = |it: &Command| matches!(it.data, DataType::List | DataType::Stream);
        if commands.iter().any(|it| is_sequence(it) || it.watched().is_some()) {
            return connection.transaction(self, commands).await;
        }
        let groups = groups(commands);
        let as_put = |group: &&[Command]| match self.request(group) {
            Request::Put(Put { table, item, condition: None, .. }) => {
                Some(TableWrite { table, item })
            }
            _ => None,
        };
        let puts = Command::cross_slots(commands).then(|| groups.iter().map(as_put).collect());
        let outcomes = match (groups.as_slice(), puts.flatten()) {
            ([group], _) => vec![self.send_one(connection, group).await?],
            (_, Some(writes)) => self.send_batch(connection, writes).await?,
            (_, None) => return connection.transaction(self, commands).await,
        };
        Ok(self.replies(&groups, &outcomes))
    }

    /// Reads keys one by one, which works at every level and on every table.
    pub(crate) async fn read_each(
        &mut self,
        connection: &impl Connection,
        reads: &[Command],
    ) -> Result<Vec<Reply>, Failure> {
        let mut replies = Vec::new();
        for read in reads.chunks(1) {
            replies.extend(self.run(connection, read).await?);
        }
        Ok(replies)
    }

    /// The table and the consistency level, as messages have them.
    pub(super) fn table_and_level(&self) -> (String, i32) {
        (self.table.name.to_string(), consistency(self.consistency).into())
    }

    /// The wall time of a time in the run.
    pub(crate) fn wall(&self, at: Micros) -> Millis {
        self.epoch.plus(at.to_millis())
    }

    /// Does what `WATCH` and `GET` do on a Redis connection.
    async fn watch(&self, node: &Node, read: Command) -> Result<(KeyVersion, Vec<Reply>), Failure> {
        let mut probe = self.transaction(&[]);
        (probe.keys, probe.read_only, probe.with_versions) = (vec![self.key(&read)], false, true);
        let mut probed = node.transact(self.context, probe).await.map_err(|it| failure(&it))?;
        let got = node.send(self.context, self.request(&[read])).await?;
        Ok((probed.versions.pop().unwrap_or_default(), self.replies(&[&[read]], &[got])))
    }

    async fn send_one(
        &mut self,
        connection: &impl Connection,
        group: &[Command],
    ) -> Result<Outcome, Failure> {
        let request = self.request(group);
        let Some(session) = &mut self.session else {
            let outcome = connection.send(self.context, request).await?;
            self.revision = revision(group[0].op, &outcome);
            return Ok(outcome);
        };
        let inside = InSession { tokens: session.tokens.clone(), request: Box::new(request) };
        match connection.send(self.context, Request::InSession(inside)).await {
            Ok(Outcome::InSession(SessionOutcome { token, outcome })) => {
                (session.tokens, session.behind) = (vec![token], 0);
                Ok(*outcome)
            }
            Err(failure) if failure.code == "session_behind" => {
                session.behind += 1;
                Err(failure)
            }
            other => other,
        }
    }

    async fn send_batch(
        &self,
        connection: &impl Connection,
        writes: Vec<TableWrite>,
    ) -> Result<Vec<Outcome>, Failure> {
        let batch = Request::AtomicBatch(AtomicBatch { writes, consistency: self.consistency });
        let Outcome::Batch(batch) = connection.send(self.context, batch).await? else {
            return Ok(Vec::new());
        };
        let results = batch.results.into_iter();
        results.map(|result| result.map(Outcome::Put).map_err(|error| failure(&error))).collect()
    }

    /// One reply per command, from one outcome per group.
    fn replies(&self, groups: &[&[Command]], outcomes: &[Outcome]) -> Vec<Reply> {
        let commands = groups.iter().enumerate().flat_map(|(request, group)| {
            group.iter().enumerate().map(move |(step, command)| (request, step, command))
        });
        let reply = |(request, step, command): (usize, usize, &Command)| {
            let reply = outcomes.get(request).and_then(|it| self.reply(command.op, it, step));
            reply.unwrap_or_else(foreign)
        };
        commands.map(reply).collect()
    }

    fn transaction(&self, groups: &[&[Command]]) -> Transaction {
        let mut keys: Vec<_> = groups.iter().map(|group| self.key(&group[0])).collect();
        keys.sort();
        keys.dedup();
        let program = Program::Requests(groups.iter().map(|group| self.request(group)).collect());
        let mut transaction =
            Transaction::new(self.table.name.clone(), keys, program, self.consistency);
        transaction.read_only = groups.iter().all(|group| Command::only_read(group));
        transaction
    }

    pub(crate) fn key(&self, command: &Command) -> Bytes {
        self.object.key_name(command.key).into()
    }

    /// The request for a group of commands, which is not empty.
    fn request(&self, group: &[Command]) -> Request {
        let (table, key, consistency) =
            (self.table.name.clone(), self.key(&group[0]), self.consistency);
        let at = |at| Expiry::At(self.wall(at));
        let with_context = self.kind == OpKind::CompareAndSet;
        let (value, expiry, condition) = match (group[0].op, group[0].data) {
            (Op::Assign(_, value) | Op::CompareAndSet(_, value), DataType::String) => {
                (value, Expiry::Never, None)
            }
            (Op::AssignUntil(value, deadline), _) => (value, at(deadline), None),
            (Op::AssignIfAbsent(value), _) => (value, Expiry::Never, Some(Condition::Absent)),
            (Op::Read, DataType::String | DataType::Account) => {
                return Request::Get(Get { table, key, consistency, with_context });
            }
            (Op::Read, _) => {
                let part = KeyPart::Page { after: None, limit: PAGE };
                return Request::ReadKey(ReadKey { table, key, field: None, part, consistency });
            }
            (Op::Delete, _) => {
                let (context, write_id) = (None, None);
                let report_existed = self.table.spec.policy == ConflictPolicy::Typed;
                let delete = Delete { table, key, context, write_id, consistency, report_existed };
                return Request::Delete(delete);
            }
            (Op::Expire(deadline), _) => {
                return Request::Touch(Touch { table, key, expiry: at(deadline), consistency });
            }
            _ => return Request::Change(self.change(group)),
        };
        let expected =
            self.revision.as_ref().filter(|_| matches!(group[0].op, Op::CompareAndSet(..)));
        let context = expected.map(|(_, context)| context.clone());
        let value = Some(padded(value, self.object, self.value_bytes));
        let item = PutItem { key, value, expiry, context, write_id: None };
        Request::Put(Put { table, item, condition, consistency, with_context })
    }

    fn change(&self, group: &[Command]) -> Change {
        let Command { data, op, .. } = group[0];
        Change {
            table: self.table.name.clone(),
            key: self.key(&group[0]),
            kind: Some(match data {
                DataType::Set => Kind::Set,
                DataType::Hash => Kind::Map,
                DataType::List | DataType::Stream => Kind::LIST,
                _ => Kind::Value,
            }),
            replaces: false,
            condition: None,
            steps: group.iter().filter_map(step).collect(),
            pop: (op == Op::Pop).then_some(Pop { end: End::Random, count: 1 }),
            shows: match op {
                Op::Add(..) => Shows::After,
                Op::Swap(_) | Op::Pop => Shows::Before,
                _ => Shows::Nothing,
            },
            consistency: self.consistency,
            write_id: None,
        }
    }

    /// `None` if the outcome does not fit the operation.
    fn reply(&self, op: Op, outcome: &Outcome, step: usize) -> Option<Reply> {
        let sorted = |mut all: Vec<(u8, i64)>| {
            all.sort_unstable();
            Reply::Elements(all)
        };
        let shown = |step: &StepOutcome| Some(element(None, step.element.as_ref()?));
        Some(match (op, outcome) {
            (_, Outcome::Got(got)) => {
                sorted(got.values.iter().map(|read| (0, number(unpadded(&read.value)))).collect())
            }
            (_, Outcome::Key(page)) => sorted(
                page.elements.iter().map(|it| element(it.field.as_ref(), &it.element)).collect(),
            ),
            (Op::AssignIfAbsent(_), Outcome::Put(put)) => Reply::Existed(!put.applied),
            (Op::CompareAndSet(..), Outcome::Put(put)) => Reply::Applied(put.applied),
            (Op::Delete, Outcome::Put(put)) if self.table.spec.policy == ConflictPolicy::Typed => {
                Reply::Existed(put.existed?)
            }
            (_, Outcome::Put(_)) => Reply::Done,
            (_, Outcome::Touched(touched)) => Reply::Existed(touched.existed),
            (Op::Add(..), Outcome::Changed(done)) => Reply::Sum(shown(done.steps.first()?)?.1),
            (Op::Swap(_) | Op::Pop, Outcome::Changed(done)) => {
                sorted(done.steps.iter().filter_map(shown).collect())
            }
            (_, Outcome::Changed(done)) => Reply::Existed(done.steps.get(step)?.existed),
            _ => return None,
        })
    }
}

/// The value that a key has after an operation, and its context, if the outcome tells them.
fn revision(op: Op, outcome: &Outcome) -> Option<(i64, Bytes)> {
    match (op, outcome) {
        (_, Outcome::Got(got)) => {
            Some((number(unpadded(&got.values.first()?.value)), got.context.clone()?))
        }
        (
            Op::Assign(_, value) | Op::AssignIfAbsent(value) | Op::CompareAndSet(_, value),
            Outcome::Put(put),
        ) if put.applied => Some((value, put.context.clone()?)),
        _ => None,
    }
}

fn step(command: &Command) -> Option<Step> {
    let name = |element: u8| text(element.into());
    let (element, operation) = match (command.op, command.data) {
        (Op::Assign(element, _), DataType::Set) => (element, Operation::Insert(name(element))),
        (Op::Remove(element), DataType::Set) => (element, Operation::Remove(name(element))),
        (Op::Assign(element, value), _) => (element, Operation::Set(text(value))),
        (Op::Swap(value), _) => (0, Operation::Set(text(value))),
        (Op::Add(element, by), _) => (element, Operation::Add(by)),
        (Op::Remove(element), _) => (element, Operation::Clear),
        _ => return None,
    };
    Some(match command.data {
        DataType::Hash => Step::of_field(name(element), operation),
        _ => Step::new(operation),
    })
}

fn element(field: Option<&Bytes>, element: &Element) -> (u8, i64) {
    let name = |name: &Bytes| u8::try_from(number(name)).unwrap_or(u8::MAX);
    match element {
        Element::Value(value) => (field.map_or(0, name), number(value)),
        Element::Member(member) => (name(member), 0),
        _ => (0, FOREIGN),
    }
}

pub(crate) fn text(number: i64) -> Bytes {
    number.to_string().into()
}

pub(crate) fn number(text: &[u8]) -> i64 {
    std::str::from_utf8(text).ok().and_then(|text| text.parse().ok()).unwrap_or(FOREIGN)
}
