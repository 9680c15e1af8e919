//! Plausible wrong functions are caught, and their right counterparts pass.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::laws::{Counterexample, Effort, Samples, check};
use crate::{MergeFault, MergeFn, Strength};

#[derive(Clone, Serialize, Deserialize, PartialEq, Eq, PartialOrd, Ord)]
#[serde(deny_unknown_fields)]
struct Task {
    at: i64,
    #[serde(default)]
    deleted: bool,
    owner: Option<String>,
    status: String,
    #[serde(default)]
    tags: Vec<String>,
    title: String,
    votes: BTreeMap<String, u64>,
}

type Join = fn(Task, Task) -> Task;

struct Tasks(Join);

impl MergeFn for Tasks {
    fn merge(&self, siblings: &[Bytes]) -> Result<Bytes, MergeFault> {
        let tasks: Result<Vec<Task>, _> =
            siblings.iter().map(|it| serde_json::from_slice(it)).collect();
        let tasks = tasks.map_err(|why| MergeFault::NotUnderstood(why.to_string()))?;
        Ok(serde_json::to_vec(&tasks.into_iter().reduce(self.0)).unwrap().into())
    }

    fn samples(&self) -> Vec<Bytes> {
        vec![
            r#"{"at":5,"owner":"ann","status":"open","tags":["bug"],"title":"Fix login",
                "votes":{"ann":1}}"#
                .into(),
        ]
    }

    fn strings(&self) -> Vec<String> {
        ["open", "review", "blocked", "done", "deleted"].map(str::to_owned).into()
    }
}

const EFFORT: Effort = Effort { cases: 1_000, seed: 1, edits: true };

/// The task with the greater key. A tie goes to the first, which is a mistake unless they are equal.
fn by<K: Ord>(a: Task, b: Task, key: fn(Task) -> K) -> Task {
    if key(b.clone()) > key(a.clone()) { b } else { a }
}

fn cuts_a_title(a: Task, b: Task) -> Task {
    by(a, b, |it| (it.title[..it.title.len().min(6)].to_owned(), it))
}

fn keeps_the_first_blocked(a: Task, b: Task) -> Task {
    if a.status == "blocked" { a } else { by(a, b, |it| (it.status == "blocked", it)) }
}

