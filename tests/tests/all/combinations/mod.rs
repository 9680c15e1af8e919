//! Every operation on every policy, level and protocol gives the answer and leaves the state of one
//! model, or is refused by a documented rule and changes nothing.
//!
//! The full product of scenarios and settings takes minutes, so each scenario runs on a sample:
//! every policy at every level, and every policy on every protocol at `ANY`, at a serial level and
//! at the others. `MERIDIAN_SAMPLE` is the sample's seed, or `all` for the full product.
//! `MERIDIAN_COMBINATIONS=index,retry` runs the full product of the scenarios whose name contains
//! one of these words.

mod conflicts;
mod fixture;
mod grpc;
mod mirror;
mod model;
mod operation;
mod refusals;
mod report;
mod resp;
mod rest;
mod runner;
mod scenarios;
mod setting;
mod support_page;

use std::sync::atomic::{AtomicUsize, Ordering};

use fixture::Fixture;
use meridian_base::random::mix;
use runner::Runner;
use setting::Setting;

/// Concurrent requests share internode frames and WAL writes, which saves CPU time.
const CLIENTS: usize = 24;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[allow(clippy::print_stdout, reason = "a client that panics must not hide the seed")]
async fn every_combination_follows_the_model_or_is_refused() {
    let filter = std::env::var_os("MERIDIAN_COMBINATIONS").map(|it| it.into_string().unwrap());
    let seed = meridian_sample::seed().filter(|_| filter.is_none());
    let (settings, mut scenarios) = (Setting::all(), scenarios::all());
    if let Some(words) = filter.as_ref().filter(|it| *it != "all") {
        scenarios.retain(|it| words.split(',').any(|word| it.name.contains(word)));
    }
    assert!(!scenarios.is_empty(), "no scenario matches {filter:?}");
    let plan = Vec::from_iter(scenarios.iter().zip(0..).map(|(scenario, index)| {
        let fitting = settings.iter().copied().filter(|it| (scenario.fits)(*it)).collect();
        match seed {
            Some(seed) => (scenario, setting::sample(fitting, mix(seed).wrapping_add(index))),
            None => (scenario, fitting),
        }
    }));
    let (fixture, next) = (Fixture::start().await.unwrap(), AtomicUsize::new(0));
    let work = || {
        let mut mismatches = Vec::new();
        loop {
            let index = next.fetch_add(1, Ordering::Relaxed);
            let Some(&setting) = settings.get(index) else { return mismatches };
            let mut runner = Runner::new(&fixture, setting);
            for (scenario, _) in plan.iter().filter(|it| it.1.contains(&setting)) {
                runner.run(scenario, index);
            }
            mismatches.extend(runner.mismatches);
        }
    };
    let mismatches: Vec<_> = std::thread::scope(|scope| {
        let clients = [(); CLIENTS].map(|()| scope.spawn(work));
        clients.into_iter().flat_map(|client| client.join().unwrap()).collect()
    });
    assert!(mismatches.is_empty(), "{}", report::report(&mismatches));
    assert!(
        filter.is_some() || fixture.mirror.has_deltas.load(Ordering::Relaxed),
        "no delta arrived"
    );
    conflicts::check(&fixture).await.unwrap();
}
