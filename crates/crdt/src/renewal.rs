//! Changes the lifetime of values without rewriting them.
//!
//! A copy of the value under a new dot would survive a concurrent delete or overwrite. A renewal
//! only names the versions that its writer observed, so it has no effect once they are gone. It is
//! stored in their row as an entry that expired at time zero, which no reader shows.

use std::borrow::Cow;

use bytes::Bytes;
use meridian_types::varint::{DecodeError, Reader, put_u64};
use meridian_types::{Hlc, Millis};
use xxhash_rust::xxh3::xxh3_64;

use crate::dotset::DOTS;
use crate::{Context, CounterSet, Dot, DotSet, Entry, Row};

/// Tells a renewal from a client's value that expired at time zero. The last byte is the version.
const MAGIC: &[u8] = b"\xffrenew\x00\x01";
const WHAT: &str = "renewal";
/// Fewest bytes of a version: its timestamp, dot and hash.
const VERSION_MIN_BYTES: usize = 8 + 10 + 8;

/// A new deadline for some versions of a row of an LWW or siblings table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Renewal {
    until: Option<Millis>,
    // INVARIANT: not empty.
    versions: Vec<Version>,
    /// The earlier renewals that it overrides. Its context names only the last ones, because a whole
    /// clock would also remove an old value from a replica that still lacks the new one.
    overrides: DotSet,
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
    /// The [`Entry::expires`] of every renewal.
    pub const EXPIRES: Millis = Millis(0);

    /// The renewal of all values that are live at `now`, and the context to write it with. `None`
    /// if there are none.
    #[must_use]
    pub fn of(row: &Row, now: Millis, until: Option<Millis>) -> Option<(Self, Context)> {
        let versions: Vec<_> = row.live(now).map(Version::of).collect();
        if versions.is_empty() {
            return None;
        }
        let mut new = Self { until, versions, overrides: DotSet::default() };
        let mut context = Context::default();
        for (dot, old) in Renewals::of(row).0 {
            new.overrides.union_with(&old.overrides);
            new.overrides.insert_counters(dot.actor, &CounterSet::up_to(dot.counter));
            // A renewal stays if it has ended another value, which would return without it.
            if row.entries().iter().all(|entry| !old.names(entry) || new.names(entry)) {
                context.insert(dot);
            }
        }
        Some((new, context))
    }

    /// Whether this renewal applies to `entry`.
    #[must_use]
    pub fn names(&self, entry: &Entry) -> bool {
        self.versions.iter().any(|version| version.is(entry))
    }

    /// The dots of the versions that it applies to.
    pub fn dots(&self) -> impl Iterator<Item = Dot> + '_ {
        self.versions.iter().map(|version| version.dot)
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
        out.push(self.until.is_some().into());
        if let Some(at) = self.until {
            put_u64(&mut out, at.0);
        }
        put_u64(&mut out, self.versions.len() as u64);
        for version in &self.versions {
            out.extend_from_slice(&version.stamp.0.to_be_bytes());
            version.dot.encode(&mut out);
            out.extend_from_slice(&version.hash.to_be_bytes());
        }
        self.overrides.encode(&mut out);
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
        let overrides = DotSet::decode(&mut reader, DOTS)?;
        reader.finish()?;
        Ok(Self { until, versions, overrides })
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

/// The renewals of one row, decoded once.
#[derive(Clone)]
pub(crate) struct Renewals(Vec<(Dot, Renewal)>);

impl Renewals {
    pub(crate) fn of(row: &Row) -> Self {
        Self(row.entries().iter().filter_map(|it| Some((it.dot, it.renewal()?))).collect())
    }

    /// Of concurrent renewals the longest wins.
    fn expiry_of(&self, entry: &Entry) -> Option<Millis> {
        let naming = || self.0.iter().filter(|(_, it)| it.names(entry));
        let is_overridden = |dot: Dot| naming().any(|(_, it)| it.overrides.contains(dot));
        let deadlines = naming().filter(|(dot, _)| !is_overridden(*dot)).map(|(_, it)| it.until);
        let longer = |one: Option<Millis>, other| one.zip(other).map(|(one, other)| one.max(other));
        deadlines.reduce(longer).unwrap_or(entry.expires)
    }

    pub(crate) fn shows(&self, entry: &Entry, now: Millis) -> bool {
        entry.value.is_some() && self.expiry_of(entry).is_none_or(|at| now < at)
    }
}

impl Row {
    /// When an entry of this row expires, after the row's renewals.
    #[must_use]
    pub fn expiry_of(&self, entry: &Entry) -> Option<Millis> {
        Renewals::of(self).expiry_of(entry)
    }

    /// A view of this row without renewals, whose values carry their renewed expiry. It must not be
    /// stored or sent to a replica.
    #[must_use]
    pub fn renewed(&self) -> Cow<'_, Self> {
        let renewals = Renewals::of(self);
        if renewals.0.is_empty() {
            return Cow::Borrowed(self);
        }
        let values = self.entries().iter().filter(|entry| !entry.is_renewal());
        let values = values.map(|it| Entry { expires: renewals.expiry_of(it), ..it.clone() });
        Cow::Owned(Self::new(values, self.context().clone()))
    }
}
