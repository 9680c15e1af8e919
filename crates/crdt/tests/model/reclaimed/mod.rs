//! A hash with a counted field and a set field, under resets, clears, retirement and collection.
//!
//! After every step, replicas with equal clocks show the same and would pass verification. In the end
//! they show what the oracle computes from the writes alone, no node has more than one retired run,
//! and a final `DEL` leaves no row behind.
#![allow(clippy::unwrap_used, reason = "what the model wrote itself can be read")]

mod pinned;
mod replica;
mod world;

use std::borrow::Cow;

use world::{Violation, run};

use crate::support::{self, Choices, holds_without, random_history};

/// A rule that is left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mutation {
    /// A mask hides whole entries, but not what a surviving increment repeats of them.
    MaskEntriesOnly,
    /// A dot counts as stable although concurrent writes may still arrive.
    StableWhenKnown,
    /// A head is dropped although another replica has not purged what it masks.
    DropUnsweptHead,
}

impl Mutation {
    const ALL: &[Self] = &[Self::MaskEntriesOnly, Self::StableWhenKnown, Self::DropUnsweptHead];
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Command {
    Set(i32),
    Add(i32),
    DeleteField,
    Insert,
    Clear,
    /// Writes the head row without clearing anything.
    Expire,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Op {
    Run(usize, Command),
    /// A delta that is under way arrives, and may arrive again.
    Deliver(usize),
    /// The first replica pulls from the second.
    Pull(usize, usize),
    /// Every replica pulls from every other.
    Sync,
    /// A replica gathers reports, and may use them much later.
    Ask(usize),
    Collect(usize),
    /// A replica starts a new incarnation.
    Restart(usize),
    /// A replica's ended incarnations are retired, if every replica has their writes.
    Retire(usize),
}

#[derive(Clone, Debug)]
pub(crate) struct History {
    replicas: usize,
    /// Whether the number is a score.
    is_score: bool,
    /// Whether a clear also resets the counter, as it does in all but large collections. Without
    /// that it sees only the dots in its clock, so writes then travel by pulls alone.
    resets: bool,
    ops: Cow<'static, [Op]>,
}

impl History {
    fn draw(seed: u64) -> Self {
        let c = &mut Choices::new(seed);
        let replicas = c.one_of(&[2, 2, 3]);
        let (length, mut ops) = (6 + c.below(30), Vec::new());
        while ops.len() < length {
            let at = c.below(replicas);
            // Each amount is its own bit, so a wrong sum names the write.
            let amount = c.one_of(&[1, -1]) << (ops.len() % 30);
            match c.below(20) {
                0..4 => ops.push(Op::Run(at, Command::Add(amount))),
                4 => ops.push(Op::Run(at, Command::Set(amount))),
                5 => ops.push(Op::Run(at, Command::DeleteField)),
                6 | 7 => ops.push(Op::Run(at, Command::Clear)),
                8 => ops.push(Op::Run(at, c.one_of(&[Command::Insert, Command::Expire]))),
                9 | 10 => ops.push(Op::Deliver(c.below(1 << 20))),
                11 | 12 => ops.push(Op::Pull(at, c.below(replicas))),
                13 => ops.push(Op::Sync),
                14 => ops.push(c.one_of(&[Op::Ask(at), Op::Collect(at)])),
                15 | 16 => ops.extend([Op::Ask(at), Op::Collect(at)]),
                17 => ops.extend([Op::Sync, Op::Ask(at), Op::Collect(at)]),
                18 => ops.extend([Op::Run(at, Command::Add(amount)), Op::Restart(at)]),
                _ => ops.extend([Op::Sync, Op::Retire(at)]),
            }
        }
        Self { replicas, is_score: c.chance(0.3), resets: c.chance(0.6), ops: ops.into() }
    }
}

random_history!("reclaimed");

#[test]
fn every_history_keeps_its_promises() {
    support::every_history_keeps_its_promises::<History>();
}

#[test]
fn every_rule_left_out_breaks_a_promise() {
    assert!(!holds_without::<History>(Mutation::MaskEntriesOnly));
    for (rule, history) in [
        (Mutation::StableWhenKnown, pinned::increment_that_arrives_late()),
        (Mutation::DropUnsweptHead, pinned::replica_that_has_not_purged()),
    ] {
        assert_eq!(run(&history, None), Ok(()), "{rule:?}");
        assert!(run(&history, Some(rule)).is_err(), "{rule:?}");
    }
}
