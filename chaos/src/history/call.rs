//! Commands and their replies, as clients saw them.
//!
//! Nothing here comes from inside a node, so a client of real processes can record the same history.

use meridian_service::Effect;
use meridian_types::{ConsistencyLevel, DcId, NodeId, TableId};
use serde::{Deserialize, Serialize};

use super::{CallText, Failure, Labels, OpId, SessionId};
use crate::sim::Micros;

/// A few keys that no other object's calls use. Each object's history is checked separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Object {
    /// The table of its keys.
    pub table: TableId,
    /// Unique in a run.
    pub number: u32,
}

impl Object {
    /// The number of calls for which [`Op::value`] and [`Op::increment`] have distinct results.
    pub const MAX_CALLS: u32 = 40;

    /// The name of a key. Keys 0 and 1 share a hash slot, as do 2 and 3, and so on.
    #[must_use]
    pub fn key_name(self, key: u8) -> String {
        format!("{{c{}.{}}}{key}", self.number, key / 2)
    }
}

/// A completed request: one command, or several that must be applied atomically.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Call {
    /// Unique in a run. Calls are never retried.
    pub id: OpId,
    /// The object whose keys it uses.
    pub object: Object,
    /// The coordinator.
    pub node: NodeId,
    /// The coordinator's datacenter.
    pub dc: DcId,
    /// The consistency level.
    pub level: ConsistencyLevel,
    /// The session whose token it carried. The calls of a session do not overlap.
    pub session: Option<SessionId>,
    /// Whether this is a read after the cluster converged, which sees everything at any level.
    pub is_final: bool,
    /// When the client sent it.
    pub began: Micros,
    /// When the client got the result or gave up.
    pub ended: Micros,
    /// The commands, in order.
    pub commands: Vec<Command>,
    /// One reply per command. A lost reply is a failure with an unknown effect.
    pub result: Result<Vec<Reply>, Failure>,
}

impl Call {
    /// A call outside any session that was sent at `began` and has no reply yet.
    #[must_use]
    pub fn new(
        id: OpId,
        object: Object,
        (node, dc): (NodeId, DcId),
        level: ConsistencyLevel,
        began: Micros,
        commands: Vec<Command>,
    ) -> Self {
        let (session, is_final, ended, result) = (None, false, began, Err(Failure::NO_REPLY));
        Self { id, object, node, dc, level, session, is_final, began, ended, commands, result }
    }

    /// The commands and their result, without times and place.
    #[must_use]
    pub fn summary(&self) -> String {
        CallText { labels: &Labels::default(), object: self.object, key: None }.summary(self)
    }

    /// Whether the call may have had an effect.
    #[must_use]
    pub fn may_have_run(&self) -> bool {
        self.result.as_ref().err().is_none_or(|failure| failure.effect == Effect::Unknown)
    }

    /// Whether all its commands are reads.
    #[must_use]
    pub fn only_reads(&self) -> bool {
        Command::only_read(&self.commands)
    }

    /// Whether it runs at SERIAL or LOCAL_SERIAL.
    #[must_use]
    pub fn is_serial(&self) -> bool {
        matches!(self.level, ConsistencyLevel::Serial | ConsistencyLevel::LocalSerial)
    }

    /// The kind of request, for statistics.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        match self.commands.as_slice() {
            all if all.iter().any(|it| it.watched().is_some()) => "watched transaction",
            [only] => only.name(),
            all if Command::cross_slots(all) => "cross-slot batch",
            [first, rest @ ..] if rest.iter().all(|it| it.key == first.key) => first.name(),
            _ => "transaction",
        }
    }
}

/// An operation on one key of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Command {
    /// The key; see [`Object::key_name`].
    pub key: u8,
    /// The key's data type, which is the same in all calls.
    pub data: DataType,
    /// The operation.
    pub op: Op,
}

impl Command {
    /// Delivers again every entry that the group of the stream at key 0 has delivered.
    pub(crate) const REDELIVER: Self = Self { key: 1, data: DataType::Stream, op: Op::Read };

    pub(crate) fn only_read(commands: &[Self]) -> bool {
        commands.iter().all(|command| command.op.is_read())
    }

    pub(crate) fn cross_slots(commands: &[Self]) -> bool {
        let mut slots = commands.iter().flat_map(Self::keys).map(|key| key / 2);
        slots.next().is_some_and(|first| slots.any(|slot| slot != first))
    }

    /// Every key that the command uses.
    pub(crate) fn keys(&self) -> impl Iterator<Item = u8> + use<> {
        let other = if let Op::Move(to) = self.op { Some(to) } else { self.watched() };
        std::iter::once(self.key).chain(other)
    }

    /// The key that the client watches and reads before it sends the command.
    pub(crate) fn watched(&self) -> Option<u8> {
        if let Op::AssignFrom(source, _) = self.op { Some(source) } else { None }
    }

