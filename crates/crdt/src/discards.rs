//! The concurrent writes that last-write-wins has discarded (ADR 0100).

use std::cmp::Reverse;

use bytes::Bytes;
use meridian_types::varint::{DecodeError, Reader, put_bytes, put_u64};
use meridian_types::{ConflictPolicy, Incarnation, Millis, NodeId};

use crate::typed::TOMBSTONE_EXPIRY;
use crate::{Actor, Context, CounterSet, Delta, Dot, DotSet, Entry, Row};

const VERSION: u8 = 1;

/// The flags of a stored write.
const RESOLVED: u8 = 1;
const HAS_ORIGIN: u8 = 2;

/// A key keeps its latest discarded writes within these limits, and at least one.
const MAX_WRITES: usize = 16;
const MAX_BYTES: usize = 8 << 20;

/// A context keeps each actor's base and this many of its latest ranges. A replica that is further
/// behind may then list an overwritten value, whereas closing the gaps would hide conflicts.
const MAX_CONTEXT_RANGES: usize = 64;

/// The context of a writer that has seen nothing. An empty one means that nobody recorded it.
const NOTHING: Dot =
    Dot { actor: Actor { node: NodeId(u32::MAX), incarnation: Incarnation(1) }, counter: 1 };

/// The context of a write over this LWW row: `seen`, and what the row's own writer had seen.
#[must_use]
pub fn context_over(row: &Row, mut seen: Context) -> Context {
    let earlier = row.entries().iter().filter_map(|it| row.write_contexts.get(it.dot));
    earlier.filter(|it| !it.contains(NOTHING)).for_each(|it| seen.union_with(it));
    let (nothing, dots) = (DotSet::from_iter([NOTHING]), seen.dots());
    match dots.difference(&nothing) {
        dots if dots.is_empty() => nothing.into(),
        dots => dots.difference(&old_ranges(&dots)).into(),
    }
}

fn old_ranges(dots: &DotSet) -> DotSet {
    let mut old = DotSet::default();
    for (actor, counters) in dots.actors() {
        let surplus = counters.ranges().len().saturating_sub(MAX_CONTEXT_RANGES);
        if let Some((_, last)) = counters.ranges().take(surplus).last() {
            old.insert_counters(actor, &CounterSet::up_to(last).above(counters.base()));
        }
    }
    old
}

/// A delta as an LWW row that remembers what its writer had seen.
#[must_use]
pub fn row_of(delta: &Delta) -> Row {
    let (mut row, mut applied) =
        (Row::new([delta.entry.clone()], Context::default()), Row::default());
    if !delta.context.is_empty() && !delta.entry.is_renewal() {
        applied.apply_keeping_context(ConflictPolicy::Siblings, delta.clone());
        row.copy_write_contexts(&applied);
    }
    row
}

/// The names of the datacenter and the node that took a write.
pub type Origin = [String; 2];

/// A write that lost to one whose writer had not seen it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Discard {
    /// The discarded write, and what its writer is known to have seen.
    pub loser: Delta,
    /// The same of the winner, without its value.
    winner: Delta,
    /// When the replica discarded it.
    pub at: Millis,
    /// A resolved one stays without its value, to hide the copies of other replicas.
    is_resolved: bool,
    /// Set if it comes from a backup, whose dots mean nothing in this keyspace.
    pub origin: Option<Origin>,
    /// A restore undoes earlier resolutions, so the copy of the latest one counts. 0 without any.
    restored: Millis,
}

impl Discard {
    /// What the join of two versions of an LWW row discards.
    #[must_use]
    pub fn between(one: &Row, other: &Row) -> Option<Self> {
        let last_write = |row: &Row| {
            let entry = row.entries().iter().find(|it| !it.is_renewal())?;
            let context = row.write_contexts.get(entry.dot).cloned().unwrap_or_default();
            Some(Delta { entry: Entry { expires: row.expiry_of(entry), ..entry.clone() }, context })
        };
        let mut writes = [last_write(one)?, last_write(other)?];
        writes.sort_by_key(|it| (it.entry.stamp, it.entry.dot));
        let [loser, winner] = writes;
        let is_concurrent = !winner.context.is_empty() && !winner.context.contains(loser.entry.dot);
        Self::new(loser, winner).filter(|_| is_concurrent)
    }

    /// The losers in the row of an LWW item, which holds all concurrent writes. The write `new` has
    /// just arrived and replaced `seen`.
    #[must_use]
    pub fn in_item(row: &Row, new: Dot, seen: &Context) -> Vec<Self> {
        let write = |entry: &Entry| Delta {
            entry: match entry.expires {
                Some(TOMBSTONE_EXPIRY) => Entry { value: None, expires: None, ..*entry },
                _ => entry.clone(),
            },
            context: if entry.dot == new { seen.clone() } else { Context::default() },
        };
        let writes = || row.entries().iter().filter(|it| it.value.is_some() && !it.is_renewal());
        let Some(winner) = writes().max_by_key(|it| (it.stamp, it.dot)) else { return Vec::new() };
        writes().filter_map(|it| Self::new(write(it), write(winner))).collect()
    }

