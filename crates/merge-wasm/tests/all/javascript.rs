//! JavaScript behind the interface of a module. `meridian-merge-js` tests the sandbox itself.

use bytes::Bytes;
use meridian_merge::laws::{Effort, Law, Refusal, Samples, check};
use meridian_merge::{Log, MergeFault, MergeFn, Strength};
use meridian_merge_wasm::{Budget, Limits, MergeModule, ModuleError, is_javascript};

const ORDER: &str = include_str!("../../../../examples/merge/order.js");
const TEMPLATE: &str = include_str!("../../../merge-guest/templates/javascript/merge.js");

fn limits() -> Limits {
    Limits { fuel: 5_000_000, output_bytes: 100, ..Limits::default() }
}

fn load(body: &str) -> MergeModule {
    let source = format!("export function merge(siblings) {{ {body} }}");
    MergeModule::new(source.as_bytes(), limits()).unwrap_or_else(|why| panic!("{why}"))
}

fn refusal(source: &str) -> Option<Refusal> {
    let module = MergeModule::new(source.as_bytes(), Limits::default());
    let module = module.unwrap_or_else(|why| panic!("{why}"));
    let effort = Effort { cases: 100, ..Effort::default() };
    check(&module, Strength::Lattice, &Samples::default(), effort).err()
}

#[test]
fn the_example_of_the_readme_and_the_template_are_lattices() {
    assert!(include_str!("../../../../README.md").contains(ORDER));
    assert_eq!(refusal(ORDER), None);
    assert_eq!(refusal(TEMPLATE), None);
}

#[test]
fn the_checker_tries_the_strings_of_the_source() {
    let source = r#"export const samples = ["open", "done"];
        export const merge = (all) => (all[0] === "blocked" ? all[0] : all.sort().at(-1));"#;
    let Some(Refusal::Broken(found)) = refusal(source) else { panic!("no counterexample") };
    assert_eq!(found.law, Law::Commutativity, "{found}");
    assert!(found.values.contains(&Bytes::from_static(br#""blocked""#)), "{found}");
}

#[test]
fn failures_are_the_faults_of_a_module() {
    let run = |body| load(body).run(&["0".into()], &|| false);
    assert_eq!(run("for (;;) {}"), (Err(MergeFault::OutOfFuel { fuel: 5_000_000 }), 5_000_000));
    let memory = MergeFault::OutOfMemory { bytes: limits().memory_bytes };
    assert_eq!(run("new ArrayBuffer(2 ** 30)").0, Err(memory));
    let large = MergeFault::TooLarge { what: "merged value", bytes: 101, most: 100 };
    assert_eq!(run("return 'a'.repeat(99)").0, Err(large));
    assert!(matches!(run("throw new Error('no')").0, Err(MergeFault::NotUnderstood(_))));
    assert!(matches!(run("merge()").0, Err(MergeFault::Crashed(_))));
    assert!(matches!(run("").0, Err(MergeFault::BadAnswer(_))));

    let invalid = MergeModule::new(b"\nexport function (", limits()).unwrap_err();
    assert!(matches!(&invalid, ModuleError::Invalid(why) if why.contains("line 2")), "{invalid}");
}

#[test]
fn the_console_writes_the_log() {
    assert_eq!(load("return 1").log(&["0".into()]), Log::default());
    let log = load("console.log('got', siblings); null.a").log(&["0".into()]);
    assert_eq!(log.lines(), ["got [0]"]);
    assert!(!log.is_truncated());
    assert!(load("for (;;) console.log('a'.repeat(999))").log(&["0".into()]).is_truncated());
}

#[test]
fn limits_are_stored_in_a_last_comment() {
    let mut budget = Budget::default();
    budget.min_fuel_millions = Some(7);
    budget.memory_per_byte = Some(300);
    let stored = budget.attach(ORDER.as_bytes());
    let comment = "\n//# meridian.limits.1=0000000700000000000000000000012c";
    assert_eq!(stored, format!("{ORDER}{comment}").into_bytes());
    assert_eq!(Budget::of(&stored), budget);
    assert_eq!(Budget::default().attach(&stored), ORDER.as_bytes());
    assert_eq!(MergeModule::new(&stored, Limits::default()).unwrap().limits().fuel, 7_000_000);
}

#[test]
fn other_functions_are_not_taken_for_javascript() {
    assert!(is_javascript(ORDER.as_bytes()));
    for other in [&b"\0asm\x01\0\0\0"[..], b" (module)", b";; text", br#"{"*": "max"}"#, b"\xff1"] {
        assert!(!is_javascript(other), "{}", other.escape_ascii());
    }
}
