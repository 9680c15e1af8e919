//! Keeps keys that are overwritten constantly and read rarely out of the skip list.
//!
//! Each key has one slot with its last put and the merge operands since. A put reuses the slot's
//! memory, so the versions that it replaces cost no insert, flush or compaction. A read or a flush
//! first moves the slots into the list.
//!
//! INVARIANT: a version is discarded only for a newer put or delete in the same memtable. A flush
//! therefore stores each key as of the seal, and recovery is the same as without the buffer.

use std::ops::RangeInclusive;
use std::sync::Arc;

use hashbrown::HashTable;
use xxhash_rust::xxh3::xxh3_64;

use super::skip_list::{NODE_BYTES, SkipList};
use super::supply::Supply;
use crate::key::{Seqno, ValueKind, kind_of, pack, seqno_of};
use crate::sync::Mutex;
use crate::sync::atomic::{AtomicUsize, Ordering};

const STRIPES: usize = 16;
/// Longer keys go to the list.
const MAX_KEY_BYTES: usize = 16;
/// A version that would make its slot larger goes to the list.
const MAX_SLOT_BYTES: usize = 32 << 10;
/// The memory of an empty slot, including spare room in the hash table.
const SLOT_BYTES: usize = 2 * size_of::<Slot>();

struct Slot {
    key: [u8; MAX_KEY_BYTES],
    key_len: usize,
    newest: Seqno,
    /// For each version: its tag, the length of its value in two bytes, and the value.
    versions: Vec<u8>,
}

impl Slot {
    fn new(key: &[u8]) -> Self {
        let mut padded = [0; MAX_KEY_BYTES];
        padded[..key.len()].copy_from_slice(key);
        Self { key: padded, key_len: key.len(), newest: 0, versions: Vec::new() }
    }

    fn key(&self) -> &[u8] {
        &self.key[..self.key_len]
    }

    /// Returns false, and changes nothing, if the version is too large or was overtaken.
    fn push(&mut self, seqno: Seqno, kind: ValueKind, value: &[u8]) -> bool {
        let kept = if kind == ValueKind::Merge { self.versions.len() } else { 0 };
        let Ok(len) = u16::try_from(value.len()) else { return false };
        if seqno < self.newest || kept + value.len() > MAX_SLOT_BYTES {
            return false;
        }
        self.newest = seqno;
        self.versions.truncate(kept);
        self.versions.extend_from_slice(&pack(seqno, kind).to_ne_bytes());
        self.versions.extend_from_slice(&len.to_ne_bytes());
        self.versions.extend_from_slice(value);
        true
    }

    fn copy_to(&self, list: &SkipList) {
        let mut unread = &self.versions[..];
        while let Some((tag, rest)) = unread.split_first_chunk()
            && let Some((len, rest)) = rest.split_first_chunk()
        {
            let (value, rest) = rest.split_at(u16::from_ne_bytes(*len).into());
            let tag = u64::from_ne_bytes(*tag);
            list.insert(self.key(), seqno_of(tag), kind_of(tag), value);
            unread = rest;
        }
    }
}

pub(super) struct OverwriteBuffer {
    /// The buffer takes the keys that start with one of these bytes.
    pub(super) first_bytes: &'static [u8],
    stripes: Box<[Mutex<HashTable<Slot>>]>,
    /// What the list would have needed for all versions that the buffer has taken.
    absorbed: AtomicUsize,
    allocated: AtomicUsize,
    supply: Arc<Supply>,
}

impl OverwriteBuffer {
    pub(super) fn new(first_bytes: &'static [u8], supply: Arc<Supply>) -> Self {
        let stripes = (0..STRIPES).map(|_| Mutex::new(HashTable::new())).collect();
        let (absorbed, allocated) = (AtomicUsize::new(0), AtomicUsize::new(0));
        Self { first_bytes, stripes, absorbed, allocated, supply }
    }

    pub(super) fn absorbed(&self) -> usize {
        self.absorbed.load(Ordering::Relaxed)
    }

    pub(super) fn allocated(&self) -> usize {
        self.allocated.load(Ordering::Relaxed)
    }

    /// Returns false if the caller must insert the version into the list instead.
    pub(super) fn absorb(&self, key: &[u8], seqno: Seqno, kind: ValueKind, value: &[u8]) -> bool {
        let is_listed = key.first().is_some_and(|byte| self.first_bytes.contains(byte));
        if !is_listed || key.len() > MAX_KEY_BYTES {
            return false;
        }
        let hash = xxh3_64(key);
        // The hash table uses the lowest and the highest bits.
        let mut slots = self.stripes[usize::from(hash.to_le_bytes()[4]) % STRIPES].lock();
        let new_slot = || {
            self.charge(SLOT_BYTES);
            Slot::new(key)
        };
        let entry = slots.entry(hash, |slot| slot.key() == key, |slot| xxh3_64(slot.key()));
        let slot = entry.or_insert_with(new_slot).into_mut();
        let capacity = slot.versions.capacity();
        if !slot.push(seqno, kind, value) {
            return false;
        }
        if slot.versions.capacity() > capacity {
            self.charge(slot.versions.capacity() - capacity);
        }
        self.absorbed.fetch_add(NODE_BYTES + key.len() + value.len(), Ordering::Relaxed);
        true
    }

    /// Moves every slot into `list`, unless no buffered key can start with a `wanted` byte.
    pub(super) fn drain(&self, wanted: &RangeInclusive<u8>, list: &SkipList) {
        if !self.first_bytes.iter().any(|byte| wanted.contains(byte)) {
            return;
        }
        for stripe in &self.stripes {
            // Held during the inserts, so that a second reader waits until they are done.
            let mut slots = stripe.lock();
            for slot in std::mem::take(&mut *slots) {
                slot.copy_to(list);
                self.refund(SLOT_BYTES + slot.versions.capacity());
            }
        }
    }

    fn charge(&self, bytes: usize) {
        self.allocated.fetch_add(bytes, Ordering::Relaxed);
        self.supply.charge(bytes);
    }

    fn refund(&self, bytes: usize) {
        self.allocated.fetch_sub(bytes, Ordering::Relaxed);
        self.supply.refund(bytes);
    }
}

impl Drop for OverwriteBuffer {
    fn drop(&mut self) {
        self.refund(self.allocated());
    }
}
