//! The entry that describes a folded value. `docs/formats/rows.md` has its encoding.

use bytes::Bytes;
use meridian_types::varint::{DecodeError, Reader, put_bytes, put_u64};
use meridian_types::{Hlc, Millis};

use crate::{Dot, DotSet, Entry};

/// Tells a record from a client's value that expired at time zero. The version follows.
const MAGIC: &[u8] = b"\xfffold\x00";
const FINAL: u8 = 1;
const WITH_PARTS: u8 = 2;
const WHAT: &str = "fold record";

#[derive(Clone, Debug)]
pub(crate) struct Record {
    /// The folded value.
    pub(crate) value: Dot,
    /// The entries that were merged, which may be folded values themselves. Also `value` if the fold
    /// left out replaced parts, because it then equals no merge that a watcher has.
    pub(crate) inputs: DotSet,
    /// Covers every client write in the value. INVARIANT: not empty.
    pub(crate) sources: DotSet,
    /// What those writes had replaced, and what made the fold leave out parts.
    pub(crate) replaced: DotSet,
    /// Covers the renewals that the value's deadline already reflects.
    pub(crate) renewals: DotSet,
    pub(super) lifetime: Lifetime,
    /// The encoded client writes of a provisional fold. Most reads need not decode them.
    pub(super) parts: Bytes,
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
        let record = Self::decode(&value.slice_ref(value.strip_prefix(MAGIC)?)).ok()?;
        (!record.sources.is_empty()).then_some(record)
    }

    pub(super) fn to_bytes(&self) -> Bytes {
        let mut out = MAGIC.to_vec();
        out.push(if self.is_provisional() { WITH_PARTS } else { FINAL });
        self.value.encode(&mut out);
        for dots in [&self.inputs, &self.sources, &self.replaced, &self.renewals] {
            put_bytes(&mut out, &dots.to_bytes());
        }
        put_u64(&mut out, self.lifetime.first_deadline.0);
        put_u64(&mut out, self.lifetime.shortest_ttl_ms);
        if self.is_provisional() {
            put_bytes(&mut out, &self.parts);
        }
        out.into()
    }

    fn decode(bytes: &Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let version = reader.u8(WHAT)?;
        let value = Dot::decode(&mut reader)?;
        let mut dots = || DotSet::from_bytes(reader.bytes(WHAT)?);
        let (inputs, sources, replaced, renewals) = (dots()?, dots()?, dots()?, dots()?);
        let first_deadline = Millis(reader.u64(WHAT)?);
        let lifetime = Lifetime { first_deadline, shortest_ttl_ms: reader.u64(WHAT)? };
        let parts = match version {
            FINAL => Bytes::new(),
            WITH_PARTS => reader.shared_bytes(bytes, WHAT)?,
            _ => return Err(reader.invalid(WHAT)),
        };
        reader.finish()?;
        Ok(Self { value, inputs, sources, replaced, renewals, lifetime, parts })
    }

    pub(crate) const fn is_provisional(&self) -> bool {
        !self.parts.is_empty()
    }

    /// The client writes of a provisional fold, without their deadlines. A fold with malformed parts
    /// counts as final.
    pub(super) fn parts(&self) -> Option<Vec<Entry>> {
        let (mut reader, mut parts) = (Reader::new(&self.parts), Vec::new());
        while reader.remaining() > 0 {
            let (dot, stamp) = (Dot::decode(&mut reader).ok()?, Hlc(reader.fixed_u64(WHAT).ok()?));
            let value = Some(reader.shared_bytes(&self.parts, WHAT).ok()?);
            parts.push(Entry { dot, stamp, expires: None, value });
        }
        self.is_provisional().then_some(parts)
    }

    /// The parts that are left without `removed`; `None` if that covers none of them.
    pub(super) fn remainder(&self, removed: &DotSet) -> Option<Vec<Entry>> {
        let mut parts =
            (self.is_provisional() && self.overlaps(removed)).then(|| self.parts())??;
        let count = parts.len();
        parts.retain(|part| !removed.contains(part.dot));
        (parts.len() < count).then_some(parts)
    }

    pub(crate) fn overlaps(&self, dots: &DotSet) -> bool {
        !dots.is_empty() && self.sources.difference(dots) != self.sources
    }
}

pub(super) fn encode_parts(parts: &[Entry]) -> Bytes {
    let mut out = Vec::new();
    for part in parts {
        part.dot.encode(&mut out);
        out.extend_from_slice(&part.stamp.0.to_be_bytes());
        put_bytes(&mut out, part.value.as_deref().unwrap_or_default());
    }
    out.into()
}
