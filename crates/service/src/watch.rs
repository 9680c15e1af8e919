//! Streams of changed keys.

use std::future::Future;
use std::pin::Pin;

use bytes::Bytes;
use meridian_types::TableName;

use crate::{KeyOutcome, MergeFailure, ReadValue, RequestError};

/// Follows the changes of a table's keys.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Watch {
    /// The table.
    pub table: TableName,
    /// The keys whose changes are delivered.
    pub keys: WatchedKeys,
    /// The cursor of a [`Checkpoint`] of the same table and keys. `None` starts now.
    pub cursor: Option<Bytes>,
    /// Whether a watch without a cursor delivers the existing keys too.
    pub initial: bool,
    /// Whether a key is delivered again when it expires. A cursor keeps this choice.
    pub expiries: bool,
    /// Whether cursors must fit in an HTTP header. The nodes then keep long ones in memory, and the
    /// client gets a reference.
    pub short_cursors: bool,
    /// Whether a typed state has only its first element, and an expired key a typed state with only
    /// its expiry time. Keyspace notifications use it.
    #[doc(hidden)]
    pub summaries: bool,
}

impl Watch {
    /// Creates a watch that starts now.
    #[must_use]
    pub const fn new(table: TableName, keys: WatchedKeys) -> Self {
        Self {
            table,
            keys,
            cursor: None,
            initial: false,
            expiries: false,
            short_cursors: false,
            summaries: false,
        }
    }
}

/// The keys of a [`Watch`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchedKeys {
    /// One key.
    Key(Bytes),
    /// The keys with this prefix. An empty prefix selects the whole table.
    Prefix(Bytes),
}

impl WatchedKeys {
    /// The whole table.
    pub const ALL: Self = Self::Prefix(Bytes::new());
}

/// One event of a watch.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum WatchEvent {
    /// A key has changed.
    Change(KeyChange),
    /// The events so far need not be delivered again.
    Checkpoint(Checkpoint),
    /// The stream is idle and alive.
    Heartbeat,
}

/// The state of a key after one or more writes.
#[derive(Clone, Debug, PartialEq)]
pub struct KeyChange {
    /// The key.
    pub key: Bytes,
    /// Its state when the change was read.
    pub state: WatchedState,
    /// Set if the table's merge function failed on the key, so that `state` is the fallback.
    pub merge_fault: Option<MergeFailure>,
}

/// What a watched key holds.
#[derive(Clone, Debug, PartialEq)]
pub enum WatchedState {
    /// The key was deleted or has expired.
    Deleted,
    /// The value or siblings of a key of a plain table.
    Plain(Vec<ReadValue>),
    /// The first page of elements of a key of a typed table.
    Typed(KeyOutcome),
}

/// A position from which a watch can resume on any node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    /// The value for [`Watch::cursor`].
    pub cursor: Bytes,
    /// False until the existing keys that [`Watch::initial`] asked for have all been delivered.
    pub initial_done: bool,
}

/// A step of a watch that is being served.
pub type Watching<'a, T> = Pin<Box<dyn Future<Output = Result<T, RequestError>> + Send + 'a>>;

/// An open watch. It reads changes only as fast as [`Self::next`] is called, and ends when dropped.
pub trait WatchStream: Send {
    /// Waits for the next event. Dropping the future loses none. An error ends the watch.
    fn next(&mut self) -> Watching<'_, WatchEvent>;
}
