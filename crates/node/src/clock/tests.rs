use super::*;

const DAY: Offset = 86_400_000;

fn votes<const N: usize>(votes: [Offset; N]) -> [Reading; N] {
    votes.map(|vote| Reading { vote, confirmed: None })
}

fn running() -> ClockCheck {
    let mut check = ClockCheck::new(0);
    check.polled(&votes([0, 0]));
    check
}

#[test]
fn a_step_without_a_majority_is_never_followed() {
    for peers in [&votes([0, 0])[..], &votes([0]), &[]] {
        let mut check = running();
        for second in 0..200 {
            check.sample(DAY, Millis(second * 1_000));
            check.polled(peers);
            assert_eq!((check.time(), check.follows_system()), (0, false));
        }
        check.sample(5, Millis(200_000));
        assert_eq!(check.reading(), Reading { vote: 5, confirmed: Some(5) });
    }
}

#[test]
fn a_resumed_machine_follows_its_step_as_soon_as_a_peer_agrees() {
    let mut check = running();
    check.sample(DAY, Millis(1_000));
    check.polled(&votes([DAY + 30]));
    assert_eq!((check.time(), check.follows_system()), (DAY, true));
}

#[test]
fn a_single_node_follows_a_step_that_lasts() {
    let mut check = ClockCheck::new(0);
    for (now, time) in [(1, 0), (STEP_HOLD_MS, 0), (STEP_HOLD_MS + 1, -DAY)] {
        check.sample(-DAY, Millis(now));
        check.polled_alone();
        assert_eq!(check.time(), time);
    }
}

#[test]
fn peers_catch_a_clock_that_drifts_in_small_steps() {
    let mut check = running();
    for second in 0..100_u32 {
        check.sample(Offset::from(second) * 500, Millis(u64::from(second) * 1_000));
        check.polled(&votes([0, 0]));
        assert!(agree(check.time(), 0));
    }
}

#[test]
fn a_tie_at_startup_is_disputed_until_a_third_or_a_confirmed_node_answers() {
    let mut tied = ClockCheck::new(DAY);
    tied.polled(&votes([0]));
    tied.polled(&[]);
    assert_eq!(tied.trust(), Trust::Disputed);
    for peers in [&votes([0, 0])[..], &[Reading { vote: DAY, confirmed: Some(0) }]] {
        let mut check = tied;
        check.polled(peers);
        assert_eq!((check.time(), check.trust()), (0, Trust::Confirmed));
    }
}
