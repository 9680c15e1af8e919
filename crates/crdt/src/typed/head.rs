//! What the head row of a key says of all its rows.

use bytes::Bytes;
use meridian_types::Millis;
use meridian_types::varint::{DecodeError, Reader, put_bytes, put_u64};

use crate::codec::check_version;
use crate::{DotSet, Entry};

/// The value of a head row: what was deleted as a whole, and when the rest ends.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Head {
    /// The dots that are gone, whenever they come. See [`crate::typed::Mask`].
    pub cleared: DotSet,
    /// A deadline in the release format, from which on the whole key shows nothing. Other deadlines
    /// are read with [`crate::typed::Expiry`].
    pub expires: Option<Millis>,
}

const VERSION_BITS: u8 = 0x0f;
const EXPIRES: u8 = 0x10;
const CLEARED: u8 = 0x20;
/// An expiry section follows the header.
const LIFETIME: u8 = 0x40;
const WHAT: &str = "head of a key";

impl Head {
    /// What the siblings of a head row say together: everything that any of them cleared, and the
    /// longest life that any of them gives.
    ///
    /// # Errors
    /// A value that no head encodes to.
    pub fn of<'a>(entries: impl IntoIterator<Item = &'a Entry>) -> Result<Self, DecodeError> {
        let mut heads = entries.into_iter().map(Self::from_entry);
        let mut all = heads.next().transpose()?.unwrap_or_default();
        for head in heads {
            let head = head?;
            all.cleared.union_with(&head.cleared);
            all.expires = all.expires.zip(head.expires).map(|(one, other)| one.max(other));
        }
        Ok(all)
    }

    /// Whether the life of the key is over at `now`.
    #[must_use]
    pub fn has_ended(&self, now: Millis) -> bool {
        self.expires.is_some_and(|at| at <= now)
    }

    /// What one write to the head row says.
    ///
    /// # Errors
    /// As [`Self::of`].
    pub fn from_entry(entry: &Entry) -> Result<Self, DecodeError> {
        entry.value.as_ref().map_or(Ok(Self::default()), Self::from_bytes)
    }

    /// The canonical bytes.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        self.to_bytes_with(None)
    }

    pub(super) fn to_bytes_with(&self, lifetime: Option<&[u8]>) -> Bytes {
        let flags = if self.expires.is_some() { EXPIRES } else { 0 }
            | if self.cleared.is_empty() { 0 } else { CLEARED };
        let mut out = vec![self.cleared.version() | flags];
        if let Some(section) = lifetime {
            out[0] |= LIFETIME;
            put_bytes(&mut out, section);
        }
        if let Some(at) = self.expires {
            put_u64(&mut out, at.0);
        }
        if !self.cleared.is_empty() {
            self.cleared.encode(&mut out);
        }
        out.into()
    }

    /// Reads a head back.
    ///
    /// # Errors
    /// Bytes that no head encodes to.
    pub fn from_bytes(bytes: &Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let header = reader.u8(WHAT)?;
        let version = header & VERSION_BITS;
        check_version(WHAT, version)?;
        if header & !(VERSION_BITS | EXPIRES | CLEARED | LIFETIME) != 0 {
            return Err(reader.invalid(WHAT));
        }
        if header & LIFETIME != 0 {
            reader.bytes(WHAT)?;
        }
        let expires = match header & EXPIRES {
            0 => None,
            _ => Some(Millis(reader.u64(WHAT)?)),
        };
        let cleared = match header & CLEARED {
            0 => DotSet::default(),
            _ => DotSet::decode(&mut reader, version)?,
        };
        if cleared.is_empty() != (header & CLEARED == 0) || cleared.version() != version {
            return Err(reader.invalid(WHAT));
        }
        reader.finish()?;
        Ok(Self { cleared, expires })
    }
}

fn has_flag(entry: &Entry, flag: u8) -> bool {
    entry.value.as_ref().and_then(|value| value.first()).is_some_and(|header| header & flag != 0)
}

/// Whether an entry of a head row has a deadline in the release format.
pub(super) fn has_deadline(entry: &Entry) -> bool {
    has_flag(entry, EXPIRES)
}

/// The expiry section of an entry of a head row.
pub(super) fn lifetime_section(entry: &Entry) -> Result<Option<&[u8]>, DecodeError> {
    let value = entry.value.as_ref().filter(|_| has_flag(entry, LIFETIME));
    value.map(|value| Reader::new(&value[1..]).bytes(WHAT)).transpose()
}
