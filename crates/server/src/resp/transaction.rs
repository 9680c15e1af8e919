//! `MULTI`, what comes behind it, and `EXEC`: as one step where there is one that does it.
//!
//! Two steps can do several commands at once: a change of one key of a typed table, and an atomic batch of
//! values in tables that are not typed. Everything else would be seen half done. So a command that fits
//! neither beside those before it is refused as it comes, and `EXEC` does nothing then; or, where the
//! node's options say so, `EXEC` does them as a pipeline would.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use meridian_crdt::typed::{Kind, Operation};
use meridian_service::{
    AtomicBatch, Change, ChangeOutcome, Expiry, Outcome, PutItem, Request, RequestError, Shows,
    Step, TableWrite,
};
use meridian_types::{Millis, TableName};
use xxhash_rust::xxh3::xxh3_64;

use super::action::{Shape, Work};
use super::asking::Asking;
use super::error::CommandError;
use super::execute::Executor;
use super::keys::{Changed, KeyWork, Place};
use super::reply::Reply;
use super::watch::Watched;
use crate::{DoorLimits, RespTransactions};

/// Commands of one transaction that run at the same time.
const COMMANDS_AT_ONCE: usize = 64;

/// Answers that are known already, and their places among all answers.
pub(super) type Told = Vec<(usize, Reply)>;

/// Commands that wait for their `EXEC`.
#[derive(Debug)]
pub(super) struct Transaction {
    works: Vec<Work>,
    told: Told,
    /// Bytes of their arguments.
    bytes: usize,
    /// All of them as an atomic batch, as long as they are one.
    batch: Option<Writes>,
    /// Whether they need not be one step.
    may_be_pipelined: bool,
    /// All of them as one change, as long as they are one.
    change: Option<Steps>,
    /// Whether one was refused.
    is_broken: bool,
}

/// Several commands as one step.
#[derive(Debug)]
pub(super) enum Together {
    /// One command is a step of its own.
    Alone(Box<Work>),
    /// A change of one key.
    Change(Change, Parts),
    /// Writes of different keys, and the answer of each command. Typed tables refuse it: there the commands
    /// are done as a pipeline, if that is allowed.
    Batch(AtomicBatch, Vec<Reply>, Option<Vec<Work>>),
    /// No single step: each by itself, as in a pipeline.
    Pipelined(Vec<Work>),
    /// A write of a key that nobody else may have written.
    Guarded(Arc<Watched>, PutItem),
    /// One of the others, among whose answers there are some that are known already.
    Telling(Box<Self>, Told),
}

impl Default for Transaction {
    fn default() -> Self {
        let (batch, change) = (Some(Writes::default()), Some(Steps::default()));
        let (works, told) = (Vec::new(), Vec::new());
        Self { works, told, bytes: 0, batch, may_be_pipelined: false, change, is_broken: false }
    }
}

impl Transaction {
    /// Adds a command, if there is a step for it and those before it, or none is needed.
    pub(super) fn add(
        &mut self,
        work: Work,
        allowed: RespTransactions,
    ) -> Result<(), CommandError> {
        self.batch = self.batch.take().and_then(|batch| batch.with(&work));
        self.change = self.change.take().and_then(|change| change.with(&work));
        self.may_be_pipelined = allowed == RespTransactions::Pipelined;
        let is_one_step = self.works.is_empty() || self.batch.is_some() || self.change.is_some();
        if !is_one_step && !self.may_be_pipelined {
            self.is_broken = true;
            return Err(CommandError::Refused(
                "these commands cannot run atomically. A transaction may contain writes to one \
                 key of a typed table, or SET, MSET and DEL of distinct keys in other tables. \
                 Use a pipeline without MULTI (in redis-py: `pipeline(transaction=False)`), or \
                 set `listen.resp_transactions = \"pipelined\"` to run such transactions without \
                 atomicity"
                    .to_owned(),
            ));
        }
        self.works.push(work);
        Ok(())
    }

    /// Adds a command whose answer is known, and that is in nobody's way.
    pub(super) fn tell(&mut self, reply: Reply) {
        self.told.push((self.works.len() + self.told.len(), reply));
    }

    /// Makes room for a command of so many bytes, if there is any left.
    pub(super) fn admit(&mut self, bytes: usize, limits: &DoorLimits) -> Result<(), CommandError> {
        let (most, most_bytes) = (limits.data.batch_keys, limits.request_bytes);
        self.bytes = self.bytes.saturating_add(bytes);
        if self.works.len() + self.told.len() < most && self.bytes <= most_bytes {
            return Ok(());
        }
        self.is_broken = true;
        Err(CommandError::Refused(format!(
            "a transaction is limited to {most} commands and {most_bytes} bytes"
        )))
    }

    pub(super) fn fail(&mut self) {
        self.is_broken = true;
    }

