//! The combinations that a node refuses. A rule cannot see the protocol, the session or the
//! placement of the key, so none of them can change a refusal.

use meridian_types::ConsistencyLevel as Level;

use super::operation::Collection::{Bounded, List, Stream};
use super::operation::Op::{self, *};
use super::setting::{Policy, is_quorum, is_serial};

pub(super) const INVALID_ARGUMENT: &str = "MER-1001";
const LEVEL_REFUSED: &str = "MER-1006";
pub(super) const SIBLINGS: &str = "MER-1007";
pub(super) const WRONG_TYPE: &str = "MER-1010";

pub(super) struct Rule {
    applies: fn(Op, Policy, Level) -> bool,
    pub(super) code: &'static str,
    pub(super) reason: &'static str,
}

pub(super) const RULES: &[Rule] = &[
    Rule {
        applies: |op, policy, level| matches!(op, Multi(..)) && !runs_commands(policy, level),
        code: "EXECABORT",
        reason: "Only the leading replica of a typed table runs several commands as one step",
    },
    Rule {
        applies: |op, policy, level| op == Script && !runs_commands(policy, level),
        code: "ERR",
        reason: "A script runs like a `MULTI` block",
    },
    Rule {
        applies: |op, _, level| spans_keys(op) && is_serial(level),
        code: LEVEL_REFUSED,
        reason: "Paxos decides each key or partition separately",
    },
    Rule {
        applies: |op, policy, _| needs_types(op) && policy != Policy::Typed,
        code: INVALID_ARGUMENT,
        reason: "Only a typed table interprets its values; the others store opaque bytes",
    },
    Rule {
        applies: |op, policy, _| {
            (op.is_on_items() || matches!(op, Query(..))) && policy == Policy::Typed
        },
        code: INVALID_ARGUMENT,
        reason: "A typed table has neither sort keys nor indexes",
    },
    Rule {
        applies: |op, policy, level| reads_replicas(op, policy) && level == Level::Any,
        code: LEVEL_REFUSED,
        reason: "`ANY` can be met without a replica, and a read needs one",
    },
    Rule {
        applies: |op, policy, level| {
            (needs_types(op) || op == Rename) && policy == Policy::Typed && is_serial(level)
        },
        code: LEVEL_REFUSED,
        reason: "Paxos decides a whole value, not a command on a typed key",
    },
    Rule {
        applies: |op, _, level| matches!(op, AddBounded(_) | Order(..)) && !is_quorum(level),
        code: INVALID_ARGUMENT,
        reason: "Without a quorum, two replicas could spend the same share",
    },
];

/// The rule that the leading replica checks, after the key's type.
pub(super) const AFTER_TYPE_CHECK: usize = RULES.len() - 1;

fn spans_keys(op: Op) -> bool {
    matches!(op, Scan | AtomicBatch(..)) || matches!(op.inner(), Query(..) | Commit(..) | Order(..))
}

fn needs_types(op: Op) -> bool {
    matches!(op, Add(..) | Remove(..) | Pop(_) | Elements(_) | Count(_) | Move)
        || matches!(op, Increment(_) | GetSet(_) | AddBounded(_) | Order(..))
        || op.writes_stream()
}

/// Whether the coordinator reads at the request's level. A command reads on its leading replica.
fn reads_replicas(op: Op, policy: Policy) -> bool {
    match op {
        Item(Query(..)) => true,
        Item(_) | GetItems | CountItems => false,
        Elements(List | Stream | Bounded) | Count(List | Stream) => false,
        Rename => policy != Policy::Typed,
        _ => op.is_read(),
    }
}

fn runs_commands(policy: Policy, level: Level) -> bool {
    policy == Policy::Typed && !is_serial(level)
}

/// The index of the first rule that refuses the combination.
pub(super) fn refusal(op: Op, policy: Policy, level: Level) -> Option<usize> {
    RULES.iter().position(|rule| (rule.applies)(op, policy, level))
}
