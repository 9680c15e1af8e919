//! The compiler and the interpreter agree on modules, results, faults and fuel.

use bytes::Bytes;
use meridian_merge::laws::{Effort, Samples, check};
use meridian_merge::{MergeFault, MergeFn, Strength};
use meridian_merge_wasm::{Limits, MergeModule, ModuleError};

use crate::modules::{ABI, ALLOC, MEMORY};

/// A module in both engines. A merge panics if they disagree.
struct Both {
    text: String,
    compiled: MergeModule,
    interpreted: MergeModule,
}

impl Both {
    fn load(text: &str) -> Result<Self, ModuleError> {
        let wasm = wat::parse_str(text).unwrap_or_else(|why| panic!("{why}"));
        let limits = Limits { fuel: 1_000_000, ..Limits::default() };
        let compiled = MergeModule::new(&wasm, limits);
        let interpreted = MergeModule::interpreted(&wasm, limits);
        assert_eq!(compiled.as_ref().err(), interpreted.as_ref().err(), "{text}");
        Ok(Self { text: text.into(), compiled: compiled?, interpreted: interpreted? })
    }

    fn merging(items: &str, body: &str) -> Result<Self, ModuleError> {
        Self::load(&format!(
            r#"(module {MEMORY} {ABI} {ALLOC} {items}
                (func $merge (export "merge") (param $at i32) (param $length i32) (result i64)
                    {body} (i64.const 256)))"#
        ))
    }
}

impl MergeFn for Both {
    fn merge(&self, siblings: &[Bytes]) -> Result<Bytes, MergeFault> {
        let (merged, fuel) = self.compiled.run(siblings, &|| false);
        let (expected, expected_fuel) = self.interpreted.run(siblings, &|| false);
        assert_eq!(merged, expected, "{siblings:?}: {}", self.text);
        let is_close = fuel.abs_diff(expected_fuel) <= 2 + expected_fuel / 100;
        assert!(is_close || merged.is_err(), "{fuel}, not {expected_fuel}: {}", self.text);
        merged
    }

    fn samples(&self) -> Vec<Bytes> {
        assert_eq!(self.compiled.samples(), self.interpreted.samples());
        self.compiled.samples()
    }
}

#[test]
fn the_examples_agree_on_generated_values() {
    for text in [
        include_str!("../../../../examples/merge/ledger.wat"),
        include_str!("../../../../examples/merge/newest.wat"),
    ] {
        let effort = Effort { cases: 100, ..Effort::default() };
        check(&Both::load(text).unwrap(), Strength::Lattice, &Samples::default(), effort).unwrap();
    }
}

#[test]
fn the_same_modules_are_accepted() {
    for accepted in [
        "(table 1 externref) (global (mut externref) (ref.null extern))",
        "(global i32 (i32.add (i32.const 1) (i32.const 2)))",
        "(func (result i32 i64) (i32.const 1) (i64.extend8_s (i64.const 2)))",
        "(func $start (i32.store (i32.const 0) (i32.const 7))) (start $start)",
        r#"(@custom "name" "malformed")"#,
    ] {
        Both::merging(accepted, "").unwrap().merge(&[]).unwrap();
    }
    for refused in [
        "(memory 1)",
        "(type (struct))",
        "(tag)",
        "(table i64 1 funcref)",
        "(table 100001 funcref)",
        "(table 1 funcref) (elem (i32.const 1) $merge)",
        r#"(data (i32.const 65536) "x")"#,
        "(func $start unreachable) (start $start)",
        r#"(func (export "samples"))"#,
        // The index that the call depth would get.
        "(func (global.set 0 (i32.const 0)))",
    ] {
        assert!(Both::merging(refused, "").is_err(), "{refused}");
    }
}

const TABLE: &str = r#"(table 2 5000 funcref) (elem (i32.const 0) $merge)
    (elem $functions func $merge) (data $text "text")"#;

