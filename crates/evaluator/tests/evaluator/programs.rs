//! What programs write, and what they leave behind when they fail.

use bytes::Bytes;
use meridian_crdt::typed::Operation::{Add, Clear, Insert, Score, Set};
use meridian_crdt::typed::{Kind, Span};
use meridian_evaluator::{MAX_GROUP_BYTES, replay};
use meridian_service::{
    Change, End, Get, Interpreter, KeyPart, Mistyped, Only, Outcome, Request, RequestError,
    Results, Shows, Slot, Step,
};
use meridian_types::{KeyError, TableName};

use crate::replica::{Group, Replica, key_commands};
use crate::{LEVEL, change, change_of, found, get, key, pop, read, select, table, texts};

/// Runs its requests as EXEC does: an error does not stop the others.
struct Exec(Vec<Request>);

impl Interpreter for Exec {
    fn run(&self, _: &TableName, _: &Bytes, slot: &mut dyn Slot) -> Result<Bytes, RequestError> {
        let reply = |request: &Request| match slot.run(request.clone()) {
            Ok(outcome) => texts(&outcome).join(","),
            Err(_) => "error".to_owned(),
        };
        Ok(self.0.iter().map(reply).collect::<Vec<_>>().join(" ").into())
    }
}

fn exec(replica: &Replica, requests: Vec<Request>) -> Result<(Results, Group), RequestError> {
    let interpreter = Exec(requests);
    replica.transact(|evaluation| {
        evaluation.run_on_slot(|table, slot| interpreter.run(table, &Bytes::new(), slot))
    })
}

#[test]
fn an_oversized_member_stores_no_other_member() {
    let replica = Replica::new(1);
    let members = [Insert("a".into()), Insert(vec![b'x'; 5_000].into()), Insert("b".into())];
    let refused = replica.one(&change("k", members));
    assert!(matches!(refused, Err(RequestError::Key(KeyError::KeyTooLarge { .. }))), "{refused:?}");
    assert_eq!(found(&replica.one(&read("k", KeyPart::Kind)).unwrap()).kind, None);
}

#[test]
fn a_failed_command_is_rolled_back_and_the_others_stay() {
    let replica = Replica::new(1);
    let requests = vec![
        change("n", [Add(1)]),
        change("n", [Add(5), Clear, Set("text".into()), Add(1)]),
        change("m", [Add(2)]),
        change("n", [Add(1)]),
    ];
    let (results, group) = exec(&replica, requests).unwrap();
    assert_eq!(results, Results::Replies("1 error 2 2".into()));
    let counters: Vec<u64> = group.iter().map(|(_, delta)| delta.entry.dot.counter).collect();
    assert_eq!(counters, [1, 2], "one delta per row, with consecutive dots");
    assert_eq!(texts(&replica.one(&get("n")).unwrap()), ["2"]);
}

#[test]
fn a_list_of_requests_fails_as_a_whole() {
    let replica = Replica::new(1);
    let program = [change("k", [Add(1)]), change("k", [Insert("a".into())])];
    let refused = replica.transact(|evaluation| evaluation.run_keys(&key_commands(&program)));
    assert_eq!(refused.unwrap_err(), Mistyped::OtherKind.into());
    assert!(texts(&replica.one(&get("k")).unwrap()).is_empty());
}

#[test]
fn an_oversized_group_aborts_the_program_even_if_the_interpreter_goes_on() {
    let (replica, value) = (Replica::new(1), Bytes::from(vec![b'v'; MAX_GROUP_BYTES / 3]));
    let sets = ["a", "b", "c"].map(|name| change(name, [Set(value.clone())]));
    let refused = exec(&replica, sets.to_vec()).map(drop).unwrap_err().to_string();
    assert!(refused.contains("writes more than 12582912 bytes; nothing was written"), "{refused}");
    assert!(texts(&replica.one(&get("a")).unwrap()).is_empty());
}

#[test]
fn keys_of_other_slots_and_tables_are_refused() {
    let get =
        |table, key| Request::Get(Get { table, key, consistency: LEVEL, with_context: false });
    let other_table = get("ks.other".parse().unwrap(), key("k"));
    let requests = vec![get(table(), "elsewhere".into()), other_table, Request::ListTables];
    let (results, _) = exec(&Replica::new(1), requests).unwrap();
    assert_eq!(results, Results::Replies("error error error".into()));
}

