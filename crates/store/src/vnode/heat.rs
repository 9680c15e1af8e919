//! What the store is asked for most: an account of each vnode, and a sketch of the keys.
//!
//! The accounts are kept under the vnodes' locks, which every read and write takes anyway. Of about
//! every sixteenth operation the key is noted, and of a read its bytes are: the spacing is that of the
//! golden ratio, so that clients whose requests have a rhythm do not hide behind it.

use bytes::Bytes;
use meridian_crdt::Row;
use meridian_types::{KeyspaceId, TableId, VnodeId};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Operations for one whose key is noted.
const SAMPLED: u64 = 16;

/// Keys that are counted at one time: any key with more than one of so many operations is among them.
pub const COUNTED_KEYS: usize = 128;

/// What was asked of a vnode on this replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VnodeLoad {
    /// Reads of rows, for clients and for other nodes' coordinators.
    pub reads: u64,
    /// Deltas that were stored.
    pub writes: u64,
    /// Bytes of the rows that were read, from a sample, and of the values that were written.
    pub bytes: u64,
    /// How long that took in all, as far as whoever asked says ([`crate::Store::note_time`](crate::Store::note_time)).
    pub nanos: u64,
}

impl VnodeLoad {
    /// Notes a read; whether it is one of the sample.
    pub(crate) fn read(&mut self) -> bool {
        self.reads += 1;
        self.is_sampled()
    }

    /// Notes the bytes of a read of the sample.
    pub(crate) fn sampled_read(&mut self, row: &Row) {
        let values = row.entries().iter().filter_map(|entry| entry.value.as_ref());
        self.bytes += values.map(Bytes::len).sum::<usize>() as u64 * SAMPLED;
    }

    /// Notes a write; whether it is one of the sample.
    pub(crate) fn wrote(&mut self, bytes: usize) -> bool {
        self.writes += 1;
        self.bytes += bytes as u64;
        self.is_sampled()
    }

    fn is_sampled(self) -> bool {
        // 2^64 over the golden ratio: multiples of it are spread evenly (Knuth, volume 3, 6.4).
        const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;
        (self.reads + self.writes).wrapping_mul(SPREAD) < u64::MAX / SAMPLED
    }

    /// Whether nothing was asked.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.reads + self.writes == 0
    }
}

/// What was asked of a store since it was last asked for this.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Heat {
    /// The vnodes that something was asked of.
    pub vnodes: Vec<(KeyspaceId, VnodeId, VnodeLoad)>,
    /// The keys that were asked for most, those first, with about how many operations each had.
    pub keys: Vec<(TableId, Vec<u8>, u64)>,
}

/// Counts the keys that come most often in bounded memory. A key that is not counted takes the place of
/// the one with the lowest count, and goes on from there, so counts are too high by at most that (the
/// *Space-Saving* algorithm: Metwally, Agrawal, El Abbadi, 2005).
#[derive(Debug, Default)]
pub(crate) struct TopKeys {
    /// By the same place: hashes are looked through on each note, the rest seldom.
    hashes: Vec<u64>,
    counted: Vec<Counted>,
}

#[derive(Debug)]
struct Counted {
    table: TableId,
    stored_key: Vec<u8>,
    count: u64,
    /// How much of the count others may have brought.
    excess: u64,
}

impl TopKeys {
    pub(crate) fn note(&mut self, table: TableId, stored_key: &[u8]) {
        let hash = xxh3_64_with_seed(stored_key, u64::from(table.0));
        if let Some(at) = self.hashes.iter().position(|known| *known == hash) {
            self.counted[at].count += 1;
            return;
        }
        let new = |excess| {
            let stored_key = stored_key.to_vec();
            Counted { table, stored_key, count: excess + 1, excess }
        };
        if self.hashes.len() < COUNTED_KEYS {
            self.hashes.push(hash);
            self.counted.push(new(0));
            return;
        }
        let lowest = self.counted.iter().enumerate().min_by_key(|(_, counted)| counted.count);
        if let Some((at, counted)) = lowest {
            (self.hashes[at], self.counted[at]) = (hash, new(counted.count));
        }
    }

