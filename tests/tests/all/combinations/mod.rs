//! Every operation on every policy, level and protocol gives the answer and leaves the state of one
//! model, or is refused by a documented rule and changes nothing.
//!
//! The full product of scenarios and settings takes minutes, so each scenario runs on a fixed sample:
//! every policy at every level, and every policy on every protocol at `ANY`, at a serial level and
//! at the others. `MERIDIAN_COMBINATIONS=all` runs the full product; any other value does so for
//! the scenarios whose name contains it.

mod fixture;
mod grpc;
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
use runner::Runner;
use setting::Setting;

/// Concurrent requests share internode frames and WAL writes, which saves CPU time.
const CLIENTS: usize = 24;

#[tokio::test]
async fn every_combination_follows_the_model_or_is_refused() {
    let filter = std::env::var_os("MERIDIAN_COMBINATIONS").map(|it| it.into_string().unwrap());
    let (settings, mut scenarios) = (Setting::all(), scenarios::all());
    scenarios
        .retain(|it| filter.as_ref().is_none_or(|name| name == "all" || it.name.contains(name)));
    assert!(!scenarios.is_empty(), "no scenario matches {filter:?}");
    let plan = Vec::from_iter(scenarios.iter().zip(0..).map(|(scenario, seed)| {
        let fitting = settings.iter().copied().filter(|it| (scenario.fits)(*it)).collect();
        (scenario, if filter.is_some() { fitting } else { setting::sample(fitting, seed) })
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
}
