//! Writes that left no row, and that a watcher therefore cannot find by reading rows.
//!
//! A replica lists in memory the keys whose tombstones and expired values it collected last. A
//! watcher that lacks a dot which was collected earlier, or before the vnode was copied here, cannot
//! be served.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use meridian_crdt::{CounterSet, DotSet};
use meridian_types::{RowName, TableId, VnodeId};
use parking_lot::Mutex;

use crate::vnode::locks::Vnode;
use crate::vnode::recent_dots::Place;

/// The memory for collected keys: about 25,000 short ones.
const MAX_BYTES: usize = 4 << 20;

/// The approximate memory of one collected key besides its bytes.
const ENTRY_BYTES: usize = 144;

/// The most recently collected keys of all vnodes.
#[derive(Debug, Default)]
pub(crate) struct CollectedKeys(Mutex<Log>);

#[derive(Debug, Default)]
struct Log {
    vnodes: BTreeMap<Place, OfVnode>,
    /// The vnode of each listed key, oldest first.
    order: VecDeque<Place>,
    bytes: usize,
}

/// Dots are kept as each actor's highest counter, so that the sets stay small.
#[derive(Debug, Default)]
struct OfVnode {
    /// Covers what was collected before the list began.
    earlier: DotSet,
    /// Covers the dots of keys that the list has dropped.
    evicted: DotSet,
    /// Covers the dots of all listed keys.
    listed: DotSet,
    keys: VecDeque<CollectedKey>,
}

#[derive(Debug)]
struct CollectedKey {
    table: TableId,
    /// The stored key of the key's first row.
    head: Bytes,
    dots: DotSet,
}

impl CollectedKeys {
    /// Notes that entries left a row. Call it under the vnode's lock, before `note_agreed`.
    pub(crate) fn note(&self, vnode: &Vnode, table: TableId, stored: &[u8], dots: &DotSet) {
        if !dots.is_empty() {
            let agreed = vnode.gc.agreed().dots();
            self.0.lock().push(vnode.id(), agreed, (table, head_of(stored)), up_to_highest(dots));
        }
    }

    /// Notes that another replica collected unknown keys among these dots.
    pub(crate) fn note_unlisted(&self, vnode: &Vnode, dots: &DotSet) {
        if let Some(list) = self.0.lock().vnodes.get_mut(&vnode.id()) {
            list.earlier.union_with(dots);
        }
    }

    /// Takes over the list of the store that a split has replaced. `children` lists the children of
    /// a vnode, and `vnode_of` finds that of a stored key.
    pub(crate) fn inherit(
        &self,
        parent: &Self,
        children: impl Fn(VnodeId) -> Vec<VnodeId>,
        vnode_of: impl Fn(&[u8]) -> VnodeId,
    ) {
        let (mut old, mut log) = (std::mem::take(&mut *parent.0.lock()), self.0.lock());
        for (&(keyspace, vnode), of) in &old.vnodes {
            for child in children(vnode) {
                let (earlier, evicted) = (of.earlier.clone(), of.evicted.clone());
                log.vnodes
                    .insert((keyspace, child), OfVnode { earlier, evicted, ..OfVnode::default() });
            }
        }
        for place in old.order {
            if let Some(key) = old.vnodes.get_mut(&place).and_then(|of| of.keys.pop_front()) {
                let child = (place.0, vnode_of(&key.head));
                log.push(child, &DotSet::default(), (key.table, key.head), key.dots);
            }
        }
    }

    /// The first rows of a table's keys that may have lost one of the `missing` dots, or `None` if
    /// the list does not reach back that far. Call it under the vnode's lock.
    pub(super) fn find(
        &self,
        vnode: &Vnode,
        table: TableId,
        missing: &DotSet,
    ) -> Option<Vec<Bytes>> {
        self.0.lock().find(vnode.id(), vnode.gc.agreed().dots(), table, missing)
    }
}

