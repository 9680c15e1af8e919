//! The contexts that the entries of a row were written with.
//!
//! A stripped row does not say what its entries replaced. On a replica that silently lost the row or
//! its newest version, the clock would then explain the gap as an overwrite. The write contexts show
//! peers that it is not, and give a reader of that replica a context that spares the lost value.
//!
//! These contexts are only evidence ([`Row::may_have_replaced`]): an entry without one may have
//! replaced anything, and they count in neither equality nor digests. They also show that a
//! folded value is superseded; without that evidence the value stays visible.

use meridian_types::ConflictPolicy;
use meridian_types::varint::{DecodeError, Reader, put_bytes, put_u64};
use smallvec::SmallVec;

use crate::summary::Summary;
use crate::{Context, Delta, Dot, DotSet, Entry, Row, VnodeClock};

/// The first byte of a row that has write contexts.
pub(crate) const ROW_WITH_WRITE_CONTEXTS: u8 = 3;

/// The most ranges that a [lineage](Row::lineage) lists before its gaps are closed.
pub(crate) const MAX_LINEAGE_RANGES: usize = 16;

/// The contexts that some entries of a row were written with, in dot order.
#[derive(Clone, Debug, Default)]
pub(crate) struct WriteContexts(Vec<(Dot, Context)>);

impl PartialEq for WriteContexts {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for WriteContexts {}

impl WriteContexts {
    pub(crate) fn get(&self, dot: Dot) -> Option<&Context> {
        self.0.binary_search_by_key(&dot, |(dot, _)| *dot).ok().map(|at| &self.0[at].1)
    }

    /// The writes that have replaced something, in dot order.
    pub(crate) fn nonempty(&self) -> impl Iterator<Item = (Dot, &DotSet)> {
        self.0.iter().filter(|(_, it)| !it.is_empty()).map(|(dot, it)| (*dot, it.dots()))
    }

    fn insert(&mut self, dot: Dot, context: &Context) {
        if let Err(at) = self.0.binary_search_by_key(&dot, |(dot, _)| *dot) {
            self.0.insert(at, (dot, context.seen.clone().into()));
        }
    }

    /// Adds the contexts of `other` and drops those of writes that are not among `entries`.
    pub(crate) fn join(&mut self, other: &Self, entries: &[Entry]) {
        if !other.0.is_empty() {
            self.0.extend_from_slice(&other.0);
            self.0.sort_by_key(|(dot, _)| *dot);
            self.0.dedup_by_key(|(dot, _)| *dot);
        }
        let mut guesses = 0..;
        self.0.retain(|(dot, _)| position(entries, *dot, guesses.next()).is_some());
    }

    /// Adds contexts out of order. The result is fit only for being [joined](Self::join) to others.
    pub(crate) fn append(&mut self, mut other: Self) {
        self.0.append(&mut other.0);
    }

    /// The contexts of entries that replaced nothing.
    pub(crate) fn empty_for(entries: &[Entry]) -> Self {
        Self(entries.iter().map(|entry| (entry.dot, Context::default())).collect())
    }

    /// About how many bytes [`Self::encode`] writes, to allocate once.
    pub(crate) fn encoded_len_hint(&self) -> usize {
        self.0.iter().map(|(_, context)| 2 + context.seen.encoded_len_hint()).sum()
    }

