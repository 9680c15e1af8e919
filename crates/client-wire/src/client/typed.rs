//! Requests about keys of typed tables and their answers, both ways.

use bytes::Bytes;
use meridian_crdt::typed::{Element, Kind, Operation, Registers, SKETCH_ROWS};
use meridian_service::{
    Change, ChangeOutcome, End, KeyElement, KeyOutcome, KeyPart, Mistyped, Only, Pop, ReadKey,
    Request, RequestError, Shows, Step, StepOutcome,
};
use meridian_types::{Hlc, Millis};

use super::request::{Defaults, IntoRequest, bytes_of, condition, invalid, table, write_id};
use super::{Malformed, consistency};
use crate::v1;
use crate::v1::element::Element as Shown;
use crate::v1::only::Only as Holds;
use crate::v1::operation::Operation as Does;
use crate::v1::read_key_request::{ElementPage, Members, Part};

pub(super) fn kind_number(kind: Option<Kind>) -> i32 {
    kind.map_or(0, |kind| i32::from(kind as u8))
}

/// What has this number; `Err` for one that no kind has.
pub(super) fn kind_of(number: i32) -> Result<Option<Kind>, ()> {
    let known = |kind: &Kind| i32::from(*kind as u8) == number;
    match Kind::ALL.into_iter().find(known) {
        None if number != 0 => Err(()),
        kind => Ok(kind),
    }
}

fn kind(number: i32) -> Result<Option<Kind>, RequestError> {
    kind_of(number)
        .map_err(|()| invalid("kind", format!("{number}; a request takes KeyKind 0 to 9")))
}

fn scored(member: Bytes, score: f64) -> v1::ScoredMember {
    v1::ScoredMember { member, score }
}

impl From<Operation> for v1::Operation {
    fn from(operation: Operation) -> Self {
        let operation = match operation {
            Operation::Clear => Does::Clear(true),
            Operation::Expire(Some(Millis(at))) => Does::ExpireAtMs(at),
            Operation::Expire(None) => Does::Persist(true),
            Operation::Set(bytes) => Does::Set(bytes),
            Operation::Add(n) => Does::Add(n),
            Operation::AddFloat(by) => Does::AddFloat(by),
            Operation::Delete => Does::Delete(true),
            Operation::Assign(bytes) => Does::Assign(bytes),
            Operation::Switch(on) => Does::Switch(on),
            Operation::Grow(n) => Does::Grow(n),
            Operation::Insert(member) => Does::Insert(member),
            Operation::Remove(member) => Does::Remove(member),
            Operation::InsertForGood(member) => Does::InsertForGood(member),
            Operation::Score(member, score) => Does::Score(scored(member, score)),
            Operation::Raise(member, by) => Does::Raise(scored(member, by)),
            Operation::Unscore(member) => Does::Unscore(member),
            Operation::Observe(item) => Does::Observe(item),
            Operation::Absorb(row, registers) => {
                let (row, registers) = (row.into(), registers.to_bytes());
                Does::Absorb(v1::SketchRow { row, registers })
            }
        };
        Self { operation: Some(operation) }
    }
}

fn operation(operation: Option<v1::Operation>) -> Result<Operation, RequestError> {
    let missing = || invalid("steps.operation", "the field is required");
    Ok(match operation.and_then(|it| it.operation).ok_or_else(missing)? {
        Does::Clear(_) => Operation::Clear,
        Does::ExpireAtMs(at) => Operation::Expire(Some(Millis(at))),
        Does::Persist(_) => Operation::Expire(None),
        Does::Set(bytes) => Operation::Set(bytes),
        Does::Add(n) => Operation::Add(n),
        Does::AddFloat(by) => Operation::AddFloat(by),
        Does::Delete(_) => Operation::Delete,
        Does::Assign(bytes) => Operation::Assign(bytes),
        Does::Switch(on) => Operation::Switch(on),
        Does::Grow(n) => Operation::Grow(n),
        Does::Insert(member) => Operation::Insert(member),
        Does::Remove(member) => Operation::Remove(member),
        Does::InsertForGood(member) => Operation::InsertForGood(member),
        Does::Score(v1::ScoredMember { member, score }) => Operation::Score(member, score),
        Does::Raise(v1::ScoredMember { member, score }) => Operation::Raise(member, score),
        Does::Unscore(member) => Operation::Unscore(member),
        Does::Observe(item) => Operation::Observe(item),
        Does::Absorb(v1::SketchRow { row, registers }) => {
            let (row, registers) = sketch_row(row, &registers)
                .ok_or_else(|| invalid("steps.operation.absorb", "invalid HyperLogLog data"))?;
            Operation::Absorb(row, registers)
        }
    })
}