    /// The name of the corresponding Redis or CLI command.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match (self.op, self.data) {
            (Op::Read, DataType::Partition) | (Op::ReadRange(..), _) => "item list",
            (Op::Assign(..), DataType::Partition) => "item put",
            (Op::Remove(_), DataType::Partition) | (Op::RemoveRange(..), _) => "item delete",
            (Op::Read, DataType::Indexed) | (Op::Query(..), _) => "index query",
            (Op::Assign(..), DataType::Indexed) => "SET",
            (Op::Remove(_), DataType::Indexed) => "DEL",
            (Op::Read, DataType::Bounded) => "bounded get",
            (Op::Add(_, ..0), DataType::Bounded) => "bounded take",
            (_, DataType::Bounded) => "bounded add",
            (Op::Read, DataType::List) => "LRANGE",
            (Op::Assign(..), DataType::List) => "RPUSH",
            (Op::Pop, DataType::List) => "LPOP",
            _ if *self == Self::REDELIVER => "XREADGROUP 0",
            (Op::Read, DataType::Stream) => "XRANGE",
            (Op::Assign(..), DataType::Stream) => "XADD",
            (Op::Pop, DataType::Stream) => "XREADGROUP",
            (Op::Move(_), _) => "LMOVE",
            (Op::Read, DataType::String | DataType::Account) => "GET",
            (Op::Read, DataType::Set) => "SMEMBERS",
            (Op::Read, DataType::Hash) => "HGETALL",
            (Op::Assign(..), DataType::String | DataType::Account) | (Op::AssignFrom(..), _) => {
                "SET"
            }
            (Op::Assign(..), DataType::Set) => "SADD",
            (Op::Assign(..), DataType::Hash) => "HSET",
            (Op::AssignUntil(..), _) => "SET PXAT",
            (Op::AssignIfAbsent(_), _) => "SETNX",
            (Op::Swap(_), _) => "GETSET",
            (Op::Add(..), DataType::Hash) => "HINCRBY",
            (Op::Add(..), _) => "INCRBY",
            (Op::Remove(_), DataType::Hash) => "HDEL",
            (Op::Remove(_), _) => "SREM",
            (Op::Pop, _) => "SPOP",
            (Op::Delete, _) => "DEL",
            (Op::Expire(_), _) => "PEXPIREAT",
            (Op::Update(_), _) => "UPDATE",
            (Op::CompareAndSet(..), _) => "CAS",
        }
    }
}

/// A key is a map from elements to numbers. A string has only element 0; a set has only value 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum DataType {
    /// A string that holds a number, or a key of a table that is not typed.
    String,
    /// A set.
    Set,
    /// A hash whose fields hold numbers.
    Hash,
    /// A list of numbers. Every value is element 0, and replies are in list order.
    List,
    /// A string that holds a balance, which is 0 if absent. Its amounts are arbitrary numbers.
    Account,
    /// A stream with one group. It is like a list, but a pop delivers an entry and leaves it there.
    Stream,
    /// A partition of a table with sort keys. Its elements are the items.
    Partition,
    /// Keys with an indexed field. Each element is a key, and all reads are queries.
    Indexed,
    /// A bounded counter whose bound is 0. Its amounts are arbitrary small numbers.
    Bounded,
}

/// An operation. Its values must come from [`Self::value`] and [`Self::increment`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Op {
    /// Returns the whole key.
    Read,
    /// Gives an element a value, or appends the value to a list.
    Assign(u8, i64),
    /// Gives a string a value and a deadline.
    AssignUntil(i64, Micros),
    /// Gives a string a value unless it has one.
    AssignIfAbsent(i64),
    /// Gives a string a value and returns the old one.
    Swap(i64),
    /// Adds to an element and returns the sum.
    Add(u8, i64),
    /// Removes an element.
    Remove(u8),
    /// Removes any one element, or the first of a list, and returns it.
    Pop,
    /// Deletes the key.
    Delete,
    /// Gives the key a deadline.
    Expire(Micros),
    /// Read-modify-write: reads a string, unites the bits of its siblings, sets this
    /// [increment](Self::increment)'s bit, and writes the result with the read's causal context.
    Update(i64),
    /// Gives a string the second value if it has the first.
    CompareAndSet(i64, i64),
    /// Moves the first element of a list to the end of the list with this key, and returns it.
    Move(u8),
    /// Gives an account the balance of this one plus an amount, and returns the sum. The client
    /// watches and reads the source before it sends the call's transaction.
    AssignFrom(u8, i64),
    /// Reads the items from the first to the second, in several pages and in that direction.
    ReadRange(u8, u8),
    /// Deletes the items from the first to the second. It returns those that the replica may have
    /// had, with the value 0.
    RemoveRange(u8, u8),
    /// Returns the keys with a value from the first to the second, with all their siblings.
    Query(i64, i64),
}

impl Op {
    pub(crate) const fn is_read(self) -> bool {
        matches!(self, Self::Read | Self::ReadRange(..) | Self::Query(..))
    }

    /// Whether an element is in the operation's range. True if it has none.
    pub(crate) fn selects(self, (element, value): (u8, i64)) -> bool {
        match self {
            Self::ReadRange(a, b) | Self::RemoveRange(a, b) => {
                (a.min(b)..=a.max(b)).contains(&element)
            }
            Self::Query(low, high) => (low..=high).contains(&value),
            _ => true,
        }
    }

    /// The value that an object's `nth` call assigns. It has no bit in common with any increment,
    /// so a number identifies the assignment and all increments that it consists of.
    #[must_use]
    pub const fn value(nth: u32) -> i64 {
        (nth as i64 + 1) << Object::MAX_CALLS
    }

    /// The amount that an object's `nth` call adds.
    #[must_use]
    pub const fn increment(nth: u32) -> i64 {
        1 << nth
    }
}

/// The reply to a command.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Reply {
    /// Success, with no information about the key.
    Done,
    /// Whether the command's element or key existed before it.
    Existed(bool),
    /// Elements and their values, sorted. A string with siblings has element 0 several times.
    Elements(Vec<(u8, i64)>),
    /// The result of an addition.
    Sum(i64),
    /// Whether a compare-and-set found the expected value.
    Applied(bool),
    /// A bounded counter has too little in all datacenters together.
    SoldOut,
    /// Other datacenters hold the rest of a bounded counter.
    NoneLeftHere,
}

impl Reply {
    /// The balance in the reply to a read of an account.
    pub(crate) fn balance(&self) -> i64 {
        if let Self::Elements(all) = self { all.first().map_or(0, |it| it.1) } else { 0 }
    }
}
