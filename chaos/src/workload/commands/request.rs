//! Translates commands into requests, and outcomes into replies.

use bytes::Bytes;
use meridian_crdt::typed::{Element, Kind, Operation};
use meridian_service::{
    AtomicBatch, CallContext, Change, Condition, Delete, End, Expiry, Get, KeyPart, Outcome, Pop,
    Program, Put, PutItem, ReadKey, Request, RequestError, Results, Service, Shows, Step,
    StepOutcome, TableWrite, Touch, Transaction,
};
use meridian_types::{ConflictPolicy, ConsistencyLevel, TableName};

use crate::history::{Command, DataType, Failure, Object, Op, Reply};
use crate::sim::NodeClock;
use crate::workload::answer::failure;

/// More elements than any key has.
const PAGE: usize = 100;

/// Stands for a value that no client wrote.
const FOREIGN: i64 = -1;

/// Where and how a call runs.
#[derive(Clone, Debug)]
pub(super) struct Target {
    pub(super) context: CallContext,
    pub(super) table: TableName,
    pub(super) policy: ConflictPolicy,
    pub(super) object: Object,
    pub(super) consistency: ConsistencyLevel,
}

impl Target {
    /// Runs commands atomically: as one request, a transaction, or an atomic batch.
    pub(super) async fn run(
        &self,
        service: &dyn Service,
        commands: &[Command],
    ) -> Result<Vec<Reply>, Failure> {
        // Changes to several elements of a key are one request, as in `HSET h a 1 b 1`.
        let is_step = |it: &Command| {
            it.data != DataType::String && matches!(it.op, Op::Assign(..) | Op::Remove(_))
        };
        let groups = commands.chunk_by(|a, b| a.key == b.key && is_step(a) && is_step(b));
        let all: Vec<_> = groups.clone().collect();
        let outcomes = self.send(service, &all).await.map_err(|error| failure(&error))?;
        let commands = groups.enumerate().flat_map(|(request, group)| {
            group.iter().enumerate().map(move |(step, command)| (request, step, command))
        });
        let reply = |(request, step, command): (usize, usize, &Command)| {
            let reply = outcomes.get(request).and_then(|it| self.reply(command.op, it, step));
            reply.unwrap_or_else(|| Reply::Elements(vec![(0, FOREIGN)]))
        };
        Ok(commands.map(reply).collect())
    }

    /// Returns one outcome for each group of commands.
    async fn send(
        &self,
        service: &dyn Service,
        groups: &[&[Command]],
    ) -> Result<Vec<Outcome>, RequestError> {
        let Self { context, consistency, .. } = *self;
        if let [group] = groups {
            return Ok(vec![service.call(context, self.request(group)).await?]);
        }
        let slots = groups.chunk_by(|a, b| a[0].key / 2 == b[0].key / 2);
        let mut parts: Vec<_> = slots.map(|slot| self.transaction(slot)).collect();
        let as_put = |group: &&[Command]| match self.request(group) {
            Request::Put(Put { table, item, condition: None, .. }) => {
                Some(TableWrite { table, item })
            }
            _ => None,
        };
        let outcomes = if parts.len() == 1 {
            vec![service.transact(context, parts.remove(0)).await?]
        } else if let Some(writes) = groups.iter().map(as_put).collect() {
            let batch = Request::AtomicBatch(AtomicBatch { writes, consistency });
            let Outcome::Batch(batch) = service.call(context, batch).await? else {
                return Ok(Vec::new());
            };
            return batch.results.into_iter().map(|result| result.map(Outcome::Put)).collect();
        } else {
            service.transact_all(context, parts).await?
        };
        let outcomes = outcomes.into_iter().flat_map(|outcome| match outcome.results {
            Some(Results::Outcomes(outcomes)) => outcomes,
            _ => Vec::new(),
        });
        Ok(outcomes.collect())
    }

    fn transaction(&self, groups: &[&[Command]]) -> Transaction {
        let mut keys: Vec<_> = groups.iter().map(|group| self.key(&group[0])).collect();
        keys.sort();
        keys.dedup();
        let program = Program::Requests(groups.iter().map(|group| self.request(group)).collect());
        let mut transaction = Transaction::new(self.table.clone(), keys, program, self.consistency);
        transaction.read_only = groups.iter().all(|group| Command::only_read(group));
        transaction
    }

    fn key(&self, command: &Command) -> Bytes {
        self.object.key_name(command.key).into()
    }

    /// The request for a group of commands, which is not empty.
    fn request(&self, group: &[Command]) -> Request {
        let (table, key, consistency) = (self.table.clone(), self.key(&group[0]), self.consistency);
        let at = |at| Expiry::At(NodeClock::default().wall(at));
        let (value, expiry, condition) = match (group[0].op, group[0].data) {
            (Op::Assign(_, value), DataType::String) => (value, Expiry::Never, None),
            (Op::AssignUntil(value, deadline), _) => (value, at(deadline), None),
            (Op::AssignIfAbsent(value), _) => (value, Expiry::Never, Some(Condition::Absent)),
            (Op::Read, DataType::String) => {
                return Request::Get(Get { table, key, consistency, with_context: false });
            }
            (Op::Read, _) => {
                let part = KeyPart::Page { after: None, limit: PAGE };
                return Request::ReadKey(ReadKey { table, key, field: None, part, consistency });
            }
            (Op::Delete, _) => {
                let (context, write_id) = (None, None);
                let report_existed = self.policy == ConflictPolicy::Typed;
                let delete = Delete { table, key, context, write_id, consistency, report_existed };
                return Request::Delete(delete);
            }
            (Op::Expire(deadline), _) => {
                return Request::Touch(Touch { table, key, expiry: at(deadline), consistency });
            }
            _ => return Request::Change(self.change(group)),
        };
        let item = PutItem { key, value: Some(text(value)), expiry, context: None, write_id: None };
        Request::Put(Put { table, item, condition, consistency, with_context: false })
    }

    fn change(&self, group: &[Command]) -> Change {
        let Command { data, op, .. } = group[0];
        Change {
            table: self.table.clone(),
            key: self.key(&group[0]),
            kind: Some(match data {
                DataType::String => Kind::Value,
                DataType::Set => Kind::Set,
                DataType::Hash => Kind::Map,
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
                sorted(got.values.iter().map(|read| (0, number(&read.value))).collect())
            }
            (_, Outcome::Key(page)) => sorted(
                page.elements.iter().map(|it| element(it.field.as_ref(), &it.element)).collect(),
            ),
            (Op::AssignIfAbsent(_), Outcome::Put(put)) => Reply::Existed(!put.applied),
            (Op::Delete, Outcome::Put(put)) if self.policy == ConflictPolicy::Typed => {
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
        DataType::String | DataType::Set => Step::new(operation),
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

fn text(number: i64) -> Bytes {
    number.to_string().into()
}

fn number(text: &[u8]) -> i64 {
    std::str::from_utf8(text).ok().and_then(|text| text.parse().ok()).unwrap_or(FOREIGN)
}
