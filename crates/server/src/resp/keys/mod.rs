//! Commands on keys of typed tables: sets, maps, sorted sets, counters.
//!
//! Most are one request, whose outcome `answer` turns into a reply. The others run inside a
//! transaction if their keys share a slot; see [`KeyWork::has_steps`].

mod answer;
mod blocking;
mod combine;
mod contents;
mod copy;
mod describe;
mod edit;
mod list;
mod mark;
mod pages;
mod pop;
mod range;
mod select;
mod sketch;
mod strings;
mod whole;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use meridian_crdt::typed::list::Side;
use meridian_service::{
    Change, ChangeOutcome, Delete, End, KeyOutcome, KeyPart, ListCommand, Outcome, Pop, Program,
    ReadKey, Request, Shows, Step, Transaction,
};
use meridian_types::{ConsistencyLevel, TableName};

pub(super) use answer::{Changed, Found, score_text};
pub(super) use blocking::{BlockingPop, Take, Taken};
pub(super) use combine::{Aggregate, Combine, Gives, How};
pub(super) use copy::{Copied, Copying};
pub(super) use describe::Aspect;
pub(super) use edit::{Edit, float};
pub(super) use list::Listed;
pub(super) use pages::Page;
pub(super) use range::{Bound, Range, Span};
pub(super) use strings::{Bits, StringWork};
pub(super) use whole::{Kept, MAX_COLLECTION_BYTES, Then, Whole};

use super::asking::Asking;
use super::error::CommandError;
use super::reply::Reply;

/// Keys of one command that are read at the same time.
const KEYS_AT_ONCE: usize = 64;

/// What a command asks of keys of a typed table.
#[derive(Debug)]
pub(super) enum KeyWork {
    /// One change.
    Change(Change, Changed),
    /// One read.
    Read(ReadKey, Found),
    /// Counts the keys that are there.
    Exists(Place, Vec<Bytes>),
    /// Reads whole collections, and makes an answer of them.
    Whole(Whole),
    /// A page of a collection.
    Page(Page),
    /// Removes members, and answers with them: how many (one, without a number), and from where.
    Pop(Place, Bytes, Option<usize>, End),
    /// The same, of the first sorted set that has any.
    PopFirst(Place, Vec<Bytes>, usize, End),
    /// A pop that waits for elements, unless it is part of a transaction.
    Blocking(Box<BlockingPop>),
    /// A bit command or `MSETNX`.
    String(Place, StringWork),
    /// Makes one sorted set of several.
    Combine(Combine),
    /// About how many different items these HyperLogLogs have counted.
    Estimate(Place, Vec<Bytes>),
    /// Adds to the first one what the others have counted.
    Merge(Place, Bytes, Vec<Bytes>),
    /// Puts what a key holds under another name.
    Copy(Copied),
    /// Tells something of a key that is not its value.
    Describe(Place, Bytes, Aspect),
    /// Removes the members of a sorted set that lie there.
    RemoveRange(Place, Bytes, Range),
    /// Makes a new value of the old one, of the key or of a field.
    Edit(Place, Bytes, Option<Bytes>, Edit),
    /// Moves a member from one set to another.
    Move(Place, [Bytes; 2], Bytes),
    /// One command on a list.
    List(Place, ListCommand, Listed),
    /// Pops up to so many elements from one end of the first list that has any.
    PopFirstList(Place, Vec<Bytes>, (Side, u64)),
}

/// Where a command's keys are, and how they are read and written.
#[derive(Clone, Debug)]
pub(super) struct Place {
    pub(super) table: TableName,
    /// The field of maps that is read in place of the keys: `MERIDIAN.FIELD`. Every command carries this, and
    /// few have one.
    pub(super) field: Option<Box<Bytes>>,
    pub(super) level: ConsistencyLevel,
}

impl Place {
    pub(super) fn of(table: &TableName, level: ConsistencyLevel) -> Self {
        Self { table: table.clone(), field: None, level }
    }

    pub(super) fn transaction(&self, mut keys: Vec<Bytes>, program: Program) -> Transaction {
        keys.sort_unstable();
        keys.dedup();
        Transaction::new(self.table.clone(), keys, program, self.level)
    }

