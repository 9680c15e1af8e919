//! Operations and their answers, independent of any protocol.
//!
//! Values and elements are numbers. In a map or sorted set, the number is both name and value.

use std::time::{SystemTime, UNIX_EPOCH};

use meridian_types::{ConsistencyLevel as Level, WriteId};

use super::setting::Protocol;

pub(super) const HOUR_MS: u64 = 3_600_000;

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
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Collection {
    Set,
    Map,
    SortedSet,
    List,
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
    pub(super) fn is_read(self) -> bool {
        use Op::*;
        matches!(self, Get | GetContext | GetVersion | MultiGet | Scan | Elements(_) | Count(_))
    }

    pub(super) fn uses_both_keys(self) -> bool {
        use Op::*;
        matches!(self, MultiGet | Batch(..) | AtomicBatch(..) | Move | Rename | Multi(1, _))
    }

    pub(super) fn ttl(self) -> Ttl {
        use Op::*;
        match self {
            Put(_, ttl, _) | Touch(ttl) | Batch(_, ttl) | AtomicBatch(_, ttl) => ttl,
            Increment(ttl) | Add(_, _, ttl) => ttl,
            _ => Ttl::Unset,
        }
    }

    pub(super) fn condition(self) -> If {
        match self {
            Self::Put(_, _, condition) | Self::Delete(condition) | Self::Multi(_, condition) => {
                condition
            }
            _ => If::Always,
        }
    }

    /// Whether the protocol has a request for the operation.
    pub(super) fn exists_in(self, protocol: Protocol) -> bool {
        use Op::*;
        let is_resp = protocol == Protocol::Resp;
        match self {
            Watch | Rename | GetSet(_) | Multi(..) | Script => is_resp,
            GetVersion => !is_resp,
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

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Answer {
    /// Whether the condition held or, for a touch, whether the TTL changed.
    Applied(bool),
    /// Elements, counts or sums.
    Numbers(Vec<u64>),
    /// The siblings of a key in ascending order, each with its TTL in hours.
    Values(Vec<(u64, Option<u64>)>),
    /// The siblings of each key.
    Rows(Vec<Vec<u64>>),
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

pub(super) fn number(text: impl AsRef<[u8]>) -> Reply<u64> {
    let text = String::from_utf8_lossy(text.as_ref());
    text.parse().map_err(|_invalid| Failure::malformed(text))
}

/// An element of a map or sorted set.
pub(super) fn pair(name: u64, value: u64) -> Reply<u64> {
    (name == value).then_some(name).ok_or_else(|| Failure::malformed((name, value)))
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
}

/// A connection, with its session and the context and version that it read last.
pub(super) trait Client {
    fn run(&mut self, op: Op, call: Call<'_>) -> Reply;
}
