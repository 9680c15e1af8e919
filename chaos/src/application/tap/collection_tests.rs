//! What the journal learns from writes of collections over REST and gRPC.

use meridian_client_wire::{Message as _, v1};
use v1::list_command::Operation as List;
use v1::operation::Operation;

use super::message::Message;
use super::*;
use crate::application::journal::Effect;
use crate::application::shown;

/// One `place: effect` for each note, in which a field follows its key after a slash.
fn notes(intent: Intent) -> String {
    let Intent { mut writes, notes, .. } = intent;
    let notes = writes.iter_mut().flat_map(Write::take_notes).chain(notes);
    let line = |(row, effect): Note| {
        let place = row.map_or("anywhere".to_owned(), |Row { table, key, sort_key }| {
            assert_eq!(table, "a.t");
            Vec::from_iter([key].into_iter().chain(sort_key).map(|it| shown(&it))).join("/")
        });
        match effect {
            Effect::Assign { text, .. } => format!("{place}: = {text}"),
            Effect::Update { text, again, .. } => format!("{place}: {text} ({again:?})"),
            Effect::Remove(it) if effect.removes_some() => format!("{place}: {it:?}"),
            Effect::Remove(_) => format!("{place}: Remove"),
            other => format!("{place}: {other:?}"),
        }
    };
    Vec::from_iter(notes.map(line)).join(", ")
}

