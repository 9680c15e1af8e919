//! Operations and their answers, independent of any protocol.
//!
//! Values and elements are numbers. In a map or sorted set, the number is both name and value. In a
//! stream it is also the ID.

use std::time::{SystemTime, UNIX_EPOCH};

use meridian_types::{ConsistencyLevel as Level, WriteId};

use super::setting::Protocol;

pub(super) const HOUR_MS: u64 = 3_600_000;

/// The name of the index, and of its field.
pub(super) const INDEX: &str = "n";

/// The name of an index on an expression, which gives the same results.
pub(super) const EXPRESSION: &str = "tags";

/// An operation on the first of a scenario's two keys, unless it says otherwise.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Op {
    Get,
    /// Remembers the causal context for [`If::Context`].
    GetContext,
    /// Remembers the version for [`If::Version`]: an ETag. RESP runs `Watch` instead.
    GetVersion,
    /// Begins a conditional write, and returns no data.
    Watch,
    /// Reads both keys.
    MultiGet,
    /// Lists the keys of a table that never changes.
    Scan,
    Put(u64, Ttl, If),
    Delete(If),
    Touch(Ttl),
    /// Writes both keys; `None` deletes.
    Batch([Option<u64>; 2], Ttl),
    AtomicBatch([Option<u64>; 2], Ttl),
    /// The same through `Batches`. The condition applies to the first item.
    Commit([Option<u64>; 2], Ttl, If),
    /// [`Op::AddBounded`] and a put of the second key, in one atomic batch.
    Order(i64, u64),
    Increment(Ttl),
    Add(Collection, u64, Ttl),
    Remove(Collection, u64),
    /// Removes the first element. A set must have at most one.
    Pop(Collection),
    Elements(Collection),
    Count(Collection),
    /// Moves the first element of a list to the end of the second key.
    Move,
    /// Renames the first key to the second.
    Rename,
    GetSet(u64),
    /// Increments the first key and then the key with this index, in one `MULTI` block.
    Multi(usize, If),
    /// Increments the key in Lua.
    Script,
    /// Runs the operation on the items `0` and `1` of one partition, in place of the two keys.
    Item(&'static Self),
    /// Reads the second item and a missing one by their sort keys.
    GetItems,
    CountItems,
    /// Deletes the items from this sort key on.
    DeleteRange(usize),
    /// Finds the keys with a value in this inclusive range, one on each page.
    Query(&'static str, u64, u64),
    /// Adds to a bounded counter. It must not take more than the local share, unless that is more
    /// than the whole value.
    AddBounded(i64),
    /// Creates a stream's only consumer group.
    CreateGroup,
    /// Delivers the group's next entry.
    ReadGroup,
    Acknowledge(u64),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Collection {
    Set,
    Map,
    SortedSet,
    List,
    /// It must keep an entry.
    Stream,
    /// A bounded counter, whose only element is its value.
    Bounded,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Ttl {
    /// The request names none. For a touch, this removes the TTL.
    Unset,
    Hours(u64),
    Keep,
    /// A deadline that has passed.
    Past,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum If {
    Always,
    Absent,
    Present,
    Version,
    Context,
}

impl Op {
    /// The operation without [`Op::Item`].
    pub(super) fn inner(self) -> Self {
        if let Self::Item(op) = self { *op } else { self }
    }

    pub(super) fn is_on_items(self) -> bool {
        matches!(self, Self::Item(_) | Self::DeleteRange(_) | Self::GetItems | Self::CountItems)
    }

    pub(super) fn writes_stream(self) -> bool {
        use Op::*;
        matches!(self, Add(Collection::Stream, ..) | Remove(Collection::Stream, _))
            || matches!(self, CreateGroup | ReadGroup | Acknowledge(_))
    }

    pub(super) fn is_read(self) -> bool {
        use Op::*;
        matches!(self.inner(), Get | GetContext | GetVersion | MultiGet | Query(..))
            || matches!(self, Scan | Elements(_) | Count(_) | GetItems | CountItems)
    }

    pub(super) fn uses_both_keys(self) -> bool {
        use Op::*;
        matches!(self, MultiGet | Batch(..) | Move | Rename | Multi(1, _))
            || matches!(self.inner(), AtomicBatch(..) | Commit(..) | Order(..) | DeleteRange(_))
    }

    pub(super) fn ttl(self) -> Ttl {
        use Op::*;
        match self.inner() {
            Put(_, ttl, _) | Touch(ttl) | Batch(_, ttl) | AtomicBatch(_, ttl) => ttl,
            Increment(ttl) | Commit(_, ttl, _) | Add(_, _, ttl) => ttl,
            _ => Ttl::Unset,
        }
    }

    pub(super) fn condition(self) -> If {
        match self.inner() {
            Self::Put(_, _, condition) | Self::Delete(condition) | Self::Multi(_, condition) => {
                condition
            }
            Self::Commit(.., condition) => condition,
            _ => If::Always,
        }
    }

    /// Whether the protocol has a request for the operation.
    pub(super) fn exists_in(self, protocol: Protocol) -> bool {
        use Op::*;
        let is_resp = protocol == Protocol::Resp;
        match self {
            Watch | Rename | GetSet(_) | Multi(..) | Script => is_resp,
            _ if self.writes_stream() || self == Count(Collection::Stream) => is_resp,
            GetVersion | Query(..) | Commit(..) | Order(..) => !is_resp,
            _ if self.is_on_items() => !is_resp,
            Delete(If::Absent | If::Present) | Batch([Some(_), None] | [None, Some(_)], _) => {
                !is_resp
            }
            Batch(_, ttl) | Increment(ttl) | Add(_, _, ttl) => !is_resp || ttl == Ttl::Unset,
            _ => true,
        }
    }
}

impl Ttl {
    /// The deadline in Unix milliseconds, if there is one.
    pub(super) fn deadline(self) -> Option<u64> {
        match self {
            Self::Hours(hours) => Some(now_ms() + hours * HOUR_MS),
            Self::Past => Some(now_ms() - HOUR_MS),
            Self::Unset | Self::Keep => None,
        }
    }
}

#[allow(clippy::disallowed_methods, reason = "real nodes follow the real clock")]
fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis().try_into().unwrap()
}

/// Rounds to whole hours, so that the test's own duration does not matter.
pub(super) fn hours_until(deadline: u64) -> u64 {
    (deadline + HOUR_MS / 2).saturating_sub(now_ms()) / HOUR_MS
}

/// The values of a key in ascending order, each with its TTL in hours.
pub(super) type Siblings = Vec<(u64, Option<u64>)>;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Answer {
    /// Whether the condition held or, for a touch, whether the TTL changed.
    Applied(bool),
    /// Elements, counts or sums.
    Numbers(Vec<u64>),
    Values(Siblings),
    /// The siblings of each key.
    Rows(Vec<Vec<u64>>),
    /// Keys or items in the order of the reply, each with its index and its siblings.
    Found(Vec<(usize, Siblings)>),
    /// A whole collection with its TTL.
    Collection(Collection, Vec<u64>, Option<u64>),
}

pub(super) const DONE: Answer = Answer::Applied(true);

/// An error reply.
#[derive(Debug)]
pub(super) struct Failure {
    /// The code, followed by the effect unless that is `not_applied`.
    pub(super) code: String,
    pub(super) message: String,
}

impl Failure {
    pub(super) fn new(code: &str, effect: &str, message: &str) -> Self {
        let code = if effect == "not_applied" { code.into() } else { format!("{code} {effect}") };
        Self { code, message: message.to_owned() }
    }

    /// A reply that does not fit the request.
    pub(super) fn malformed(reply: impl std::fmt::Debug) -> Self {
        Self { code: "malformed reply".to_owned(), message: format!("{reply:?}") }
    }
}

pub(super) type Reply<T = Answer> = Result<T, Failure>;

/// Parses digits, or a document of [`Call::value`].
pub(super) fn number(text: impl AsRef<[u8]>) -> Reply<u64> {
    let text = String::from_utf8_lossy(text.as_ref());
    let in_document = text.strip_suffix("\"}").and_then(|it| it.rsplit(':').next());
    in_document.unwrap_or(&text).parse().map_err(|_invalid| Failure::malformed(&text))
}

/// An element of a map or sorted set.
pub(super) fn pair(name: u64, value: u64) -> Reply<u64> {
    (name == value).then_some(name).ok_or_else(|| Failure::malformed((name, value)))
}

/// An entry of a stream, whose only field holds this number.
pub(super) fn entry(id: &str, fields: &[u64]) -> Reply<u64> {
    match *fields {
        [number] if id == format!("{number}-0") => Ok(number),
        _ => Err(Failure::malformed((id, fields))),
    }
}

pub(super) fn sorted<T: Ord>(mut items: Vec<T>) -> Vec<T> {
    items.sort();
    items
}

/// Where and how an operation runs.
#[derive(Clone, Copy)]
pub(super) struct Call<'a> {
    pub(super) table: &'a str,
    pub(super) keys: [&'a str; 2],
    pub(super) level: Level,
    /// One for each key.
    pub(super) write_ids: Option<[WriteId; 2]>,
    /// Whether values are JSON documents.
    pub(super) is_indexed: bool,
}

impl Call<'_> {
    /// The text that a put stores.
    pub(super) fn value(self, number: u64) -> String {
        match self.is_indexed {
            true => format!(r#"{{"tags":[true,{0}],"{INDEX}":{0}}}"#, self.term(number)),
            false => number.to_string(),
        }
    }

    /// The indexed field as JSON. Its prefix keeps other scenarios' keys out of a query.
    pub(super) fn term(self, digit: u64) -> String {
        format!(r#""{}:{digit}""#, self.keys[0])
    }
}

/// The sort keys of a partition's items.
pub(super) const SORT_KEYS: [&str; 2] = ["0", "1"];

/// The index of a key or sort key that a reply names.
pub(super) fn position(names: [&str; 2], name: impl AsRef<[u8]>) -> Reply<usize> {
    let name = String::from_utf8_lossy(name.as_ref());
    names.iter().position(|it| *it == name).ok_or_else(|| Failure::malformed(name))
}

/// A connection, with its session and the context and version that it read last.
pub(super) trait Client {
    fn run(&mut self, op: Op, call: Call<'_>) -> Reply;
}
