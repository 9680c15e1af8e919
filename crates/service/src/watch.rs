//! Streams of changed keys.

use std::future::Future;
use std::pin::Pin;

use bytes::Bytes;
use meridian_crdt::typed::Element;
use meridian_crdt::typed::stream::Entry;
use meridian_types::TableName;

use crate::pool::Holder;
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
    /// Whether a table whose merge function is a lattice delivers a [`WatchEvent::Delta`] where it
    /// can. It implies `initial` and `expiries`.
    pub deltas: bool,
    /// Whether cursors must fit in an HTTP header. The nodes then keep long ones in memory, and the
    /// client gets a reference.
    pub short_cursors: bool,
    /// Whether a change has events in place of a state, for keyspace notifications. Each plain value
    /// is a write: a word that identifies it, then a word of a class letter and a name for each event.
    /// An expiry is identified by its deadline, after `@` if a write found it and `=` if the watch did.
    #[doc(hidden)]
    pub summaries: bool,
    /// The user whose share of the node this takes.
    #[doc(hidden)]
    pub holder: Holder,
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
            deltas: false,
            short_cursors: false,
            summaries: false,
            holder: Holder::NODE,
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
    /// Values to merge into the watcher's copy of a key or of its items, whereas a `Change`
    /// replaces that copy. Only a watch with [`Watch::deltas`] gets it.
    Delta(KeyChange),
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

impl KeyChange {
    /// The flags that `watch.proto` defines for the `count` of a typed state.
    #[doc(hidden)]
    pub const PARTIAL: u64 = 1;
    #[doc(hidden)]
    pub const CONTINUED: u64 = 2;
    #[doc(hidden)]
    pub const RESET: u64 = 4;

    /// Whether more changes of this partition or stream follow. To apply only whole batches, buffer
    /// the key's events until one is not partial.
    #[must_use]
    pub const fn is_partial(&self) -> bool {
        self.has(Self::PARTIAL)
    }

    /// Whether this continues the key's last [partial](Self::is_partial) event. If not, it replaces
    /// the buffered events.
    #[must_use]
    pub const fn is_continued(&self) -> bool {
        self.has(Self::CONTINUED)
    }

    /// Whether a stream is delivered from its start, so that its earlier entries must be dropped.
    #[must_use]
    pub const fn is_reset(&self) -> bool {
        self.has(Self::RESET)
    }

    /// The changed entries, or `None` if the key is not a Redis stream. An entry without fields was
    /// deleted or trimmed.
    #[must_use]
    pub fn stream_entries(&self) -> Option<Vec<Entry>> {
        let WatchedState::Typed(state) = &self.state else { return None };
        let entries = state.elements.iter().skip(1).filter_map(|row| match &row.element {
            Element::Value(value) => Entry::decode(&(row.field.clone()?, value.clone())).ok(),
            _ => None,
        });
        state.is_stream().then(|| entries.collect())
    }

    const fn has(&self, flag: u64) -> bool {
        matches!(&self.state, WatchedState::Typed(state) if state.count & flag != 0)
    }
}

/// What a watched key holds.
#[derive(Clone, Debug, PartialEq)]
pub enum WatchedState {
    /// The key was deleted or has expired.
    Deleted,
    /// The value or siblings of a key of a plain table.
    Plain(Vec<ReadValue>),
    /// The first page of elements of a key of a typed table, or the changes of a partition or stream.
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
