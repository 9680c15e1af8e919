//! Changes the lifetime of values without rewriting them.
//!
//! A copy of the value under a new dot would survive a concurrent delete or overwrite. A renewal
//! only names the versions that its writer observed, so it has no effect once they are gone. It is
//! stored in their row as an entry that expired at time zero, which no reader shows.

use std::borrow::Cow;

use bytes::Bytes;
use meridian_types::varint::{DecodeError, Reader, put_bytes, put_u64};
use meridian_types::{Hlc, Millis};
use xxhash_rust::xxh3::xxh3_64;

use crate::dotset::DOTS;
use crate::fold::{Record, Records};
use crate::{Context, CounterSet, Dot, DotSet, Entry, Row};

/// Tells a renewal from a client's value that expired at time zero. The version follows.
const MAGIC: &[u8] = b"\xffrenew\x00";
const PLAIN: u8 = 1;
const WITH_PARTS: u8 = 2;
const WHAT: &str = "renewal";
/// Fewest bytes of a version: its timestamp, dot and hash.
const VERSION_MIN_BYTES: usize = 8 + 10 + 8;

/// A new deadline for some versions of a row of an LWW or siblings table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Renewal {
    until: Option<Millis>,
    // INVARIANT: not empty, and sorted by timestamp and dot.
    versions: Vec<Version>,
    /// The earlier renewals that it overrides. Its context names only the last ones, because a whole
    /// clock would also remove an old value from a replica that still lacks the new one.
    overrides: DotSet,
    /// Covers the live parts of the provisional folds among the versions.
    parts: DotSet,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Version {
    stamp: Hlc,
    dot: Dot,
    /// Identifies the value after recovery has given it another dot.
    hash: u64,
}

impl Version {
    fn of(entry: &Entry) -> Self {
        Self { stamp: entry.stamp, dot: entry.dot, hash: hash_of(entry) }
    }

    fn is(&self, entry: &Entry) -> bool {
        self.stamp == entry.stamp && (self.dot == entry.dot || self.hash == hash_of(entry))
    }
}

fn hash_of(entry: &Entry) -> u64 {
    xxh3_64(entry.value.as_deref().unwrap_or_default())
}

impl Renewal {
    pub(crate) const fn has_deadline(&self) -> bool {
        self.until.is_some()
    }

    /// The deadline that it gives; `None` if it makes its values permanent.
    #[doc(hidden)]
    #[must_use]
    pub const fn until(&self) -> Option<Millis> {
        self.until
    }

    /// The [`Entry::expires`] of every renewal.
    pub const EXPIRES: Millis = Millis(0);

    /// The renewal of all values that are live at `now`, and the context to write it with. `None`
    /// if there are none.
    #[must_use]
    pub fn of(row: &Row, now: Millis, until: Option<Millis>) -> Option<(Self, Context)> {
        let mut versions: Vec<_> = row.live(now).map(Version::of).collect();
        versions.sort_unstable_by_key(|it| (it.stamp, it.dot));
        if versions.is_empty() {
            return None;
        }
        let (earlier, ended, mut parts) =
            (Renewals::of(row), row.parts_ended_by(now), DotSet::default());
        let folds = versions.iter().filter_map(|it| earlier.folds.get(it.dot));
        folds.filter(|it| it.is_provisional()).for_each(|it| parts.union_with(&it.sources));
        let mut new =
            Self { until, versions, overrides: DotSet::default(), parts: parts.difference(&ended) };
        let mut context = Context::default();
        for &(dot, ref old) in &earlier.all {
            new.overrides.union_with(&old.overrides);
            new.overrides.insert_counters(dot.actor, &CounterSet::up_to(dot.counter));
            // A renewal stays if it has ended another value, which would return without it.
            if row
                .entries()
                .iter()
                .all(|entry| !earlier.applies(dot, old, entry) || new.names(entry))
                && ended.intersection(&old.writes()).is_empty()
            {
                context.insert(dot);
            }
        }
        Some((new, context))
    }