impl Log {
    fn push(
        &mut self,
        place: Place,
        agreed: &DotSet,
        (table, head): (TableId, Bytes),
        dots: DotSet,
    ) {
        let begin = || OfVnode { earlier: agreed.clone(), ..OfVnode::default() };
        let vnode = self.vnodes.entry(place).or_insert_with(begin);
        vnode.listed.union_with(&dots);
        // The rows of a collection are collected one after the other.
        if let Some(last) = vnode.keys.back_mut().filter(|it| it.table == table && it.head == head)
        {
            return last.dots.union_with(&dots);
        }
        self.bytes += ENTRY_BYTES + head.len();
        vnode.keys.push_back(CollectedKey { table, head, dots });
        self.order.push_back(place);
        while self.bytes > MAX_BYTES
            && let Some(oldest) = self.order.pop_front()
            && let Some(vnode) = self.vnodes.get_mut(&oldest)
            && let Some(key) = vnode.keys.pop_front()
        {
            self.bytes -= ENTRY_BYTES + key.head.len();
            vnode.evicted.union_with(&key.dots);
            if vnode.keys.len() < vnode.keys.capacity() / 4 {
                vnode.keys.shrink_to_fit();
            }
        }
    }

    fn find(
        &self,
        place: Place,
        agreed: &DotSet,
        table: TableId,
        missing: &DotSet,
    ) -> Option<Vec<Bytes>> {
        let Some(vnode) = self.vnodes.get(&place) else {
            return (!overlap(missing, agreed)).then(Vec::new);
        };
        // A dot that arrived late is below the highest evicted one, but is not agreed yet.
        let is_evicted = overlap(&missing.intersection(&vnode.evicted), agreed);
        if is_evicted || overlap(missing, &vnode.earlier) {
            return None;
        }
        if !overlap(missing, &vnode.listed) {
            return Some(Vec::new());
        }
        let keys = vnode.keys.iter().filter(|it| it.table == table && overlap(missing, &it.dots));
        Some(keys.map(|key| key.head.clone()).collect())
    }
}

/// Whether `other` has one of the dots of `counted`, which names no retired incarnation.
pub(super) fn overlap(counted: &DotSet, other: &DotSet) -> bool {
    counted.difference(other) != *counted
}

/// The stored key of the first row of the key that a row belongs to.
pub(super) fn head_of(stored: &[u8]) -> Bytes {
    let stored = Bytes::copy_from_slice(stored);
    let name = stored.slice(size_of::<u64>().min(stored.len())..);
    match RowName::split(&name) {
        Some((_, subkey)) if !subkey.is_empty() => {
            Bytes::copy_from_slice(&stored[..stored.len() - subkey.len()])
        }
        _ => stored,
    }
}

/// Adds all lower counters of each actor.
pub(super) fn up_to_highest(dots: &DotSet) -> DotSet {
    let mut filled = dots.clone();
    for (actor, counters) in dots.actors() {
        filled.insert_counters(actor, &CounterSet::up_to(counters.highest()));
    }
    filled
}

#[cfg(test)]
mod tests {
    use meridian_crdt::{Actor, Dot};
    use meridian_types::{Incarnation, KeyspaceId, NodeId};

    use super::*;

    const PLACE: Place = (KeyspaceId(1), VnodeId(2));
    const TABLE: TableId = TableId(3);

    fn dots(counters: impl IntoIterator<Item = u64>) -> DotSet {
        let actor = Actor { node: NodeId(1), incarnation: Incarnation(1) };
        counters.into_iter().map(|counter| Dot::new(actor, counter)).collect()
    }

    #[test]
    fn a_watcher_is_refused_if_it_lacks_a_dot_that_is_no_longer_listed() {
        let mut log = Log::default();
        assert_eq!(log.find(PLACE, &dots(1..=2), TABLE, &dots([2])), None);
        log.push(PLACE, &dots(1..=2), (TABLE, "a".into()), dots(1..=4));
        // Dot 3 arrives late.
        let agreed = dots([1, 2, 4, 5]);
        let find = |log: &Log, table, dot| log.find(PLACE, &agreed, table, &dots([dot]));
        assert_eq!(find(&log, TABLE, 2), None);
        assert_eq!(find(&log, TABLE, 4), Some(vec!["a".into()]));
        assert_eq!(find(&log, TableId(4), 4), Some(vec![]));
        assert_eq!(find(&log, TABLE, 5), Some(vec![]));
        let large = Bytes::from(vec![0; MAX_BYTES - ENTRY_BYTES]);
        log.push((KeyspaceId(1), VnodeId(7)), &agreed, (TABLE, large), dots([1]));
        assert_eq!((log.bytes, log.order.len()), (MAX_BYTES, 1));
        assert_eq!(find(&log, TABLE, 4), None);
        assert_eq!(find(&log, TABLE, 3), Some(vec![]));
    }
}
