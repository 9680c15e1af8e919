//! The scenarios that are part of the program.

use super::{Scenario, ScenarioError};

/// By name, in the order of the alphabet.
const SHIPPED: &[(&str, &str)] = &[
    ("anti-entropy-alone", include_str!("../../scenarios/anti-entropy-alone.toml")),
    ("any-intents", include_str!("../../scenarios/any-intents.toml")),
    ("bank", include_str!("../../scenarios/bank.toml")),
    ("bank-cross-slot", include_str!("../../scenarios/bank-cross-slot.toml")),
    ("bounded-counters", include_str!("../../scenarios/bounded-counters.toml")),
    ("calm", include_str!("../../scenarios/calm.toml")),
    ("commands-clients", include_str!("../../scenarios/commands-clients.toml")),
    ("commands-crash", include_str!("../../scenarios/commands-crash.toml")),
    ("commands-expiry", include_str!("../../scenarios/commands-expiry.toml")),
    ("commands-failover", include_str!("../../scenarios/commands-failover.toml")),
    ("commands-lists", include_str!("../../scenarios/commands-lists.toml")),
    ("commands-mixed", include_str!("../../scenarios/commands-mixed.toml")),
    ("commands-quorum", include_str!("../../scenarios/commands-quorum.toml")),
    ("commands-serial", include_str!("../../scenarios/commands-serial.toml")),
    ("commands-skew", include_str!("../../scenarios/commands-skew.toml")),
    ("commands-topology", include_str!("../../scenarios/commands-topology.toml")),
    ("crash-always", include_str!("../../scenarios/crash-always.toml")),
    ("crash-loop", include_str!("../../scenarios/crash-loop.toml")),
    ("crash-unsynced-tail", include_str!("../../scenarios/crash-unsynced-tail.toml")),
    ("dc-partition", include_str!("../../scenarios/dc-partition.toml")),
    ("dead-node-removed", include_str!("../../scenarios/dead-node-removed.toml")),
    ("disk-wiped", include_str!("../../scenarios/disk-wiped.toml")),
    ("expiring-rows", include_str!("../../scenarios/expiring-rows.toml")),
    ("flapping-link", include_str!("../../scenarios/flapping-link.toml")),
    ("full-disk", include_str!("../../scenarios/full-disk.toml")),
    ("hot-merged-key", include_str!("../../scenarios/hot-merged-key.toml")),
    ("indexes", include_str!("../../scenarios/indexes.toml")),
    ("jepsen-forgotten-counter", include_str!("../../scenarios/jepsen-forgotten-counter.toml")),
    ("jepsen-half-batch", include_str!("../../scenarios/jepsen-half-batch.toml")),
    ("jepsen-hints-lost-on-leave", include_str!("../../scenarios/jepsen-hints-lost-on-leave.toml")),
    ("jepsen-late-hint", include_str!("../../scenarios/jepsen-late-hint.toml")),
    ("jepsen-lww-ties", include_str!("../../scenarios/jepsen-lww-ties.toml")),
    ("jepsen-retried-write", include_str!("../../scenarios/jepsen-retried-write.toml")),
    ("jepsen-skewed-clocks", include_str!("../../scenarios/jepsen-skewed-clocks.toml")),
    ("jepsen-wrong-answer", include_str!("../../scenarios/jepsen-wrong-answer.toml")),
    ("kill-all", include_str!("../../scenarios/kill-all.toml")),
    ("kill-one-down", include_str!("../../scenarios/kill-one-down.toml")),
    ("kill-random", include_str!("../../scenarios/kill-random.toml")),
    ("kill-then-power-cut", include_str!("../../scenarios/kill-then-power-cut.toml")),
    ("lagging-datacenter", include_str!("../../scenarios/lagging-datacenter.toml")),
    ("long-absence", include_str!("../../scenarios/long-absence.toml")),
    ("lossy-datagrams", include_str!("../../scenarios/lossy-datagrams.toml")),
    ("lost-rows", include_str!("../../scenarios/lost-rows.toml")),
    ("mixed", include_str!("../../scenarios/mixed.toml")),
    ("mixed-forgetting", include_str!("../../scenarios/mixed-forgetting.toml")),
    ("mixed-uneven", include_str!("../../scenarios/mixed-uneven.toml")),
    ("newcomers", include_str!("../../scenarios/newcomers.toml")),
    ("old-checkpoint-restored", include_str!("../../scenarios/old-checkpoint-restored.toml")),
    ("one-way-partition", include_str!("../../scenarios/one-way-partition.toml")),
    ("overload", include_str!("../../scenarios/overload.toml")),
    ("owners-change", include_str!("../../scenarios/owners-change.toml")),
    ("paused-node", include_str!("../../scenarios/paused-node.toml")),
    ("power-cut-pending", include_str!("../../scenarios/power-cut-pending.toml")),
    ("power-cut-serial", include_str!("../../scenarios/power-cut-serial.toml")),
    ("power-cut-synced", include_str!("../../scenarios/power-cut-synced.toml")),
    ("power-cut-whole-dc", include_str!("../../scenarios/power-cut-whole-dc.toml")),
    ("read-after-crash", include_str!("../../scenarios/read-after-crash.toml")),
    ("read-after-crash-global", include_str!("../../scenarios/read-after-crash-global.toml")),
    ("read-after-wipe", include_str!("../../scenarios/read-after-wipe.toml")),
    ("read-before-sync", include_str!("../../scenarios/read-before-sync.toml")),
    ("repeats", include_str!("../../scenarios/repeats.toml")),
    ("repeats-wiped", include_str!("../../scenarios/repeats-wiped.toml")),
    ("restored-joiner", include_str!("../../scenarios/restored-joiner.toml")),
    ("rolling-restart", include_str!("../../scenarios/rolling-restart.toml")),
    ("rotten-block", include_str!("../../scenarios/rotten-block.toml")),
    ("serial", include_str!("../../scenarios/serial.toml")),
    ("sessions", include_str!("../../scenarios/sessions.toml")),
    ("several-damaged", include_str!("../../scenarios/several-damaged.toml")),
    ("slow-disk", include_str!("../../scenarios/slow-disk.toml")),
    ("slow-link-jitter", include_str!("../../scenarios/slow-link-jitter.toml")),
    ("sort-keys", include_str!("../../scenarios/sort-keys.toml")),
    ("split", include_str!("../../scenarios/split.toml")),
    ("split-commands", include_str!("../../scenarios/split-commands.toml")),
    ("streams", include_str!("../../scenarios/streams.toml")),
    ("typed", include_str!("../../scenarios/typed.toml")),
    ("whole-cluster-restored", include_str!("../../scenarios/whole-cluster-restored.toml")),
    ("write-skew", include_str!("../../scenarios/write-skew.toml")),
    ("year-of-restarts", include_str!("../../scenarios/year-of-restarts.toml")),
];

