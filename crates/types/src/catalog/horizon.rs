//! Keeps the catalog from growing with the number of past tables and keyspaces (ADR 0119).
//!
//! Every name has a *count*: definitions of a lower generation are gone. Counts only grow, and two
//! catalogs join to the higher count of each name. A name without an entry has the count `floor`,
//! so raising the floor replaces many entries, and still keeps their definitions from returning.
//!
//! Drops are grouped into periods. Definitions of a period have at least the generation `start`,
//! which becomes the floor when the period ends. The floor therefore never reaches a definition
//! that was created concurrently.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::Catalog;
use crate::KeyspaceId;

/// The drops in a period. Work that refers to a dropped id has at least this long to end.
pub(super) const PERIOD_DROPS: usize = if cfg!(test) { 8 } else { 4_000 };

/// In the first period ids are derived from the counts, for this many generations of each name.
const DERIVED_GENERATIONS: u32 = 1_000;

/// The most ids that are taken over from one catalog.
const MAX_ADOPTED: usize = 32_000;

type Counts<N> = BTreeMap<N, u32>;

/// Stands for the dropped tables, or keyspaces, whose names a catalog has forgotten.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DropHorizon {
    /// The count of every name without an entry.
    pub floor: u32,
    /// The lowest generation of a new definition; 0 in the first period.
    pub start: u32,
    /// The ids dropped in this period and the last, each with the `start` of its period.
    pub ids: BTreeMap<u32, u32>,
}

impl DropHorizon {
    /// Whether the first period still lasts, so that older releases understand the catalog.
    #[must_use]
    pub const fn is_unused(&self) -> bool {
        self.start == 0
    }

    pub(super) fn count<N, Q>(&self, counts: &Counts<N>, name: &Q) -> u32
    where
        N: Ord + Borrow<Q>,
        Q: Ord + ?Sized,
    {
        counts.get(name).copied().unwrap_or(self.floor)
    }

    pub(super) fn next_generation<N, Q>(&self, counts: &Counts<N>, name: &Q) -> u32
    where
        N: Ord + Borrow<Q>,
        Q: Ord + ?Sized,
    {
        self.count(counts, name).max(self.start)
    }

    pub(super) fn set_count<N: Ord>(&self, counts: &mut Counts<N>, name: N, count: u32) {
        if count == self.floor {
            counts.remove(&name);
        } else {
            counts.insert(name, count);
        }
    }

    /// Records the drop of a definition.
    pub(super) fn record<N: Ord>(
        &mut self,
        counts: &mut Counts<N>,
        name: N,
        generation: u32,
        id: u32,
    ) {
        self.set_count(counts, name, generation.saturating_add(1).max(self.start));
        if !self.is_unused() {
            self.ids.insert(id, self.start);
        }
    }

    /// Remembers the ids of a joined catalog that are not `live`. A live id can be listed already if
    /// it was forgotten, given to a new definition, and then reported by a stale node.
    fn adopt(&mut self, ids: impl Iterator<Item = u32>, live: &BTreeSet<u32>) {
        if !self.is_unused() {
            for id in ids.take(MAX_ADOPTED) {
                self.ids.entry(id).or_insert(self.start);
            }
            self.ids.retain(|id, _| !live.contains(id));
        }
    }