    /// The step that does all of it, `None` where there is nothing to do; and what is known already.
    pub(super) fn together(self, place: &Place) -> Result<(Option<Together>, Told), CommandError> {
        let Self { mut works, told, batch, change, is_broken, may_be_pipelined, .. } = self;
        if is_broken {
            return Err(CommandError::NoTransaction);
        }
        if works.len() < 2 {
            return Ok((works.pop().map(|work| Together::Alone(Box::new(work))), told));
        }
        let together = match (batch, change) {
            (Some(Writes { writes, answers, .. }), _) => {
                let batch = AtomicBatch { writes, consistency: place.level };
                Together::Batch(batch, answers, may_be_pipelined.then_some(works))
            }
            (_, Some(Steps { key: Some(key), steps, shows, kind, parts })) => {
                let change = place.change(key, steps);
                let change = Change { kind, replaces: kind.is_some(), shows, ..change };
                Together::Change(change, parts)
            }
            _ => Together::Pipelined(works),
        };
        Ok((Some(together), told))
    }
}

/// Plain writes of different keys.
#[derive(Debug, Default)]
struct Writes {
    writes: Vec<TableWrite>,
    keys: BTreeSet<Bytes>,
    answers: Vec<Reply>,
}

impl Writes {
    /// With those of a command, if it has no others.
    fn with(mut self, work: &Work) -> Option<Self> {
        let (table, items, answer) = match work {
            Work::Ask(Request::Put(put), Shape::Done) if put.item.expiry != Expiry::Keep => {
                (&put.table, vec![put.item.clone()], Reply::OK)
            }
            Work::Ask(Request::Batch(batch), _) => (&batch.table, batch.items.clone(), Reply::OK),
            Work::Delete { table, keys, .. } => {
                let delete = |key: &Bytes| PutItem {
                    key: key.clone(),
                    value: None,
                    expiry: Expiry::Never,
                    context: None,
                    write_id: None,
                };
                (table, keys.iter().map(delete).collect(), Reply::count(keys.len()))
            }
            _ => return None,
        };
        for item in items {
            if !self.keys.insert(item.key.clone()) {
                return None;
            }
            self.writes.push(TableWrite { table: table.clone(), item });
        }
        self.answers.push(answer);
        Some(self)
    }
}

/// What the steps of a change are to the commands that they are from.
#[derive(Debug, Default)]
pub(super) struct Parts {
    /// How many steps each command has, and how they are answered.
    pub(super) commands: Vec<(usize, Changed)>,
    /// The steps that give the key the end that its table has for those without one.
    pub(super) ends_by_table: Vec<usize>,
}

/// Changes of one key.
#[derive(Debug, Default)]
struct Steps {
    key: Option<Bytes>,
    steps: Vec<Step>,
    shows: Shows,
    /// What the key becomes, whatever it was.
    kind: Option<Kind>,
    parts: Parts,
}

impl Steps {
    /// With those of a command, if it is about the same key.
    fn with(mut self, work: &Work) -> Option<Self> {
        let one = |operation| vec![Step::new(operation)];
        let (key, steps, shows, answer) = match work {
            Work::Key(KeyWork::Change(change, answer)) => {
                (&change.key, change.steps.clone(), change.shows, *answer)
            }
            Work::Ask(Request::Touch(touch), shape) => {
                let end = match touch.expiry {
                    Expiry::At(at) => Some(at),
                    _ => None,
                };
                let existed = *shape == Shape::Existed;
                let answer = if existed { Changed::Removed } else { Changed::AnyNew };
                (&touch.key, one(Operation::Expire(end)), Shows::Nothing, answer)
            }
            Work::Delete { keys, .. } if keys.len() == 1 => {
                (&keys[0], one(Operation::Clear), Shows::Nothing, Changed::Removed)
            }
            Work::Ask(Request::Put(put), Shape::Done) => {
                let mut steps = one(Operation::Set(put.item.value.clone()?));
                match put.item.expiry {
                    Expiry::At(at) => steps.push(Step::new(Operation::Expire(Some(at)))),
                    Expiry::Never => steps.push(Step::new(Operation::Expire(None))),
                    Expiry::Keep => {}
                    Expiry::TableDefault => {
                        self.parts.ends_by_table.push(self.steps.len() + steps.len());
                        steps.push(Step::new(Operation::Expire(None)));
                    }
                }
                if self.key.is_none() {
                    self.kind = Some(Kind::Value);
                }
                (&put.item.key, steps, Shows::Nothing, Changed::Done)
            }
            _ => return None,
        };
        // An answer shows what all steps found, or what all left.
        let both_show = shows != Shows::Nothing && self.shows != Shows::Nothing;
        if self.key.get_or_insert_with(|| key.clone()) != key || both_show && shows != self.shows {
            return None;
        }
        if shows != Shows::Nothing {
            self.shows = shows;
        }
        self.parts.commands.push((steps.len(), answer));
        self.steps.extend(steps);
        Some(self)
    }
}

