//! The Rust template as a module in each engine, beside the same code run natively and the
//! JavaScript template.
//! `docs/internals/benchmarks.md` has the commands.
#![allow(clippy::disallowed_methods, reason = "a benchmark reads the clock")]
#![allow(clippy::print_stdout, reason = "a benchmark prints its figures")]
#![allow(clippy::unwrap_used, reason = "a benchmark that cannot go on has failed")]

use std::hint::black_box;
use std::time::Instant;

use bytes::Bytes;
use meridian_merge::MergeFn;
use meridian_merge_wasm::{Limits, MergeModule, ModuleError};

include!("../../merge-guest/templates/rust/lib.rs");

type Load = fn(&[u8], Limits) -> Result<MergeModule, ModuleError>;

const ENGINES: &[(&str, Load)] = &[
    #[cfg(feature = "compiled-merges")]
    ("compiled", MergeModule::new),
    ("interpreted", MergeModule::interpreted),
];

const ENDLESS: &str = r#"(module (memory (export "memory") 40)
    (func (export "meridian_abi") (result i32) (i32.const 1))
    (func (export "alloc") (param i32) (result i32) (i32.const 0))
    (func (export "merge") (param i32 i32) (result i64) (loop (br 0)) (unreachable)))"#;

const ROUNDS: usize = 11;

/// Two players of about `bytes` each, with different random badges of eight letters.
fn siblings(bytes: usize, is_sorted: bool) -> [Bytes; 2] {
    [0, 1].map(|best_score| {
        let badge = |number| {
            let hash = blake3::hash(format!("{best_score} {number}").as_bytes());
            hash.as_bytes()[..8].iter().map(|byte| char::from(b'a' + byte % 26)).collect()
        };
        let mut badges: Vec<String> = (0..bytes / 11).map(badge).collect();
        if is_sorted {
            badges.sort();
        }
        serde_json::to_vec(&Player { badges, best_score }).unwrap().into()
    })
}

/// The result and the milliseconds.
fn timed<T>(work: impl FnOnce() -> T) -> (T, f64) {
    let start = Instant::now();
    (black_box(work()), start.elapsed().as_secs_f64() * 1e3)
}

fn median(mut times: Vec<f64>) -> f64 {
    times.sort_by(f64::total_cmp);
    times[times.len() / 2]
}

/// Alternates between the engines, so that other load affects them alike.
fn compare(modules: &[(&str, MergeModule)], siblings: &[Bytes]) {
    let (mut native, mut times) = (Vec::new(), vec![Vec::new(); modules.len()]);
    for _ in 0..ROUNDS {
        let (expected, time) = timed(|| meridian_merge_guest::merge_json(merge, siblings).unwrap());
        native.push(time);
        for ((_, module), times) in modules.iter().zip(&mut times) {
            let (merged, time) = timed(|| module.merge(siblings).unwrap());
            assert!(merged == expected);
            times.push(time);
        }
    }
    let native = median(native);
    println!("  {:<12} {native:>9.3} ms", "native");
    for ((name, module), times) in modules.iter().zip(times) {
        let (time, fuel) = (median(times), module.merge_measured(siblings).unwrap().1);
        println!("  {name:<12} {time:>9.3} ms {:>6.1}x {fuel:>12} fuel", time / native);
    }
}

fn main() {
    let Some(path) = std::env::args().find(|argument| argument.ends_with(".wasm")) else {
        return println!("skipped: pass the absolute path of the Rust template's .wasm file");
    };
    let (wasm, endless) = (std::fs::read(path).unwrap(), wat::parse_str(ENDLESS).unwrap());
    let large = siblings(1_000_000, true);
    let mut modules = Vec::new();
    for &(name, load) in ENGINES {
        let (module, loading) = timed(|| load(&wasm, Limits::default()).unwrap());
        let endless = load(&endless, Limits::default()).unwrap();
        let (_, looping) = timed(|| endless.merge(&large).unwrap_err());
        println!(
            "{name}: loads in {loading:.0} ms; an endless loop on 2 MB ends in {looping:.0} ms"
        );
        modules.push((name, module));
    }
    let script = include_bytes!("../../merge-guest/templates/javascript/merge.js");
    modules.push(("JavaScript", MergeModule::new(script, Limits::default()).unwrap()));
    for (bytes, is_sorted) in [(1_000, true), (1_000_000, true), (1_000_000, false)] {
        println!("two siblings of {bytes} bytes, sorted: {is_sorted}; median of {ROUNDS}");
        compare(&modules, &siblings(bytes, is_sorted));
    }
}
