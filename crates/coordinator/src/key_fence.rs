//! Orders the blind puts of an LWW key with the commands that read it, without a vote for each put.
//!
//! Timestamps order the writes of the key. Two rules make that order linearizable:
//!
//! 1. **A command misses no put with a lower timestamp.** Its leader chooses a *fence*, a time in the
//!    near future, and writes only with a timestamp up to it. A majority raises the fence before it
//!    reports its writes. From then on those replicas neither mint nor accept an offer up to the
//!    fence, and each reports only once the offers that it had opened are stored or given up.
//! 2. **A put is later than every write that was acknowledged before it began.** Its minter and one
//!    witness are a majority, so one of them has that write. The minter's clock follows its own rows,
//!    and the witness refuses an offer below its value.
//!
//! If all witnesses refuse only for their later values, the minter takes a timestamp above those, which
//! needs no second check of the values. Any other refused put goes to the leader.

use std::collections::{BTreeMap, BTreeSet};

use meridian_types::{Hlc, Mutation, broken};

/// The most fences that [`KeyFences`] keeps apart.
const MAX_FENCES: usize = 512;

/// What a witness compares the timestamp of an offer with.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OrderCheck {
    /// The put needs no order.
    #[default]
    None,
    /// Only the key's fence. The put is already above the values of a majority.
    Fence,
    /// The key's fence and its value.
    FenceAndValue,
}

/// Why a witness refuses an offer: its timestamp is not above this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// A command may write the key with a timestamp up to this one.
    Fence(Hlc),
    /// The key has a value with this timestamp.
    Value(Hlc),
}

impl OrderCheck {
    /// What keeps a witness from storing a put. `stored` gives a timestamp of the key that is not
    /// below that of the put, if there is one.
    pub fn obstacle(
        self,
        stamp: Hlc,
        put: &OpenPut,
        stored: impl FnOnce() -> Option<Hlc>,
    ) -> Option<Obstacle> {
        if self != Self::None && !put.admits(stamp) {
            return Some(Obstacle::Fence(put.fence));
        }
        let checks_value = self == Self::FenceAndValue && !broken(Mutation::IgnoreLaterValues);
        checks_value.then(stored).flatten().map(Obstacle::Value)
    }
}

/// A put that a replica is minting or accepting. Fences that are raised later wait for it.
#[derive(Debug, PartialEq, Eq)]
pub struct OpenPut {
    key: u64,
    number: u64,
    fence: Hlc,
}

impl OpenPut {
    /// Whether the put may be stored with this timestamp.
    #[must_use]
    pub fn admits(&self, stamp: Hlc) -> bool {
        stamp > self.fence || broken(Mutation::IgnoreKeyFences)
    }
}

/// The puts that were open when a fence was raised.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EarlierPuts {
    key: u64,
    before: u64,
}

/// One replica's fences and open puts, by the hashes of their keys.
///
/// INVARIANT: the fence of a key never falls.
#[derive(Debug, Default)]
pub struct KeyFences {
    fences: BTreeMap<u64, Hlc>,
    /// The fence of every key that is not listed.
    floor: Hlc,
    /// The key and the number of each open put.
    open: BTreeSet<(u64, u64)>,
    next_number: u64,
}

impl KeyFences {
    /// Raises the fences of all keys, in place of those that a restart has lost.
    pub fn raise_all(&mut self, fence: Hlc) {
        self.floor = self.floor.max(fence);
        self.fences.retain(|_, it| *it > fence);
    }

    /// Raises the fence of a key. The replica may report its writes once the result [has
    /// ended](Self::have_ended).
    ///
    /// # Panics
    /// The fences exceed their bound.
    pub fn raise(&mut self, key: u64, fence: Hlc) -> EarlierPuts {
        if self.fences.len() >= MAX_FENCES {
            let mut all = Vec::from_iter(self.fences.values().copied());
            self.raise_all(*all.select_nth_unstable(MAX_FENCES / 2).1);
        }
        self.fences.insert(key, fence.max(self.fence_of(key)));
        assert!(self.fences.len() <= MAX_FENCES, "the older fences give way to the floor");
        EarlierPuts { key, before: self.next_number }
    }

    /// Whether all these puts are closed.
    #[must_use]
    pub fn have_ended(&self, EarlierPuts { key, before }: EarlierPuts) -> bool {
        self.open.range((key, 0)..(key, before)).next().is_none()
            || broken(Mutation::IgnoreKeyFences)
    }

    /// Opens a put, before it gets or shows its timestamp.
    pub fn open(&mut self, key: u64) -> OpenPut {
        let number = self.next_number;
        self.next_number += 1;
        self.open.insert((key, number));
        OpenPut { key, number, fence: self.fence_of(key) }
    }

    /// Closes a put that is stored here, or that will not be acknowledged.
    ///
    /// # Panics
    /// The put is not open.
    pub fn close(&mut self, put: &OpenPut) {
        let was_open = self.open.remove(&(put.key, put.number));
        assert!(was_open, "a put is closed once");
    }

    fn fence_of(&self, key: u64) -> Hlc {
        self.fences.get(&key).map_or(self.floor, |it| self.floor.max(*it))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fence_waits_for_earlier_puts_of_its_key_and_stops_later_ones() {
        let mut fences = KeyFences::default();
        let (earlier, _other_key) = (fences.open(1), fences.open(2));
        let awaited = fences.raise(1, Hlc(10));
        let later = fences.open(1);
        assert!(earlier.admits(Hlc(5)) && !fences.have_ended(awaited));
        assert!(!later.admits(Hlc(10)) && later.admits(Hlc(11)));
        fences.close(&earlier);
        assert!(fences.have_ended(awaited));
    }

    #[test]
    fn no_fence_falls_when_many_keys_have_one() {
        let (mut fences, count) = (KeyFences::default(), 5 * MAX_FENCES as u64);
        let fence_of = |key| Hlc(key * 7_919 % count + 1);
        for key in 0..count {
            fences.raise(key, fence_of(key));
            fences.raise(key, Hlc(1));
        }
        assert!((0..count).all(|key| !fences.open(key).admits(fence_of(key))));
        assert!(fences.open(0).admits(Hlc(count + 1)));
    }
}