fn caught(function: &dyn MergeFn, values: &[&'static str]) -> Option<Counterexample> {
    let samples = Samples { values: values.iter().map(|&it| it.into()).collect(), golden: vec![] };
    match super::hold(function, Strength::Lattice, &samples.all_values(function), EFFORT) {
        Ok(values) => {
            assert!(values > 10, "only {values} values were accepted");
            None
        }
        Err(found) => Some(*found),
    }
}

fn assert_caught(mistakes: &[(&str, Join)]) {
    for &(mistake, join) in mistakes {
        assert!(caught(&Tasks(join), &[]).is_some(), "passed: {mistake}");
    }
}

#[test]
fn the_check_tries_unusual_values_unless_it_keeps_to_the_samples() {
    let mistakes: [(Join, &str); 2] =
        [(cuts_a_title, "Zürich"), (keeps_the_first_blocked, "blocked")];
    for (join, cause) in mistakes {
        let (function, samples) = (Tasks(join), Samples::default());
        let report = check(&function, Strength::Lattice, &samples, EFFORT).unwrap_err().to_string();
        assert!(report.contains(cause), "{report}");
        let only_samples = Effort { cases: 10, edits: false, ..EFFORT };
        check(&function, Strength::Lattice, &samples, only_samples).unwrap();
    }
}

#[test]
fn mistakes_with_text_are_found() {
    assert_caught(&[
        ("ignores case", |a, b| by(a, b, |it| Task { title: it.title.to_lowercase(), ..it })),
        ("ignores spaces", |a, b| by(a, b, |it| Task { title: it.title.trim().into(), ..it })),
        ("compares slugs", |a, b| {
            by(a, b, |it| Task { title: it.title.chars().filter(char::is_ascii).collect(), ..it })
        }),
        ("compares prefixes", |a, b| {
            by(a, b, |it| Task { title: it.title.chars().take(100).collect(), ..it })
        }),
        ("cuts a long title", |a, b| {
            by(a, b, |it| (it.title[..it.title.len().min(80)].to_owned(), it))
        }),
        ("splits tags at commas", |a, b| {
            let it = a.max(b);
            Task {
                tags: it.tags.iter().flat_map(|it| it.split(',')).map(str::to_owned).collect(),
                ..it
            }
        }),
        ("ignores the case of keys", |a, b| {
            by(a, b, |it| Task {
                votes: it.votes.iter().map(|(name, &n)| (name.to_lowercase(), n)).collect(),
                ..it
            })
        }),
    ]);
}

#[test]
fn mistakes_with_numbers_are_found() {
    assert_caught(&[
        ("compares as floats", |a, b| {
            by(a, b, |it| ((it.at as f64).to_bits(), Task { at: 0, ..it }))
        }),
        ("keeps 32 bits", |a, b| by(a, b, |it| Task { at: it.at & 0xffff_ffff, ..it })),
        ("compares by subtraction", |a, b| match a.at.wrapping_sub(b.at) {
            0 => a.max(b),
            1.. => a,
            _ => b,
        }),
        ("takes a negative time for none", |a, b| if b.at < 0 { a } else { a.max(b) }),
        ("overflows", |a, b| {
            by(a, b, |it| (it.votes.values().max().map(|n| n.checked_add(1).unwrap()), it))
        }),
    ]);
}

#[test]
fn mistakes_with_empty_missing_and_repeated_parts_are_found() {
    assert_caught(&[
        ("needs a tag", |a, b| by(a, b, |it| (it.tags[0].clone(), it))),
        ("needs an owner", |a, b| by(a, b, |it| (it.owner.clone().unwrap(), it))),
        ("needs a vote", |a, b| by(a, b, |it| (*it.votes.values().max().unwrap(), it))),
        ("needs a first letter", |a, b| by(a, b, |it| (it.title.as_bytes()[0], it))),
        ("skips an untitled task", |a, b| if b.title.is_empty() { a } else { a.max(b) }),
        ("removes duplicates only from several siblings", |a, b| {
            let mut it = a.max(b);
            it.tags.dedup();
            it
        }),
    ]);
}

#[test]
fn mistakes_with_the_strings_of_the_function_are_found() {
    assert_caught(&[
        ("gives two states one rank", |a, b| {
            by(a, b, |it| Task { status: it.status.replace("review", "blocked"), ..it })
        }),
        ("ranks states in a cycle", |a, b| match (&*a.status, &*b.status) {
            ("blocked", "review") => a,
            ("review", "blocked") => b,
            _ => a.max(b),
        }),
        ("has a state without code", |a, b| {
            assert!(a.status != "done", "not implemented");
            a.max(b)
        }),
        ("keeps the first deleted task", |a, b| {
            if a.deleted { a } else { by(a, b, |it| (it.deleted, it)) }
        }),
    ]);
}

#[test]
fn right_functions_pass() {
    let right: [Join; 3] = [
        |a, b| by(a, b, |it| (it.status == "blocked", it.deleted, it)),
        |a, b| by(a, b, |it| (it.title.to_lowercase().chars().take(6).collect::<String>(), it)),
        |a, b| Task {
            at: a.at.min(b.at),
            deleted: a.deleted || b.deleted,
            owner: a.owner.max(b.owner),
            status: a.status.max(b.status),
            tags: a.tags.max(b.tags),
            title: a.title.max(b.title),
            votes: a.votes.max(b.votes),
        },
    ];
    for join in right {
        assert_eq!(caught(&Tasks(join), &[]), None);
    }
}

#[test]
fn a_function_may_reject_an_unusual_value_but_not_fail_on_it() {
    let finding = |fault: MergeFault| {
        let ascii = |all: &[Bytes]| match all.iter().all(|it| it.is_ascii()) {
            true => Ok(all.iter().max().cloned().unwrap()),
            false => Err(fault.clone()),
        };
        caught(&ascii, &["7 Oslo\n"]).map(|found| found.to_string())
    };
    assert_eq!(finding(MergeFault::NotUnderstood("not ASCII".into())), None);
    assert!(finding(MergeFault::OutOfFuel { fuel: 1 }).is_some());
    let expected = r#"the function is not total

  a = "7 Fix Zürich\n"

  merge(a) = an error: the function crashed: here

Readers would find siblings where they expect one value."#;
    assert_eq!(finding(MergeFault::Crashed("here".into())).unwrap(), expected);
}

#[test]
fn the_two_zeros_of_a_float_are_a_tie() {
    let greatest = |all: &[Bytes]| {
        let floats = all.iter().map(|it| str::from_utf8(it).unwrap().parse::<f64>().unwrap());
        Ok(Bytes::from(format!("{:?}", floats.reduce(|a, b| if b > a { b } else { a }).unwrap())))
    };
    let found = caught(&greatest, &["1.5"]).unwrap();
    assert!(found.values.iter().any(|value| value.starts_with(b"-")), "{found}");
}

#[test]
fn two_spellings_of_a_time_are_a_tie() {
    let latest = |all: &[Bytes]| {
        let time = |it: &Bytes| String::from_utf8_lossy(it).replace("+00:00", "Z");
        Ok(all.iter().max_by_key(|it| time(it)).cloned().unwrap())
    };
    let found = caught(&latest, &[r#""2024-01-01T10:00:00Z""#]).unwrap();
    assert!(found.to_string().contains("+00:00"), "{found}");
}

#[test]
fn null_for_a_list_and_an_inherited_name_are_tried() {
    for fatal in [r#""tags":null"#, r#""constructor":"#] {
        let greatest = |all: &[Bytes]| {
            if all.iter().any(|it| String::from_utf8_lossy(it).contains(fatal)) {
                return Err(MergeFault::Crashed("TypeError".into()));
            }
            Ok(all.iter().max().cloned().unwrap())
        };
        assert!(caught(&greatest, &[r#"{"tags":["a"]}"#]).is_some(), "{fatal}");
    }
}

/// Unites `tags`, and crashes unless that optional field is an array of strings.
struct OptionalTags;

impl MergeFn for OptionalTags {
    fn merge(&self, siblings: &[Bytes]) -> Result<Bytes, MergeFault> {
        let mut all = BTreeSet::new();
        for sibling in siblings {
            let tags =
                serde_json::from_slice::<serde_json::Value>(sibling).unwrap()["tags"].clone();
            all.extend(
                serde_json::from_value::<Option<Vec<String>>>(tags).unwrap().unwrap_or_default(),
            );
        }
        Ok(serde_json::json!({ "tags": all }).to_string().into())
    }

    fn strings(&self) -> Vec<String> {
        vec!["tags".to_owned()]
    }
}

#[test]
fn a_wrong_guess_at_the_type_of_a_field_is_not_held_against_the_function() {
    assert_eq!(caught(&OptionalTags, &[r#"{"at":1,"title":"a"}"#]), None);
}