    /// `None` if nothing is lost: the values are equal, or the loser had expired.
    fn new(loser: Delta, mut winner: Delta) -> Option<Self> {
        let at = winner.entry.stamp.millis();
        let is_lost = loser.entry.value != winner.entry.value.take()
            && loser.entry.expires.is_none_or(|end| at < end);
        is_lost.then_some(Self {
            loser,
            winner,
            at,
            is_resolved: false,
            origin: None,
            restored: Millis(0),
        })
    }

    /// Whether the loser's own side overwrote it with `write`, before it learned of the winner.
    fn is_overwritten_by(&self, write: &Delta) -> bool {
        self.origin.is_none()
            && write.context.contains(self.loser.entry.dot)
            && !write.context.contains(self.winner.entry.dot)
    }
}

/// The discarded writes of one row, the latest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Discards(Vec<Discard>);

impl Discards {
    /// Combines what one or several replicas have found.
    #[must_use]
    pub fn of(all: &[Discard]) -> Self {
        let writes = || all.iter().flat_map(|it| [&it.loser, &it.winner]);
        let counts = |it: &&Discard| it.is_resolved || !writes().any(|by| it.is_overwritten_by(by));
        let mut kept = Vec::from_iter(all.iter().filter(counts).cloned());
        kept.sort_by_key(|Discard { loser, winner, is_resolved, restored, .. }| {
            Reverse((
                loser.entry.stamp,
                loser.entry.dot,
                *restored,
                *is_resolved,
                winner.entry.stamp,
            ))
        });
        kept.dedup_by_key(|it| (it.loser.entry.stamp, it.loser.entry.dot));
        kept.truncate(MAX_WRITES);
        let mut bytes = 0;
        kept.retain(|it| {
            bytes += it.loser.entry.value.as_ref().map_or(0, Bytes::len).min(MAX_BYTES);
            bytes <= MAX_BYTES
        });
        Self(kept)
    }

    /// All of them, including the resolved ones.
    #[must_use]
    pub fn all(&self) -> &[Discard] {
        &self.0
    }

    /// The writes that nobody has dealt with.
    pub fn unresolved(&self) -> impl Iterator<Item = &Entry> {
        self.0.iter().filter(|it| !it.is_resolved).map(|it| &it.loser.entry)
    }

    /// What a backup holds: the unresolved writes, with their origins and without their contexts.
    #[must_use]
    pub fn for_backup(mut self, origin_of: impl Fn(NodeId) -> Origin) -> Self {
        self.0.retain(|it| !it.is_resolved);
        for Discard { loser, winner, origin, .. } in &mut self.0 {
            origin.get_or_insert_with(|| origin_of(loser.entry.dot.actor.node));
            (loser.context, winner.context) = <_>::default();
        }
        self
    }

    /// Marks the writes of a backup as restored at this time.
    pub fn set_restored(&mut self, now: Millis) {
        self.0.iter_mut().for_each(|it| it.restored = now);
    }

    /// Erases the values of these writes.
    pub fn resolve(&mut self, writes: &DotSet) {
        for it in self.0.iter_mut().filter(|it| writes.contains(it.loser.entry.dot)) {
            (it.is_resolved, it.loser.entry.value) = (true, None);
        }
    }

    /// Drops the writes that have been kept for `keep_ms`, or whose own TTL has passed.
    pub fn expire(&mut self, keep_ms: u64, now: Millis) {
        self.0.retain(|it| {
            now.since(it.at) < keep_ms && it.loser.entry.expires.is_none_or(|end| now < end)
        });
    }

    /// The stored form: `docs/formats/store.md`.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut out = vec![VERSION];
        put_u64(&mut out, self.0.len() as u64);
        for it in &self.0 {
            out.push(
                (u8::from(it.is_resolved) * RESOLVED)
                    | (u8::from(it.origin.is_some()) * HAS_ORIGIN),
            );
            put_u64(&mut out, it.at.0);
            put_bytes(&mut out, &it.loser.to_bytes());
            put_bytes(&mut out, &it.winner.to_bytes());
            if let Some(origin) = &it.origin {
                origin.iter().for_each(|name| put_bytes(&mut out, name.as_bytes()));
                put_u64(&mut out, it.restored.0);
            }
        }
        out
    }

    /// Decodes the stored form.
    ///
    /// # Errors
    /// The bytes are malformed.
    pub fn from_bytes(bytes: &Bytes) -> Result<Self, DecodeError> {
        const WHAT: &str = "discarded writes";
        let (mut reader, mut all) = (Reader::new(bytes), Vec::new());
        if reader.u8(WHAT)? != VERSION {
            return Err(reader.invalid(WHAT));
        }
        let count = reader.count(4, WHAT)?;
        if count > MAX_WRITES {
            return Err(reader.invalid(WHAT));
        }
        for _ in 0..count {
            let (flags, at) = (reader.u8(WHAT)?, Millis(reader.u64(WHAT)?));
            let mut write = || Delta::from_bytes(&bytes.slice_ref(reader.bytes(WHAT)?));
            let (loser, winner) = (write()?, write()?);
            let mut name = || reader.bytes(WHAT).map(|it| String::from_utf8_lossy(it).into_owned());
            let (origin, restored) = match flags & HAS_ORIGIN {
                0 => (None, Millis(0)),
                _ => (Some([name()?, name()?]), Millis(reader.u64(WHAT)?)),
            };
            all.push(Discard {
                loser,
                winner,
                at,
                is_resolved: flags & RESOLVED != 0,
                origin,
                restored,
            });
        }
        reader.finish().map(|()| Self(all))
    }
}

