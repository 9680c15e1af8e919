//! Modules that are bad in every way: each is refused or fails in good order, alike on every replica,
//! and the siblings are still there.

use bytes::Bytes;
use meridian_merge::laws::{Effort, Law, Refusal, Samples, check};
use meridian_merge::{MergeFault, MergeFn, Strength};
use meridian_merge_wasm::{
    Budget, Limits, MergeModule, ModuleError, Package, PackageError, module_id,
};

pub(crate) const MEMORY: &str = r#"(memory (export "memory") 1)"#;
pub(crate) const ABI: &str = r#"(func (export "meridian_abi") (result i32) (i32.const 1))"#;
pub(crate) const ALLOC: &str =
    r#"(func (export "alloc") (param i32) (result i32) (i32.const 1024))"#;

/// Small, so that a test of a module that never ends does.
const LIMITS: Limits = Limits {
    fuel: 200_000,
    memory_bytes: 4 << 20,
    input_bytes: 10_000,
    output_bytes: 1_000,
    module_bytes: 10_000,
};

fn load(text: &str) -> Result<MergeModule, ModuleError> {
    let wasm = wat::parse_str(text).unwrap_or_else(|why| panic!("{why}\n{text}"));
    MergeModule::new(&wasm, LIMITS)
}

/// A module whose merge does this with `$at` and `$length`.
fn merging(body: &str) -> MergeModule {
    let text = format!(
        r#"(module {MEMORY} {ABI} {ALLOC} (global $calls (mut i32) (i32.const 0))
            (func $merge (export "merge") (param $at i32) (param $length i32) (result i64) {body}))"#
    );
    load(&text).unwrap_or_else(|why| panic!("{why}: {body}"))
}

fn siblings() -> [Bytes; 2] {
    ["from the us".into(), "from the eu".into()]
}

#[test]
fn whatever_a_module_does_wrong_is_the_same_fault_on_every_replica() {
    let crashed = |part: &str| MergeFault::Crashed(part.to_owned());
    for (body, expected) in [
        ("(loop $for_ever (br $for_ever)) (unreachable)", MergeFault::OutOfFuel { fuel: 200_000 }),
        ("(unreachable)", crashed("unreachable")),
        ("(i64.div_u (i64.const 1) (i64.const 0))", crashed("zero")),
        ("(i64.load (i32.const -8))", crashed("out of bounds")),
        ("(call $merge (local.get $at) (local.get $length))", crashed("stack")),
        (
            "(loop $more (br_if $more (i32.ge_s (memory.grow (i32.const 1)) (i32.const 0))))
             (i64.const 0)",
            MergeFault::OutOfMemory { bytes: 4 << 20 },
        ),
        ("(i64.const 0x7fffffff_00000005)", MergeFault::BadAnswer("outside".into())),
        ("(i64.const 0x0000fffe_00000005)", MergeFault::BadAnswer("outside".into())),
        (
            "(i64.const 0x00000000_000003e9)",
            MergeFault::TooLarge { what: "merged value", bytes: 1_001, most: 1_000 },
        ),
        ("(i64.const -1)", MergeFault::NotUnderstood("returned an error".into())),
    ] {
        let before = siblings();
        let faults =
            [merging(body), merging(body)].map(|replica| replica.merge(&before).unwrap_err());
        assert_eq!(faults[0], faults[1], "{body}");
        assert_eq!(before, siblings());
        // The texts of crashes are the interpreter's: a part of them is enough here.
        let told = faults[0].to_string();
        match &expected {
            MergeFault::Crashed(part)
            | MergeFault::BadAnswer(part)
            | MergeFault::NotUnderstood(part) => {
                assert_eq!(std::mem::discriminant(&faults[0]), std::mem::discriminant(&expected));
                assert!(told.contains(part.as_str()), "{body}: {told}");
            }
            _ => assert_eq!(faults[0], expected, "{body}"),
        }
    }
}

