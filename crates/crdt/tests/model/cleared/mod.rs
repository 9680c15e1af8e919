//! Deleting a collection of any size with one small write (docs/internals/collections.md).
//!
//! Each element of a key is a row of its own, and the key has a *head row* before them. `DEL` does not
//! look at the elements: it writes to the head row which dots they can have, the exact clock of its
//! leading replica. Every replica *masks* these dots, whenever they come; what was added at the same
//! time elsewhere has other dots and stays. Compaction *purges* masked entries in any order, and in the
//! end the mask is forgotten.
//!
//! Checked: after everything has arrived, every replica shows the oracle's elements, and nothing
//! else is stored; after every step, equal clocks mean equal elements, no replica speaks against
//! another, and the count that each keeps without ever scanning is the number that a scan finds.

mod history;
mod pinned;
mod replica;
mod world;

use history::{History, Op};
use world::{Violation, run};

use crate::support::{self, HISTORIES, holds_without, random_history};

/// A rule that is left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mutation {
    /// A clear covers the contiguous base of its replica's clock, not the single dots beyond it.
    ClearBase,
    /// A clear covers everything up to the highest dot of each actor, and so what is in the gaps.
    ClearUpToHighest,
    /// A write that replaces an entry of the head row does not say what that one cleared.
    ReplaceWithoutCleared,
    /// A replica masks what its head row says now, and not all that it ever said.
    MaskAsHeadSays,
    /// An entry is purged before every replica has it: what it had replaced comes back.
    PurgeUnknown,
    /// An entry is purged before every replica has what cleared it.
    PurgeUnknownClear,
    /// The head row forgets a clear that somebody has not heard of.
    ForgetUnknownClear,
    /// The mask goes while something that it hides is stored.
    UnmaskBeforePurge,
    /// The mask goes while something that it hides may still arrive.
    UnmaskBeforeArrival,
    /// Stored rows are compared, with what is masked in them.
    CompareStored,
    /// A clear sets the count to nothing, without a look at what was added at the same time.
    CountNothingAfterClear,
}

impl Mutation {
    const ALL: &[Self] = &[
        Self::ClearBase,
        Self::ClearUpToHighest,
        Self::ReplaceWithoutCleared,
        Self::MaskAsHeadSays,
        Self::PurgeUnknown,
        Self::PurgeUnknownClear,
        Self::ForgetUnknownClear,
        Self::UnmaskBeforePurge,
        Self::UnmaskBeforeArrival,
        Self::CompareStored,
        Self::CountNothingAfterClear,
    ];
}

random_history!("cleared");

#[test]
fn every_history_keeps_its_promises() {
    support::every_history_keeps_its_promises::<History>();
}

/// A history in which a rule matters, where chance finds none.
fn by_hand(rule: Mutation) -> Option<History> {
    match rule {
        Mutation::PurgeUnknown => Some(pinned::replaced_by_what_was_cleared()),
        Mutation::PurgeUnknownClear => Some(pinned::cleared_behind_the_scan()),
        _ => None,
    }
}

#[test]
fn every_rule_left_out_breaks_a_promise() {
    let searched = Mutation::ALL.iter().filter(|rule| by_hand(**rule).is_none());
    for &rule in meridian_sample::one_in(2, searched) {
        assert!(!holds_without::<History>(rule), "no history of {HISTORIES} needs {rule:?}");
    }
    for &rule in Mutation::ALL {
        let Some(history) = by_hand(rule) else { continue };
        assert_eq!(run(&history, None), Ok(()), "{rule:?}: its history fails with it");
        let what = run(&history, Some(rule));
        let is_expected = matches!(what, Err(Violation::EqualClocksDiffer { .. }));
        assert!(is_expected, "{rule:?}: {what:?}");
    }
}
