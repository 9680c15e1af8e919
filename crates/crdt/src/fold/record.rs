//! The entry that describes a folded value. `docs/formats/rows.md` has its encoding.

use bytes::Bytes;
use meridian_types::Millis;
use meridian_types::varint::{DecodeError, Reader, put_bytes, put_u64};

use crate::{Dot, DotSet, Entry};

/// Tells a record from a client's value that expired at time zero. The last byte is the version.
const MAGIC: &[u8] = b"\xfffold\x00\x01";
const WHAT: &str = "fold record";

#[derive(Clone, Debug)]
pub(crate) struct Record {
    /// The folded value.
    pub(crate) value: Dot,
    /// The entries that were merged, which may be folded values themselves.
    pub(crate) inputs: DotSet,
    /// Covers every client write in the value. INVARIANT: not empty.
    pub(crate) sources: DotSet,
    /// What those writes had replaced.
    pub(crate) replaced: DotSet,
    /// Covers the renewals that the value's deadline already reflects.
    pub(crate) renewals: DotSet,
    pub(super) lifetime: Lifetime,
}

/// Bounds how far repeated folds postpone the expiry of a write. Zero without a TTL.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Lifetime {
    pub(super) first_deadline: Millis,
    pub(super) shortest_ttl_ms: u64,
}

impl Record {
    /// The [`Entry::expires`] of every record, so that no reader shows it.
    pub(crate) const EXPIRES: Millis = Millis(0);

    pub(super) fn of(entry: &Entry) -> Option<Self> {
        let value = entry.value.as_ref().filter(|_| entry.expires == Some(Self::EXPIRES))?;
        let record = Self::decode(value.strip_prefix(MAGIC)?).ok()?;
        (!record.sources.is_empty()).then_some(record)
    }

    pub(super) fn to_bytes(&self) -> Bytes {
        let mut out = MAGIC.to_vec();
        self.value.encode(&mut out);
        for dots in [&self.inputs, &self.sources, &self.replaced, &self.renewals] {
            put_bytes(&mut out, &dots.to_bytes());
        }
        put_u64(&mut out, self.lifetime.first_deadline.0);
        put_u64(&mut out, self.lifetime.shortest_ttl_ms);
        out.into()
    }

    fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let value = Dot::decode(&mut reader)?;
        let mut dots = || DotSet::from_bytes(reader.bytes(WHAT)?);
        let (inputs, sources, replaced, renewals) = (dots()?, dots()?, dots()?, dots()?);
        let first_deadline = Millis(reader.u64(WHAT)?);
        let lifetime = Lifetime { first_deadline, shortest_ttl_ms: reader.u64(WHAT)? };
        reader.finish()?;
        Ok(Self { value, inputs, sources, replaced, renewals, lifetime })
    }
}
