//! A set of dots: what clocks and contexts are made of.
//!
//! Lives of a node that are closed (rule 13) are not counted one by one any more: the set has all
//! dots of all lives of the node up to one of them. So it does not grow with a node's restarts.

use meridian_types::varint::{DecodeError, Reader, put_u64};
use meridian_types::{Incarnation, Mutation, NodeId, broken};
use xxhash_rust::xxh3::xxh3_128;

use crate::{Actor, CounterSet, Dot};

/// A set of dots, by actor.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DotSet {
    // An actor without counters stands for all dots of its node's lives up to that one.
    // INVARIANT: sorted by actor, no actor twice; one without counters is the first of its node.
    actors: Vec<(Actor, CounterSet)>,
}

impl DotSet {
    /// Whether there is no dot in the set.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.actors.is_empty()
    }

    /// The actors that are counted, and their counters, in the order of the actors. Those of closed
    /// lives are not among them ([`Self::closings`]).
    pub fn actors(&self) -> impl Iterator<Item = (Actor, &CounterSet)> {
        let counted = self.actors.iter().filter(|(_, counters)| !counters.is_empty());
        counted.map(|(actor, counters)| (*actor, counters))
    }

    /// The nodes that have closed lives, and the last life of each that is: all dots of these are in
    /// the set.
    pub fn closings(&self) -> impl Iterator<Item = (NodeId, Incarnation)> + '_ {
        let closed = self.actors.iter().filter(|(_, counters)| counters.is_empty());
        closed.map(|(actor, _)| (actor.node, actor.incarnation))
    }

    /// The last closed life of a node.
    #[must_use]
    pub fn closed(&self, node: NodeId) -> Option<Incarnation> {
        let at = self.actors.partition_point(|(actor, _)| actor.node < node);
        let (first, counters) = self.actors.get(at)?;
        (first.node == node && counters.is_empty()).then_some(first.incarnation)
    }

    /// Whether a life is closed: all its dots are in the set.
    #[must_use]
    pub fn is_closed(&self, actor: Actor) -> bool {
        let (Ok(at) | Err(at)) = self.find(actor);
        self.is_closing(at, actor.node)
    }

    /// Whether lives of a node are closed by the entry at a place: where a closed life would be.
    fn is_closing(&self, at: usize, node: NodeId) -> bool {
        self.actors.get(at).is_some_and(|(life, counters)| life.node == node && counters.is_empty())
    }

    /// Adds all dots of a node's lives up to one; whether that is news.
    pub fn close(&mut self, node: NodeId, last: Incarnation) -> bool {
        let last = Actor { node, incarnation: last };
        if self.is_closed(last) {
            return false;
        }
        let first = self.actors.partition_point(|(actor, _)| actor.node < node);
        let behind = self.actors.partition_point(|(actor, _)| *actor <= last);
        self.actors.splice(first..behind, [(last, CounterSet::default())]);
        true
    }

    /// What is in the set of a node's lives up to one.
    #[must_use]
    pub fn lives_up_to(&self, node: NodeId, last: Incarnation) -> Self {
        let is_one = |actor: &Actor| actor.node == node && actor.incarnation <= last;
        let closed = self.closed(node).map(|closed| closed.min(last));
        let mut lives = Self::default();
        closed.map(|closed| lives.close(node, closed));
        let counted = self.actors().filter(|(actor, _)| is_one(actor));
        counted.for_each(|(actor, counters)| lives.insert_counters(actor, counters));
        lives
    }

    /// What is counted of the set: without closed lives.
    #[must_use]
    pub fn counted(&self) -> Self {
        let counted = self.actors.iter().filter(|(_, counters)| !counters.is_empty());
        Self { actors: counted.cloned().collect() }
    }

    /// A digest of the canonical bytes: equal sets have equal digests.
    #[must_use]
    pub fn digest(&self) -> u128 {
        xxh3_128(&self.to_bytes())
    }

    /// The counters of one actor; `None` also where its life is closed.
    #[must_use]
    pub fn counters(&self, actor: Actor) -> Option<&CounterSet> {
        self.find(actor).ok().map(|at| &self.actors[at].1).filter(|counters| !counters.is_empty())
    }

    /// The contiguous base of an actor; the largest number where its life is closed.
    pub(crate) fn base_of(&self, actor: Actor) -> u64 {
        if self.is_closed(actor) {
            return u64::MAX;
        }
        self.counters(actor).map_or(0, CounterSet::base)
    }

    /// The highest counter of an actor; the largest number where its life is closed.
    pub(crate) fn highest_of(&self, actor: Actor) -> u64 {
        if self.is_closed(actor) {
            return u64::MAX;
        }
        self.counters(actor).map_or(0, CounterSet::highest)
    }

    /// How many dots are in the set, but those of closed lives; the largest number when there are
    /// more.
    #[must_use]
    pub fn len(&self) -> u64 {
        // A set that came over the network may claim any number.
        self.actors.iter().fold(0, |sum, (_, counters)| sum.saturating_add(counters.len()))
    }

    /// Whether `dot` is in the set.
    #[must_use]
    pub fn contains(&self, dot: Dot) -> bool {
        match self.find(dot.actor) {
            Ok(at) => {
                let counters = &self.actors[at].1;
                counters.is_empty() || counters.contains(dot.counter)
            }
            Err(at) => self.is_closing(at, dot.actor.node),
        }
    }

    /// Adds a dot; whether it was new.
    pub fn insert(&mut self, dot: Dot) -> bool {
        match self.find(dot.actor) {
            Ok(at) => {
                let counters = &mut self.actors[at].1;
                !counters.is_empty() && counters.insert(dot.counter)
            }
            Err(at) if self.is_closing(at, dot.actor.node) => false,
            Err(at) => {
                self.insert_actor(at, dot.actor, CounterSet::single(dot.counter));
                true
            }
        }
    }

    fn insert_actor(&mut self, at: usize, actor: Actor, counters: CounterSet) {
        match self.actors.capacity() {
            // Most sets never get a second actor, and `insert` would make room for four.
            0 => self.actors = vec![(actor, counters)],
            _ => self.actors.insert(at, (actor, counters)),
        }
    }

    /// Adds an actor's counters.
    pub fn insert_counters(&mut self, actor: Actor, counters: &CounterSet) {
        if counters.is_empty() {
            return;
        }
        match self.find(actor) {
            Ok(at) if self.actors[at].1.is_empty() => {}
            Ok(at) => self.actors[at].1.union_with(counters),
            Err(at) if self.is_closing(at, actor.node) => {}
            Err(at) => self.insert_actor(at, actor, counters.clone()),
        }
    }

    /// Adds everything of `other`.
    pub fn union_with(&mut self, other: &Self) {
        for (actor, counters) in &other.actors {
            if counters.is_empty() {
                self.close(actor.node, actor.incarnation);
            } else {
                self.insert_counters(*actor, counters);
            }
        }
    }

    /// Whether every dot of this set is in `other`.
    #[must_use]
    pub fn is_subset(&self, other: &Self) -> bool {
        self.actors.iter().all(|(actor, counters)| match other.find(*actor) {
            Ok(at) => {
                let theirs = &other.actors[at].1;
                theirs.is_empty() || !counters.is_empty() && counters.is_subset(theirs)
            }
            Err(at) => other.is_closing(at, actor.node),
        })
    }

    /// The dots of this set that `other` has too. The order of the operands matters only if one of
    /// them has retired an incarnation; see [`Self::difference`].
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        self.difference(&self.difference(other))
    }

    /// What is in this set and not in `other`. Where this set has all of a life and the other one
    /// not, the whole life and all before it.
    #[must_use]
    pub fn difference(&self, other: &Self) -> Self {
        self.outside(other, |counters, theirs| {
            theirs.map_or_else(|| counters.clone(), |it| counters.difference(it))
        })
    }

    /// What is above the contiguous base that `other` has for each actor.
    #[must_use]
    pub fn above_base_of(&self, other: &Self) -> Self {
        self.outside(other, |counters, theirs| {
            let base = match broken(Mutation::StripToHighest) {
                true => CounterSet::highest,
                false => CounterSet::base,
            };
            let base = theirs.map_or(0, base);
            if counters.highest() <= base { CounterSet::default() } else { counters.above(base) }
        })
    }

    /// The contiguous bases alone: everything from 1 on that has no gap.
    #[must_use]
    pub fn base(&self) -> Self {
        self.outside(&Self::default(), |counters, _| CounterSet::up_to(counters.base()))
    }

    /// What `keep` keeps of the lives that are not closed in `other`, and the closings that the
    /// other one does not have.
    fn outside(
        &self,
        other: &Self,
        keep: impl Fn(&CounterSet, Option<&CounterSet>) -> CounterSet,
    ) -> Self {
        let mut actors = Vec::new();
        for (actor, counters) in &self.actors {
            let found @ (Ok(at) | Err(at)) = other.find(*actor);
            if other.is_closing(at, actor.node) {
                continue;
            }
            let kept = keep(counters, found.ok().map(|at| &other.actors[at].1));
            if counters.is_empty() || !kept.is_empty() {
                if actors.is_empty() {
                    actors = Vec::with_capacity(self.actors.len().min(4));
                }
                actors.push((*actor, kept));
            }
        }
        Self { actors }
    }

    fn find(&self, actor: Actor) -> Result<usize, usize> {
        self.actors.binary_search_by_key(&actor, |(a, _)| *a)
    }

    /// The version of the bytes that hold the set: earlier ones knew of no closed lives.
    pub(crate) fn version(&self) -> u8 {
        if self.closings().next().is_some() { DOTS_WITH_CLOSINGS } else { DOTS }
    }

    /// Actors as they are encoded: closings are among them, as actors without counters.
    pub(crate) fn stored_actors(&self) -> impl ExactSizeIterator<Item = (Actor, &CounterSet)> {
        self.actors.iter().map(|(actor, counters)| (*actor, counters))
    }

    /// Adds a stored actor behind all others; whether it may stand there.
    pub(crate) fn push_stored(&mut self, actor: Actor, counters: CounterSet) -> bool {
        let fits = self.actors.last().is_none_or(|(last, _)| {
            *last < actor && (!counters.is_empty() || last.node < actor.node)
        });
        if fits {
            self.actors.push((actor, counters));
        }
        fits
    }

    /// About how many bytes [`Self::encode`] writes, to allocate once.
    pub(crate) fn encoded_len_hint(&self) -> usize {
        let ranges: usize = self.actors.iter().map(|(_, c)| c.ranges().len()).sum();
        // Node, incarnation and count of ranges, then two numbers of about four bytes a range.
        4 + 12 * self.actors.len() + 8 * ranges
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        self.encode_with(out, CounterSet::encode);
    }

    pub(crate) fn encode_with(
        &self,
        out: &mut Vec<u8>,
        encode: impl Fn(&CounterSet, &mut Vec<u8>),
    ) {
        put_u64(out, self.actors.len() as u64);
        for (actor, counters) in &self.actors {
            actor.encode(out);
            encode(counters, out);
        }
    }

    /// Reads a set that stands in bytes of this version.
    pub(crate) fn decode(reader: &mut Reader<'_>, version: u8) -> Result<Self, DecodeError> {
        Self::decode_with(reader, version, CounterSet::decode)
    }

    pub(crate) fn decode_with(
        reader: &mut Reader<'_>,
        version: u8,
        decode: impl Fn(&mut Reader<'_>) -> Result<CounterSet, DecodeError>,
    ) -> Result<Self, DecodeError> {
        let count = reader.count(Actor::MIN_BYTES + 1, "number of actors")?;
        let mut set = Self { actors: Vec::with_capacity(count) };
        for _ in 0..count {
            let actor = Actor::decode(reader)?;
            if !set.push_stored(actor, decode(reader)?) {
                return Err(reader.invalid("order of actors"));
            }
        }
        if set.version() != version {
            return Err(reader.invalid("retired incarnations"));
        }
        Ok(set)
    }
}

