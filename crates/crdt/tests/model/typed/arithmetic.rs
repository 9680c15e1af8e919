//! Commands on one replica give the numbers that Redis gives, whatever came before a reset.

use meridian_crdt::typed::Refused;

use super::command::{NOW, run};
use super::replica::Replica;
use crate::support::Choices;

fn after(commands: &str) -> Result<String, Refused> {
    let mut replica = Replica::upgraded(1);
    for command in commands.split("; ") {
        run(&mut replica, command, NOW)?;
    }
    Ok(replica.text(NOW))
}

#[test]
fn a_reset_leaves_nothing_of_earlier_increments() {
    let big = "INCRBY 9000000000000000000";
    let thrice = format!("{big}; SET 0; {big}; SET 0; {big}");
    assert_eq!(after(&thrice).unwrap(), "9000000000000000000");
    assert_eq!(after("ZINCRBY 1000 a; ZADD 0 a; ZINCRBY 0.3 a").unwrap(), "a:0.3");
    assert_eq!(after("ZINCRBY 1e17 a; ZREM a; ZINCRBY 1 a").unwrap(), "a:1");
    assert_eq!(after("ZINCRBY 1e300 a; DEL; ZINCRBY 1e-3 a").unwrap(), "a:0.001");
    assert_eq!(after("INCRBYFLOAT 1e300; DEL; INCRBYFLOAT 0.5").unwrap(), "0.5");
}

#[test]
fn floats_are_added_as_decimals() {
    for (commands, shown) in [
        ("INCRBYFLOAT 0.1; INCRBYFLOAT 0.2", "0.3"),
        ("SET 10.50; INCRBYFLOAT 0.1; INCRBYFLOAT -5", "5.6"),
        ("SET 5.0e3; INCRBYFLOAT 2.0e2", "5200"),
        ("SET -.5; INCRBYFLOAT 0.25", "-0.25"),
        ("SET 1e20; INCRBYFLOAT -0.5", "99999999999999999999.5"),
        ("INCRBYFLOAT 1.5; INCRBYFLOAT 1.5; INCRBY 1", "4"),
        ("INCRBYFLOAT -1.5; INCRBYFLOAT 1.5", "0"),
        ("INCRBYFLOAT 1e-20", "0"),
        ("INCRBY 0", "0"),
    ] {
        assert_eq!(after(commands).unwrap(), shown, "{commands}");
    }
}

#[test]
fn impossible_increments_are_refused() {
    for (commands, why) in [
        ("INCRBYFLOAT 1.5; INCRBY 1", Refused::NotANumber),
        ("SET 007; INCRBY 1", Refused::NotANumber),
        ("SET 1x; INCRBYFLOAT 1", Refused::NotANumber),
        ("INCRBYFLOAT inf", Refused::Overflow),
        ("INCRBYFLOAT 1e308; INCRBYFLOAT 1e308", Refused::Overflow),
        ("SET 9223372036854775807; INCRBY 1", Refused::Overflow),
        ("ZINCRBY inf a; ZINCRBY -inf a", Refused::NotANumber),
    ] {
        assert_eq!(after(commands), Err(why), "{commands}");
    }
    assert_eq!(after("ZINCRBY 1 a; ZINCRBY inf a; ZINCRBY -1 a").unwrap(), "a:inf");
}

#[test]
fn a_score_is_the_sum_of_doubles_in_order() {
    for seed in 0..50 {
        let c = &mut Choices::new(seed);
        let (mut replica, mut score) = (Replica::upgraded(1), 0.0);
        for _ in 0..40 {
            let by = (c.unit() - 0.5) * c.one_of(&[1e-300, 1e-9, 1.0, 1.0, 1e17, 1e300]);
            let assigns = c.chance(0.2);
            score = if assigns { by } else { score + by };
            let command = if assigns { "ZADD" } else { "ZINCRBY" };
            run(&mut replica, &format!("{command} {by:e} a"), NOW).unwrap();
            assert_eq!(replica.text(NOW), format!("a:{score}"), "seed {seed}");
        }
    }
}

#[test]
fn a_counter_of_the_first_release_goes_on_after_the_upgrade() {
    let mut old = Replica::new(1);
    for command in ["SET 5", "INCRBY 2", "INCRBY -1"] {
        run(&mut old, command, NOW).unwrap();
    }
    let mut new = old.clone().named(2);
    new.is_upgraded = true;
    run(&mut old, "INCRBY 10", NOW).unwrap();
    run(&mut new, "INCRBYFLOAT 0.5", NOW).unwrap();
    new.pull(&old, usize::MAX);
    assert_eq!(new.text(NOW), "16.5");
    run(&mut new, "DEL", NOW).unwrap();
    run(&mut old, "INCRBY 100", NOW).unwrap();
    new.pull(&old, usize::MAX);
    assert_eq!(new.text(NOW), "100");
}