#[test]
fn pops_and_ranks_see_pending_writes_and_an_abort_restores_the_index() {
    let replica = Replica::new(1);
    replica.run(&[change("z", [Score("b".into(), 2.0), Score("c".into(), 3.0)])]);
    let program = [
        change("z", [Score("a".into(), 1.0)]),
        pop("z", End::Lowest, 2),
        change("z", [Score("d".into(), 0.0)]),
        select("z", Span::All, 10),
        change("z", [Clear, Score("e".into(), 9.0)]),
        select("z", Span::All, 10),
    ];
    let aborted = [&program[..], &[change("z", [Add(1)])]].concat();
    replica.transact(|evaluation| evaluation.run_keys(&key_commands(&aborted))).unwrap_err();
    assert_eq!(texts(&replica.one(&select("z", Span::All, 10)).unwrap()), ["b", "c"]);

    let (outcomes, _) = replica.run(&program);
    assert_eq!([1, 3, 5].map(|at| texts(&outcomes[at]).concat()), ["ab", "dc", "e"]);
    assert_eq!(texts(&replica.one(&select("z", Span::All, 10)).unwrap()), ["e"]);
}

#[test]
fn a_key_that_became_two_types_shows_the_lower_one() {
    let (one, other) = (Replica::new(1), Replica::new(2));
    one.run(&[change("k", [Score("z".into(), 1.0)])]);
    let (_, group) = other.run(&[change("k", [Insert("s".into())])]);
    one.store.apply_group(&group, None, one.now.get()).unwrap();
    let page = one.one(&read("k", KeyPart::Page { after: None, limit: 10 })).unwrap();
    assert_eq!((found(&page).kind, texts(&page)), (Some(Kind::Set), vec!["s".to_owned()]));
    assert_eq!(one.one(&change("k", [Score("z".into(), 2.0)])), Err(Mistyped::OtherKind.into()));
}

#[test]
fn the_delete_or_expiry_of_a_value_also_ends_a_concurrent_set() {
    for end in [Clear, meridian_crdt::typed::Operation::Expire(Some(crate::START))] {
        let (one, other) = (Replica::new(1), Replica::new(2));
        one.run(&[change("k", [Insert("s".into())])]);
        let (_, group) = other.run(&[change("k", [Set("text".into())])]);
        one.store.apply_group(&group, None, one.now.get()).unwrap();
        let kind = || found(&one.one(&read("k", KeyPart::Kind)).unwrap()).kind;
        assert_eq!(kind(), Some(Kind::Value));
        one.run(&[change("k", [end.clone()])]);
        let member = one.one(&read("k", KeyPart::Members(Kind::Set, vec!["s".into()]))).unwrap();
        assert_eq!((kind(), texts(&member)), (None, Vec::new()), "{end:?}");
    }
}

#[test]
fn the_reply_to_a_retry_is_derived_only_if_the_deltas_determine_it() {
    let replica = Replica::new(1);
    let replayed = |request: Request| {
        let (_, group) = replica.run(std::slice::from_ref(&request));
        match replay(&key_commands(&[request]), &group)? {
            Results::Outcomes(mut outcomes) => outcomes.pop(),
            _ => unreachable!("the program is a list of requests"),
        }
    };
    replica.run(&[change("n", [Add(40)]), change("s", [Insert("a".into())])]);
    assert_eq!(texts(&replayed(change("n", [Add(2)])).unwrap()), ["42"]);
    assert_eq!(replayed(change("s", [Insert("a".into())])), None, "was it a member before?");
    assert_eq!(replayed(pop("s", End::Random, 1)), None);
    let get_set = change_of("n", vec![Step::new(Set("v".into()))]);
    assert_eq!(replayed(Request::Change(Change { shows: Shows::Before, ..get_set })), None);
    let Some(Outcome::Changed(deleted)) = replayed(change("n", [Clear])) else { panic!() };
    assert!(deleted.steps[0].existed && deleted.kind.is_some());
}

#[test]
fn the_condition_of_a_clear_is_obeyed_or_refused() {
    let replica = Replica::new(1);
    replica.one(&change("k", [Set("v".into())])).unwrap();
    let clear = |only| {
        let done =
            replica.one(&Request::Change(change_of("k", vec![Step { only, ..Step::new(Clear) }])));
        (done.is_ok(), found(&replica.one(&read("k", KeyPart::Kind)).unwrap()).kind)
    };
    assert_eq!(clear(Only::Value("other".into())), (false, Some(Kind::Value)));
    assert_eq!(clear(Only::Higher), (false, Some(Kind::Value)));
    assert_eq!(clear(Only::Absent), (true, Some(Kind::Value)));
    assert_eq!(clear(Only::Present), (true, None));
}

#[test]
fn the_results_of_steps_share_the_reply_limit() {
    let replica = Replica::new(1);
    replica.one(&change("k", [Set(vec![b'x'; 1 << 20].into())])).unwrap();
    let steps = vec![Step { only: Only::Absent, ..Step::new(Set("v".into())) }; 33];
    let change = Change { shows: Shows::Before, ..change_of("k", steps) };
    assert!(matches!(replica.one(&Request::Change(change)), Err(RequestError::AnswerFull { .. })));
}