    /// Appends the prefix of a row with these entries; nothing if none of them has a context.
    pub(crate) fn encode(&self, entries: &[Entry], out: &mut Vec<u8>) {
        let listed = || {
            let all = self.0.iter().enumerate();
            all.filter_map(|(guess, (dot, it))| Some((position(entries, *dot, Some(guess))?, it)))
        };
        let count = listed().count();
        if count == 0 {
            return;
        }
        out.push(ROW_WITH_WRITE_CONTEXTS);
        put_u64(out, count as u64);
        for (at, context) in listed() {
            put_u64(out, at as u64);
            put_bytes(out, &if context.is_empty() { Vec::new() } else { context.to_bytes() });
        }
    }
}

pub(crate) fn ranges(dots: &DotSet) -> usize {
    dots.actors().map(|(_, it)| it.ranges().len()).sum()
}

pub(crate) fn without_gaps(dots: &DotSet) -> DotSet {
    let mut filled = dots.clone();
    dots.actors().for_each(|(actor, it)| filled.insert_counters(actor, &it.without_gaps()));
    filled
}

/// In a long row every entry has a context, so the `guess` spares a search for each.
fn position(entries: &[Entry], dot: Dot, guess: Option<usize>) -> Option<usize> {
    let guess = guess.filter(|at| entries.get(*at).is_some_and(|entry| entry.dot == dot));
    guess.or_else(|| entries.binary_search_by_key(&dot, |entry| entry.dot).ok())
}

/// Decodes a row that starts with [`ROW_WITH_WRITE_CONTEXTS`]. `plain` decodes the bytes from a
/// position on as a row without them.
pub(crate) fn decode(
    bytes: &[u8],
    plain: impl FnOnce(usize) -> Result<Row, DecodeError>,
) -> Result<Row, DecodeError> {
    const WHAT: &str = "write contexts of a row";
    let mut reader = Reader::new(bytes);
    reader.u8(WHAT)?;
    let mut listed: SmallVec<(u64, Context), 1> = SmallVec::new();
    for _ in 0..reader.count(2, WHAT)? {
        let (at, encoded) = (reader.u64(WHAT)?, reader.bytes(WHAT)?);
        let context =
            if encoded.is_empty() { Context::default() } else { Context::from_bytes(encoded)? };
        let is_ascending = listed.last().is_none_or(|(last, _)| *last < at);
        if !is_ascending || context.is_empty() != encoded.is_empty() {
            return Err(reader.invalid(WHAT));
        }
        listed.push((at, context));
    }
    if listed.is_empty() {
        return Err(reader.invalid(WHAT));
    }
    let mut row = plain(reader.position())?;
    row.write_contexts.0.reserve_exact(listed.len());
    for (at, context) in listed {
        let entry = usize::try_from(at).ok().and_then(|at| row.entries().get(at));
        let dot = entry.ok_or_else(|| reader.invalid(WHAT))?.dot;
        row.write_contexts.0.push((dot, context));
    }
    Ok(row)
}

impl Row {
    /// As [`Self::apply`], and keeps the delta's context.
    pub fn apply_keeping_context(&mut self, policy: ConflictPolicy, delta: Delta) {
        if policy == ConflictPolicy::Lww {
            return self.apply(policy, delta);
        }
        let dot = delta.entry.dot;
        self.write_contexts.insert(dot, &delta.context);
        self.apply(policy, delta);
    }

    /// As [`Self::apply_keeping_context`], but only for a [lineage](Self::lineage) or a fold. On a typed table
    /// every new member of a collection replaces nothing, and would otherwise carry a whole clock.
    pub fn apply_keeping_lineage(&mut self, policy: ConflictPolicy, delta: Delta) {
        let replaces = self.entries().iter().any(|entry| delta.context.contains(entry.dot));
        let is_fold = self.entries().iter().any(|it| it.describes_fold() == Some(delta.entry.dot));
        match is_fold || (replaces || delta.context.is_empty()) && self.is_unread_by(&delta.context)
        {
            true => self.apply_keeping_context(policy, delta),
            false => self.apply(policy, delta),
        }
    }

    /// [`Self::apply_keeping_lineage`] and [`Self::strip`] on a typed table. The usual write replaces
    /// the only entry, and then its context need not be copied.
    pub fn apply_stripped(&mut self, delta: &Delta, clock: &VnodeClock) {
        let is_replaced = |it: &Entry| it.dot != delta.entry.dot && delta.context.contains(it.dot);
        if matches!(self.entries(), [only] if is_replaced(only))
            && self.write_contexts.0.is_empty()
            && self.context().is_empty()
        {
            *self = Self::of_one(delta.entry.clone(), delta.context.stripped(clock));
        } else {
            self.apply_keeping_lineage(ConflictPolicy::Siblings, delta.clone());
            self.strip(clock);
        }
    }

    /// Copies the write contexts that `other` has for this row's entries.
    pub fn copy_write_contexts(&mut self, other: &Self) {
        let mut contexts = std::mem::take(&mut self.write_contexts);
        contexts.join(&other.write_contexts, self.entries());
        self.write_contexts = contexts;
    }

    /// Whether a write replaces nothing, or only continues a series of such writes.
    fn is_unread_by(&self, context: &Context) -> bool {
        let mut series = Context::default();
        for replaced in self.entries().iter().filter(|entry| context.contains(entry.dot)) {
            let Some(before) = self.write_contexts.get(replaced.dot) else { return false };
            series.union_with(before);
            series.insert(replaced.dot);
        }
        series.is_empty() || context.dots().is_subset(&without_gaps(series.dots()))
    }

