//! Lines in which clients wait for the elements of a key.

use bytes::Bytes;
use meridian_types::TableName;

use crate::Watching;
use crate::pool::Holder;

/// What a blocked client waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyWait {
    /// The table.
    pub table: TableName,
    /// The key.
    pub key: Bytes,
    /// Whether the client pops from a list. Otherwise it pops from a sorted set.
    pub is_list: bool,
    /// The number of elements that the client takes at most.
    pub wanted: usize,
    /// Whether the client reads a stream instead. It then gets a turn whenever the stream may have
    /// changed, regardless of other clients.
    pub is_stream: bool,
    /// The user whose share of the node this takes.
    #[doc(hidden)]
    pub holder: Holder,
}

impl KeyWait {
    /// Creates a wait.
    #[must_use]
    pub const fn new(table: TableName, key: Bytes, is_list: bool, wanted: usize) -> Self {
        Self { table, key, is_list, wanted, is_stream: false, holder: Holder::NODE }
    }
}

/// One client in the line of one key. The line only decides who may try to pop next; it holds no
/// elements, so a turn can find the key empty.
pub trait Waiter: Send {
    /// Joins the end of the line, and returns whether the client may try to pop at once.
    ///
    /// # Errors
    /// The node has too many waiters.
    fn join(&mut self) -> Watching<'_, bool>;

    /// Waits until the client is first in line and the key has elements. The client keeps its
    /// place after a turn, and if the future is dropped.
    fn turn(&mut self) -> Waiting<'_>;

    /// Gives up the place. Otherwise it expires after a few seconds.
    fn leave(&mut self) -> Waiting<'_>;
}

/// A step of a [`Waiter`] that cannot fail.
pub type Waiting<'a> = std::pin::Pin<Box<dyn Future<Output = ()> + Send + 'a>>;