/// Scenarios for `meridian chaos run`. They take minutes of real time, so CI does not run them all.
const EXPERIMENTS: &[(&str, &str)] = &[
    ("damage", include_str!("../../experiments/damage.toml")),
    ("failover", include_str!("../../experiments/failover.toml")),
    ("half-dead", include_str!("../../experiments/half-dead.toml")),
    ("kills", include_str!("../../experiments/kills.toml")),
    ("lost-datacenter", include_str!("../../experiments/lost-datacenter.toml")),
    ("lost-updates", include_str!("../../experiments/lost-updates.toml")),
    ("network", include_str!("../../experiments/network.toml")),
    ("partition", include_str!("../../experiments/partition.toml")),
    ("puts-failover", include_str!("../../experiments/puts-failover.toml")),
    ("redis-streams", include_str!("../../experiments/redis-streams.toml")),
    ("restarts", include_str!("../../experiments/restarts.toml")),
    ("serial-failover", include_str!("../../experiments/serial-failover.toml")),
    ("smoke", include_str!("../../experiments/smoke.toml")),
    ("soak", include_str!("../../experiments/soak.toml")),
    ("splits", include_str!("../../experiments/splits.toml")),
    ("thin-wan", include_str!("../../experiments/thin-wan.toml")),
    ("topology", include_str!("../../experiments/topology.toml")),
    ("transactions", include_str!("../../experiments/transactions.toml")),
    ("truncated-files", include_str!("../../experiments/truncated-files.toml")),
    ("upgrade", include_str!("../../experiments/upgrade.toml")),
];

/// The scenarios of both lists that show a failure or a feature as a user meets it. The others aim
/// at one mechanism or at a past bug.
pub(super) const FOR_USERS: &[&str] = &[
    "bank",
    "bounded-counters",
    "calm",
    "damage",
    "dc-partition",
    "disk-wiped",
    "failover",
    "flapping-link",
    "full-disk",
    "half-dead",
    "kill-all",
    "kill-random",
    "long-absence",
    "lost-datacenter",
    "lost-updates",
    "mixed",
    "network",
    "newcomers",
    "one-way-partition",
    "overload",
    "partition",
    "paused-node",
    "power-cut-whole-dc",
    "restarts",
    "rolling-restart",
    "serial",
    "sessions",
    "slow-disk",
    "slow-link-jitter",
    "smoke",
    "soak",
    "thin-wan",
    "topology",
    "typed",
    "upgrade",
];

/// Whether a built-in scenario is meant for users, rather than being one of our regression tests.
pub fn is_for_users(name: &str) -> bool {
    FOR_USERS.contains(&name)
}

/// The names of the scenarios that are part of the program.
pub fn names() -> impl ExactSizeIterator<Item = &'static str> {
    SHIPPED.iter().map(|(name, _)| *name)
}

/// A scenario that is part of the program.
///
/// # Errors
/// There is none of this name; the error lists the names.
pub fn named(name: &str) -> Result<Scenario, ScenarioError> {
    Scenario::parse(source(name)?)
}

/// The names of the built-in scenarios that are written for real processes.
pub fn experiments() -> impl ExactSizeIterator<Item = &'static str> {
    EXPERIMENTS.iter().map(|(name, _)| *name)
}

/// The text of a built-in scenario.
///
/// # Errors
/// There is none of this name; the error lists the names.
pub fn source(name: &str) -> Result<&'static str, ScenarioError> {
    let found = SHIPPED.iter().chain(EXPERIMENTS).find(|(shipped, _)| *shipped == name);
    found.map(|(_, text)| *text).ok_or_else(|| ScenarioError::Unknown {
        name: name.to_owned(),
        known: experiments().chain(names()).collect::<Vec<_>>().join(", "),
    })
}
