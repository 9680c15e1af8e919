//! The evaluator on a real store in memory.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod bounded;
mod cost;
mod items;
mod large_rows;
mod lists;
mod model;
mod one_row;
mod programs;
mod replica;

use bytes::Bytes;
use meridian_crdt::typed::{Element, Kind, Operation, Selection, Span};
use meridian_service::{
    Change, End, Get, KeyOutcome, KeyPart, Outcome, Pop, ReadKey, Request, Shows, Step,
};
use meridian_types::{ConsistencyLevel, Millis, TableName};

const START: Millis = Millis(1_700_000_000_000);
const LEVEL: ConsistencyLevel = ConsistencyLevel::LocalQuorum;

fn table() -> TableName {
    "ks.typed".parse().unwrap()
}

/// All keys share one hash slot.
fn key(name: &str) -> Bytes {
    format!("{{slot}}{name}").into()
}

fn change_of(name: &str, steps: Vec<Step>) -> Change {
    Change {
        table: table(),
        key: key(name),
        kind: None,
        replaces: false,
        condition: None,
        steps,
        pop: None,
        shows: Shows::After,
        consistency: LEVEL,
        write_id: None,
    }
}

fn change(name: &str, operations: impl IntoIterator<Item = Operation>) -> Request {
    Request::Change(change_of(name, operations.into_iter().map(Step::new).collect()))
}

fn pop(name: &str, end: End, count: usize) -> Request {
    let kind = Some(if end == End::Random { Kind::Set } else { Kind::SortedSet });
    Request::Change(Change { kind, pop: Some(Pop { end, count }), ..change_of(name, Vec::new()) })
}

fn get(name: &str) -> Request {
    Request::Get(Get { table: table(), key: key(name), consistency: LEVEL, with_context: false })
}

fn read(name: &str, part: KeyPart) -> Request {
    Request::ReadKey(ReadKey {
        table: table(),
        key: key(name),
        field: None,
        part,
        consistency: LEVEL,
    })
}

fn select(name: &str, span: Span, count: u64) -> Request {
    let selection = Selection { span, reversed: false, skip: 0, count };
    read(name, KeyPart::Selected(Kind::SortedSet, selection))
}

fn found(outcome: &Outcome) -> &KeyOutcome {
    let Outcome::Key(found) = outcome else { panic!("{outcome:?}") };
    found
}

/// The values or members in a reply, as text.
fn texts(outcome: &Outcome) -> Vec<String> {
    let text = |bytes: &Bytes| String::from_utf8(bytes.to_vec()).unwrap();
    let of_element = |element: &Element| match element {
        Element::Value(bytes) | Element::Member(bytes) | Element::Scored(bytes, _) => text(bytes),
        other => panic!("{other:?}"),
    };
    match outcome {
        Outcome::Got(got) => got.values.iter().map(|read| text(&read.value)).collect(),
        Outcome::Key(found) => found.elements.iter().map(|it| of_element(&it.element)).collect(),
        Outcome::Changed(done) => {
            done.steps.iter().filter_map(|step| step.element.as_ref()).map(of_element).collect()
        }
        other => panic!("{other:?}"),
    }
}