impl From<Step> for v1::Step {
    fn from(step: Step) -> Self {
        let only = match step.only {
            Only::Always => None,
            Only::Absent => Some(Holds::Present(false)),
            Only::Present => Some(Holds::Present(true)),
            Only::Value(value) => Some(Holds::Value(value)),
            Only::Higher => Some(Holds::Higher(true)),
            Only::Lower => Some(Holds::Higher(false)),
            Only::PresentAndHigher => Some(Holds::PresentAndHigher(true)),
            Only::PresentAndLower => Some(Holds::PresentAndHigher(false)),
        };
        let only = only.map(|only| v1::Only { only: Some(only) });
        Self { field: step.field, operation: Some(step.operation.into()), only }
    }
}

fn step(step: v1::Step) -> Result<Step, RequestError> {
    let only = match step.only.and_then(|only| only.only) {
        None => Only::Always,
        Some(Holds::Present(false)) => Only::Absent,
        Some(Holds::Present(true)) => Only::Present,
        Some(Holds::Value(value)) => Only::Value(value),
        Some(Holds::Higher(true)) => Only::Higher,
        Some(Holds::Higher(false)) => Only::Lower,
        Some(Holds::PresentAndHigher(true)) => Only::PresentAndHigher,
        Some(Holds::PresentAndHigher(false)) => Only::PresentAndLower,
    };
    Ok(Step { field: step.field, operation: operation(step.operation)?, only })
}

impl From<Pop> for v1::Pop {
    fn from(pop: Pop) -> Self {
        let end = match pop.end {
            End::Random => v1::pop::End::Random,
            End::Lowest => v1::pop::End::Lowest,
            End::Highest => v1::pop::End::Highest,
        };
        Self { end: end.into(), count: u32::try_from(pop.count).unwrap_or(u32::MAX) }
    }
}

fn pop(pop: v1::Pop) -> Result<Pop, RequestError> {
    let end = match v1::pop::End::try_from(pop.end) {
        Ok(v1::pop::End::Random) => End::Random,
        Ok(v1::pop::End::Lowest) => End::Lowest,
        Ok(v1::pop::End::Highest) => End::Highest,
        Err(unknown) => return Err(invalid("pop.end", format!("{unknown}; see enum End"))),
    };
    Ok(Pop { end, count: usize::try_from(pop.count).unwrap_or(usize::MAX) })
}

impl IntoRequest for v1::ChangeRequest {
    fn into_request(self, defaults: &Defaults) -> Result<Request, RequestError> {
        let shows = match v1::Shows::try_from(self.shows) {
            Ok(v1::Shows::Nothing) => Shows::Nothing,
            Ok(v1::Shows::Before) => Shows::Before,
            Ok(v1::Shows::After) => Shows::After,
            Err(unknown) => return Err(invalid("shows", format!("{unknown}; see enum Shows"))),
        };
        Ok(Request::Change(Change {
            table: table(&self.table)?,
            key: self.key,
            kind: kind(self.kind)?,
            replaces: self.replaces,
            condition: condition(self.condition)?,
            steps: self.steps.into_iter().map(step).collect::<Result<_, _>>()?,
            pop: self.pop.map(pop).transpose()?,
            shows,
            consistency: defaults.level(self.consistency)?,
            write_id: write_id(self.write_id.as_deref())?,
        }))
    }
}

impl From<Change> for v1::ChangeRequest {
    fn from(change: Change) -> Self {
        let shows = match change.shows {
            Shows::Nothing => v1::Shows::Nothing,
            Shows::Before => v1::Shows::Before,
            Shows::After => v1::Shows::After,
        };
        Self {
            table: change.table.into(),
            key: change.key,
            kind: kind_number(change.kind),
            replaces: change.replaces,
            condition: v1::Condition::from(change.condition).into(),
            steps: change.steps.into_iter().map(Into::into).collect(),
            pop: change.pop.map(Into::into),
            shows: shows.into(),
            consistency: consistency(change.consistency).into(),
            write_id: bytes_of(change.write_id),
        }
    }
}

