//! Keeps puts that are rarely read out of the skip list, until a flush or a scan sorts them at once.
//!
//! The insertion of a random key waits for memory on most levels of the list, whereas sorted keys
//! follow the same path. The memtable's filter answers nearly all lookups, which are for absent keys.
//!
//! INVARIANT: a put is in the list whenever its stripe is unlocked and lacks it.

use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use super::skip_list::{NODE_BYTES, SkipList};
use super::supply::Supply;
use crate::key::{Seqno, ValueKind, prefix_of};
use crate::sync::Mutex;
use crate::sync::atomic::{AtomicUsize, Ordering};

/// The ends of more would not stay in the CPU's cache.
const STRIPES: usize = 4;

/// Puts in the order of their arrival.
#[derive(Default)]
struct Stripe {
    /// A part of each key's hash.
    tags: Vec<u32>,
    /// For each put: its seqno, the lengths of its key and value in two bytes each, and both.
    puts: Vec<u8>,
    /// What the list will need for them.
    bytes: usize,
}

impl Stripe {
    fn puts(&self) -> impl Iterator<Item = (&[u8], Seqno, &[u8])> {
        let mut unread = &self.puts[..];
        std::iter::from_fn(move || {
            let (seqno, rest) = unread.split_first_chunk()?;
            let (key_len, rest) = rest.split_first_chunk()?;
            let (value_len, rest) = rest.split_first_chunk()?;
            let (key, rest) = rest.split_at(u16::from_ne_bytes(*key_len).into());
            let (value, rest) = rest.split_at(u16::from_ne_bytes(*value_len).into());
            unread = rest;
            Some((key, Seqno::from_ne_bytes(*seqno), value))
        })
    }
}

pub(super) struct UnsortedPuts {
    /// The number of entries for which each memtable gets a filter.
    pub(super) expected: usize,
    stripes: Box<[Mutex<Stripe>]>,
    bytes: AtomicUsize,
    supply: Arc<Supply>,
}

impl UnsortedPuts {
    pub(super) fn new(expected: usize, supply: Arc<Supply>) -> Self {
        let stripes = (0..STRIPES).map(|_| Mutex::new(Stripe::default())).collect();
        Self { expected, stripes, bytes: AtomicUsize::new(0), supply }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    fn locate(&self, key: &[u8]) -> (&Mutex<Stripe>, u32) {
        let [a, b, c, d, stripe, ..] = xxh3_64(key).to_le_bytes();
        (&self.stripes[usize::from(stripe) % STRIPES], u32::from_le_bytes([a, b, c, d]))
    }

    /// Returns false if the put is too large, and the caller must insert it into the list instead.
    pub(super) fn append(&self, key: &[u8], seqno: Seqno, value: &[u8]) -> bool {
        let (Ok(key_len), Ok(value_len)) = (u16::try_from(key.len()), u16::try_from(value.len()))
        else {
            return false;
        };
        let ((stripe, tag), bytes) = (self.locate(key), NODE_BYTES + key.len() + value.len());
        let mut stripe = stripe.lock();
        stripe.tags.push(tag);
        let (key_len, value_len) = (key_len.to_ne_bytes(), value_len.to_ne_bytes());
        for part in [&seqno.to_ne_bytes()[..], &key_len, &value_len, key, value] {
            stripe.puts.extend_from_slice(part);
        }
        stripe.bytes += bytes;
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.supply.charge(bytes);
        true
    }

    /// Makes the list complete for one key.
    pub(super) fn sort_key(&self, key: &[u8], list: &SkipList) {
        let (stripe, tag) = self.locate(key);
        let mut stripe = stripe.lock();
        if stripe.tags.contains(&tag) {
            self.sort(&[std::mem::take(&mut *stripe)], list);
        }
    }

    /// Makes the list complete.
    pub(super) fn sort_all(&self, list: &SkipList) {
        let mut locked = Vec::from_iter(self.stripes.iter().map(Mutex::lock));
        self.sort(&Vec::from_iter(locked.iter_mut().map(|it| std::mem::take(&mut **it))), list);
    }

    fn sort(&self, stripes: &[Stripe], list: &SkipList) {
        let puts = stripes.iter().flat_map(Stripe::puts);
        let mut puts = Vec::from_iter(puts.map(|put| (prefix_of(put.0), put)));
        puts.sort_unstable();
        for (_, (key, seqno, value)) in puts {
            list.insert(key, seqno, ValueKind::Put, value);
        }
        let bytes = stripes.iter().map(|it| it.bytes).sum();
        self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.supply.refund(bytes);
    }
}

impl Drop for UnsortedPuts {
    fn drop(&mut self) {
        self.supply.refund(self.bytes());
    }
}
