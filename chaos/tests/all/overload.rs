//! More is asked than can be done: what is begun still ends in time, and what is not is refused at
//! once.

use meridian_chaos::sim::Micros;

use crate::load::{SUSTAINABLE, WARM, load, overload};

/// The number of runs at the highest rate. Each must meet the bound.
const SEEDS: u64 = 6;

fn per_second(count: u64, end: Micros) -> u64 {
    count * 1_000_000 / (end - WARM).0
}

#[test]
fn goodput_stays_near_its_peak_at_twice_the_sustainable_rate() {
    let seed = 1;
    let at = |halves: u32| {
        let scenario = overload(SUSTAINABLE * halves / 2);
        let load = load(&scenario, seed);
        println!(
            "{} asked a second: {} good, {} refused after {} us on average, {} at most; slowest {}",
            per_second(load.asked, scenario.sim),
            per_second(load.good, scenario.sim),
            per_second(load.refused, scenario.sim),
            load.refused_after / load.refused.max(1),
            load.slowest_refusal,
            load.slowest,
        );
        load
    };
    let [half, one, two, four] = [1, 2, 4, 8].map(at);
    assert!(half.refused == 0 && half.good == half.asked, "what can be done is done");
    let peak = [&half, &one, &two, &four].map(|load| load.good).into_iter().max().unwrap();
    assert!(two.good * 100 >= peak * 80, "at twice the rate: {} of {peak}", two.good);
    let others = (2..=SEEDS).map(|seed| load(&overload(SUSTAINABLE * 4), seed).good);
    let runs = Vec::from_iter([four.good].into_iter().chain(others));
    println!("at four times the rate: {runs:?} of {peak}");
    assert!(runs.iter().all(|good| good * 100 >= peak * 60), "{runs:?} of {peak}");
    let deadline = overload(1).workload.deadline.0;
    assert!(two.refused > 0 && two.refused_after / two.refused <= deadline / 4, "{two:?}");

    // Without admission control, few requests meet their deadline.
    #[cfg(debug_assertions)]
    {
        use meridian_types::{Mutation, leave_out};
        leave_out(Some(Mutation::AdmitAll));
        let broken = at(4);
        leave_out(None);
        assert!(broken.good * 2 < two.good, "{} of {} in time", broken.good, two.good);
    }
}
