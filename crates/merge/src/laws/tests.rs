//! Known liars are caught, and what is told of them is small.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU32, Ordering};

use super::*;

fn samples(values: &[&'static str]) -> Samples {
    let values = values.iter().map(|value| Bytes::from_static(value.as_bytes())).collect();
    Samples { values, golden: Vec::new() }
}

fn caught(function: &dyn MergeFn, values: &[&'static str]) -> Counterexample {
    match check(function, Strength::Lattice, &samples(values), Effort::default()) {
        Err(Refusal::Broken(counterexample)) => *counterexample,
        other => panic!("not caught: {other:?}"),
    }
}

fn number(value: &Bytes) -> Result<i64, MergeFault> {
    let text = std::str::from_utf8(value).unwrap_or_default();
    text.parse().map_err(|why| MergeFault::NotUnderstood(format!("no number: {why}")))
}

fn numbers(siblings: &[Bytes]) -> Result<Vec<i64>, MergeFault> {
    siblings.iter().map(number).collect()
}

#[test]
fn a_sum_is_not_idempotent() {
    let sum = |siblings: &[Bytes]| {
        Ok(Bytes::from(numbers(siblings)?.iter().fold(0i64, |a, b| a.wrapping_add(*b)).to_string()))
    };
    let caught = caught(&sum, &["1200", "-7"]);
    assert!(matches!(caught.law, Law::Idempotence | Law::Absorption), "{caught}");
    assert!(caught.values.iter().all(|value| value.len() == 1), "{caught}");
}

#[test]
fn a_mean_is_not_associative() {
    let mean = |siblings: &[Bytes]| {
        let numbers = numbers(siblings)?;
        let sum: i128 = numbers.iter().copied().map(i128::from).sum();
        Ok(Bytes::from((sum / numbers.len() as i128).to_string()))
    };
    let caught = caught(&mean, &["100", "200", "350"]);
    assert!(matches!(caught.law, Law::Associativity | Law::Absorption), "{caught}");
}

#[test]
fn the_first_sibling_depends_on_the_order() {
    let first = |siblings: &[Bytes]| Ok(siblings[0].clone());
    let caught = caught(&first, &["a longer sample", "another one"]);
    assert_eq!(caught.law, Law::Commutativity, "{caught}");
    let sizes: Vec<_> = caught.values.iter().map(Bytes::len).collect();
    assert_eq!(sizes, [0, 1], "as small as two different values can be: {caught}");
}

/// The commonest mistake: the newest wins, and nothing is said of equal times.
#[test]
fn a_tie_that_is_not_broken_is_found_and_told_in_two_short_values() {
    let newest = |siblings: &[Bytes]| {
        let time = |value: &Bytes| {
            let document = serde_json::from_slice::<serde_json::Value>(value).ok();
            document.and_then(|document| document["at"].as_i64())
        };
        match siblings.iter().map(time).collect::<Option<Vec<_>>>() {
            Some(times) => {
                let newest = times.iter().max().copied();
                let place = times.iter().position(|time| Some(*time) == newest);
                Ok(siblings[place.unwrap_or_default()].clone())
            }
            None => Err(MergeFault::NotUnderstood("no time".into())),
        }
    };
    let caught = caught(
        &newest,
        &[r#"{"at":1700000000,"name":"Ann","city":"Oslo"}"#, r#"{"at":1700000100,"name":"Anne"}"#],
    );
    assert_eq!(caught.law, Law::Commutativity, "{caught}");
    assert_eq!(caught.values.len(), 2);
    assert!(caught.values.iter().all(|value| value.len() <= 20), "{caught}");
    assert!(
        check(&newest, Strength::Resolver, &samples(&[r#"{"at":1}"#]), Effort::default()).is_ok()
    );
}

#[test]
fn removals_that_are_not_remembered_are_found() {
    // The intersection where there is one, the union otherwise.
    let either = |siblings: &[Bytes]| {
        let sets = siblings.iter().map(|value| serde_json::from_slice::<BTreeSet<u8>>(value));
        let sets = sets.collect::<Result<Vec<_>, _>>();
        let sets = sets.map_err(|why| MergeFault::NotUnderstood(why.to_string()))?;
        let common = sets.iter().cloned().reduce(|a, b| &a & &b).unwrap_or_default();
        let all: BTreeSet<u8> = sets.into_iter().flatten().collect();
        Ok(serde_json::to_vec(if common.is_empty() { &all } else { &common }).unwrap().into())
    };
    let caught = caught(&either, &["[1,2,3]", "[2,3,4,5]"]);
    assert!(matches!(caught.law, Law::Associativity | Law::Absorption), "{caught}");
}

#[test]
fn a_function_that_remembers_is_not_deterministic() {
    let calls = AtomicU32::new(0);
    let counting = |_: &[Bytes]| Ok(Bytes::from(calls.fetch_add(1, Ordering::Relaxed).to_string()));
    let found = check(&counting, Strength::Resolver, &samples(&["x"]), Effort::default());
    let Err(Refusal::Broken(found)) = found else { panic!("{found:?}") };
    assert_eq!(found.law, Law::Determinism);
}

#[test]
fn a_function_that_fails_on_some_pairs_is_found() {
    let moody = |siblings: &[Bytes]| match numbers(siblings)?.as_slice() {
        [1, 0] => Err(MergeFault::Crashed("division by zero".into())),
        _ => Ok(siblings.iter().max().cloned().unwrap_or_default()),
    };
    let found = check(&moody, Strength::Resolver, &samples(&["17"]), Effort::default());
    let Err(Refusal::Broken(found)) = found else { panic!("{found:?}") };
    assert_eq!((found.law, found.values), (Law::Totality, vec!["1".into(), "0".into()]));
}

#[test]
fn samples_that_are_missing_refused_or_come_out_differently_are_told() {
    let numbers = |siblings: &[Bytes]| {
        Ok(Bytes::from(numbers(siblings)?.iter().max().copied().unwrap_or_default().to_string()))
    };
    let check = |samples| check(&numbers, Strength::Lattice, &samples, Effort::default());
    assert_eq!(check(samples(&[])), Err(Refusal::NoSamples));
    assert!(
        matches!(check(samples(&["1", "x"])), Err(Refusal::SampleRefused { value, .. }) if value == "x")
    );
    let golden = |merged: &'static str| {
        let siblings = vec!["1".into(), "2".into()];
        let golden = vec![Golden { name: "two".into(), siblings, merged: merged.into() }];
        Samples { values: Vec::new(), golden }
    };
    assert_eq!(check(golden("2")).map(|passed| passed.golden), Ok(1));
    let Err(told) = check(golden("1")) else { panic!("a wrong answer passed") };
    assert_eq!(told.to_string(), "golden sample `two` produced 2 instead of 1");
}

#[test]
fn a_counterexample_is_told_so_that_one_can_follow_it() {
    let call = |text: &str, outcome| Call { text: text.into(), outcome };
    let told = Counterexample {
        law: Law::Commutativity,
        values: vec!["".into(), "7 ".into(), Bytes::from_static(b"\xff\n")],
        calls: [
            call("merge(a, b, c)", Ok("7 Oslo".into())),
            call("merge(b, a)", Err(MergeFault::OutOfFuel { fuel: 9 })),
        ],
    };
    let expected = r#"the function is not commutative

  a = (empty)
  b = "7 "
  c = "\xff\n"

  merge(a, b, c) = 7 Oslo
  merge(b, a)    = an error: the function did not finish within 9 units of fuel

Replicas receive writes in different orders, so they would never converge."#;
    assert_eq!(told.to_string(), expected);
}

#[test]
fn the_same_seed_finds_the_same() {
    let first = |siblings: &[Bytes]| Ok(siblings[0].clone());
    assert_eq!(caught(&first, &["x", "[1,2]"]), caught(&first, &["x", "[1,2]"]));
}

fn union(siblings: &[Bytes]) -> Result<Bytes, MergeFault> {
    crate::builtin("deep-merge-json").unwrap().merge(siblings)
}

fn items(value: &Bytes) -> usize {
    value.split(|byte| *byte == b',').count()
}

#[test]
fn a_function_that_breaks_only_on_large_values_is_found() {
    for (sample, limit) in [(r#"["a"]"#, 20), (r#"{"cart":{"tea":1}}"#, 100), ("[1]", 1_000)] {
        let gives_up = |siblings: &[Bytes]| {
            let merged = union(siblings)?;
            if items(&merged) > limit { union(&siblings[..1]) } else { Ok(merged) }
        };
        let caught = caught(&gives_up, &[sample]);
        assert!(items(&caught.values[0]) <= limit, "{caught}");
    }
}

#[test]
fn a_function_that_ignores_siblings_beyond_a_number_is_found() {
    let caught = caught(&|all: &[Bytes]| union(&all[..all.len().min(64)]), &["[1]"]);
    assert!(caught.to_string().contains("(65 siblings in all)"), "{caught}");
}

#[test]
fn a_function_may_reject_large_values_but_not_crash_on_them() {
    let passes = |fault: MergeFault| {
        let limited = |all: &[Bytes]| {
            union(all).and_then(|it| if items(&it) > 50 { Err(fault.clone()) } else { Ok(it) })
        };
        check(&limited, Strength::Lattice, &samples(&["[1]"]), Effort::default()).is_ok()
    };
    assert!(passes(MergeFault::NotUnderstood("too many".into())));
    assert!(!passes(MergeFault::Crashed("out of bounds".into())));
}
