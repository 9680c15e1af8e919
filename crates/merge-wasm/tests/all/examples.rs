//! The modules under `examples/merge`, as the guide has them.

use std::path::Path;

use bytes::Bytes;
use meridian_merge::laws::{Effort, Law, Refusal, Samples, check};
use meridian_merge::{MergeFault, MergeFn, Strength};
use meridian_merge_wasm::{Limits, MergeModule};

/// The Rust example, as it is: compiled and checked here also where no toolchain has the target.
#[path = "../../../../examples/merge/cart.rs"]
mod cart;

fn merge_carts(siblings: &[Bytes]) -> Result<Bytes, MergeFault> {
    let merged = meridian_merge_guest::merge_json(cart::merge, siblings);
    merged.map(Bytes::from).map_err(MergeFault::NotUnderstood)
}

#[test]
fn a_cart_is_a_lattice_and_lets_things_be_taken_out_again() {
    let values = cart::SAMPLES.into_iter().map(|cart| Bytes::from_static(cart.as_bytes()));
    let samples = Samples { values: values.collect(), golden: Vec::new() };
    let passed = check(&merge_carts, Strength::Lattice, &samples, Effort::default());
    assert!(passed.is_ok(), "{}", passed.unwrap_err());

    let cart = |device: &str, added, removed| {
        let count = serde_json::json!({ "added": added, "removed": removed });
        let mut devices = serde_json::Map::new();
        devices.insert(device.to_owned(), count);
        Bytes::from(serde_json::json!({ "milk": devices }).to_string())
    };
    let merged = merge_carts(&[cart("phone", 2, 0), cart("laptop", 1, 1), cart("phone", 2, 1)]);
    let expected = r#"{"milk":{"laptop":{"added":1,"removed":1},"phone":{"added":2,"removed":1}}}"#;
    assert_eq!(merged.unwrap(), expected);
    let fault = merge_carts(&[cart("phone", 2, 0), "[]".into()]).unwrap_err();
    assert!(fault.to_string().contains("sibling 2: invalid type"), "{fault}");
}

fn example(name: &str) -> MergeModule {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../examples/merge").join(name);
    let wasm = wat::parse_file(path).unwrap_or_else(|why| panic!("{why}"));
    MergeModule::new(&wasm, Limits::default()).unwrap_or_else(|why| panic!("{name}: {why}"))
}

fn merged(module: &MergeModule, siblings: &[&'static str]) -> Result<Bytes, MergeFault> {
    let siblings: Vec<_> =
        siblings.iter().map(|text| Bytes::from_static(text.as_bytes())).collect();
    module.merge(&siblings)
}

#[test]
fn the_good_ones_are_lattices() {
    for name in ["newest.wat", "ledger.wat"] {
        let passed =
            check(&example(name), Strength::Lattice, &Samples::default(), Effort::default());
        let passed = passed.unwrap_or_else(|why| panic!("{name}: {why}"));
        assert!(passed.values > 40, "{name}: {passed:?}");
    }
}

#[test]
fn the_wrong_one_is_told_by_two_values_of_one_time() {
    let wrong = example("newest-wrong.wat");
    let refused = check(&wrong, Strength::Lattice, &Samples::default(), Effort::default());
    let Err(Refusal::Broken(found)) = refused else { panic!("{refused:?}") };
    assert_eq!((found.law, found.values.len()), (Law::Commutativity, 2), "{found}");
    assert!(found.values.iter().all(|value| value.len() <= 4), "{found}");
}

#[test]
fn the_newest_value_wins() {
    let newest = example("newest.wat");
    assert_eq!(merged(&newest, &["7 Oslo", "12 Paris", "9 Rome"]).unwrap(), "12 Paris");
    assert_eq!(merged(&newest, &["12 Paris", "12 Pisa", "12 P"]).unwrap(), "12 Pisa");
    for text in ["", "12", " 12", "x 12", "1234567890123456789 x"] {
        assert!(matches!(merged(&newest, &[text]), Err(MergeFault::NotUnderstood(_))), "{text}");
    }
    assert!(merged(&newest, &["123456789012345678 x"]).is_ok());
}

#[test]
fn a_ledger_keeps_every_payment() {
    let ledger = example("ledger.wat");
    let sides = ["a1 +50\nb2 -20\n", "a1 +50\nc3 +5\n", ""];
    assert_eq!(merged(&ledger, &sides).unwrap(), "a1 +50\nb2 -20\nc3 +5\n");
    for text in ["a1 +50", "b\na\n", "a\na\n", "a\n\n"] {
        assert!(matches!(merged(&ledger, &[text]), Err(MergeFault::NotUnderstood(_))), "{text}");
    }
    // Larger than the memory that the module begins with.
    let long = |name: char| -> Bytes {
        (0..20_000).map(|n| format!("{n:05}{name} +1\n")).collect::<String>().into()
    };
    let both = ledger.merge(&[long('a'), long('b')]).unwrap();
    assert_eq!(both.len(), 2 * long('a').len());
}

#[test]
fn a_rust_function_rejects_the_fields_that_its_type_would_drop() {
    #[derive(serde::Serialize, serde::Deserialize)]
    struct Score {
        best: u32,
    }
    let first = |mut siblings: Vec<Vec<Score>>| siblings.remove(0);
    let merge = |sibling: &str| meridian_merge_guest::merge_json(first, &["[]", sibling]);
    assert_eq!(merge(r#"[{"best":1}]"#), Ok(b"[]".into()));
    let why = merge(r#"[{"best":1,"level":3}]"#).unwrap_err();
    assert!(why.starts_with("sibling 2: unknown field `0.level`"), "{why}");
    assert!(merge("[] x").unwrap_err().contains("trailing characters"));
}
