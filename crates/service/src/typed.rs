//! Requests about keys of typed tables: sets, maps, sorted sets, counters.

use bytes::Bytes;
use meridian_crdt::typed::bounded::{self, Counter};
use meridian_crdt::typed::{Element, Kind, Operation, Selection};
use meridian_types::{ConsistencyLevel, Hlc, Millis, TableName, WriteId};

use crate::WriteCondition;

/// Updates one key of a typed table. The leading replica applies the steps in order, without
/// interleaving its other updates of that key.
#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    /// The table.
    pub table: TableName,
    /// The key.
    pub key: Bytes,
    /// The data type that the key must have if it exists. `None` matches any type.
    pub kind: Option<Kind>,
    /// Whether to overwrite a key of another type with [`Self::kind`], as `SET` does.
    pub replaces: bool,
    /// A precondition on the whole key. If it fails, nothing is changed.
    pub condition: WriteCondition,
    /// The steps, in order.
    pub steps: Vec<Step>,
    /// An alternative to `steps`. [`Self::kind`] must be a set or a sorted set.
    pub pop: Option<Pop>,
    /// Which elements the response includes.
    pub shows: Shows,
    /// How many replicas must acknowledge each step.
    pub consistency: ConsistencyLevel,
    /// An idempotency key. Reuse it in retries so that each step is applied once.
    pub write_id: Option<WriteId>,
}

impl Change {
    /// The maximum number of steps per change.
    pub const MAX_STEPS: usize = 10_000;

    /// How much of memory and links it takes, in bytes.
    #[doc(hidden)]
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.key.len() + self.steps.iter().map(Step::bytes).sum::<usize>()
    }
}

/// Removes members from a set or sorted set and returns one step result for each. The leading
/// replica chooses them, so two clients in one datacenter get different members.
///
/// A pop is not idempotent. If the response is lost, the members may still have been removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pop {
    /// Which members to remove. A plain set supports only [`End::Random`].
    pub end: End,
    /// The maximum number of members to remove.
    pub count: usize,
}

impl Pop {
    /// The limit for `count`, so that the members fit in one response.
    pub const MAX_COUNT: usize = 1_000;
}

/// Which members of a set or a sorted set are taken first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum End {
    /// Uniformly random members.
    #[default]
    Random,
    /// The lowest scores first, with ties in byte order.
    Lowest,
    /// The highest scores first, with ties in reverse byte order.
    Highest,
}

/// One step of a [`Change`].
#[derive(Clone, Debug, PartialEq)]
pub struct Step {
    /// The map field to change. A field can hold any data type except a map. [`Operation::Set`] and
    /// [`Operation::Clear`] work on any type; other operations fail if the type does not match.
    pub field: Option<Bytes>,
    /// The operation. [`Operation::Clear`] deletes the key or field, whatever its type.
    pub operation: Operation,
    /// A precondition on the element. If it fails, the step is skipped.
    pub only: Only,
}

impl Step {
    /// An unconditional step on the key itself.
    #[must_use]
    pub const fn new(operation: Operation) -> Self {
        Self { field: None, operation, only: Only::Always }
    }

    /// An unconditional step on a map field.
    #[must_use]
    pub const fn of_field(field: Bytes, operation: Operation) -> Self {
        Self { field: Some(field), operation, only: Only::Always }
    }

    /// The size of the step's payload in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let only = match &self.only {
            Only::Value(value) => value.len(),
            _ => 0,
        };
        let operation = match &self.operation {
            Operation::Set(bytes)
            | Operation::Assign(bytes)
            | Operation::Insert(bytes)
            | Operation::Remove(bytes)
            | Operation::InsertForGood(bytes)
            | Operation::Score(bytes, _)
            | Operation::Raise(bytes, _)
            | Operation::Unscore(bytes)
            | Operation::Observe(bytes) => bytes.len(),
            Operation::Absorb(..) => Element::REGISTERS_BYTES,
            _ => 0,
        };
        self.field.as_ref().map_or(0, Bytes::len) + operation + only
    }
}

/// A precondition for a [`Step`]. The leading replica checks it atomically with the write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Only {
    /// No precondition.
    #[default]
    Always,
    /// The element does not exist. For [`Operation::Expire`], the key has no expiry.
    Absent,
    /// The element exists. For [`Operation::Expire`], the key has an expiry.
    Present,
    /// The current value equals this one.
    Value(Bytes),
    /// The new score or expiry is higher, or the member is missing. No expiry counts as infinite.
    Higher,
    /// The new score or expiry is lower, or the member is missing.
    Lower,
    /// The element exists, and the new score or expiry is higher.
    PresentAndHigher,
    /// The element exists, and the new score or expiry is lower.
    PresentAndLower,
}

/// Which elements the response to a [`Change`] includes. Elements can be large.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Shows {
    /// No elements.
    #[default]
    Nothing,
    /// The element before each step.
    Before,
    /// The element after each step.
    After,
}

/// The result of a [`Change`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ChangeOutcome {
    /// Whether [`Change::condition`] held.
    pub applied: bool,
    /// The key's data type before the change.
    pub kind: Option<Kind>,
    /// The result of each step; empty if the condition failed.
    pub steps: Vec<StepOutcome>,
    /// The timestamp of the last write; zero if nothing was written.
    pub stamp: Hlc,
}