#[test]
fn rest_updates_of_collections_are_noted() {
    let cases = [
        ("maps/a/t/k%201", r#"{"remove":["g"],"set":{"f":"v"}}"#, "k 1/g: Remove, k 1/f: = v"),
        ("maps/a/t/k", r#"{"set":[{"name":{"base64":"/w=="},"value":"v"}]}"#, r"k/\xff: = v"),
        ("maps/a/t/k", r#"{"increment":{"f":1}}"#, "k/f: increment 1 (Applies)"),
        ("maps/a/t/k", "{", "k: Unknown"),
        ("sorted-sets/a/t/k", r#"{"remove":["n"],"add":{"m":1.5}}"#, "k/n: Remove, k/m: = 1.5"),
        ("sorted-sets/a/t/k?field=f", r#"{"add":{"m":1}}"#, "k: Unknown"),
        (
            "sorted-sets/a/t/k",
            r#"{"pop":{"lowest":1}}"#,
            r#"k: Decide, k: pop {"lowest":1} (Applies), k: Partial"#,
        ),
        ("sets/a/t/k", r#"{"add":["m"],"remove":["n"]}"#, r#"k/n: Remove, k/m: add "m" (Nothing)"#),
        ("sets/a/t/k?ttl=2s", r#"{"add":["m"]}"#, r#"k/m: add "m" (Nothing), k: Expire(Some(2s))"#),
        ("sets/a/t/k", r#"{"pop":1}"#, "k: Decide, k: pop 1 (Applies), k: Partial"),
        ("counters/a/t/k", r#"{"increment":1}"#, "k: increment 1 (Applies)"),
        ("lists/a/t/k", r#"{"push":{"values":["v"]}}"#, r#"k: push {"values":["v"]} (Applies)"#),
        ("lists/a/t/k", r#"{"pop":{}}"#, "k: Decide, k: pop {} (Applies), k: Popped"),
        (
            "lists/a/t/k",
            r#"{"move":{"destination":"j"}}"#,
            r#"j: move {"destination":"j"} (Nothing), k: Decide, k: move {"destination":"j"} (Applies), k: Popped"#,
        ),
        ("lists/a/t/k", r#"{"trim":{}}"#, "k: trim {} (Unknown), k: Partial"),
        ("flags/a/t/k", r#"{"on":false}"#, "k: Partial"),
        ("sets/a/t/k", r#"{"a future verb":1}"#, "k: Unknown"),
        ("import-rows", "{}", "anywhere: Unknown"),
        ("lists/a/t/k", r#"{"set":{"index":0,"value":"v"}}"#, "k: Unknown"),
    ];
    for (path, body, expected) in cases {
        let mut request = Message::default();
        request.headers.push((":method".to_owned(), "POST".to_owned()));
        request.headers.push((":path".to_owned(), format!("/v1/{path}")));
        request.append(body.as_bytes());
        assert_eq!(notes(rest::intent(&request).unwrap()), expected, "{path} {body}");
    }
}

fn change(edit: impl FnOnce(&mut v1::ChangeRequest)) -> String {
    let mut request = v1::ChangeRequest::default();
    (request.table, request.key) = ("a.t".to_owned(), "k".into());
    edit(&mut request);
    notes(grpc_requests::intent("Kv/Change", Some(&request.encode_to_vec())))
}

fn step(field: Option<&'static str>, operation: Operation) -> v1::Step {
    let operation = Some(v1::Operation { operation: Some(operation) });
    v1::Step { field: field.map(Into::into), operation, only: None }
}

#[test]
fn grpc_changes_of_collections_are_noted() {
    let score = || Operation::Score(v1::ScoredMember { member: "m".into(), score: 1.5 });
    let only = |step| v1::Step { only: Some(v1::Only::default()), ..step };
    let cases = [
        (step(Some("f"), Operation::Set("v".into())), "k/f: = v"),
        (step(Some("f"), Operation::Clear(true)), "k/f: Remove"),
        (step(None, Operation::Delete(true)), "k: Remove"),
        (step(None, score()), "k/m: = 1.5"),
        (step(Some("f"), score()), "k/f: Unknown"),
        (step(None, Operation::Unscore("m".into())), "k/m: Remove"),
        (step(None, Operation::ExpireAtMs(0)), "k: Partial"),
        (step(None, Operation::Persist(true)), "k: Expire(None)"),
        (step(None, Operation::Insert("m".into())), "k/m: add m (Nothing)"),
        (step(None, Operation::Remove("m".into())), "k/m: Remove"),
        (step(Some("f"), Operation::Add(2)), "k/f: increment 2 (Applies)"),
        (only(step(Some("f"), Operation::Set("v".into()))), "k/f: Unknown"),
        (only(step(None, Operation::Add(1))), "k: Unknown"),
        (step(Some("f"), Operation::Remove("m".into())), "k/f: Partial"),
        (step(None, Operation::Absorb(Default::default())), "k: Unknown"),
    ];
    for (step, expected) in cases {
        assert_eq!(change(|it| it.steps.push(step.clone())), expected, "{step:?}");
    }
    assert_eq!(
        change(|it| it.pop = Some(v1::Pop::default())),
        "k: Decide, k: pop (Applies), k: Partial"
    );
    assert_eq!(change(|it| it.condition = v1::Condition::Absent.into()), "k: Grant");
    assert_eq!(notes(grpc_requests::intent("Kv/Change", None)), "anywhere: Unknown");
    assert_eq!(notes(grpc_requests::intent("Kv/Future", Some(b""))), "anywhere: Unknown");
}

#[test]
fn grpc_commands_of_lists_are_noted() {
    let cases = [
        (List::Push(Default::default()), "k: push  (Applies)"),
        (List::Length(Default::default()), ""),
        (List::Pop(Default::default()), "k: Decide, k: pop (Applies), k: Popped"),
        (List::PopExpected(Default::default()), "k: Decide, k: Popped"),
        (
            List::Move(Default::default()),
            ": move from k (Nothing), k: Decide, k: pop (Applies), k: Popped",
        ),
        (List::Trim(Default::default()), "k: trim 0 0 (Unknown), k: Partial"),
        (List::Restore(Default::default()), "k: Unknown"),
        (List::Set(Default::default()), "k: Unknown"),
    ];
    for (operation, expected) in cases {
        let (mut request, mut command) = (v1::ListRequest::default(), v1::ListCommand::default());
        (command.key, command.operation) = ("k".into(), Some(operation));
        (request.table, request.command) = ("a.t".to_owned(), Some(command));
        let intent = grpc_requests::intent("Lists/Run", Some(&request.encode_to_vec()));
        assert_eq!(notes(intent), expected, "{request:?}");
    }
}

#[test]
fn grpc_changes_that_empty_a_table_are_noted() {
    use v1::change_table_request::Change;
    let emptied = |change| {
        let request = v1::ChangeTableRequest {
            name: "a.t".into(),
            change: Some(change),
            if_exists: false,
            force: false,
        };
        grpc_requests::emptied(Some(&request.encode_to_vec()))
    };
    for change in [Change::Truncate(Default::default()), Change::Drop(Default::default())] {
        assert_eq!(emptied(change), Some(Emptied::Table("a.t".to_owned())));
    }
    assert_eq!(emptied(Change::Alter(Default::default())), None);
    assert_eq!(grpc_requests::emptied(None), Some(Emptied::Unknown));
}
