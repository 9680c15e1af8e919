//! The entry that describes a folded value. `docs/formats/rows.md` has its encoding.

use bytes::Bytes;
use meridian_types::varint::{DecodeError, Reader, put_bytes, put_u64};
use meridian_types::{Hlc, Millis, ModuleId};

use crate::{Dot, DotSet, Entry};

/// Tells a record from a client's value that expired at time zero. The version follows.
const MAGIC: &[u8] = b"\xfffold\x00";
const FINAL: u8 = 1;
const WITH_PARTS: u8 = 2;
const MARKED: u8 = 3;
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
    /// Unknown in versions 1 and 2.
    pub(super) marks: Marks,
}

/// Names the modules whose results are in a folded value, the latest first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Marks(Vec<u64>);

impl Marks {
    const MAX: usize = 8;

    /// Stands for the makers of an unmarked input, and for those that did not fit.
    const UNKNOWN: u64 = 0;

    fn of(module: ModuleId) -> u64 {
        u64::from_be_bytes(module.0.first_chunk().copied().unwrap_or_default()).max(1)
    }

    /// The marks of a value that `module` made of these folded values and of client writes.
    pub(super) fn new(module: Option<ModuleId>, inputs: &[&Record]) -> Self {
        let mut inherited =
            Vec::from_iter(inputs.iter().flat_map(|it| it.marks.0.iter().enumerate()));
        // The latest modules of every input are the likeliest to be rolled back.
        inherited.sort_unstable();
        let mut marks = Vec::from_iter(module.map(Self::of));
        for (_, &mark) in inherited {
            if marks.len() <= Self::MAX && !marks.contains(&mark) {
                marks.push(mark);
            }
        }
        if marks.len() > Self::MAX {
            marks.retain(|&mark| mark != Self::UNKNOWN);
            marks.truncate(Self::MAX - 1);
            marks.push(Self::UNKNOWN);
        }
        Self(marks)
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put_u64(out, self.0.len() as u64);
        self.0.iter().for_each(|mark| out.extend_from_slice(&mark.to_be_bytes()));
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let count = reader.count(size_of::<u64>(), WHAT)?;
        if count > Self::MAX {
            return Err(reader.invalid(WHAT));
        }
        (0..count).map(|_| reader.fixed_u64(WHAT)).collect::<Result<_, _>>().map(Self)
    }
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

    pub(crate) fn of(entry: &Entry) -> Option<Self> {
        let value = entry.value.as_ref().filter(|_| entry.expires == Some(Self::EXPIRES))?;
        let record = Self::decode(&value.slice_ref(value.strip_prefix(MAGIC)?)).ok()?;
        (!record.sources.is_empty()).then_some(record)
    }

    /// Encodes the record of a new fold, which has no parts.
    pub(super) fn to_bytes(&self) -> Bytes {
        let mut out = MAGIC.to_vec();
        out.push(MARKED);
        self.value.encode(&mut out);
        for dots in [&self.inputs, &self.sources, &self.replaced, &self.renewals] {
            put_bytes(&mut out, &dots.to_bytes());
        }
        put_u64(&mut out, self.lifetime.first_deadline.0);
        put_u64(&mut out, self.lifetime.shortest_ttl_ms);
        self.marks.encode(&mut out);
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
        let unknown = || Marks(vec![Marks::UNKNOWN]);
        let (parts, marks) = match version {
            FINAL => (Bytes::new(), unknown()),
            WITH_PARTS => (reader.shared_bytes(bytes, WHAT)?, unknown()),
            MARKED => (Bytes::new(), Marks::decode(&mut reader)?),
            _ => return Err(reader.invalid(WHAT)),
        };
        reader.finish()?;
        Ok(Self { value, inputs, sources, replaced, renewals, lifetime, parts, marks })
    }

    /// Whether a result of this module is in the value; `None` if the record does not say.
    pub(crate) fn is_made_by(&self, module: ModuleId) -> Option<bool> {
        let Marks(marks) = &self.marks;
        let is_named = marks.contains(&Marks::of(module));
        (is_named || !marks.contains(&Marks::UNKNOWN)).then_some(is_named)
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

#[cfg(test)]
mod tests {
    use super::*;

    /// The fields of version 1, for the fold of two writes that expire at 100.
    fn fields() -> Vec<u8> {
        let actor = b"\0\0\0\0\0\0\0\0\x01";
        let both = [&b"\x0e\x01\x01"[..], actor, b"\x01\0\x01"].concat();
        [&actor[..], b"\x04", &both, &both, b"\x02\x01\0\x02\x01\0\x64\x64"].concat()
    }

    fn decode(version: u8, rest: &[u8]) -> Result<Record, DecodeError> {
        Record::decode(&[&[version][..], &fields(), rest].concat().into())
    }

    fn module(number: u8) -> ModuleId {
        ModuleId(std::array::from_fn(|at| if at < 7 { 0xa0 } else { number }))
    }

    fn folded(number: u8, inputs: &[&Record]) -> Record {
        let marks = Marks::new(Some(module(number)), inputs);
        Record { marks, ..decode(FINAL, &[]).unwrap() }
    }

    #[test]
    fn a_marked_record_has_a_fixed_encoding() {
        let marks = b"\x02\xa0\xa0\xa0\xa0\xa0\xa0\xa0\x02\xa0\xa0\xa0\xa0\xa0\xa0\xa0\x01";
        let record = folded(2, &[&folded(1, &[])]);
        assert_eq!(record.to_bytes(), [&b"\xfffold\0\x03"[..], &fields(), marks].concat());
        assert_eq!(decode(MARKED, marks).unwrap().marks, record.marks);
        assert!((0..marks.len()).all(|length| decode(MARKED, &marks[..length]).is_err()));
        assert!(decode(FINAL, marks).is_err());
        assert!(decode(MARKED, &[&[9][..], &[1; 72]].concat()).is_err(), "too many marks");
    }

    #[test]
    fn marks_are_inherited_once_each() {
        let record = folded(3, &[&folded(1, &[]), &folded(3, &[&folded(2, &[])])]);
        let made = [1, 2, 3, 4].map(|number| record.is_made_by(module(number)));
        assert_eq!(made, [true, true, true, false].map(Some));
        assert_eq!(record.marks.0.len(), 3);
    }

    #[test]
    fn any_module_may_have_made_an_unmarked_input() {
        let unmarked = decode(FINAL, &[]).unwrap();
        assert_eq!(unmarked.is_made_by(module(1)), None);
        let record = folded(2, &[&folded(2, &[&unmarked])]);
        assert_eq!([1, 2].map(|number| record.is_made_by(module(number))), [None, Some(true)]);
    }

    #[test]
    fn the_oldest_marks_become_unknown() {
        let after = |last| (2..=last).fold(folded(1, &[]), |input, it| folded(it, &[&input]));
        assert_eq!([1, 9].map(|it| after(8).is_made_by(module(it))), [Some(true), Some(false)]);
        let record = after(20);
        assert_eq!([13, 14].map(|it| record.is_made_by(module(it))), [None, Some(true)]);
        assert_eq!(record.marks.0.len(), Marks::MAX);
    }
}