#[test]
fn what_is_no_merge_function_is_refused_when_it_is_loaded() {
    let merge = r#"(func (export "merge") (param i32 i32) (result i64) (i64.const 0))"#;
    let abi =
        |version| format!(r#"(func (export "meridian_abi") (result i32) (i32.const {version}))"#);
    let refused = |text: String| load(&text).map(|module| module.id()).unwrap_err();

    let imports = format!(
        r#"(module (import "env" "now" (func (result i64))) {MEMORY} {ABI} {ALLOC} {merge})"#
    );
    assert_eq!(refused(imports), ModuleError::Imports("`env.now`".into()));
    assert!(matches!(refused(format!("(module {ABI} {ALLOC} {merge})")), ModuleError::Missing(_)));
    assert!(matches!(refused(format!("(module {MEMORY} {ABI} {merge})")), ModuleError::Missing(_)));
    assert!(matches!(refused(format!("(module {MEMORY} {ABI} {ALLOC})")), ModuleError::Missing(_)));
    assert!(matches!(
        refused(format!("(module {MEMORY} {ALLOC} {merge})")),
        ModuleError::Missing(_)
    ));
    let next = format!("(module {MEMORY} {} {ALLOC} {merge})", abi(2));
    assert_eq!(refused(next), ModuleError::OtherAbi { found: 2 });

    let simd = r#"(func (export "v") (result v128) (v128.const i64x2 0 0))"#;
    let simd = format!("(module {MEMORY} {ABI} {ALLOC} {merge} {simd})");
    assert!(matches!(refused(simd), ModuleError::Invalid(_)));
    let start = "(func $s (loop $l (br $l))) (start $s)";
    let start = format!("(module {MEMORY} {ABI} {ALLOC} {merge} {start})");
    assert_eq!(refused(start), ModuleError::Unusable(MergeFault::OutOfFuel { fuel: LIMITS.fuel }));
    let huge = format!(r#"(module (memory (export "memory") 1000) {ABI} {ALLOC} {merge})"#);
    let too_much = MergeFault::OutOfMemory { bytes: LIMITS.memory_bytes };
    assert_eq!(refused(huge), ModuleError::Unusable(too_much));
    let samples = r#"(func (export "samples") (result i64) (i64.const 0x00000000_00000002))"#;
    let samples = format!("(module {MEMORY} {ABI} {ALLOC} {merge} {samples})");
    assert!(matches!(refused(samples), ModuleError::Unusable(MergeFault::BadAnswer(_))));

    let garbage = MergeModule::new(b"\0asm garbage", LIMITS).unwrap_err();
    assert!(matches!(garbage, ModuleError::Invalid(_)));
    let long = MergeModule::new(&vec![0; LIMITS.module_bytes + 1], LIMITS).unwrap_err();
    assert_eq!(long, ModuleError::TooLarge { bytes: 10_001, most: 10_000 });
}

#[test]
fn an_allocator_that_gives_what_it_does_not_have_hurts_nobody() {
    let merge = r#"(func (export "merge") (param i32 i32) (result i64) (i64.const 0))"#;
    for place in ["-1", "65536", "0x7ffffff0"] {
        let alloc =
            format!(r#"(func (export "alloc") (param i32) (result i32) (i32.const {place}))"#);
        let module = load(&format!("(module {MEMORY} {ABI} {alloc} {merge})")).unwrap();
        assert!(matches!(module.merge(&siblings()), Err(MergeFault::BadAnswer(_))), "{place}");
    }
}

#[test]
fn siblings_that_are_too_large_are_not_copied_into_the_module() {
    let module = merging("(i64.const 0)");
    let large = [Bytes::from(vec![b'x'; LIMITS.input_bytes])];
    let told = module.merge(&large).unwrap_err();
    assert_eq!(told, MergeFault::TooLarge { what: "siblings", bytes: 10_008, most: 10_000 });
}

/// Counts its calls in a global, and answers with the count.
#[test]
fn nothing_is_left_from_one_merge_to_the_next() {
    let module = merging(
        "(global.set $calls (i32.add (global.get $calls) (i32.const 1)))
         (i32.store (i32.const 0) (i32.add (i32.load (i32.const 0)) (global.get $calls)))
         (i64.const 4)",
    );
    let first = module.merge(&siblings()).unwrap();
    assert_eq!(first, b"\x01\0\0\0"[..]);
    assert_eq!(module.merge(&siblings()).unwrap(), first);
}

/// The sign and payload of a NaN are the only thing that WebAssembly leaves to the machine.
#[test]
fn floating_point_has_one_answer() {
    for nan in [
        "(f64.div (f64.const 0) (f64.const 0))",
        "(f64.sqrt (f64.const -1))",
        "(f64.add (f64.const -nan:0x8000000000123) (f64.const 1))",
        "(f64.promote_f32 (f32.mul (f32.const inf) (f32.const 0)))",
    ] {
        let module = merging(&format!("(f64.store (i32.const 0) {nan}) (i64.const 8)"));
        let bits = 0x7ff8_0000_0000_0000u64.to_le_bytes();
        assert_eq!(module.merge(&siblings()).unwrap(), bits[..], "{nan}");
    }
}

/// Answers with the first sibling, whatever comes behind it.
const FIRST: &str = "
    (i64.or
        (i64.shl (i64.extend_i32_u (i32.add (local.get $at) (i32.const 8))) (i64.const 32))
        (i64.load32_u (i32.add (local.get $at) (i32.const 4))))";

#[test]
fn a_module_that_breaks_a_law_is_no_lattice_and_may_be_a_resolver() {
    let module = merging(FIRST);
    let samples = Samples { values: siblings().to_vec(), golden: Vec::new() };
    let effort = Effort { cases: 200, ..Effort::default() };
    let refused = check(&module, Strength::Lattice, &samples, effort);
    let Err(Refusal::Broken(found)) = refused else { panic!("{refused:?}") };
    assert_eq!(found.law, Law::Commutativity, "{found}");
    assert!(check(&module, Strength::Resolver, &samples, effort).is_ok());
}

#[test]
fn a_log_survives_every_end_of_a_merge_and_is_off_otherwise() {
    let logging = |buffer: &str, end: &str| {
        let text = format!(
            r#"(module {MEMORY} {ABI} {ALLOC} (global $log (mut i32) (i32.const 0))
                (func (export "meridian_log") (result i64)
                    (global.set $log (i32.const 16)) (i64.const {buffer}))
                (func (export "merge") (param i32 i32) (result i64)
                    (if (global.get $log) (then (i32.store (global.get $log) (i32.const 0x0a620a61))))
                    {end}))"#
        );
        load(&text).unwrap()
    };
    for end in ["(i64.const 0)", "(i64.const -1)", "(unreachable)", ENDLESS] {
        let log = logging("0x10_0000_0008", end).log(&siblings());
        assert_eq!(log.lines(), ["a", "b"], "{end}");
        assert!(!log.is_truncated(), "{end}");
    }
    let returns_its_buffer = logging("0x10_0000_0004", "(i64.const 0x10_0000_0004)");
    assert!(returns_its_buffer.log(&siblings()).is_truncated());
    assert_eq!(returns_its_buffer.merge(&siblings()).unwrap(), [0_u8; 4][..]);

    let outside = logging("0x7000_0000_0000_0008", "(i64.const 0)").log(&siblings());
    assert!(outside.lines()[0].starts_with("cannot read the log"), "{outside:?}");
    assert!(merging(FIRST).log(&siblings()).lines().is_empty());
}

#[test]
fn a_module_is_named_by_its_bytes() {
    let (one, same, other) = (merging("(i64.const 0)"), merging("(i64.const 0)"), merging(FIRST));
    assert_eq!(one.id(), same.id());
    assert_ne!(one.id(), other.id());
    let known = "af1349b9f5f9a1a6a0404dea36dcc9499bcb25c9adc112b7cc9a93cae41f3262";
    assert_eq!(module_id(b"").to_string(), known);
}

const ENDLESS: &str = "(loop $again (br $again)) (unreachable)";

fn with_budget(body: &str, budget: Budget) -> MergeModule {
    let text = format!(
        r#"(module {MEMORY} {ABI} {ALLOC} (table 0 funcref)
            (func (export "merge") (param i32 i32) (result i64) {body}))"#
    );
    let wasm = wat::parse_str(text).unwrap_or_else(|why| panic!("{why}"));
    MergeModule::new(&budget.attach(&wasm), LIMITS).unwrap_or_else(|why| panic!("{why}"))
}

#[test]
fn fuel_and_memory_grow_with_the_input_as_the_module_says() {
    let mut budget = Budget::default();
    (budget.fuel_per_byte, budget.memory_per_byte) = (Some(30), Some(1_000));
    budget.min_memory_mb = Some(1);
    let greedy = with_budget("(drop (memory.grow (i32.const 1000))) (i64.const 0)", budget);
    for (input, fuel, bytes) in [(10, LIMITS.fuel, 1 << 20), (10_000, 300_000, 10_000_000)] {
        // The list adds eight bytes.
        let siblings = [Bytes::from(vec![0; input - 8])];
        let (merged, used) = with_budget(ENDLESS, budget).run(&siblings, &|| false);
        assert_eq!(merged, Err(MergeFault::OutOfFuel { fuel }));
        assert!((fuel - 10..=fuel).contains(&used), "{used}");
        assert_eq!(greedy.merge(&siblings), Err(MergeFault::OutOfMemory { bytes }));
    }
}

#[test]
fn a_loop_that_counts_nothing_costs_sixteen_units_per_iteration() {
    let fuel = |body: &str| {
        merging(&format!("{body} (i64.const 0)")).merge_measured(&siblings()).unwrap().1
    };
    assert_eq!(fuel("(loop $again (br_if $again (i32.eqz (local.get 1))))") - fuel(""), 16);
}

#[test]
fn a_counting_loop_costs_one_unit_per_instruction() {
    for (repeat, cost) in [
        ("(br_if $again)", 6),
        ("(br_table $done $again)", 6),
        ("(if (then (br $again)))", 8),
        ("(i32.eqz) (if (then (br $done)) (else (loop (br $again))))", 10),
    ] {
        let fuel = |iterations: u32| {
            let module = merging(&format!(
                "(local.set $at (i32.const {iterations}))
                (block $done
                    (loop $again (local.tee $at (i32.sub (local.get $at) (i32.const 1))) {repeat}))
                (i64.const 0)"
            ));
            module.merge_measured(&siblings()).unwrap().1
        };
        assert_eq!(fuel(1_001) - fuel(1), 1_000 * cost, "{repeat}");
    }
}

#[test]
fn calls_nest_a_thousand_deep() {
    let nested = |depth: u32| {
        let module = merging(&format!(
            "(global.set $calls (i32.add (global.get $calls) (i32.const 1)))
            (if (i32.lt_u (global.get $calls) (i32.const {depth}))
                (then (drop (call $merge (i32.const 0) (i32.const 0)))))
            (i64.const 0)"
        ));
        module.merge(&siblings())
    };
    assert_eq!(nested(1_000), Ok(Bytes::new()));
    assert_eq!(nested(1_001), Err(MergeFault::Crashed("call stack exhausted".into())));
}

#[test]
fn a_long_merge_can_be_cancelled() {
    let mut budget = Budget::default();
    budget.min_fuel_millions = Some(500);
    // Skipped code is charged, which spends the fuel quickly.
    let skipped = "(local.set 1 (i32.add (local.get 0) (local.get 1)))".repeat(500);
    let body = format!("(loop $again (br_if $again (local.get 0)) {skipped}) (unreachable)");
    let module = with_budget(&body, budget);
    assert_eq!(module.merge(&siblings()), Err(MergeFault::OutOfFuel { fuel: 500_000_000 }));
    let (merged, used) = module.run(&siblings(), &|| true);
    assert_eq!(merged, Err(MergeFault::Crashed("the merge was cancelled".into())));
    assert!(used <= 50_000_000, "{used}");
}

/// The check for cancellation, after 50 million units, falls into the operation.
#[test]
fn a_pause_inside_a_bulk_operation_does_not_change_the_result() {
    let mut budget = Budget::default();
    budget.min_fuel_millions = Some(200);
    let skipped = "(local.set 0 (i32.add (local.get 0) (local.get 1)))".repeat(50);
    for operation in [
        "(i32.store (i32.const 0) (memory.grow (local.get 1)))",
        "(i32.store (i32.const 0) (table.grow (ref.null func) (i32.const 90000)))",
        "(memory.fill (i32.const 12) (local.get 1) (i32.const 65000))",
    ] {
        let merge = |rounds: u64| {
            let body = format!(
                "(local $round i32)
                (loop $burn (block $skip (br_if $skip (local.get 1)) {skipped})
                    (local.set $round (i32.add (local.get $round) (i32.const 1)))
                    (br_if $burn (i32.lt_u (local.get $round) (i32.const {rounds}))))
                (i32.store (i32.const 4) (i32.add (i32.load (i32.const 4)) (i32.const 1)))
                {operation}
                (i32.store (i32.const 8) (i32.add (memory.size) (table.size))) (i64.const 16)"
            );
            with_budget(&body, budget).merge_measured(&siblings()).unwrap()
        };
        let (expected, cost) = merge(1);
        let (merged, fuel) = merge((50_000_000 - cost / 2) / (merge(2).1 - cost));
        assert!(fuel > 50_000_000, "{operation}: {fuel}");
        assert_eq!(merged, expected, "{operation}");
    }
}

#[test]
fn stored_limits_stay_readable_and_are_replaced_in_place() {
    let stored =
        b"\0asm\x01\0\0\0\0\x22\x11meridian.limits.1\x01\0\0\0\x02\0\0\0\0\0\0\0\x04\0\0\0";
    let budget = Budget::of(stored);
    assert_eq!((budget.min_fuel_millions, budget.min_memory_mb), (Some(1), None));
    assert_eq!(budget.rates(), (2, 4));
    assert_eq!(budget.attach(stored), stored);
    assert_eq!(Budget::default().attach(stored), stored[..8]);
    assert_eq!(budget.attach(b"{}"), b"{}");
}

/// Where a module was registered `merge` gave other bytes: readers there and here would disagree.
#[test]
fn a_node_that_merges_otherwise_does_not_take_the_module() {
    let text = format!(
        r#"(module {MEMORY} {ABI} {ALLOC}
            (func (export "merge") (param $at i32) (param $length i32) (result i64) {FIRST}))"#
    );
    let wasm: Bytes = wat::parse_str(text).unwrap().into();
    let package = |merged: &'static str| {
        let golden = vec![(siblings().to_vec(), merged.into())];
        Package { wasm: wasm.clone(), golden }
    };
    assert_eq!(package("from the us").prove(LIMITS).unwrap().id(), module_id(&wasm));
    let refused = package("from the eu").prove(LIMITS).unwrap_err();
    assert_eq!(refused, PackageError::Differs { number: 1, got: "`from the us`".into() });
    let no_module = Package { wasm: "text".into(), golden: Vec::new() }.prove(LIMITS);
    assert!(matches!(no_module, Err(PackageError::Module(_))), "{no_module:?}");
}

