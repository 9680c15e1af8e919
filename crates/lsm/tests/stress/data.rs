//! The trees, keys and values of the test, and the functions that the engine calls.

use std::cell::RefCell;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use meridian_base::random::mix;
use meridian_lsm::{
    CompactionFilter, FilterDecision, FilterPass, KeyRange, MergeError, MergeOperator, TreeConfig,
};

use crate::random::Random;

/// Each lane is a thread that alone writes the keys with its first byte.
pub const LANE_BYTES: [u8; 6] = [0x00, 0x20, 0x40, 0x60, 0x80, 0xa0];
pub const LANES: usize = LANE_BYTES.len();
/// The keys of a lane in one tree. They come in groups of a head and its members.
pub const KEYS: usize = 256;
pub const GROUP_KEYS: usize = 4;
pub const HEAD_END: [u8; 2] = [0xff, 0];
const HEAD_BYTES: usize = 4;

/// The trees below this one are plain, and use the row cache.
pub const PLAIN: usize = 7;
pub const OVERWRITTEN: usize = PLAIN;
pub const UNSORTED: usize = PLAIN + 1;
pub const EXPIRING: usize = PLAIN + 2;
pub const INGESTED: usize = PLAIN + 3;
/// The last tree is the lane's own, which it creates and drops. The others are shared.
pub const OWN: usize = PLAIN + 4;
pub const TREES: usize = OWN + 1;

/// A number stands for the bytes that [`encode`] makes of it.
pub type Value = Option<u64>;

pub fn key(lane: usize, number: usize) -> Bytes {
    let [group, member] =
        [number / GROUP_KEYS, number % GROUP_KEYS].map(|it| u8::try_from(it).unwrap());
    let key = [LANE_BYTES[lane], group, HEAD_END[0], HEAD_END[1], member];
    Bytes::copy_from_slice(&key[..HEAD_BYTES + usize::from(member > 0)])
}

pub fn number_of(key: &[u8]) -> usize {
    usize::from(key[1]) * GROUP_KEYS + usize::from(key.get(HEAD_BYTES).copied().unwrap_or(0))
}

pub fn range(lane: usize) -> KeyRange {
    let bound = |byte| Bytes::copy_from_slice(&[byte]);
    (Bound::Included(bound(LANE_BYTES[lane])), Bound::Excluded(bound(LANE_BYTES[lane] + 1)))
}

/// The members of the group whose head has this number.
pub fn members(lane: usize, head: usize) -> KeyRange {
    let mut end = key(lane, head).to_vec();
    end[HEAD_BYTES - 1] += 1;
    (Bound::Excluded(key(lane, head)), Bound::Excluded(end.into()))
}

/// The value is large if the first byte of the number is 0.
pub fn encode(number: u64) -> Vec<u8> {
    let [kind, size, ..] = number.to_be_bytes().map(usize::from);
    let words = match kind {
        0 => size * 16,
        1..16 => size,
        _ => size / 16,
    };
    number.to_le_bytes().repeat(1 + words)
}

fn first_word(bytes: &[u8]) -> u64 {
    u64::from_le_bytes(*bytes.first_chunk().unwrap())
}

pub fn decode(bytes: &[u8]) -> u64 {
    let number = first_word(bytes);
    assert!(bytes == encode(number), "the value {number} has wrong bytes");
    number
}

/// Applies an operand. The result depends on every operand and on their order.
pub fn combine(value: Value, operand: u64) -> Value {
    (!operand.is_multiple_of(64)).then(|| mix(value.unwrap_or(0) ^ operand))
}

/// What readers take a value for. Nearly all values of one tree have expired, so whole files do.
pub fn live(tree: usize, value: Value) -> Value {
    value.filter(|number| tree != EXPIRING || number.is_multiple_of(256))
}

pub fn name(lane: usize, tree: usize) -> String {
    if tree == OWN { format!("own-{lane}") } else { format!("shared-{tree}") }
}

pub fn config(lane: usize, tree: usize, random: &mut Random) -> TreeConfig {
    let filter = (tree == EXPIRING).then(|| Arc::new(Expiry) as _);
    random.tree(&name(lane, tree), Arc::new(Combine), filter)
}

/// Delays the thread by up to so many microseconds. Nothing depends on how long that takes.
pub fn pause(random: &mut Random, most_micros: usize) {
    std::thread::park_timeout(Duration::from_micros(random.below(most_micros) as u64));
}

/// One in so many calls from the engine loses its core for a moment.
pub static PREEMPT_ONE_IN: AtomicUsize = AtomicUsize::new(usize::MAX);

/// Lets other threads overtake one that is in the middle of a write, a read or a compaction.
fn preempt() {
    thread_local!(static RANDOM: RefCell<Option<Random>> = const { RefCell::new(None) });
    static THREADS: AtomicUsize = AtomicUsize::new(0);
    RANDOM.with_borrow_mut(|random| {
        let random = random
            .get_or_insert_with(|| Random::new(THREADS.fetch_add(1, Ordering::Relaxed) as u64));
        if random.one_in(PREEMPT_ONE_IN.load(Ordering::Relaxed)) {
            pause(random, 10_000);
        }
    });
}

pub fn head_len(key: &[u8]) -> Option<usize> {
    preempt();
    (key.len() >= HEAD_BYTES).then_some(HEAD_BYTES)
}

struct Combine;

impl MergeOperator for Combine {
    fn name(&self) -> &str {
        "combine"
    }

    fn full_merge(
        &self,
        _key: &[u8],
        base: Option<&[u8]>,
        operands: &mut dyn Iterator<Item = &[u8]>,
    ) -> Result<Option<Vec<u8>>, MergeError> {
        preempt();
        let words = operands.flat_map(|operand| operand.chunks(8)).map(first_word);
        Ok(words.fold(base.map(first_word), combine).map(encode))
    }

    fn partial_merge(&self, key: &[u8], left: &[u8], right: &[u8]) -> Option<Vec<u8>> {
        key[1].is_multiple_of(2).then(|| [left, right].concat())
    }
}

struct Expiry;

impl CompactionFilter for Expiry {
    fn begin(&self, _now_ms: u64) -> Box<dyn FilterPass + '_> {
        Box::new(Self)
    }

    fn expiry_of(&self, _key: &[u8], value: &[u8]) -> Option<u64> {
        live(EXPIRING, Some(first_word(value))).is_none().then_some(1)
    }
}

impl FilterPass for Expiry {
    /// It keeps half of the expired values, which go with their files.
    fn decide(&mut self, key: &[u8], value: &[u8], _bottom: bool) -> FilterDecision {
        match self.expiry_of(key, value) {
            Some(_) if key[1].is_multiple_of(2) => FilterDecision::Remove,
            _ => FilterDecision::Keep,
        }
    }
}