    /// Whether this renewal applies to `entry`.
    #[must_use]
    pub fn names(&self, entry: &Entry) -> bool {
        let from = &self.versions[self.versions.partition_point(|it| it.stamp < entry.stamp)..];
        from.iter().take_while(|it| it.stamp == entry.stamp).any(|version| version.is(entry))
    }

    /// The dots of the versions that it applies to.
    pub fn dots(&self) -> impl Iterator<Item = Dot> + '_ {
        self.versions.iter().map(|version| version.dot)
    }

    /// Covers the client writes that it applies to, except those in final folds.
    fn writes(&self) -> DotSet {
        let mut writes: DotSet = self.dots().collect();
        writes.union_with(&self.parts);
        writes
    }

    /// The timestamp and dot of the newest version that it applies to.
    #[must_use]
    pub fn newest(&self) -> Option<(Hlc, Dot)> {
        self.versions.iter().map(|version| (version.stamp, version.dot)).max()
    }

    /// The value of the renewal's entry.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        let mut out = MAGIC.to_vec();
        out.push(if self.parts.is_empty() { PLAIN } else { WITH_PARTS });
        out.push(self.until.is_some().into());
        if let Some(at) = self.until {
            put_u64(&mut out, at.0);
        }
        put_u64(&mut out, self.versions.len() as u64);
        let mut by_dot = self.versions.clone();
        by_dot.sort_by_key(|version| version.dot);
        for version in &by_dot {
            out.extend_from_slice(&version.stamp.0.to_be_bytes());
            version.dot.encode(&mut out);
            out.extend_from_slice(&version.hash.to_be_bytes());
        }
        self.overrides.encode(&mut out);
        if !self.parts.is_empty() {
            put_bytes(&mut out, &self.parts.to_bytes());
        }
        out.into()
    }

    /// The renewal that a write with this value and expiry is, if it is one.
    #[must_use]
    pub fn from_write(value: Option<&Bytes>, expires: Option<Millis>) -> Option<Self> {
        let value = value.filter(|_| expires == Some(Self::EXPIRES))?;
        Self::decode(value.strip_prefix(MAGIC)?).ok().filter(|it| !it.versions.is_empty())
    }

    fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let format = reader.u8(WHAT)?;
        let until = match reader.u8(WHAT)? {
            0 => None,
            1 => Some(Millis(reader.u64(WHAT)?)),
            _ => return Err(reader.invalid(WHAT)),
        };
        let mut versions = Vec::new();
        for _ in 0..reader.count(VERSION_MIN_BYTES, WHAT)? {
            let (stamp, dot) = (Hlc(reader.fixed_u64(WHAT)?), Dot::decode(&mut reader)?);
            versions.push(Version { stamp, dot, hash: reader.fixed_u64(WHAT)? });
        }
        versions.sort_unstable_by_key(|it| (it.stamp, it.dot));
        let overrides = DotSet::decode(&mut reader, DOTS)?;
        let parts = match format {
            PLAIN => DotSet::default(),
            WITH_PARTS => DotSet::from_bytes(reader.bytes(WHAT)?)?,
            _ => return Err(reader.invalid(WHAT)),
        };
        reader.finish()?;
        Ok(Self { until, versions, overrides, parts })
    }
}

impl Entry {
    /// The renewal that this entry holds in place of a value.
    #[must_use]
    pub fn renewal(&self) -> Option<Renewal> {
        Renewal::from_write(self.value.as_ref(), self.expires)
    }

    /// Whether this entry changes the lifetime of others and is no value itself.
    #[must_use]
    pub fn is_renewal(&self) -> bool {
        self.renewal().is_some()
    }
}

/// The renewals and fold records of one row, decoded once. They decide when its values expire.
#[derive(Clone)]
pub struct Renewals<'r> {
    row: &'r Row,
    all: Vec<(Dot, Renewal)>,
    folds: Records,
}