impl IntoRequest for v1::ReadKeyRequest {
    fn into_request(self, defaults: &Defaults) -> Result<Request, RequestError> {
        let part = match self.part {
            None => KeyPart::Kind,
            Some(Part::Count(_)) => KeyPart::Count,
            Some(Part::Members(Members { kind: number, names })) => {
                let missing = || invalid("members.kind", "the field is required");
                KeyPart::Members(kind(number)?.ok_or_else(missing)?, names)
            }
            Some(Part::Selected(selection)) => {
                let malformed = |malformed: Malformed| invalid("selected", malformed.what);
                let (kind, selection) = selection.try_into().map_err(malformed)?;
                KeyPart::Selected(kind, selection)
            }
            Some(Part::Page(ElementPage { after, limit })) => {
                let limit = match limit {
                    0 => defaults.page_rows,
                    n => usize::try_from(n).unwrap_or(usize::MAX),
                };
                KeyPart::Page { after, limit }
            }
        };
        Ok(Request::ReadKey(ReadKey {
            table: table(&self.table)?,
            key: self.key,
            field: self.field,
            part,
            consistency: defaults.level(self.consistency)?,
        }))
    }
}

impl From<ReadKey> for v1::ReadKeyRequest {
    fn from(read: ReadKey) -> Self {
        let part = match read.part {
            KeyPart::Kind => None,
            KeyPart::Count => Some(Part::Count(true)),
            KeyPart::Members(kind, names) => {
                Some(Part::Members(Members { kind: kind_number(Some(kind)), names }))
            }
            KeyPart::Selected(kind, selection) => Some(Part::Selected((kind, selection).into())),
            KeyPart::Page { after, limit } => {
                let limit = u32::try_from(limit).unwrap_or(u32::MAX);
                Some(Part::Page(ElementPage { after, limit }))
            }
        };
        Self {
            table: read.table.into(),
            key: read.key,
            field: read.field,
            part,
            consistency: consistency(read.consistency).into(),
        }
    }
}

/// A row of a HyperLogLog; `None` if there is no such row, or its registers are damaged.
fn sketch_row(row: u32, registers: &[u8]) -> Option<(u8, Box<Registers>)> {
    let row = u8::try_from(row).ok().filter(|row| usize::from(*row) < SKETCH_ROWS)?;
    Some((row, Box::new(Registers::from_bytes(registers).ok()?)))
}

impl From<Element> for v1::Element {
    fn from(element: Element) -> Self {
        let sketch_row = match &element {
            Element::Registers(row, _) => u32::from(*row),
            _ => 0,
        };
        let element = match element {
            Element::Value(value) => Shown::Value(value),
            Element::Versions(values) => Shown::Versions(v1::Versions { values }),
            Element::On => Shown::On(true),
            Element::Member(member) => Shown::Member(member),
            Element::Scored(member, score) => Shown::Scored(scored(member, score)),
            Element::Registers(_, registers) => Shown::Registers(registers.to_bytes()),
        };
        Self { element: Some(element), sketch_row }
    }
}

impl TryFrom<v1::Element> for Element {
    type Error = Malformed;

    fn try_from(element: v1::Element) -> Result<Self, Malformed> {
        let malformed = Malformed { what: "element" };
        Ok(match element.element.ok_or(malformed)? {
            Shown::Value(value) => Self::Value(value),
            Shown::Versions(versions) => Self::Versions(versions.values),
            Shown::On(_) => Self::On,
            Shown::Member(member) => Self::Member(member),
            Shown::Scored(v1::ScoredMember { member, score }) => Self::Scored(member, score),
            Shown::Registers(bytes) => {
                let (row, registers) = sketch_row(element.sketch_row, &bytes).ok_or(malformed)?;
                Self::Registers(row, registers)
            }
        })
    }
}

/// Lists, streams and bounded counters are stored under one [`Kind`].
fn shown_kind(number: i32) -> Result<Option<Kind>, Malformed> {
    match v1::KeyKind::try_from(number) {
        Ok(v1::KeyKind::List | v1::KeyKind::Stream | v1::KeyKind::BoundedCounter) => {
            Ok(Some(Kind::LIST))
        }
        _ => kind_of(number).map_err(|()| Malformed { what: "kind of a key" }),
    }
}

