//! Whole histories, judged by every invariant.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread;

use meridian_chaos::run::{Case, Verdict};
use meridian_chaos::scenario::{InvariantName, named};
use meridian_chaos::sim::{Order, Trace};
use meridian_chaos::simulate::simulate;

/// Every invariant has something to say of one of these: a calm history, two in which synced writes
/// meet power cuts, one with sessions, one with atomic batches, one in which nodes forget, two of typed keys, one
/// of registers, and one of each scenario of commands.
#[test]
fn histories_are_judged_by_every_invariant() {
    let mut times = BTreeMap::<_, u64>::new();
    let histories = [
        ("calm", 1),
        ("crash-always", 1),
        ("crash-always", 2),
        ("sessions", 1),
        ("jepsen-half-batch", 1),
        ("jepsen-late-hint", 1),
        ("typed", 3),
        ("typed", 6),
        ("serial", 1),
        ("commands-crash", 1),
        ("commands-expiry", 1),
        ("commands-failover", 1),
        ("commands-lists", 1),
        ("commands-mixed", 1),
        ("commands-quorum", 1),
        ("commands-serial", 1),
        ("commands-topology", 1),
    ];
    let judged = |(name, seed)| {
        let scenario = Arc::new(named(name).expect("shipped"));
        let case = Case::whole(scenario, name, seed);
        let outcome = simulate(&case, Order::Seeded, Trace::default());
        assert_eq!(outcome.verdict, Verdict::Pass, "{}", case.replay());
        outcome
    };
    let outcomes = thread::scope(|scope| {
        let runs = histories.map(|history| scope.spawn(move || judged(history)));
        runs.map(|run| run.join().unwrap())
    });
    for outcome in outcomes {
        for (invariant, checked) in outcome.checked {
            *times.entry(invariant).or_default() += checked.times;
        }
    }
    assert!(
        times.len() == InvariantName::EVERY.len() && times.values().all(|times| *times > 0),
        "{times:?}"
    );
}