    /// A transaction that does nothing but report or check the version of a key.
    pub(super) fn probe(&self, key: Bytes) -> Transaction {
        let mut probe = self.transaction(vec![key], Program::Requests(Vec::new()));
        probe.read_only = true;
        probe
    }

    pub(super) fn delete(&self, key: Bytes) -> Request {
        Request::Delete(Delete {
            table: self.table.clone(),
            key,
            context: None,
            write_id: None,
            consistency: self.level,
            report_existed: true,
        })
    }

    pub(super) fn read(&self, key: Bytes, part: KeyPart) -> ReadKey {
        let (table, field) = (self.table.clone(), self.field.as_deref().cloned());
        ReadKey { table, key, field, part, consistency: self.level }
    }

    pub(super) fn change(&self, key: Bytes, steps: Vec<Step>) -> Change {
        Change {
            table: self.table.clone(),
            key,
            kind: None,
            replaces: false,
            condition: None,
            steps,
            pop: None,
            shows: Shows::Nothing,
            consistency: self.level,
            write_id: None,
        }
    }
}

impl KeyWork {
    pub(super) fn writes(&self) -> bool {
        match self {
            Self::Change(..)
            | Self::Pop(..)
            | Self::RemoveRange(..)
            | Self::Edit(..)
            | Self::PopFirst(..)
            | Self::Merge(..)
            | Self::Copy(_)
            | Self::PopFirstList(..)
            | Self::Move(..) => true,
            Self::List(_, command, _) => command.operation.writes(),
            Self::Read(..)
            | Self::Exists(..)
            | Self::Page(_)
            | Self::Estimate(..)
            | Self::Describe(..) => false,
            Self::Blocking(_) => true,
            Self::String(_, work) => work.writes(),
            Self::Whole(whole) => whole.kept.is_some(),
            Self::Combine(combine) => matches!(combine.gives, Gives::Kept(_)),
        }
    }

    /// Whether it takes several requests that must be one atomic step.
    pub(super) fn has_steps(&self) -> bool {
        match self {
            // `EXISTS` and whole-collection reads start their own transactions where needed.
            Self::Change(..) | Self::Read(..) | Self::Exists(..) | Self::List(..) => false,
            Self::Whole(whole) => whole.keys.len() > 1 || whole.kept.is_some(),
            Self::Estimate(_, keys) | Self::PopFirstList(_, keys, _) => keys.len() > 1,
            Self::Blocking(_) => true,
            Self::String(_, work) => work.writes(),
            Self::Pop(_, _, count, _) => count.is_some_and(|count| count > Pop::MAX_COUNT),
            Self::Page(_)
            | Self::PopFirst(..)
            | Self::Combine(_)
            | Self::Merge(..)
            | Self::Copy(_)
            | Self::Describe(..)
            | Self::RemoveRange(..)
            | Self::Edit(..)
            | Self::Move(..) => true,
        }
    }

    /// The same on a field of the map under that key; `None` where that has no meaning.
    pub(super) fn of_field(mut self, field: Bytes) -> Option<Self> {
        match &mut self {
            Self::Change(change, _) if change.pop.is_none() => {
                change.steps.iter_mut().for_each(|step| step.field = Some(field.clone()));
            }
            Self::Read(read, _) => read.field = Some(field),
            Self::Whole(Whole { place, kept: None, .. }) | Self::Estimate(place, _) => {
                place.field = Some(Box::new(field));
            }
            _ => return None,
        }
        Some(self)
    }