#[test]
fn every_instance_is_initialized_once_before_it_merges() {
    let module = load(&format!(
        r#"(module {MEMORY} {ABI} {ALLOC}
            (func (export "_initialize")
                (i32.store8 (i32.const 0) (i32.add (i32.load8_u (i32.const 0)) (i32.const 1))))
            (func (export "merge") (param i32 i32) (result i64) (i64.const 1)))"#
    ));
    let module = module.unwrap();
    for _ in 0..2 {
        assert_eq!(module.merge(&siblings()).unwrap(), b"\x01"[..]);
    }
}

#[test]
fn a_module_explains_a_rejection_or_a_trap_in_one_short_line() {
    let fault = |merge: &str, error: &str| {
        let module = load(&format!(
            r#"(module {MEMORY} {ABI} {ALLOC} (data (i32.const 0) "no\ncart")
                (func (export "merge") (param i32 i32) (result i64) {merge})
                (func (export "meridian_error") (result i64) {error}))"#
        ));
        module.unwrap().merge(&siblings()).unwrap_err()
    };
    let (reject, message) = ("(i64.const -1)", "(i64.const 7)");
    assert_eq!(fault(reject, message), MergeFault::NotUnderstood("no cart".into()));
    assert_eq!(fault("(unreachable)", message), MergeFault::Crashed("no cart".into()));
    let overflow = fault("(call 2 (i32.const 0) (i32.const 0))", message);
    assert_eq!(overflow, MergeFault::Crashed("no cart".into()));
    assert!(fault(reject, "(i64.const 1000)").to_string().len() < 300);
    let endless = fault(reject, "(loop $again (br $again)) (unreachable)");
    assert_eq!(endless, MergeFault::NotUnderstood("the module returned an error".into()));
}

#[test]
fn a_stored_package_of_rules_stays_readable() {
    let stored = Bytes::from_static(
        b"\x01\x02\0\0\0\x0b\0\0\0{\"n\":\"max\"}\x25\0\0\0\
          \x03\0\0\0\x07\0\0\0{\"n\":2}\x07\0\0\0{\"n\":1}\x07\0\0\0{\"n\":2}",
    );
    let package = Package::from_bytes(&stored).unwrap();
    assert_eq!(package.golden.len(), 1);
    assert_eq!(package.prove(LIMITS).unwrap().id(), module_id(br#"{"n":"max"}"#));
    let newer = MergeModule::new(br#"{"n":"a future rule"}"#, LIMITS).unwrap_err();
    assert!(newer.to_string().contains("unknown rule"), "{newer}");
}
