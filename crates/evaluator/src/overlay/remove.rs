//! Removes many rows of a list or stream without a tombstone for each.
//!
//! One write to the head row masks their dots, as `DEL` does for all dots. Rows are mostly written
//! in order, so those at one end take a single range of each actor's counters.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_crdt::typed::{DeadRows, Element, Subkey};
use meridian_crdt::{Actor, CounterSet, DotSet};

use super::{KeyId, Overlay};
use crate::budget::MAX_GROUP_BYTES;
use crate::{Snapshot, Stop};

/// The size of a tombstone without its key and context.
const TOMBSTONE_BYTES: usize = 112;

/// Up to this many tombstones are preferred to a mask, which every later command must read.
const FEW_TOMBSTONES: u64 = 10_000;
/// Replicating a tombstone takes about as long as reading this many rows.
const ROWS_PER_TOMBSTONE: u64 = 50;

/// The subkeys of all rows after the head row.
const ALL_ROWS: std::ops::Range<Bytes> = Bytes::from_static(&[0])..Bytes::from_static(&[u8::MAX]);

fn set_of(mut counters: Vec<u64>) -> CounterSet {
    counters.sort_unstable();
    let mut set = CounterSet::default();
    for counter in counters {
        set.insert(counter);
    }
    set
}

impl<S: Snapshot> Overlay<'_, S> {
    /// The most rows to remove with tombstones, whose cost does not depend on the rows that stay.
    /// They leave a quarter of the group's room to later commands.
    pub(crate) fn most_tombstones(&self, key: KeyId) -> usize {
        let each = TOMBSTONE_BYTES
            + self.keys[key].name.len()
            + 20 * self.snapshot.clock().dots().actors().count();
        let room = MAX_GROUP_BYTES.saturating_sub(self.group.bytes()) / 4 * 3 / each;
        let rows = self.keys[key].memo.count.map_or(u64::MAX, |(_, rows)| rows);
        room.min(FEW_TOMBSTONES.max(rows / ROWS_PER_TOMBSTONE).try_into().unwrap_or(room))
    }

    /// Shows the position and value of every list row to `goes`, and removes those that it picks.
    pub(crate) fn mask_rows(
        &mut self,
        key: KeyId,
        mut goes: impl FnMut(&Bytes, Bytes) -> bool,
    ) -> Result<(), Stop> {
        if self.settings.is_trial {
            let why = "a trial does not read a whole collection";
            return Err(Stop::Aborted(Stop::invalid("transaction", why).into_error()));
        }
        self.prepare_head(key, true)?;
        let mut dots = Ok(DotSet::default());
        S::run_long(&mut || dots = self.dots_of_rows(key, &mut goes));
        let dots = dots?;
        self.write_with(key, &Subkey::head(None), &DotSet::default(), |seen, expiry| {
            Ok(Some(expiry.clear_some(seen, &dots)))
        })
    }

    /// Covers the values of the picked rows and no others. Expired ones stay, for a late renewal.
    fn dots_of_rows(
        &mut self,
        key: KeyId,
        goes: &mut dyn FnMut(&Bytes, Bytes) -> bool,
    ) -> Result<DotSet, Stop> {
        let (mask, expiry) = (self.keys[key].mask.clone(), self.keys[key].expiry.clone());
        let (mut counters, mut examined) = (BTreeMap::<Actor, [Vec<u64>; 2]>::new(), 0);
        let range = ALL_ROWS;
        for found in self.rows_in(key, &range, (mask.clone(), DeadRows::Tombstones), false) {
            let (encoded, row) = found?;
            let subkey = Subkey::from_bytes(&encoded)?;
            let element = Element::of(&subkey, &expiry.shown(&mask, &subkey, &row)?)?;
            let is_picked = match (subkey.list_position(), element) {
                (Some(position), Some(Element::Value(value))) => goes(position, value),
                _ => false,
            };
            for entry in row.entries().iter().filter(|entry| entry.value.is_some()) {
                counters.entry(entry.dot.actor).or_default()[usize::from(is_picked)]
                    .push(entry.dot.counter);
            }
            examined += 1;
        }
        self.budget.charge(examined, 0);
        let mut dots = DotSet::default();
        for (actor, [spared, picked]) in counters {
            dots.insert_counters(actor, &set_of(picked).widened(&set_of(spared)));
        }
        Ok(dots)
    }
}
