use super::*;

const LIMITS: Limits = Limits { steps: 1_000_000, memory_bytes: 4 << 20, log_bytes: 0 };

const FIRST: &str = "return siblings[0]";

fn script(body: &str) -> Script {
    Script::new(&format!("export function merge(siblings) {{\n{body}\n}}"), LIMITS).unwrap()
}

fn text(script: &Script, siblings: &[&str]) -> Result<String, Failure> {
    script.merge(siblings, LIMITS, &|| false).merged.map(|it| String::from_utf8(it).unwrap())
}

fn run(body: &str) -> Result<String, Failure> {
    text(&script(body), &["0"])
}

#[track_caller]
fn assert_fails<T: std::fmt::Debug>(result: Result<T, Failure>, kind: &str, message: &str) {
    let failure = format!("{:?}", result.unwrap_err());
    assert!(failure.starts_with(kind) && failure.contains(message), "{failure}");
}

#[test]
fn the_order_of_keys_reaches_neither_the_function_nor_the_result() {
    let keys =
        script("return [Object.keys(siblings[0]), { z: 1, gone: undefined, ...siblings[0] }]");
    let expected =
        r#"[["__proto__","a","b"],{"__proto__":1,"a":{"x":"ü😀","y":"\ud800"},"b":0,"z":1}]"#;
    for sibling in [
        r#"{"b": -0, "__proto__": 1, "a": {"y": "\ud800", "x": "ü😀"}}"#,
        r#"{"a": {"x": "\u00fc\ud83d\ude00", "y": "\ud800"}, "b": 0.0, "__proto__": 1}"#,
    ] {
        assert_eq!(text(&keys, &[sibling]).unwrap(), expected);
    }
}

#[test]
fn large_integers_are_exact_or_refused() {
    let first = script(FIRST);
    let exact = "[9007199254740991,-9007199254740991,0.1,1e+21,1.7976931348623157e+308]";
    assert_eq!(text(&first, &[exact]).unwrap(), exact);
    assert_fails(
        text(&first, &["0", "[9007199254740993]"]),
        "Rejected",
        "sibling 2: 9007199254740993",
    );
    for rounded in ["9007199254740993.0", "-9.007199254740993e15", "1e999"] {
        assert_fails(text(&first, &[rounded]), "Rejected", "would be rounded");
    }
    assert_fails(run("return 2 ** 53 + 1"), "Rejected", "beyond 2^53");

    let source = "export const bigint = true; export const merge = ([a, b]) => [a + 1n, b + 1]";
    let sum = text(&Script::new(source, LIMITS).unwrap(), &["18446744073709551616", "1"]);
    assert_eq!(sum.unwrap(), "[18446744073709551617,2]");
}

#[test]
fn only_json_goes_in_and_out() {
    for result in
        ["", "NaN", "[undefined]", "{ a: new Set([1]) }", "Promise.resolve(1)", "[() => 1]"]
    {
        assert_fails(run(&format!("return {result}")), "BadResult", "JSON");
    }
    for sibling in [&b""[..], b"{", b"1 2", b"\"\xff\"", b"1\0"] {
        let outcome = script(FIRST).merge(&[sibling], LIMITS, &|| false);
        assert_fails(outcome.merged, "Rejected", "sibling 1: not JSON");
    }
}

#[test]
fn an_exception_names_its_line() {
    assert_fails(run("\nreturn siblings[0].a.b"), "Crashed(\"TypeError", "(line 3, column");
    assert_fails(run("throw new Error('no\\nway')"), "Rejected", "no way (line 2, column");
    assert_fails(run("\n\nthrow 'plain'"), "Rejected", "plain (line 4, column");
    for (source, message) in [
        ("\nexport function merge(a: number) {}", "(line 2, column"),
        ("export const merge = 1;\nnull.a", "(line 2, column"),
        ("export const other = 1", "does not export a function `merge`"),
        ("export default function merge() {}", "write `export function merge"),
        ("module.exports = { merge() {} }", "instead of CommonJS"),
        ("import 'fs'; export function merge() {}", "cannot import 'fs'"),
        ("await new Promise(() => {}); export function merge() {}", "never settles"),
    ] {
        assert_fails(Script::new(source, LIMITS), "Crashed", message);
    }
}