impl<'r> Renewals<'r> {
    /// Decodes those of a row.
    #[inline]
    #[must_use]
    pub fn of(row: &'r Row) -> Self {
        // Renewals and the records of folds share this deadline, and few rows have either.
        match row.entries().iter().any(|it| it.expires == Some(Renewal::EXPIRES)) {
            true => Self::decode(row),
            false => Self { row, all: Vec::new(), folds: Records::default() },
        }
    }

    fn decode(row: &'r Row) -> Self {
        let all = row.entries().iter().filter_map(|it| Some((it.dot, it.renewal()?))).collect();
        Self { row, all, folds: Records::of(row) }
    }

    /// The row.
    #[must_use]
    pub const fn row(&self) -> &'r Row {
        self.row
    }

    /// The dots of the renewals that apply to an entry of the row.
    pub fn applying_to<'a>(&'a self, entry: &'a Entry) -> impl Iterator<Item = Dot> + 'a {
        self.all.iter().filter(|(dot, it)| self.applies(*dot, it, entry)).map(|(dot, _)| *dot)
    }

    /// The entries that decide when a value ends: its renewals that no other overrides and, if it
    /// is folded, its record and the writes that have replaced it or its parts.
    pub(crate) fn deciding<'a>(&'a self, value: &'a Entry) -> impl Iterator<Item = Dot> + 'a {
        let applying = self.all.iter().filter(|(dot, it)| self.applies(*dot, it, value));
        let all = applying.clone();
        let is_current = move |dot: &Dot| !all.clone().any(|(_, it)| it.overrides.contains(*dot));
        let renewals = applying.map(|(dot, _)| *dot).filter(is_current);
        renewals.chain(self.folds.deciding(self.row, value.dot))
    }

    pub(crate) const fn folds(&self) -> &Records {
        &self.folds
    }

    /// See [`Row::renewed`]. `None` if that is the row itself.
    pub(crate) fn values(&self) -> Option<Vec<Entry>> {
        if self.all.is_empty() && self.folds.is_empty() {
            return None;
        }
        let entries = self.row.entries().iter();
        let values = entries.filter(|it| !it.is_renewal() && it.describes_fold().is_none());
        Some(values.map(|it| Entry { expires: self.expiry_of(it), ..it.clone() }).collect())
    }

    /// Whether the renewal with this dot names `entry`, or a value that was concurrently folded into it.
    fn applies(&self, dot: Dot, renewal: &Renewal, entry: &Entry) -> bool {
        let is_part = |fold: &Record, named| {
            let context = self.row.write_contexts.get(entry.dot);
            context.map_or(&fold.sources, Context::dots).contains(named)
                && !fold.replaced.contains(named)
        };
        let fold = self.folds.get(entry.dot).filter(|fold| !fold.renewals.contains(dot));
        renewal.names(entry)
            || fold.is_some_and(|fold| {
                renewal.dots().any(|it| is_part(fold, it))
                    || fold.is_provisional() && fold.overlaps(&renewal.parts)
            })
    }

    /// Of concurrent renewals the longest wins. A folded value lasts as long as its last write.
    #[inline]
    #[must_use]
    pub fn expiry_of(&self, entry: &Entry) -> Option<Millis> {
        if self.all.is_empty() && self.folds.is_empty() {
            entry.expires
        } else {
            self.renewed_expiry(entry)
        }
    }

    fn renewed_expiry(&self, entry: &Entry) -> Option<Millis> {
        let fold = self.folds.get(entry.dot);
        if fold.is_some_and(|fold| self.folds.is_superseded(self.row, fold)) {
            return Some(Record::EXPIRES);
        }
        let last_part = self
            .shortened_parts(entry)
            .and_then(|parts| parts.iter().map(|it| it.expires).reduce(later_deadline));
        last_part.unwrap_or_else(|| self.common_expiry(entry, fold))
    }

    /// The remaining parts of a provisional fold with their deadlines, if a renewal may end some early.
    pub(crate) fn shortened_parts(&self, entry: &Entry) -> Option<Vec<Entry>> {
        let fold = self.folds.get(entry.dot).filter(|it| it.is_provisional())?;
        let common = self.common_expiry(entry, Some(fold));
        let applying =
            Vec::from_iter(self.all.iter().filter(|(dot, it)| self.applies(*dot, it, entry)));
        // The fold's deadline may come from a concurrent renewal, and the longer one wins.
        let deadline = |it: &Renewal| match fold.renewals.is_subset(&it.overrides) {
            true => it.until,
            false => later_deadline(it.until, common),
        };
        let is_shorter = |until| later_deadline(until, common) != until;
        if !applying.iter().any(|(_, it)| is_shorter(deadline(it))) {
            return None;
        }
        let applying =
            Vec::from_iter(applying.into_iter().map(|(dot, it)| (*dot, it, it.writes())));
        let mut parts = self.folds.remaining_parts(fold)?;
        for Entry { dot, expires, .. } in &mut parts {
            let naming = applying.iter().filter(|(.., writes)| writes.contains(*dot));
            *expires = longest(&naming.map(|(dot, it, _)| (*dot, *it)), deadline, common);
        }
        Some(parts)
    }

    /// The deadline of a value as a whole, which a renewal of only some of its writes can only extend.
    fn common_expiry(&self, entry: &Entry, fold: Option<&Record>) -> Option<Millis> {
        let deadline = |it: &Renewal| {
            let is_whole = fold
                .is_none_or(|fold| it.names(entry) || fold.inputs.is_subset(&it.dots().collect()));
            if is_whole { it.until } else { later_deadline(it.until, entry.expires) }
        };
        let applying = self.all.iter().filter(|(dot, it)| self.applies(*dot, it, entry));
        longest(&applying.map(|(dot, it)| (*dot, it)), deadline, entry.expires)
    }

    pub(crate) fn shows(&self, entry: &Entry, now: Millis) -> bool {
        entry.value.is_some() && self.expiry_of(entry).is_none_or(|at| now < at)
    }
}