impl From<ChangeOutcome> for v1::ChangeResponse {
    fn from(done: ChangeOutcome) -> Self {
        let step = |step: StepOutcome| v1::StepResult {
            applied: step.applied,
            existed: step.existed,
            changed: step.changed,
            element: step.element.map(Into::into),
        };
        Self {
            applied: done.applied,
            kind: kind_number(done.kind),
            steps: done.steps.into_iter().map(step).collect(),
            stamp: done.stamp.0,
        }
    }
}

impl TryFrom<v1::ChangeResponse> for ChangeOutcome {
    type Error = Malformed;

    fn try_from(done: v1::ChangeResponse) -> Result<Self, Malformed> {
        let step = |step: v1::StepResult| {
            Ok::<_, Malformed>(StepOutcome {
                applied: step.applied,
                existed: step.existed,
                changed: step.changed,
                element: step.element.map(TryInto::try_into).transpose()?,
            })
        };
        Ok(Self {
            applied: done.applied,
            kind: shown_kind(done.kind)?,
            steps: done.steps.into_iter().map(step).collect::<Result<_, _>>()?,
            stamp: Hlc(done.stamp),
        })
    }
}

impl From<KeyOutcome> for v1::ReadKeyResponse {
    fn from(key: KeyOutcome) -> Self {
        let element = |it: KeyElement| v1::KeyElement {
            field: it.field,
            element: Some(it.element.into()),
            stamp: it.stamp.0,
        };
        Self {
            kind: kind_number(key.kind),
            expires_ms: key.expires.map(|at| at.0),
            elements: key.elements.into_iter().map(element).collect(),
            count: key.count,
            next: key.next,
        }
    }
}

impl TryFrom<v1::ReadKeyResponse> for KeyOutcome {
    type Error = Malformed;

    fn try_from(key: v1::ReadKeyResponse) -> Result<Self, Malformed> {
        let element = |it: v1::KeyElement| {
            let element = it.element.ok_or(Malformed { what: "element" })?.try_into()?;
            Ok::<_, Malformed>(KeyElement { field: it.field, element, stamp: Hlc(it.stamp) })
        };
        Ok(Self {
            kind: shown_kind(key.kind)?,
            expires: key.expires_ms.map(Millis),
            elements: key.elements.into_iter().map(element).collect::<Result<_, _>>()?,
            count: key.count,
            next: key.next,
        })
    }
}

impl From<Mistyped> for v1::error_detail::Mistyped {
    fn from(mistyped: Mistyped) -> Self {
        match mistyped {
            Mistyped::OtherKind => Self::OtherKind,
            Mistyped::NotANumber => Self::NotANumber,
            Mistyped::Overflow => Self::Overflow,
        }
    }
}