/// Version of bytes with dots in them: those that count every actor.
pub(crate) const DOTS: u8 = 1;
/// Those with closed lives.
pub(crate) const DOTS_WITH_CLOSINGS: u8 = 2;

impl FromIterator<Dot> for DotSet {
    fn from_iter<I: IntoIterator<Item = Dot>>(dots: I) -> Self {
        let mut set = Self::default();
        for dot in dots {
            set.insert(dot);
        }
        set
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    const LIVES: u64 = 4;
    /// The last one stands for all counters that nobody names.
    const COUNTERS: u64 = 5;

    /// Node, life, counter.
    type Plain = BTreeSet<(u32, u64, u64)>;

    #[derive(Clone, Copy, Debug)]
    enum Change {
        Insert(u32, u64, u64),
        Close(u32, u64),
    }

    fn changes() -> impl Strategy<Value = Vec<Change>> {
        let insert =
            (0..2_u32, 0..LIVES, 1..COUNTERS).prop_map(|(n, l, c)| Change::Insert(n, l, c));
        let close = (0..2_u32, 0..LIVES).prop_map(|(n, l)| Change::Close(n, l));
        proptest::collection::vec(prop_oneof![4 => insert, 1 => close], 0..12)
    }

    fn actor(node: u32, life: u64) -> Actor {
        Actor { node: NodeId(node), incarnation: Incarnation(life) }
    }

    fn made(changes: &[Change]) -> (DotSet, Plain) {
        let (mut set, mut plain) = (DotSet::default(), Plain::new());
        for change in changes {
            match *change {
                Change::Insert(node, life, counter) => {
                    let is_new = plain.insert((node, life, counter));
                    assert_eq!(set.insert(Dot::new(actor(node, life), counter)), is_new);
                }
                Change::Close(node, last) => {
                    let before = plain.len();
                    plain.extend(all_of(node, last));
                    assert_eq!(set.close(NodeId(node), Incarnation(last)), plain.len() > before);
                }
            }
        }
        (set, plain)
    }

    fn all_of(node: u32, last: u64) -> impl Iterator<Item = (u32, u64, u64)> {
        (0..=last).flat_map(move |life| (1..=COUNTERS).map(move |counter| (node, life, counter)))
    }

    fn plain(set: &DotSet) -> Plain {
        let all = (0..2).flat_map(|node| all_of(node, LIVES - 1));
        all.filter(|&(node, life, n)| set.contains(Dot::new(actor(node, life), n))).collect()
    }

    proptest! {
        #[test]
        fn a_set_with_closed_lives_is_a_set(one in changes(), other in changes(), last in 0..LIVES) {
            let ((a, plain_a), (b, plain_b)) = (made(&one), made(&other));
            prop_assert_eq!(&plain(&a), &plain_a);
            prop_assert_eq!(a.is_subset(&b), plain_a.is_subset(&plain_b));
            prop_assert_eq!(a == b, plain_a == plain_b, "equal sets, equal bytes");
            let mut union = a.clone();
            union.union_with(&b);
            prop_assert_eq!(plain(&union), &plain_a | &plain_b);
            // A closing is never cut into lives, so what both have may come along.
            let difference = a.difference(&b);
            let exact: Plain = &plain_a - &plain_b;
            prop_assert!(exact.is_subset(&plain(&difference)) && difference.is_subset(&a));
            prop_assert_eq!(difference.is_empty(), a.is_subset(&b));
            let mut again = b.clone();
            again.union_with(&difference);
            prop_assert_eq!(&again, &union);
            again = b.base();
            again.union_with(&a.above_base_of(&b));
            prop_assert!(a.is_subset(&again) && again.is_subset(&union));
            let lives = a.lives_up_to(NodeId(1), Incarnation(last));
            let exact: Plain =
                plain_a.iter().copied().filter(|(node, life, _)| *node == 1 && *life <= last).collect();
            prop_assert_eq!(plain(&lives), exact);
            prop_assert_eq!(DotSet::from_bytes(&a.to_bytes()), Ok(a));
        }
    }
}