    /// Those that surely were asked for, with about how many operations of all; begins anew.
    pub(crate) fn take(&mut self) -> Vec<(TableId, Vec<u8>, u64)> {
        self.hashes.clear();
        let mut counted = std::mem::take(&mut self.counted);
        counted.retain(|counted| counted.count > 2 * counted.excess);
        counted.sort_by(|a, b| b.count.cmp(&a.count).then_with(|| a.stored_key.cmp(&b.stored_key)));
        let seen = |counted: Counted| {
            let operations = (counted.count - counted.excess) * SAMPLED;
            (counted.table, counted.stored_key, operations)
        };
        counted.into_iter().map(seen).collect()
    }
}

#[cfg(test)]
mod tests {
    use meridian_crdt::{Actor, Context, Dot, Entry};
    use meridian_types::{Hlc, Incarnation, NodeId};

    use super::*;

    /// A row with a value of each length.
    fn row_of(lengths: &[usize]) -> Row {
        let actor = Actor { node: NodeId(1), incarnation: Incarnation(1) };
        let entry = |(counter, length): (u64, &usize)| {
            let (dot, value) = (Dot::new(actor, counter), Some(vec![0; *length].into()));
            Entry { dot, stamp: Hlc::ZERO, expires: None, value }
        };
        Row::new((1..).zip(lengths).map(entry), Context::default())
    }

    #[test]
    fn about_one_of_sixteen_is_sampled_whatever_the_rhythm() {
        for rhythm in [1_u64, 2, 3, 4, 7, 16, 32] {
            let mut load = VnodeLoad::default();
            let mut sampled = 0;
            for operation in 0..16_000 * rhythm {
                let is_sampled = load.wrote(3);
                sampled += u64::from(is_sampled && operation % rhythm == 0);
            }
            assert!((900..=1_100).contains(&sampled), "{sampled} of 16,000, rhythm {rhythm}");
            assert_eq!(load.bytes, 48_000 * rhythm);
        }
    }

    #[test]
    fn the_bytes_of_reads_are_estimated_from_the_sample() {
        let mut load = VnodeLoad::default();
        let row = row_of(&[40, 60]);
        for _ in 0..16_000 {
            if load.read() {
                load.sampled_read(&row);
            }
        }
        assert!((1_500_000..=1_700_000).contains(&load.bytes), "{load:?}");
    }

    #[test]
    fn what_comes_often_is_found_among_a_hundred_times_as_many_keys() {
        let mut top = TopKeys::default();
        let table = TableId(7);
        for round in 0..20_000_u32 {
            // Two hot keys, one with a tenth and one with a twentieth of all, among ever new ones.
            match round % 20 {
                0 | 10 => top.note(table, b"hot"),
                5 => top.note(table, b"warm"),
                _ => top.note(table, &round.to_be_bytes()),
            }
        }
        assert_eq!(top.counted.len(), COUNTED_KEYS);
        let found = top.take();
        let keys: Vec<&[u8]> = found.iter().map(|(_, key, _)| &key[..]).collect();
        assert_eq!(keys[..2], [b"hot", &b"warm"[..]]);
        assert!(found[0].2.abs_diff(2_000 * SAMPLED) < 200 * SAMPLED, "{found:?}");
        assert_eq!(top.take(), []);
    }

    #[test]
    fn equal_keys_of_two_tables_are_two() {
        let mut top = TopKeys::default();
        top.note(TableId(1), b"k");
        top.note(TableId(2), b"k");
        top.note(TableId(2), b"k");
        let found = top.take();
        assert_eq!(found.iter().map(|(table, ..)| table.0).collect::<Vec<_>>(), [2, 1]);
    }
}
