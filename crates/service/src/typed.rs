//! Requests about keys of typed tables: sets, maps, sorted sets, counters.

use bytes::Bytes;
use meridian_crdt::typed::{Element, Kind, Operation, Selection};
use meridian_types::{ConsistencyLevel, Hlc, Millis, TableName, WriteId};

use crate::WriteCondition;

/// Changes one key of a typed table, step by step. Whoever leads writes to the key in a datacenter
/// does them one after the other, with nothing in between that it leads.
#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    /// The table.
    pub table: TableName,
    /// The key.
    pub key: Bytes,
    /// What the key must be, if it is anything: otherwise nothing is changed. `None`: whatever it is.
    pub kind: Option<Kind>,
    /// Whether the key becomes [`Self::kind`] even where it is something else, as `SET` has it.
    pub replaces: bool,
    /// What must hold of the key as a whole, or nothing is changed.
    pub condition: WriteCondition,
    /// What is done, in this order.
    pub steps: Vec<Step>,
    /// Members that are taken away instead. [`Self::kind`] says of what.
    pub pop: Option<Pop>,
    /// Which elements the answer has.
    pub shows: Shows,
    /// How many replicas must have each step.
    pub consistency: ConsistencyLevel,
    /// The change's name, the same in every retry, so that each step is stored once.
    pub write_id: Option<WriteId>,
}

impl Change {
    /// Most steps of one change.
    pub const MAX_STEPS: usize = 10_000;

    /// How much of memory and links it takes, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.key.len() + self.steps.iter().map(Step::bytes).sum::<usize>()
    }
}

/// Takes members away from a set or a sorted set, and answers with a step for each that shows it. Whoever
/// leads the change chooses them, so nobody else in the datacenter is given the same.
///
/// What is done has no name: where the answer does not come, they may be gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pop {
    /// From where. A set has no ends.
    pub end: End,
    /// How many; fewer where there are no more.
    pub count: usize,
}

impl Pop {
    /// Most members of one change: they travel in one answer.
    pub const MAX_COUNT: usize = 1_000;
}

/// Which members of a set or a sorted set are taken first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum End {
    /// Any: all are equally likely.
    #[default]
    Random,
    /// Those with the lowest scores, and of equal ones the first by their bytes.
    Lowest,
    /// The other way round.
    Highest,
}

/// One step of a [`Change`].
#[derive(Clone, Debug, PartialEq)]
pub struct Step {
    /// The field of a map that it is about. It holds anything that a key holds, but for another map. An
    /// [`Operation::Set`] replaces what is there, and [`Operation::Clear`] deletes it; other operations are
    /// refused where it is something else.
    pub field: Option<Bytes>,
    /// What is done. [`Operation::Clear`] deletes the key or the field, whatever it is.
    pub operation: Operation,
    /// What must hold of the element that it changes, or it does nothing.
    pub only: Only,
}

impl Step {
    /// A step that is always done, to the key itself.
    #[must_use]
    pub const fn new(operation: Operation) -> Self {
        Self { field: None, operation, only: Only::Always }
    }

    /// The same, to a field of a map.
    #[must_use]
    pub const fn of_field(field: Bytes, operation: Operation) -> Self {
        Self { field: Some(field), operation, only: Only::Always }
    }

    /// How many bytes it brings.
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

/// What must hold for a [`Step`]. It is checked where the key is led, in one step with the write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Only {
    /// Nothing.
    #[default]
    Always,
    /// The element is not there; of an [`Operation::Expire`]: the key has no end.
    Absent,
    /// The element is there; of an [`Operation::Expire`]: the key has an end.
    Present,
    /// The value is this.
    Value(Bytes),
    /// The score or the end becomes higher; what is not there is. No end is the highest.
    Higher,
    /// The score or the end becomes lower; what is not there is.
    Lower,
    /// The element is there, and its score or end becomes higher.
    PresentAndHigher,
    /// The element is there, and its score or end becomes lower.
    PresentAndLower,
}

/// Which elements an answer to a [`Change`] has: they may be large.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Shows {
    /// None.
    #[default]
    Nothing,
    /// What each step found.
    Before,
    /// What each step left.
    After,
}

/// What a [`Change`] did.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ChangeOutcome {
    /// Whether [`Change::condition`] held.
    pub applied: bool,
    /// What the key was before.
    pub kind: Option<Kind>,
    /// What each step did; none where the condition did not hold.
    pub steps: Vec<StepOutcome>,
    /// The stamp of the last write; zero where nothing was written.
    pub stamp: Hlc,
}

/// What a [`Step`] did.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StepOutcome {
    /// Whether [`Step::only`] held.
    pub applied: bool,
    /// Whether the element was there before.
    pub existed: bool,
    /// Whether it shows something else than before.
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
    /// How much of it.
    pub part: KeyPart,
    /// How many replicas must answer.
    pub consistency: ConsistencyLevel,
}

/// How much of a key is read.
#[derive(Clone, Debug, PartialEq)]
pub enum KeyPart {
    /// What it is, and when it ends.
    Kind,
    /// These members, or all that the fields with these names hold. Those that are not there are left out.
    Members(Kind, Vec<Bytes>),
    /// How many elements there are: of a map, how many fields.
    Count,
    /// Some members of a set or a sorted set, by where they lie in its order, and how many the span has. Not
    /// of those in fields: these are small, or better keys of their own.
    Selected(Kind, Selection),
    /// All elements in the order of their bytes, in pages.
    Page {
        /// Where the page before ended; `None` starts at the beginning.
        after: Option<Bytes>,
        /// Most elements.
        limit: usize,
    },
}

impl KeyPart {
    /// Where a page begins behind a row of a key that is of this kind, whether or not there is such a row:
    /// by the bytes of its `Subkey`, or by some that lie between those of others.
    #[must_use]
    pub fn behind(kind: Option<Kind>, subkey: &[u8]) -> Bytes {
        [&[kind.map_or(0, |kind| kind as u8)], subkey].concat().into()
    }
}

/// A key, as far as it was read.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct KeyOutcome {
    /// What it is; `None` where there is nothing.
    pub kind: Option<Kind>,
    /// When it ends.
    pub expires: Option<Millis>,
    /// The elements that were asked for.
    pub elements: Vec<KeyElement>,
    /// How many elements there are, or in a span, where that was asked for.
    pub count: u64,
    /// Where the next page starts; `None` after the last.
    pub next: Option<Bytes>,
}

/// One element of a key.
#[derive(Clone, Debug, PartialEq)]
pub struct KeyElement {
    /// The field of a map.
    pub field: Option<Bytes>,
    /// What is shown.
    pub element: Element,
    /// When it was written last; zero where it was selected by its place.
    pub stamp: Hlc,
}

impl KeyElement {
    /// How many bytes it takes in an answer.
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
    /// The key is something else than the request is about.
    #[error("the key holds the wrong data type for this operation")]
    OtherKind,
    /// The value is a text that is no number.
    #[error("the value is not a number")]
    NotANumber,
    /// The number would be beyond its range.
    #[error("the number would be out of range")]
    Overflow,
}