#[test]
fn nothing_of_the_machine_is_visible() {
    for call in ["Date.now()", "new Date()", "Date()", "Math.random()", "Math.sin(1)"] {
        assert_fails(run(&format!("return {call}")), "Crashed", "(line 2,");
    }
    for name in ["WeakRef", "FinalizationRegistry", "Atomics", "performance", "Intl", "setTimeout"]
    {
        assert_eq!(run(&format!("return typeof {name}")).unwrap(), r#""undefined""#, "{name}");
    }
    assert_eq!(run("return new Date(2020, 6, 1)").unwrap(), r#""2020-07-01T00:00:00.000Z""#);
    let powers = run("return [2 ** 52, 10 ** -3, 9 ** 1.5, (-2) ** 3, 2 ** -1074, 0 ** 0]");
    assert_eq!(powers.unwrap(), "[4503599627370496,0.001,27,-8,5e-324,1]");
}

#[test]
fn no_state_outlives_a_merge() {
    let source = "let calls = 0;
        export function merge() {
            Array.prototype.seen = ([].seen ?? 0) + 1;
            return [++calls, [].seen];
        }";
    let counter = Script::new(source, LIMITS).unwrap();
    for _ in 0..2 {
        assert_eq!(text(&counter, &["0"]).unwrap(), "[1,1]");
    }
}

#[test]
fn limits_cannot_be_caught_and_bound_the_built_ins() {
    for (body, expected) in [
        ("for (;;) {}", Failure::OutOfSteps),
        ("/(a+)+$/.test('a'.repeat(64) + 'b')", Failure::OutOfSteps),
        ("Array(2 ** 32 - 1).includes(1)", Failure::OutOfSteps),
        ("Array(2 ** 32 - 1).sort()", Failure::OutOfSteps),
        ("Array.prototype.reverse.call({ length: 2 ** 52 })", Failure::OutOfSteps),
        ("'a'.repeat(1e5).indexOf('a'.repeat(5e4) + 'b')", Failure::OutOfSteps),
        ("(7n ** 300000n).toString()", Failure::OutOfSteps),
        ("'a'.repeat(2 ** 29)", Failure::OutOfMemory),
        ("new ArrayBuffer(2 ** 30)", Failure::OutOfMemory),
        ("for (const all = []; ; ) all.push(new Uint8Array(1e5))", Failure::OutOfMemory),
        ("(function f() { f() })()", Failure::TooDeep),
        ("(function* f() { yield* f() })().next()", Failure::TooDeep),
        ("JSON.parse('['.repeat(1e4))", Failure::TooDeep),
        ("eval('('.repeat(1e4))", Failure::TooDeep),
        ("RegExp('(?:'.repeat(1e4))", Failure::TooDeep),
        ("let p = {}; for (let i = 0; i < 5e3; i++) p = new Proxy(p, {}); p.a", Failure::TooDeep),
        (
            "let i = [].values(); for (let n = 0; n < 5e3; n++) i = i.drop(0); i.next()",
            Failure::TooDeep,
        ),
        ("const a = []; a.push(a); a.flat(Infinity)", Failure::TooDeep),
        ("const a = []; a.push(a); return a", Failure::TooDeep),
    ] {
        let guarded = script(&format!("try {{ {body} }} catch {{}} return 1"));
        let outcome = guarded.merge(&["0"], LIMITS, &|| false);
        assert_eq!(outcome.merged, Err(expected), "{body}");
        assert_eq!(guarded.merge(&["0"], LIMITS, &|| false), outcome, "{body}");
    }
    assert_eq!(Script::new("for (;;) {}", LIMITS).unwrap_err(), Failure::OutOfSteps);
}

/// Other numbers here mean that nodes of two versions disagree on which merges fail.
#[test]
fn steps_and_depth_are_the_same_in_every_build_heap_and_thread() {
    let body = "const depth = (n) => (n > 0 ? depth(n - 1) + 1 : 0);
        const objects = new Set(Array.from({ length: 200 }, (_, i) => Object.create({ i })));
        return [depth(siblings[0]), objects.size, /b+/.exec('abb')[0], `${3n ** 50n}`];";
    let scripts = [script(body), script(body), script(body)];
    let check = |script: &Script| {
        let merge = |depth, steps| script.merge(&[depth], Limits { steps, ..LIMITS }, &|| false);
        let shallow = merge("10", LIMITS.steps);
        assert_eq!((shallow.merged.is_ok(), shallow.steps), (true, 20759));
        assert_eq!(merge("10", shallow.steps), shallow);
        assert_eq!(merge("10", shallow.steps - 1).merged, Err(Failure::OutOfSteps));
        assert!(merge("3000", LIMITS.steps).merged.is_ok());
        assert_eq!(merge("4000", LIMITS.steps).merged, Err(Failure::TooDeep));
    };
    scripts.iter().for_each(check);
    thread::scope(|scope| {
        for _ in 0..3 {
            let small = thread::Builder::new().stack_size(256 << 10);
            small.spawn_scoped(scope, || check(&scripts[0])).unwrap();
        }
    });
}

/// Nodes do not cache a failure without steps.
#[test]
fn a_failure_of_the_machine_takes_no_steps() {
    let (first, vast) = (script(FIRST), Limits { memory_bytes: usize::MAX / 2 + 1, ..LIMITS });
    let outcome = first.merge(&["0"], vast, &|| false);
    assert_eq!(outcome.steps, 0);
    assert_fails(outcome.merged, "Crashed", "cannot reserve its memory");
    assert_eq!(text(&first, &["0"]).unwrap(), "0");
}

#[test]
fn a_merge_can_be_cancelled_at_any_depth() {
    let spin = script("(function f(n) { while (n === 0) {} f(n - 1) })(siblings[0])");
    for depth in ["0", "1000"] {
        let outcome = spin.merge(&[depth], Limits { steps: u64::MAX, ..LIMITS }, &|| true);
        assert_eq!(outcome.merged, Err(Failure::Cancelled));
    }
}

#[test]
fn the_log_is_bounded_survives_a_limit_and_changes_nothing() {
    let logs = script("console.log('got', siblings, new Set([1n])); for (;;) console.error('x')");
    let logged = logs.merge(&[r#"{"a":1}"#], Limits { log_bytes: 24, ..LIMITS }, &|| false);
    assert_eq!(logged.log, b"got [{\"a\":1}] [\"1n\"]\nx\nx");
    let silent = logs.merge(&[r#"{"a":1}"#], LIMITS, &|| false);
    assert_eq!(silent, Outcome { log: Vec::new(), ..logged });
}

#[test]
fn the_other_usual_methods_of_the_console_work() {
    let body =
        "console.time(); console.table([1]); console.assert(1, 2); console.assert(0, 3); return 0";
    let logged = script(body).merge(&["1"], Limits { log_bytes: 99, ..LIMITS }, &|| false);
    assert_eq!(logged.log, b"[1]\nAssertion failed: 3\n");
    assert_eq!(logged.merged.unwrap(), b"0");
}

#[test]
fn structured_clone_copies_plain_data() {
    let body = "const a = { list: [1], set: new Set([2]) }, b = structuredClone(a);
        a.list.push(3);
        return [b.list, [...b.set]];";
    assert_eq!(run(body).unwrap(), "[[1],[2]]");
}

#[test]
fn a_script_shows_its_exports_samples_and_strings() {
    let source = r#"// "comment"
        export const samples = [{ b: 1.5, a: 'Z\xFCrich' }, 2n ** 64n];
        export const merge = (all) => [...all].find((it) => it.state === "d\u{F6}ne") /* 'no' */;"#;
    let script = Script::new(source, LIMITS).unwrap();
    assert_eq!(Vec::from_iter(script.exports()), ["merge", "samples"]);
    let samples = Vec::from_iter(script.samples());
    assert_eq!(samples, [r#"{"a":"Zürich","b":1.5}"#, "18446744073709551616"]);
    assert_eq!(script.strings(), ["döne", "state", "Zürich"]);
}

#[test]
fn the_strings_include_destructured_fields() {
    let source = "for (const { a, b: other, c = 0, d: { e }, ...rest } of all) { total = 1; }";
    assert_eq!(strings::find(source), ["e", "d", "c", "b", "a"]);
}

#[test]
fn a_released_script_holds_no_memory_and_merges_as_before() {
    let script = script("return new Uint8Array(siblings[0]).length");
    let merge = |bytes: &str| script.merge(&[bytes], LIMITS, &|| false);
    let (loaded, before) = (script.idle_bytes(), merge("1000000"));
    merge("1").merged.unwrap();
    assert!(script.idle_bytes() >= loaded + 900_000, "the pages of the larger merge stay resident");
    script.release();
    assert_eq!(script.idle_bytes(), 0);
    assert_eq!(merge("1000000"), before);
}
