//! Commands on lists. They run as transactions, with [`crate::Program::List`].

use bytes::Bytes;
use meridian_crdt::typed::list::Side;
use meridian_types::{ConsistencyLevel, TableName};

use crate::{Effect, Expiry, Program, RequestError, Results, Transaction, TransactionOutcome};

/// One atomic operation on a list. An index counts from 0 at the left, or from -1 at the right. A
/// missing key is an empty list, and a list that loses its last element is deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ListOperation {
    /// Returns only the length.
    Length,
    /// Returns the elements from `start` to `stop`, inclusive.
    Range {
        /// The first index.
        start: i64,
        /// The last index.
        stop: i64,
    },
    /// Returns the indexes of the elements that equal `value`.
    Find {
        /// The value to find.
        value: Bytes,
        /// The end at which the search starts.
        from: Side,
        /// The number of matches to skip.
        skip: u64,
        /// The maximum number of indexes; 0 for no limit.
        count: u64,
        /// The maximum number of elements to compare; 0 for no limit.
        within: u64,
    },
    /// Adds each value in turn to one end.
    Push {
        /// The end.
        side: Side,
        /// The values.
        values: Vec<Bytes>,
        /// Whether to leave a missing list missing.
        only_existing: bool,
    },
    /// Removes and returns up to `count` elements from one end.
    Pop {
        /// The end.
        side: Side,
        /// The maximum number of elements.
        count: u64,
    },
    /// Removes the element at one end. Fails with [`RequestError::list_changed`] if it has another value.
    PopExpected {
        /// The end.
        side: Side,
        /// The expected value.
        value: Bytes,
    },
    /// Pops one element, pushes it to a list in any slot of the table, and returns it.
    Move {
        /// The end of this list.
        from: Side,
        /// The key of the other list.
        destination: Bytes,
        /// The end of the other list.
        to: Side,
    },
    /// Replaces the element at an index, if there is one.
    Set {
        /// The index.
        index: i64,
        /// The new value.
        value: Bytes,
    },
    /// Adds a value beside the first element that equals `pivot`, if there is one.
    Insert {
        /// The side of the pivot.
        side: Side,
        /// The value to find.
        pivot: Bytes,
        /// The value to add.
        value: Bytes,
    },
    /// Removes the elements that equal `value`.
    Remove {
        /// The value to remove.
        value: Bytes,
        /// The end at which the search starts.
        from: Side,
        /// The maximum number of elements; 0 for no limit.
        count: u64,
    },
    /// Keeps only the elements from `start` to `stop`, inclusive.
    Trim {
        /// The first index.
        start: i64,
        /// The last index.
        stop: i64,
    },
    /// Writes exported elements at their positions, and fails on a key of another type. Repeating it
    /// has no effect.
    Restore {
        /// Positions and values.
        elements: Vec<(Bytes, Bytes)>,
    },
}

impl ListOperation {
    /// Whether it can change a list.
    #[must_use]
    pub const fn writes(&self) -> bool {
        !matches!(self, Self::Length | Self::Range { .. } | Self::Find { .. })
    }

    /// The values that it carries.
    pub fn values(&self) -> impl Iterator<Item = &Bytes> {
        let (mut many, mut placed, mut single) = (&[][..], &[][..], [None, None]);
        match self {
            Self::Push { values, .. } => many = values.as_slice(),
            Self::Restore { elements } => placed = elements.as_slice(),
            Self::Insert { pivot, value, .. } => single = [Some(pivot), Some(value)],
            Self::Find { value, .. }
            | Self::PopExpected { value, .. }
            | Self::Set { value, .. }
            | Self::Remove { value, .. } => single[0] = Some(value),
            _ => {}
        }
        many.iter().chain(placed.iter().map(|it| &it.1)).chain(single.into_iter().flatten())
    }
}

/// An operation with its key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ListCommand {
    /// The list's key.
    pub key: Bytes,
    /// What to do.
    pub operation: ListOperation,
    /// The key's expiry after a write. Only [`Expiry::At`] and [`Expiry::Never`] change it.
    pub expiry: Expiry,
}

impl ListCommand {
    /// A command that keeps the key's expiry.
    #[must_use]
    pub const fn new(key: Bytes, operation: ListOperation) -> Self {
        Self { key, operation, expiry: Expiry::Keep }
    }

    /// The list's key, followed by the destination of a move.
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        let destination = match &self.operation {
            ListOperation::Move { destination, .. } => Some(destination),
            _ => None,
        };
        std::iter::once(&self.key).chain(destination)
    }

    /// The transaction that runs this command.
    #[must_use]
    pub fn into_transaction(self, table: TableName, level: ConsistencyLevel) -> Transaction {
        let (keys, read_only) = (self.keys().cloned().collect(), !self.operation.writes());
        Transaction { read_only, ..Transaction::new(table, keys, Program::List(self), level) }
    }
}

/// The result of a [`ListCommand`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ListOutcome {
    /// The list's length afterwards.
    pub length: u64,
    /// The number of elements that were added, replaced or removed.
    pub changed: u64,
    /// The elements that were read, popped or moved.
    pub values: Vec<Bytes>,
    /// The indexes that [`ListOperation::Find`] found.
    pub indexes: Vec<u64>,
}

impl TryFrom<TransactionOutcome> for ListOutcome {
    type Error = RequestError;

    fn try_from(outcome: TransactionOutcome) -> Result<Self, RequestError> {
        match outcome.results {
            Some(Results::List(outcome)) => Ok(outcome),
            _ => {
                let why = "the replica returned no outcome for the list command".to_owned();
                Err(RequestError::Storage { why, effect: Effect::Unknown })
            }
        }
    }
}

impl RequestError {
    /// The error of a [`ListOperation::PopExpected`] that found another value.
    #[must_use]
    pub fn list_changed() -> Self {
        let why = "the end of the list has another value".to_owned();
        Self::InvalidArgument { what: "value", why }
    }
}