/// The result of a [`Step`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StepOutcome {
    /// Whether [`Step::only`] held.
    pub applied: bool,
    /// Whether the element existed before the step.
    pub existed: bool,
    /// Whether the element's visible value changed.
    pub changed: bool,
    /// The element that [`Change::shows`] asks for, if there is one.
    pub element: Option<Element>,
}

/// Reads a key of a typed table.
#[derive(Clone, Debug, PartialEq)]
pub struct ReadKey {
    /// The table.
    pub table: TableName,
    /// The key.
    pub key: Bytes,
    /// The field of a map that is read as if it were the key.
    pub field: Option<Bytes>,
    /// The part of the key to read.
    pub part: KeyPart,
    /// How many replicas must answer.
    pub consistency: ConsistencyLevel,
}

/// The part of the key to read.
#[derive(Clone, Debug, PartialEq)]
pub enum KeyPart {
    /// Only the data type and expiry.
    Kind,
    /// The named members or map fields. Missing ones are omitted.
    Members(Kind, Vec<Bytes>),
    /// The number of elements, or of fields for a map.
    Count,
    /// Members of a set or sorted set selected by position, and the size of the span. Not supported
    /// inside map fields.
    Selected(Kind, Selection),
    /// One page of elements in byte order.
    Page {
        /// The cursor from the previous page; `None` for the first page.
        after: Option<Bytes>,
        /// The maximum number of elements.
        limit: usize,
    },
}

impl KeyPart {
    /// Builds a cursor that starts after the encoded `subkey` in a key of this type. The subkey
    /// does not have to exist.
    #[must_use]
    pub fn behind(kind: Option<Kind>, subkey: &[u8]) -> Bytes {
        [&[kind.map_or(0, |kind| kind as u8)], subkey].concat().into()
    }

    /// The data type that a cursor of [`Self::behind`] names.
    #[doc(hidden)]
    #[must_use]
    pub fn kind_of(cursor: &[u8]) -> Option<Kind> {
        Kind::ALL.into_iter().find(|kind| cursor.first() == Some(&(*kind as u8)))
    }
}

/// The result of a [`ReadKey`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct KeyOutcome {
    /// The data type; `None` if the key does not exist.
    pub kind: Option<Kind>,
    /// When the key expires.
    pub expires: Option<Millis>,
    /// The requested elements.
    pub elements: Vec<KeyElement>,
    /// The number of elements in the key or span, if requested.
    pub count: u64,
    /// The cursor for the next page; `None` on the last page.
    pub next: Option<Bytes>,
}

impl KeyOutcome {
    /// Whether the elements are those of a [list](Kind::LIST).
    #[must_use]
    pub fn is_list(&self) -> bool {
        self.kind.is_some_and(|kind| KeyElement::are_list(kind, &self.elements))
    }

    /// Whether the elements are the rows of a Redis stream, each with its position as its field.
    #[must_use]
    pub fn is_stream(&self) -> bool {
        let position = self.elements.first().and_then(|it| it.field.as_ref());
        self.kind == Some(Kind::LIST) && position.is_some_and(|it| !bounded::is_position(it))
    }

    /// The bounded counter, if this is the first page of one.
    #[doc(hidden)]
    #[must_use]
    pub fn bounded(&self) -> Option<Counter> {
        KeyElement::bounded(self.kind?, &self.elements)
    }
}

/// One element of a key.
#[derive(Clone, Debug, PartialEq)]
pub struct KeyElement {
    /// The field of a map.
    pub field: Option<Bytes>,
    /// The element's value.
    pub element: Element,
    /// The timestamp of the last write; zero if the element was selected by position.
    pub stamp: Hlc,
}

impl KeyElement {
    /// Whether these elements of a key of this kind are those of a [list](Kind::LIST).
    #[must_use]
    pub fn are_list(kind: Kind, elements: &[Self]) -> bool {
        kind == Kind::LIST
            && matches!(elements, [Self { field: None, element: Element::Value(_), .. }, ..])
    }

    /// The bounded counter, if these elements of a key of this kind are one.
    #[doc(hidden)]
    #[must_use]
    pub fn bounded(kind: Kind, elements: &[Self]) -> Option<Counter> {
        match elements.first()? {
            Self { field: Some(position), element: Element::Value(value), .. }
                if kind == Kind::LIST && bounded::is_position(position) =>
            {
                Counter::decode(value).ok()
            }
            _ => None,
        }
    }

    /// The element's size in a response, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let element = match &self.element {
            Element::Value(bytes) | Element::Member(bytes) | Element::Scored(bytes, _) => {
                bytes.len()
            }
            Element::Versions(versions) => versions.iter().map(Bytes::len).sum(),
            Element::On => 0,
            Element::Registers(..) => Element::REGISTERS_BYTES,
        };
        self.field.as_ref().map_or(0, Bytes::len) + element
    }
}

/// Why an operation on a typed table changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Mistyped {
    /// The key holds a different data type than the request expects.
    #[error("the key holds the wrong data type for this operation")]
    OtherKind,
    /// The value is not a number.
    #[error("the value is not a number")]
    NotANumber,
    /// The result would overflow.
    #[error("the number would be out of range")]
    Overflow,
}