pub(super) fn mistyped(number: i32) -> Result<Mistyped, Malformed> {
    use v1::error_detail::Mistyped as Wire;
    match Wire::try_from(number) {
        Ok(Wire::OtherKind) => Ok(Mistyped::OtherKind),
        Ok(Wire::NotANumber) => Ok(Mistyped::NotANumber),
        Ok(Wire::Overflow) => Ok(Mistyped::Overflow),
        _ => Err(Malformed { what: "refusal of a typed table" }),
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Bound::{Excluded, Included, Unbounded};

    use meridian_crdt::typed::{Selection, Span};
    use meridian_service::Condition;
    use meridian_types::{ConsistencyLevel, WriteId};

    use super::*;

    const DEFAULTS: Defaults =
        Defaults { consistency: ConsistencyLevel::One, page_rows: 7, now: Millis(0) };

    fn word(text: &'static str) -> Bytes {
        Bytes::from_static(text.as_bytes())
    }

    fn every_operation() -> Vec<Operation> {
        let member = word("m");
        vec![
            Operation::Clear,
            Operation::Expire(None),
            Operation::Expire(Some(Millis(5))),
            Operation::Set(word("")),
            Operation::Add(-3),
            Operation::Delete,
            Operation::Assign(word("x")),
            Operation::Switch(false),
            Operation::Grow(9),
            Operation::Insert(member.clone()),
            Operation::Remove(member.clone()),
            Operation::InsertForGood(member.clone()),
            Operation::Score(member.clone(), f64::NEG_INFINITY),
            Operation::Raise(member.clone(), 0.5),
            Operation::AddFloat(-1.5),
            Operation::Unscore(member.clone()),
            Operation::Observe(member),
            Operation::Absorb(63, Box::default()),
        ]
    }

    #[test]
    fn every_change_comes_back() {
        let only = [
            Only::Always,
            Only::Absent,
            Only::Present,
            Only::Value(word("v")),
            Only::Higher,
            Only::Lower,
            Only::PresentAndHigher,
            Only::PresentAndLower,
        ];
        let steps = every_operation().into_iter().zip(only.into_iter().cycle());
        let steps = steps.map(|(operation, only)| Step { field: Some(word("f")), operation, only });
        let change = Change {
            table: "app.carts".parse().unwrap(),
            key: word("k"),
            kind: Some(Kind::Map),
            replaces: true,
            condition: Some(Condition::Present),
            steps: steps.collect(),
            pop: None,
            shows: Shows::After,
            consistency: ConsistencyLevel::EachQuorum,
            write_id: Some(WriteId::from_bytes([7; 16])),
        };
        for kind in Kind::ALL.map(Some).into_iter().chain([None]) {
            let change = Change { kind, ..change.clone() };
            let back = v1::ChangeRequest::from(change.clone()).into_request(&DEFAULTS);
            assert_eq!(back, Ok(Request::Change(change)));
        }
        for end in [End::Random, End::Lowest, End::Highest] {
            let pop = Some(Pop { end, count: 5 });
            let change = Change { pop, steps: Vec::new(), ..change.clone() };
            let back = v1::ChangeRequest::from(change.clone()).into_request(&DEFAULTS);
            assert_eq!(back, Ok(Request::Change(change)));
        }
    }

    #[test]
    fn every_read_comes_back() {
        let selection = |span| Selection { span, reversed: true, skip: 3, count: 7 };
        let parts = [
            KeyPart::Kind,
            KeyPart::Count,
            KeyPart::Members(Kind::Set, vec![word("a"), word("")]),
            KeyPart::Selected(Kind::Set, selection(Span::All)),
            KeyPart::Selected(Kind::SortedSet, selection(Span::Member(word("m")))),
            KeyPart::Selected(Kind::SortedSet, selection(Span::Scores(Unbounded, Excluded(1.5)))),
            KeyPart::Selected(Kind::SortedSet, selection(Span::Scores(Included(0.0), Unbounded))),
            KeyPart::Selected(Kind::Set, selection(Span::Random { seed: 9, repeats: true })),
            KeyPart::Page { after: None, limit: 3 },
            KeyPart::Page { after: Some(word("c")), limit: 3 },
        ];
        for part in parts {
            let table = "app.carts".parse().unwrap();
            let read = ReadKey {
                table,
                key: word("k"),
                field: None,
                part,
                consistency: ConsistencyLevel::One,
            };
            for read in [ReadKey { field: Some(word("f")), ..read.clone() }, read] {
                let back = v1::ReadKeyRequest::from(read.clone()).into_request(&DEFAULTS);
                assert_eq!(back, Ok(Request::ReadKey(read)));
            }
        }
    }

    #[test]
    fn every_answer_comes_back() {
        let elements = [
            Element::Value(word("v")),
            Element::Versions(vec![word("a"), word("b")]),
            Element::On,
            Element::Member(word("m")),
            Element::Scored(word("m"), -1.5),
            Element::Registers(63, Box::default()),
        ];
        let step = |element: Option<Element>| StepOutcome {
            applied: true,
            existed: element.is_some(),
            changed: true,
            element,
        };
        let steps = elements.iter().cloned().map(Some).chain([None]).map(step);
        let kind = Some(Kind::SortedSet);
        let done = ChangeOutcome { applied: true, kind, steps: steps.collect(), stamp: Hlc(9) };
        assert_eq!(v1::ChangeResponse::from(done.clone()).try_into(), Ok(done));
        let element = |element| KeyElement { field: Some(word("f")), element, stamp: Hlc(3) };
        let key = KeyOutcome {
            kind,
            expires: Some(Millis(4)),
            elements: elements.into_iter().map(element).collect(),
            count: 6,
            next: Some(word("n")),
        };
        assert_eq!(v1::ReadKeyResponse::from(key.clone()).try_into(), Ok(key));
    }
}