    /// The part of a reader's context `seen` that names this row's entries and what they replaced;
    /// `None` unless each entry has its write context. Unlike a clock, it cannot cover a value that
    /// the replica had lost before these entries were written.
    #[must_use]
    pub fn lineage(&self, seen: &Context) -> Option<Context> {
        let mut lineage = self.summary().map_or(Some(Context::default()), Summary::lineage)?;
        for entry in self.entries() {
            lineage.union_with(self.write_contexts.get(entry.dot)?);
            lineage.insert(entry.dot);
        }
        if ranges(lineage.dots()) > MAX_LINEAGE_RANGES {
            let filled = without_gaps(lineage.dots()).intersection(seen.dots());
            lineage.seen.union_with(&filled);
        }
        Some(lineage)
    }

    /// Whether the entry `write` of this row is known to have been written without seeing `other`.
    #[must_use]
    pub fn was_written_without(&self, write: Dot, other: Dot) -> bool {
        self.write_contexts.get(write).is_some_and(|context| !context.contains(other))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use meridian_types::{Hlc, Incarnation, NodeId};

    use super::*;
    use crate::{Actor, VnodeClock};

    const POLICY: ConflictPolicy = ConflictPolicy::Siblings;

    fn dot(counter: u64) -> Dot {
        Dot::new(Actor { node: NodeId(1), incarnation: Incarnation(7) }, counter)
    }

    fn delta(counter: u64, seen: &[u64]) -> Delta {
        let value = Some(Bytes::from_static(b"v"));
        let entry = Entry { dot: dot(counter), stamp: Hlc(counter), expires: None, value };
        Delta { entry, context: seen.iter().copied().map(dot).collect() }
    }

    /// The stored row after these deltas, on a replica that has received nine writes.
    fn stored(deltas: &[Delta]) -> Row {
        let (mut row, mut clock) = (Row::default(), VnodeClock::default());
        (1..=9).for_each(|counter| _ = clock.insert(dot(counter)));
        deltas.iter().for_each(|delta| row.apply_keeping_context(POLICY, delta.clone()));
        row.strip(&clock);
        Row::from_bytes(&row.to_bytes().into()).unwrap()
    }

    #[test]
    fn only_a_write_that_saw_a_lost_entry_explains_its_absence() {
        let lost = delta(2, &[]).entry;
        let holder: Context = [dot(1), dot(2)].into_iter().collect();
        for (deltas, explains) in [
            (vec![delta(3, &[])], false),
            (vec![delta(3, &[1])], false),
            (vec![delta(3, &[]), delta(4, &[1]), delta(5, &[1, 4])], false),
            (vec![delta(3, &[1, 2])], true),
            (vec![delta(3, &[]), delta(4, &[1, 2, 3])], true),
            (vec![delta(2, &[]), delta(3, &[2])], true),
        ] {
            let row = stored(&deltas);
            assert_eq!(row.may_have_replaced(POLICY, &lost, &holder), explains, "{deltas:?}");
            let mut copy = Row::default();
            copy.join(POLICY, &Context::default(), &row, &Context::default());
            assert_eq!(copy.to_bytes(), row.to_bytes(), "a join passes the contexts on");
        }
    }

    #[test]
    fn an_overwrite_keeps_only_its_own_context() {
        let row = stored(&[delta(2, &[]), delta(3, &[1, 2])]);
        assert_eq!(row.to_bytes(), stored(&[delta(3, &[1, 2])]).to_bytes());
        let seen: Context = (1..=9).map(dot).collect();
        assert_eq!(row.lineage(&seen), Some((1..=3).map(dot).collect()));
    }

    #[test]
    fn a_rebuilt_row_gets_the_contexts_of_its_own_entries() {
        let (first, second) = (delta(3, &[1]), delta(4, &[2]));
        let mut row = Row::new([second.entry.clone()], Context::default());
        row.copy_write_contexts(&stored(&[first, second.clone()]));
        assert_eq!(row.to_bytes(), stored(&[second]).to_bytes());
    }

    #[test]
    fn a_typed_overwrite_after_a_read_leaves_a_plain_row() {
        let mut row = Row::default();
        for delta in [delta(2, &[]), delta(3, &[1, 2])] {
            row.apply_keeping_lineage(ConflictPolicy::Typed, delta);
        }
        let plain = Row::new(row.entries().to_vec(), row.context().clone());
        assert_eq!(row.to_bytes(), plain.to_bytes());
    }
}
