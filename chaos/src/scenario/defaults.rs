//! The values of the keys that a scenario leaves out.

use std::collections::BTreeMap;

use meridian_types::ConflictPolicy;

use super::{OpKind, Ranks, Scenario, TableSpec};
use crate::sim::{Micros, Purpose, Streams};

/// How long clients go on after the last fault, so that a run shows the recovery.
const AFTER_FAULTS: Micros = Micros::from_secs(5);

pub(super) fn sim() -> Micros {
    Micros::from_secs(20)
}

pub(super) fn heal() -> Micros {
    Micros::from_secs(60)
}

/// One table of each policy, so that most workloads find theirs.
pub(super) fn tables() -> Vec<TableSpec> {
    let table = |policy: ConflictPolicy| TableSpec {
        name: policy.name().to_owned(),
        policy,
        default_ttl: None,
        merges: false,
        history: None,
        history_bytes: None,
        merge: None,
        sort_key: false,
        index: false,
    };
    [ConflictPolicy::Lww, ConflictPolicy::Siblings, ConflictPolicy::Typed].map(table).into()
}

/// A duration in which no fault is cut short.
pub(super) fn sim_for_faults(scenario: &Scenario) -> Micros {
    // The number of nodes in a place is the same in any order.
    let ranks = Ranks::drawn(scenario.shape.topology(), &mut Streams::new(0).draw(Purpose::Faults));
    let further = |step: Micros, count: u64| Micros(step.0.saturating_mul(count.saturating_sub(1)));
    let ends = scenario.faults.iter().map(|line| {
        let nodes = line.concerned(scenario, &ranks).map_or(0, |(nodes, _)| nodes.len() as u64);
        let last = line.at + further(line.every, line.times.into()) + further(line.stagger, nodes);
        last + line.late + line.lasts + AFTER_FAULTS
    });
    ends.fold(sim(), Micros::max)
}

/// A mix that exercises what each table was declared with.
pub(super) fn mix(tables: &[TableSpec]) -> BTreeMap<OpKind, u32> {
    use OpKind as K;
    let choices: [&[K]; 6] = [
        &[K::MergeCommands],
        &[K::Items],
        &[K::IndexQueries],
        &[K::StringCommands],
        &[K::Get, K::Put, K::PutSeen],
        &[K::Insert, K::Elements],
    ];
    let first_fitting = |table: &TableSpec| {
        choices.into_iter().find(|kinds| kinds.iter().all(|kind| table.fits(*kind)))
    };
    tables.iter().filter_map(first_fitting).flatten().map(|kind| (*kind, 1)).collect()
}
