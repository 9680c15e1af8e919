//! The built-ins pass as what they claim to be, and do what their sentences say.

use super::*;
use crate::laws::{Effort, Law, Refusal, Samples, check};

fn merged(name: &str, siblings: &[&'static str]) -> Result<String, MergeFault> {
    let siblings: Vec<_> =
        siblings.iter().map(|value| Bytes::from_static(value.as_bytes())).collect();
    let merged = builtin(name).unwrap().merge(&siblings)?;
    Ok(String::from_utf8(merged.to_vec()).unwrap())
}

#[test]
fn all_are_what_they_claim_to_be() {
    for builtin in meridian_sample::one_in(3, builtins()) {
        // The CRDT states are slow to merge in a debug build.
        for seed in 0..if builtin.name.starts_with("crdts-") { 1 } else { 2 } {
            let effort = Effort { seed, ..Effort::default() };
            let passed = check(builtin, builtin.strength, &Samples::default(), effort);
            assert!(passed.is_ok(), "{}: {}", builtin.name, passed.unwrap_err());
        }
    }
}

#[test]
fn a_merge_of_texts_is_no_lattice_and_does_not_claim_it() {
    let text = builtin("three-way-text").unwrap();
    let found = check(text, Strength::Lattice, &Samples::default(), Effort::default());
    let Err(Refusal::Broken(found)) = found else { panic!("{found:?}") };
    assert_ne!(found.law, Law::Determinism, "{found}");
}

#[test]
fn one_of_the_values_by_its_order() {
    for (name, siblings, expected) in [
        ("max", &["9", "10", "9.99"][..], "10"),
        ("min", &["9", "10", "-1e1"], "-1e1"),
        ("max", &["9", "n/a"], "n/a"),
        ("max", &["9\n", "10\n"], "10\n"),
        ("min", &[r#""9""#, r#""10""#], r#""9""#),
        ("max", &["2026-01-01T10:00:00+02:00", "2026-01-01T09:00:00Z"], "2026-01-01T09:00:00Z"),
        ("deep-merge-json", &[r#"{"n":"9"}"#, r#"{"n":"10"}"#, r#"{"n":8}"#], r#"{"n":"10"}"#),
        ("max", &["2026-01-01T10:00+02:00", "2026-01-01T09:00Z"], "2026-01-01T09:00Z"),
        ("max", &["2026-01-01T10:00:00", "2026-01-01 11:00:00"], "2026-01-01 11:00:00"),
        (
            "min",
            &["Wed, 07 Jan 2026 10:00:00 GMT", "Thu, 08 Jan 2026 10:00:00 GMT"],
            "Wed, 07 Jan 2026 10:00:00 GMT",
        ),
        ("longest", &["abc", "zz", "abd"], "abd"),
    ] {
        assert_eq!(merged(name, siblings).as_deref(), Ok(expected), "{name} of {siblings:?}");
    }
}

#[test]
fn documents_join_field_by_field_and_keep_every_digit() {
    let siblings = [
        r#"{"id":12345678901234567890123,"tags":["b","a"],"size":{"w":1}}"#,
        r#"{"tags":["c","a"],"size":{"w":3,"h":2},"note":null}"#,
    ];
    let expected =
        r#"{"id":12345678901234567890123,"note":null,"size":{"h":2,"w":3},"tags":["a","b","c"]}"#;
    assert_eq!(merged("deep-merge-json", &siblings).as_deref(), Ok(expected));
    assert_eq!(merged("union-json", &["[3,1]", "[1,2]"]).as_deref(), Ok("[1,2,3]"));
    assert!(matches!(merged("union-json", &["[1]", "{}"]), Err(MergeFault::NotUnderstood(_))));
}

fn three_way(base: &str, sides: &[&str]) -> String {
    let side =
        |text: &&str| Bytes::from(serde_json::json!({ "base": base, "text": text }).to_string());
    let siblings: Vec<_> = sides.iter().map(side).collect();
    let merged = builtin("three-way-text").unwrap().merge(&siblings).unwrap();
    let merged: serde_json::Value = serde_json::from_slice(&merged).unwrap();
    assert_eq!(merged["base"], base);
    merged["text"].as_str().unwrap().to_owned()
}

#[test]
fn edits_of_different_lines_are_all_taken() {
    let base = "one\ntwo\nthree\nfour";
    for (sides, expected) in [
        (&["ONE\ntwo\nthree\nfour", "one\ntwo\nthree\nFOUR"][..], "ONE\ntwo\nthree\nFOUR"),
        (&["one\nTWO\nthree\nfour", "one\ntwo\nTHREE\nfour"], "one\nTWO\nTHREE\nfour"),
        (&["one\nthree\nfour", "one\ntwo\nthree\nfour\nfive"], "one\nthree\nfour\nfive"),
        (
            &["zero\none\ntwo\nthree\nfour", "one\ntwo\nfour", "one\ntwo\nthree\n4"],
            "zero\none\ntwo\n4",
        ),
        (&["", "one\ntwo\nthree\nfour"], ""),
        (&["new\none\ntwo\nthree\nfour", "ONE\ntwo\nthree\nfour"], "new\nONE\ntwo\nthree\nfour"),
    ] {
        assert_eq!(three_way(base, sides), expected, "{sides:?}");
    }
}

#[test]
fn where_both_changed_a_line_both_versions_stay() {
    assert_eq!(three_way("a\nb\nc", &["a\nX\nc", "a\nY\nc"]), "a\nX\nY\nc");
    assert_eq!(three_way("a\nb\nc", &["a\nX\nc", "a\nc"]), "a\nX\nc");
    let unrelated = [r#"{"text":"a\nb"}"#, r#"{"text":"a\nc"}"#];
    assert_eq!(merged("three-way-text", &unrelated).as_deref(), Ok(r#"{"text":"a\nb\nc"}"#));
}
