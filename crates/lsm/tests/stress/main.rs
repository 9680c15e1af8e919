//! A stress test in the manner of RocksDB's `db_stress`: real threads, random small limits, many
//! trees, full disks and power cuts. Every read and every recovery is compared with an oracle.
//!
//! `MERIDIAN_LSM_STRESS_SECONDS` and `MERIDIAN_LSM_STRESS_SEED` select a run. The seed fixes the
//! settings of each round, but not how the threads interleave.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
#![allow(unreachable_pub, reason = "a program has no public interface")]
#![allow(clippy::disallowed_methods, reason = "this test runs threads for a given time")]

mod bulk;
mod data;
mod lane;
mod oracle;
#[path = "../random/mod.rs"]
mod random;
mod round;

use std::io::Write;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

use random::{Coverage, Random};
use round::Database;

/// The paths that the test counts itself.
const PATHS: &[&str] = &[
    "Backfill",
    "BackfillBeneathWrites",
    "BackfillOverTombstones",
    "BackfillRefused",
    "Close",
    "DropFiles",
    "DropTree",
    "FullWal",
    "Ingest",
    "Kill",
    "OldSnapshot",
    "PowerCut",
    "Read",
    "Refused",
    "Replay",
    "WithoutWorkers",
    "Write",
];

const ROUNDS_PER_DATABASE: usize = 12;
/// How much longer a run may take to reach its last rare path.
const OVERTIME: Duration = Duration::from_secs(900);
/// A round that takes so long has a thread that hangs.
const HANG: Duration = Duration::from_secs(600);
const REPORT_INTERVAL: Duration = Duration::from_secs(15);

fn setting(name: &str) -> Option<u64> {
    let value = std::env::var(name).ok()?;
    Some(value.parse().unwrap_or_else(|cause| panic!("{name}={value}: {cause}")))
}

/// Bypasses the capture of test output, so that a long run shows its progress.
fn report(line: std::fmt::Arguments<'_>) {
    std::io::stderr().write_all(format!("stress: {line}\n").as_bytes()).unwrap();
}

/// Sends the name of each round before it begins.
fn run(first_seed: u64, duration: Duration, rounds: &Sender<String>) {
    let (coverage, start) = (Coverage::new(PATHS), Instant::now());
    let mut next_report = REPORT_INTERVAL;
    for seed in (0..).map(|number| first_seed.wrapping_add(number)) {
        let (mut random, mut database) = (Random::new(seed), Database::default());
        for round in 0..ROUNDS_PER_DATABASE {
            let (name, elapsed) = (format!("seed {seed}, round {round}"), start.elapsed());
            let missing = coverage.missing();
            let is_done = elapsed >= duration && missing.is_empty();
            if is_done || elapsed >= next_report {
                report(format_args!("{} s, {name}:{coverage}", elapsed.as_secs()));
                next_report = elapsed + REPORT_INTERVAL.max(duration / 60);
            }
            assert!(elapsed < duration + OVERTIME, "these paths were never taken: {missing:?}");
            rounds.send(name).unwrap();
            database.round(Random::new(random.number()), &coverage);
            if is_done {
                return;
            }
        }
    }
}

#[test]
fn no_write_is_lost_under_stress() {
    let seed = setting("MERIDIAN_LSM_STRESS_SEED").or_else(meridian_sample::seed).unwrap_or(0);
    let seconds = setting("MERIDIAN_LSM_STRESS_SECONDS").unwrap_or(60);
    report(format_args!("MERIDIAN_LSM_STRESS_SEED={seed} MERIDIAN_LSM_STRESS_SECONDS={seconds}"));
    let (sender, rounds) = channel();
    let runner = std::thread::spawn(move || run(seed, Duration::from_secs(seconds), &sender));
    let mut round = String::new();
    loop {
        match rounds.recv_timeout(HANG) {
            Ok(next) => round = next,
            Err(RecvTimeoutError::Timeout) => panic!("{round} hangs"),
            Err(RecvTimeoutError::Disconnected) => break,
        }
    }
    assert!(runner.join().is_ok(), "{round} failed");
}