#[cfg(test)]
mod tests {
    use meridian_types::Hlc;

    use super::*;
    use crate::VnodeClock;

    /// The row after a node has written at `time`, over the row that it had.
    fn write(node: u32, time: u64, over: &Row) -> Row {
        let dot = Dot::new(Actor { node: NodeId(node), incarnation: Incarnation(7) }, time);
        let entry =
            Entry { dot, stamp: Hlc(time), expires: None, value: Some(time.to_string().into()) };
        let context = context_over(over, over.reader_context(&VnodeClock::default()));
        Row::from_bytes(&row_of(&Delta { entry, context }).to_bytes().into()).unwrap()
    }

    fn lost(joins: &[(&Row, &Row)]) -> Vec<u64> {
        let all = Vec::from_iter(joins.iter().filter_map(|(a, b)| Discard::between(a, b)));
        Discards::of(&all).unresolved().map(|it| it.stamp.0).collect()
    }

    #[test]
    fn only_the_last_write_of_each_losing_side_is_kept() {
        let (eu1, us2) = (write(1, 1, &Row::default()), write(2, 2, &Row::default()));
        let (eu3, us4) = (write(3, 3, &eu1), write(2, 4, &us2));
        let (eu5, us6) = (write(1, 5, &us4), write(4, 6, &us4));
        assert!(lost(&[(&eu1, &eu3), (&eu3, &eu1), (&us2, &us6)]).is_empty(), "overwrites");
        assert_eq!(lost(&[(&eu1, &us2)]), [1]);
        assert_eq!(lost(&[(&us4, &eu1), (&eu3, &us2), (&eu3, &us4), (&us4, &eu3)]), [3]);
        assert_eq!(lost(&[(&eu3, &us4), (&eu5, &us6)]), [5, 3], "two partitions");
        let untracked = Row::new(us2.entries().to_vec(), Context::default());
        assert!(lost(&[(&eu1, &untracked)]).is_empty());
    }

    #[test]
    fn a_context_with_many_gaps_stays_bounded_and_hides_no_conflict() {
        let first = write(1, 1, &Row::default());
        let missed = write(1, 2, &first);
        let before = (2..200).fold(first.clone(), |row, n| write(1, 2 * n, &row));
        let last = write(1, 400, &before);
        assert_eq!(lost(&[(&missed, &last), (&first, &last), (&before, &last)]), [2]);
        let context = last.write_contexts.get(last.entries()[0].dot).unwrap();
        assert_eq!(context.dots().len(), MAX_CONTEXT_RANGES as u64 + 1);
    }

    #[test]
    fn a_restored_write_keeps_its_origin_and_ignores_the_dots_of_its_new_keyspace() {
        let first = write(1, 1, &Row::default());
        let found = Discard::between(&first, &write(2, 2, &Row::default()));
        let saved = Discards::of(found.as_slice()).for_backup(|_| ["eu", "eu-1"].map(Into::into));
        let bytes = Bytes::from(saved.to_bytes());
        assert_eq!(bytes.escape_ascii().to_string(), include_str!("discards-in-backup.txt").trim());
        let restored = Discards::from_bytes(&bytes).unwrap();
        assert_eq!(restored.clone().for_backup(|_| Origin::default()), saved);

        let later = Discard::between(&write(1, 3, &first), &write(3, 4, &Row::default()));
        let all = Discards::of(&[restored.all(), restored.all(), later.as_slice()].concat());
        assert_eq!(Vec::from_iter(all.unresolved().map(|it| it.stamp.0)), [3, 1]);
    }

    #[test]
    fn a_record_keeps_its_format_and_ends_by_resolution_or_time() {
        let found = Discard::between(&write(1, 1, &Row::default()), &write(2, 2, &Row::default()));
        let mut kept = Discards::of(found.as_slice());
        let bytes = Bytes::from(kept.to_bytes());
        assert_eq!(bytes.escape_ascii().to_string(), include_str!("discards-version-1.txt").trim());
        assert_eq!(Discards::from_bytes(&bytes).unwrap(), kept);
        assert!((0..bytes.len()).all(|len| Discards::from_bytes(&bytes.slice(..len)).is_err()));

        kept.resolve(&kept.unresolved().map(|it| it.dot).collect());
        assert_eq!(Discards::of(&[found.as_slice(), kept.all()].concat()).unresolved().count(), 0);
        for (now, left) in [(9, 1), (10, 0)] {
            kept.expire(10, Millis(now));
            assert_eq!(kept.all().len(), left);
        }
    }
}
