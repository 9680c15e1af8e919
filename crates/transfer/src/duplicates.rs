//! Finds the records that a later record with the same name replaces.

use std::io;

use crate::sort::{Sorted, Sorter};

/// 768 KiB of names.
const IN_MEMORY: usize = 1 << 15;

/// A name is represented by this much of its BLAKE3 hash.
const HASH_BYTES: usize = 16;

/// Collects the names and positions of a file's records.
pub(crate) struct Names {
    entries: Sorter<{ HASH_BYTES + 8 }>,
    in_memory: usize,
}

/// The positions of the replaced records.
pub(crate) struct Replaced {
    positions: Sorted<8>,
    pub(crate) count: u64,
}

impl Default for Names {
    fn default() -> Self {
        Self::new(IN_MEMORY)
    }
}

impl Names {
    const fn new(in_memory: usize) -> Self {
        Self { entries: Sorter::new(in_memory), in_memory }
    }

    pub(crate) fn add(&mut self, key: &[u8], subkey: &[u8], position: u64) -> io::Result<()> {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&key.len().to_be_bytes()).update(key).update(subkey);
        let mut entry = [0; HASH_BYTES + 8];
        entry[..HASH_BYTES].copy_from_slice(&hasher.finalize().as_bytes()[..HASH_BYTES]);
        entry[HASH_BYTES..].copy_from_slice(&position.to_be_bytes());
        self.entries.push(entry)
    }

    pub(crate) fn finish(self) -> io::Result<Replaced> {
        let mut entries = self.entries.finish()?;
        let (mut positions, mut count) = (Sorter::new(self.in_memory), 0);
        while let Some(entry) = entries.next().transpose()? {
            if entries.peek().is_some_and(|next| next[..HASH_BYTES] == entry[..HASH_BYTES]) {
                positions.push(std::array::from_fn(|at| entry[HASH_BYTES + at]))?;
                count += 1;
            }
        }
        Ok(Replaced { positions: positions.finish()?, count })
    }
}

impl Replaced {
    /// The caller must ask for every position, in order.
    pub(crate) fn contains(&mut self, position: u64) -> io::Result<bool> {
        if self.positions.peek() != Some(position.to_be_bytes()) {
            return Ok(false);
        }
        self.positions.next().transpose().map(|_| true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_of_each_name_remains_across_levels_of_runs() {
        let keys: Vec<u64> = (0..1_500).map(|at| at * at % 409 + at / 1_400 * at).collect();
        for in_memory in [2, 7, 5_000] {
            let mut names = Names::new(in_memory);
            for (key, position) in keys.iter().zip(0..) {
                names.add(&key.to_be_bytes(), b"", position).unwrap();
            }
            let (mut replaced, mut count) = (names.finish().unwrap(), 0);
            for (at, key) in keys.iter().enumerate() {
                let has_later = keys[at + 1..].contains(key);
                assert_eq!(replaced.contains(at as u64).unwrap(), has_later, "{in_memory}: {at}");
                count += u64::from(has_later);
            }
            assert_eq!(replaced.count, count);
        }
    }
}