    /// The remembered ids. `id_of` gives the id of a name's generation.
    pub(super) fn dropped_ids<'a, N>(
        &'a self,
        counts: &'a Counts<N>,
        id_of: fn(&N, u32) -> u32,
    ) -> impl Iterator<Item = u32> {
        let derived = self.is_unused().then_some(counts).into_iter().flatten();
        let derived = derived.flat_map(move |(name, &count)| {
            (count.saturating_sub(DERIVED_GENERATIONS)..count).map(move |it| id_of(name, it))
        });
        derived.chain(self.ids.keys().copied())
    }

    pub(super) fn join<N: Ord + Clone>(
        &mut self,
        counts: &mut Counts<N>,
        other: &Self,
        other_counts: &Counts<N>,
    ) {
        for (name, count) in counts.iter_mut() {
            *count = other.count(other_counts, name).max(*count);
        }
        for (name, count) in other_counts {
            counts.entry(name.clone()).or_insert_with(|| self.floor.max(*count));
        }
        for (id, period) in &other.ids {
            let own = self.ids.entry(*id).or_default();
            *own = (*own).max(*period);
        }
        (self.floor, self.start) = (self.floor.max(other.floor), self.start.max(other.start));
        self.trim(counts);
    }

    fn trim<N: Ord>(&mut self, counts: &mut Counts<N>) {
        let floor = self.floor;
        counts.retain(|_, count| *count != floor);
        self.ids.retain(|_, period| *period >= floor);
    }

    /// Ends the period if it is full. `live` has the present definitions, `dropped` the remembered
    /// ids, and `needed` those that must stay remembered.
    fn advance<N: Ord + Clone, D>(
        &mut self,
        counts: &mut Counts<N>,
        live: &BTreeMap<N, D>,
        dropped: Vec<u32>,
        needed: impl Fn(u32) -> bool,
    ) {
        let is_of_period = |id: &&u32| self.ids.get(*id).is_none_or(|it| *it == self.start);
        if dropped.iter().filter(is_of_period).count() < PERIOD_DROPS {
            return;
        }
        let ended = self.start;
        let highest = counts.values().copied().fold(ended, u32::max);
        for name in live.keys() {
            counts.entry(name.clone()).or_insert(self.floor);
        }
        counts.retain(|name, count| *count > ended || live.contains_key(name));
        for id in dropped {
            let period = self.ids.entry(id).or_insert(ended);
            if needed(id) {
                *period = ended;
            }
        }
        (self.floor, self.start) = (ended, highest.saturating_add(1));
        self.trim(counts);
    }
}

impl Catalog {
    /// Forgets the names and ids of old drops, once there are enough newer ones. The ids in `placed`
    /// stay known. Only a change that the catalog's register decides may do this, and only if every
    /// node understands the result.
    #[doc(hidden)]
    pub fn forget_old_drops(&mut self, placed: &BTreeSet<KeyspaceId>) {
        let limit = |horizon: &DropHorizon| MAX_ADOPTED.max(horizon.ids.len());
        let ids = self.dropped_tables().map(|id| id.0).take(limit(&self.table_horizon)).collect();
        self.table_horizon.advance(&mut self.dropped, &self.tables, ids, |_| false);
        self.forget_settings();
        let ids = self.dropped_keyspace_ids().take(limit(&self.keyspace_horizon)).collect();
        let is_placed = |id| placed.contains(&KeyspaceId(id));
        self.keyspace_horizon.advance(&mut self.dropped_keyspaces, &self.keyspaces, ids, is_placed);
    }

    /// Lists the ids that one side of a join had, and that are gone. A node that was down for long
    /// needs them to discard its rows, and its peers to recognise its pending writes.
    pub(super) fn remember_drops_of(&mut self, side: &Self) {
        let live: BTreeSet<u32> = self.tables.values().map(|def| def.id.0).collect();
        let is_far_behind = side.table_horizon.start < self.table_horizon.floor;
        let dropped = is_far_behind.then(|| side.dropped_tables()).into_iter().flatten();
        let ids = side.tables.values().map(|def| def.id).chain(dropped).map(|id| id.0);
        self.table_horizon.adopt(ids, &live);

        let live: BTreeSet<u32> = self.keyspaces.values().map(|def| def.id.0).collect();
        let is_far_behind = side.keyspace_horizon.start < self.keyspace_horizon.floor;
        let dropped = is_far_behind.then(|| side.dropped_keyspace_ids()).into_iter().flatten();
        let ids = side.keyspaces.values().map(|def| def.id.0).chain(dropped);
        self.keyspace_horizon.adopt(ids, &live);
    }

    /// Whether the catalog has forgotten old drops, and so needs version 2 of its stored form.
    #[doc(hidden)]
    #[must_use]
    pub const fn has_horizon(&self) -> bool {
        !(self.table_horizon.is_unused() && self.keyspace_horizon.is_unused())
    }

    /// What stands for the forgotten tables.
    #[doc(hidden)]
    #[must_use]
    pub const fn table_horizon(&self) -> &DropHorizon {
        &self.table_horizon
    }

    /// What stands for the forgotten keyspaces.
    #[doc(hidden)]
    #[must_use]
    pub const fn keyspace_horizon(&self) -> &DropHorizon {
        &self.keyspace_horizon
    }

    /// Takes the horizon of another catalog. Call it before restoring the tables.
    #[doc(hidden)]
    pub fn restore_table_horizon(&mut self, horizon: DropHorizon) {
        self.table_horizon = horizon;
    }

    /// Takes the horizon of another catalog. Call it before restoring the keyspaces.
    #[doc(hidden)]
    pub fn restore_keyspace_horizon(&mut self, horizon: DropHorizon) {
        self.keyspace_horizon = horizon;
    }
}