impl Together {
    /// With answers that are known already.
    pub(super) fn and_tell(self, told: Told) -> Self {
        if told.is_empty() { self } else { Self::Telling(Box::new(self), told) }
    }

    pub(super) fn writes(&self) -> bool {
        match self {
            Self::Alone(work) => work.writes(),
            Self::Telling(together, _) => together.writes(),
            Self::Change(..) | Self::Batch(..) | Self::Guarded(..) => true,
            Self::Pipelined(works) => works.iter().any(Work::writes),
        }
    }

    pub(super) fn each_key(&self, see: &mut dyn FnMut(&[u8])) {
        match self {
            Self::Alone(work) => work.each_key(see),
            Self::Telling(together, _) => together.each_key(see),
            Self::Change(change, _) => see(&change.key),
            Self::Batch(batch, ..) => batch.writes.iter().for_each(|write| see(&write.item.key)),
            Self::Pipelined(works) => works.iter().for_each(|work| work.each_key(&mut *see)),
            Self::Guarded(_, item) => see(&item.key),
        }
    }
}

/// Whether work has none of these keys; adds its own if so.
fn is_apart(work: &Work, keys: &mut BTreeSet<u64>) -> bool {
    let mut own = BTreeSet::new();
    work.each_key(|key| {
        own.insert(xxh3_64(key));
    });
    let apart = own.is_disjoint(keys);
    if apart {
        keys.append(&mut own);
    }
    apart
}

impl Executor {
    /// One atomic batch for several commands.
    pub(super) async fn write_together(
        &self,
        by: &Asking<'_>,
        database: Option<u8>,
        (batch, answers, works): (AtomicBatch, Vec<Reply>, Option<Vec<Work>>),
    ) -> Result<Reply, CommandError> {
        match (by.call(Request::AtomicBatch(batch)).await, works) {
            (Ok(Outcome::Batch(_)), _) => Ok(Reply::Array(answers)),
            (Err(RequestError::InvalidArgument { .. }), Some(works)) => {
                Ok(self.pipelined(by, database, works).await)
            }
            (Err(RequestError::InvalidArgument { why, .. }), None) => {
                Err(CommandError::Discarded(why))
            }
            (Err(error), _) => Err(error.into()),
            _ => Err(CommandError::OtherOutcome),
        }
    }

    /// Each command by itself: those on different keys beside each other, those on one key in their order.
    pub(super) async fn pipelined(
        &self,
        by: &Asking<'_>,
        database: Option<u8>,
        works: Vec<Work>,
    ) -> Reply {
        let mut answers = Vec::with_capacity(works.len());
        let mut works = works.into_iter().peekable();
        while works.peek().is_some() {
            let (mut keys, mut beside) = (BTreeSet::new(), Vec::new());
            while beside.len() < COMMANDS_AT_ONCE
                && let Some(work) = works.next_if(|work| is_apart(work, &mut keys))
            {
                beside.push(self.alone(by, database, work));
            }
            let done = join_all(beside).await.into_iter();
            answers.extend(done.map(|reply| reply.unwrap_or_else(Reply::from)));
        }
        Reply::Array(answers)
    }
}

impl Asking<'_> {
    /// One change for several commands.
    pub(super) async fn change_together(
        &self,
        mut change: Change,
        parts: Parts,
    ) -> Result<Reply, CommandError> {
        let Parts { commands, ends_by_table } = parts;
        if !ends_by_table.is_empty() {
            let ends = self.default_end(change.table.clone()).await?;
            for step in ends_by_table {
                change.steps[step].operation = Operation::Expire(ends);
            }
        }
        let Outcome::Changed(done) = self.call(Request::Change(change)).await? else {
            return Err(CommandError::OtherOutcome);
        };
        let mut steps = done.steps.into_iter();
        let answers = commands.into_iter().map(|(count, answer)| {
            let steps = steps.by_ref().take(count).collect();
            let part = ChangeOutcome { steps, applied: done.applied, ..ChangeOutcome::default() };
            answer.reply(part).unwrap_or_else(Reply::from)
        });
        Ok(Reply::Array(answers.collect()))
    }

    /// When a key ends that is written now without an end of its own.
    async fn default_end(&self, table: TableName) -> Result<Option<Millis>, CommandError> {
        match self.call(Request::DescribeTable(table)).await {
            Ok(Outcome::Table(table)) => Ok(table.def.options.default_end(self.front.now())),
            // A database that nobody has used yet.
            Err(RequestError::UnknownTable(_)) => Ok(None),
            Ok(_) => Err(CommandError::OtherOutcome),
            Err(error) => Err(error.into()),
        }
    }
}
