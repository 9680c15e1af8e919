//! Exhaustive models of the protocol, and their explorer. A set of nodes is a bit mask.

mod answers;
mod retries;
mod terms;

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::hash::{Hash, Hasher};
use std::rc::Rc;

use meridian_types::NodeId;
use xxhash_rust::xxh3::xxh3_64;

fn id(node: usize) -> NodeId {
    NodeId(node.try_into().unwrap())
}

/// Visits every state, depth first. `successors` returns `None` for a step that is not enabled.
fn reachable<W: Hash>(
    start: W,
    successors: impl Fn(&W) -> Vec<Option<W>>,
) -> impl Iterator<Item = W> {
    let (mut open, mut seen) = (vec![start], BTreeSet::new());
    std::iter::from_fn(move || {
        let world = open.pop()?;
        open.extend(successors(&world).into_iter().flatten().filter(|next| {
            let mut hasher = WordHasher(0);
            next.hash(&mut hasher);
            seen.insert(hasher.finish())
        }));
        Some(world)
    })
}

/// Mixes each field in with one multiplication. A streaming hash is slow on such small writes.
struct WordHasher(u64);

impl Hasher for WordHasher {
    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u8(*byte));
    }

    fn write_u8(&mut self, word: u8) {
        self.write_u64(word.into());
    }

    fn write_usize(&mut self, word: usize) {
        self.write_u64(word as u64);
    }

    fn write_u64(&mut self, word: u64) {
        let product = (self.0 ^ !word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.0 = product ^ product >> 32;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// Makes a production type cheap to clone, and hashes it by its `Debug` output.
#[derive(Clone, Default)]
struct Hashed<T> {
    value: Rc<T>,
    digest: u64,
}

impl<T: Clone + Debug + Eq> Hashed<T> {
    fn new(value: T) -> Self {
        Self { digest: xxh3_64(format!("{value:?}").as_bytes()), value: Rc::new(value) }
    }

    fn update(&mut self, change: impl FnOnce(&mut T)) {
        let mut value = T::clone(&self.value);
        change(&mut value);
        if value != *self.value {
            *self = Self::new(value);
        }
    }
}

impl<T> Hash for Hashed<T> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.digest.hash(hasher);
    }
}
