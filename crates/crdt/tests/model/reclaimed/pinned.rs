//! Histories that are too long to come up by chance.

use super::Command::{Add, Clear, DeleteField, Expire, Insert, Set};
use super::Op::{Ask, Collect, Pull, Restart, Retire, Run, Sync};
use super::{History, Op, run};

fn history(ops: Vec<Op>) -> History {
    History { replicas: 2, is_score: false, resets: true, ops: ops.into() }
}

/// Both replicas know a deletion while an increment that repeats the deleted value is under way.
pub(super) fn increment_that_arrives_late() -> History {
    let concurrent = [Run(0, Set(5)), Sync, Run(0, DeleteField), Run(1, Add(2))];
    history([&concurrent[..], &[Pull(1, 0), Ask(0), Collect(0)]].concat())
}

/// One replica collects a deleted key and writes its head again, while the other never collects.
pub(super) fn replica_that_has_not_purged() -> History {
    let rounds = [Sync, Ask(0), Collect(0)].repeat(4);
    history([&[Run(0, Insert), Run(0, Clear)], &rounds[..], &[Run(0, Expire), Sync]].concat())
}

#[test]
fn a_clear_is_exact_after_any_number_of_concurrent_increments() {
    let adds = |amount| [Run(1, Add(amount))].repeat(100);
    let again = [Run(0, Clear), Run(0, Add(7)), Run(0, Clear)];
    let long = history([&adds(1_000)[..], &[Sync], &again, &adds(1)].concat());
    assert_eq!(run(&long, None), Ok(()));
    let short = [&adds(1_000)[..], &[Sync, Run(0, Clear)], &adds(1)[..7]].concat();
    assert_eq!(run(&History { resets: false, ..history(short) }, None), Ok(()));
}

#[test]
fn a_fold_commutes_with_every_concurrent_command() {
    let lives = [Run(0, Add(10)), Restart(0)].repeat(20);
    for command in [Add(1), Set(3), DeleteField, Clear] {
        for (is_score, resets) in [(false, false), (false, true), (true, true)] {
            let fold = [Sync, Retire(0), Ask(0), Run(1, command), Collect(0), Run(0, Add(200))];
            let ops = [&[Run(1, Set(4_000))], &lives[..], &fold].concat();
            let history = History { is_score, resets, ..history(ops) };
            assert_eq!(run(&history, None), Ok(()), "{command:?}");
        }
    }
}