    pub(super) fn each_key(&self, mut see: impl FnMut(&Bytes)) {
        match self {
            Self::Change(change, _) => see(&change.key),
            Self::Read(read, _) => see(&read.key),
            Self::Page(page) => see(&page.key),
            Self::Blocking(pop) => pop.each_key(see),
            Self::String(_, work) => work.each_key(see),
            Self::Exists(_, keys) | Self::Whole(Whole { keys, kept: None, .. }) => {
                keys.iter().for_each(see);
            }
            Self::Whole(Whole { keys, kept: Some(kept), .. }) => {
                keys.iter().chain([&kept.key]).for_each(see);
            }
            Self::Pop(_, key, ..)
            | Self::RemoveRange(_, key, _)
            | Self::Describe(_, key, _)
            | Self::Edit(_, key, ..) => see(key),
            Self::List(_, command, _) => command.keys().for_each(see),
            Self::PopFirst(_, keys, ..)
            | Self::PopFirstList(_, keys, _)
            | Self::Estimate(_, keys) => {
                keys.iter().for_each(see);
            }
            Self::Merge(_, key, keys) => keys.iter().chain([key]).for_each(see),
            Self::Copy(copy) => [&copy.from, &copy.to].into_iter().for_each(see),
            Self::Combine(combine) => {
                let kept = match &combine.gives {
                    Gives::Kept(key) => Some(key),
                    _ => None,
                };
                combine.keys.iter().chain(kept).for_each(see);
            }
            Self::Move(_, keys, _) => keys.iter().for_each(see),
        }
    }

    pub(super) async fn run(self, by: &Asking<'_>) -> Result<Reply, CommandError> {
        match self {
            Self::Change(change, answer) => answer.reply(by.change(change).await?),
            Self::List(place, command, answer) => answer.reply(by.list(&place, command).await?),
            Self::PopFirstList(place, keys, pop) => list::pop_first(by, &place, keys, pop).await,
            Self::Read(read, Found::Type) if read.field.is_none() => {
                let (place, key) = (Place::of(&read.table, read.consistency), read.key.clone());
                let kind = by.read_key(read).await?.kind;
                by.type_of(&place, &key, kind).await.map(Reply::Simple)
            }
            Self::Read(read, answer) => answer.reply(by.read_key(read).await?, by.now()),
            Self::Exists(place, keys) => by.exists(&place, &keys).await,
            Self::Whole(whole) => whole.run(by).await,
            Self::Page(page) => page.run(by).await,
            Self::Pop(place, key, count, end) => pop::pop(by, &place, key, count, end).await,
            Self::PopFirst(place, keys, count, end) => {
                pop::pop_first(by, &place, keys, count, end).await
            }
            Self::Blocking(pop) => Box::pin(pop.run(by)).await,
            Self::String(place, work) => Box::pin(work.run(by, &place)).await,
            Self::Combine(combine) => combine.run(by).await,
            Self::Estimate(place, keys) => by.estimated(&place, keys).await,
            Self::Merge(place, to, from) => by.merge_sketches(&place, to, from).await,
            Self::Copy(copy) => copy.run(by).await,
            Self::Describe(place, key, aspect) => by.describe(&place, key, aspect).await,
            Self::RemoveRange(place, key, range) => {
                whole::remove_range(by, &place, key, &range).await
            }
            Self::Edit(place, key, field, edit) => edit.run(by, &place, key, field).await,
            Self::Move(place, keys, member) => copy::move_member(by, &place, keys, member).await,
        }
    }
}

impl Asking<'_> {
    async fn change(&self, change: Change) -> Result<ChangeOutcome, CommandError> {
        match self.call(Request::Change(change)).await? {
            Outcome::Changed(done) => Ok(done),
            _ => Err(CommandError::OtherOutcome),
        }
    }

    pub(super) async fn read_key(&self, read: ReadKey) -> Result<KeyOutcome, CommandError> {
        match self.call(Request::ReadKey(read)).await? {
            Outcome::Key(key) => Ok(key),
            _ => Err(CommandError::OtherOutcome),
        }
    }

    /// The keys that `TYPE` calls this, in their order.
    pub(super) async fn of_type(
        &self,
        place: &Place,
        keys: Vec<Bytes>,
        kind: &str,
    ) -> Result<Vec<Bytes>, CommandError> {
        let read = async |key: Bytes| {
            let found = self.read_key(place.read(key.clone(), KeyPart::Kind)).await?;
            let is_match =
                found.kind.is_some() && self.type_of(place, &key, found.kind).await? == kind;
            Ok::<_, CommandError>(is_match.then_some(key))
        };
        let all = futures::stream::iter(keys.into_iter().map(read)).buffered(KEYS_AT_ONCE);
        all.try_filter_map(async |key| Ok(key)).try_collect().await
    }
}