/// The later of two deadlines, of which `None` never comes.
#[must_use]
pub fn later_deadline(one: Option<Millis>, other: Option<Millis>) -> Option<Millis> {
    one.zip(other).map(|(one, other)| one.max(other))
}

/// The last deadline of the renewals that no other overrides, or else `default`.
fn longest<'a>(
    renewals: &(impl Iterator<Item = (Dot, &'a Renewal)> + Clone),
    deadline: impl Fn(&Renewal) -> Option<Millis>,
    default: Option<Millis>,
) -> Option<Millis> {
    let is_overridden = |dot: Dot| renewals.clone().any(|(_, it)| it.overrides.contains(dot));
    let current = renewals.clone().filter(|(dot, _)| !is_overridden(*dot));
    current.map(|(_, it)| deadline(it)).reduce(later_deadline).unwrap_or(default)
}

impl Row {
    /// The parts of provisional folds that renewals have ended by this time.
    #[must_use]
    pub fn parts_ended_by(&self, time: Millis) -> DotSet {
        let renewals = Renewals::of(self);
        let parts = self.entries().iter().filter_map(|it| renewals.shortened_parts(it)).flatten();
        parts.filter(|part| !part.is_visible(time)).map(|part| part.dot).collect()
    }

    /// When an entry of this row expires, after the row's renewals.
    #[must_use]
    pub fn expiry_of(&self, entry: &Entry) -> Option<Millis> {
        Renewals::of(self).expiry_of(entry)
    }

    /// A view of this row without renewals and fold records, whose values carry their effective
    /// expiry. It must not be stored or sent to a replica.
    #[must_use]
    pub fn renewed(&self) -> Cow<'_, Self> {
        let view = |values| Cow::Owned(Self::new(values, self.context().clone()));
        Renewals::of(self).values().map_or(Cow::Borrowed(self), view)
    }
}