#[test]
fn faults_are_the_same() {
    for body in [
        "(drop (i32.div_s (i32.const 0x80000000) (i32.const -1)))",
        "(drop (i32.rem_u (local.get $at) (i32.const 0)))",
        "(drop (i32.trunc_f32_s (f32.const nan)))",
        "(drop (i64.trunc_f64_u (f64.const -1)))",
        "(drop (i32.load offset=0xffffffff (local.get $at)))",
        "(call_indirect (i32.const 0))",
        "(call_indirect (i32.const 1))",
        "(call_indirect (i32.const 2))",
        "(drop (call_indirect (param i32 i32) (result i64) (i32.const 0) (i32.const 0) (i32.const 0)))",
        "(return_call $merge (i32.const 0) (i32.const 0))",
        "(memory.fill (i32.const 0) (i32.const 0) (i32.const -1))",
        "(memory.copy (i32.const 0) (i32.const 1) (i32.const -1))",
        "(memory.init $text (i32.const 0) (i32.const 0) (i32.const -1))",
        "(table.fill (i32.const 0) (ref.null func) (i32.const -1))",
        "(table.copy (i32.const 0) (i32.const 1) (i32.const -1))",
        "(table.init $functions (i32.const 0) (i32.const 0) (i32.const -1))",
        "(drop (memory.grow (i32.const 65535)))",
        "(drop (table.grow (ref.null func) (i32.const 5000)))",
        "(drop (table.grow (ref.null func) (i32.const -3)))",
        "(loop (memory.fill (i32.const 0) (i32.const 0) (i32.const 65536)) (br 0))",
    ] {
        assert!(Both::merging(TABLE, body).unwrap().merge(&[]).is_err(), "{body}");
    }
}

#[test]
fn growth_copies_and_branches_cost_the_same() {
    let work = "(local.set $at (i32.add (local.get $at) (i32.const 1))) nop ".repeat(20);
    for body in [
        "(i32.store (i32.const 0) (memory.grow (i32.const 100)))",
        "(i32.store (i32.const 0) (memory.grow (i32.const 65536)))",
        "(i32.store (i32.const 0) (table.grow (ref.null func) (i32.const -1)))",
        "(i32.store (i32.const 0) (table.grow (ref.null func) (i32.const 4000)))
            (table.fill (i32.const 0) (ref.func $merge) (i32.const 4000))
            (table.copy (i32.const 0) (i32.const 1) (i32.const 4000))",
        "(memory.fill (i32.const 9) (i32.const 7) (i32.const 60000))
            (memory.copy (i32.const 1) (i32.const 0) (i32.const 60000))",
        &format!("(block (br_if 0 (local.get $at)) {work} (loop {work}))"),
        &format!("(if (local.get $at) (then {work}) (else {work} {work})) {work}"),
        &format!("(if (i32.eqz (local.get $at)) (then {work}) (else {work} {work}))"),
        &format!("(local {})", "i64 ".repeat(800)),
    ] {
        Both::merging(TABLE, body).unwrap().merge(&[]).unwrap();
    }
}

#[test]
fn floating_point_results_have_the_same_bits() {
    let numbers = [0.0, -0.0, 1.0, -1.0, 2.5, 1e-40, f32::MAX, f32::INFINITY, f32::NAN, -f32::NAN];
    // With a signalling NaN, and a negative one that has a payload.
    let narrow = [&numbers.map(|it| u64::from(it.to_bits()))[..], &[0x7f80_0001, 0xffc0_0123]];
    let wide = [&numbers.map(|it| f64::from(it).to_bits())[..], &[0x7ff0_0000_0000_0001, !0]];
    for (float, convert, operands) in [
        ("f32", "f64.promote_f32 f64.store", narrow.concat()),
        ("f64", "f32.demote_f64 f32.store", wide.concat()),
    ] {
        let load = |offset| format!("({float}.load offset={offset} (local.get $at))");
        let mut steps = vec![convert.to_owned(), format!("i64.trunc_sat_{float}_u i64.store")];
        for name in ["abs", "neg", "sqrt", "ceil", "floor", "trunc", "nearest"] {
            steps.push(format!("{float}.{name} {float}.store"));
        }
        for name in ["add", "sub", "mul", "div", "min", "max", "copysign"] {
            // An optimiser may treat constants differently.
            for right in [load(20), format!("{float}.const 1"), format!("{float}.const -nan:0x1")] {
                steps.push(format!("{right} {float}.{name} {float}.store"));
            }
        }
        let store = |(slot, step)| format!("(i32.const {}) {} {step}\n", slot * 8, load(8));
        let body: String = steps.iter().enumerate().map(store).collect();
        let module = Both::merging("", &body).unwrap();
        for left in &operands {
            for right in &operands {
                module.merge(&[left, right].map(|it| it.to_le_bytes().to_vec().into())).unwrap();
            }
        }
    }
}
