//! Fold records of versions 1 and 2, which releases up to 0.1.2 write.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_crdt::{Delta, Dot, DotSet, Entry, Row};
use meridian_types::varint::{Reader, put_bytes};

use super::{WHAT, put_dot, read_dot};

const MAGIC: &[u8] = b"\xfffold\0";

/// The version of a fold record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Version {
    /// It does not name the modules that made the value.
    Unmarked = 1,
    /// A provisional fold, which keeps its client writes as parts.
    WithParts = 2,
    #[default]
    Current = 3,
}

struct Record<'a> {
    version: u8,
    value: Dot,
    inputs: DotSet,
    sources: DotSet,
    /// The encoded fields that all versions have.
    fields: &'a [u8],
    rest: &'a [u8],
}

impl<'a> Record<'a> {
    fn of(entry: &'a Entry) -> Option<Self> {
        let (&version, bytes) = entry.value.as_ref()?.strip_prefix(MAGIC)?.split_first()?;
        let mut reader = Reader::new(bytes);
        let value = read_dot(&mut reader);
        let [inputs, sources, _, _] =
            [(); 4].map(|()| DotSet::from_bytes(reader.bytes(WHAT).unwrap()).unwrap());
        let _lifetime = [(); 2].map(|()| reader.u64(WHAT).unwrap());
        let (fields, rest) = bytes.split_at(reader.position());
        Some(Self { version, value, inputs, sources, fields, rest })
    }

    /// The encoded parts by their dots; `None` for a final fold.
    fn parts(&self) -> Option<BTreeMap<Dot, Vec<u8>>> {
        if self.version != Version::WithParts as u8 {
            return None;
        }
        let bytes = Reader::new(self.rest).bytes(WHAT).unwrap();
        let (mut reader, mut parts) = (Reader::new(bytes), BTreeMap::new());
        while reader.remaining() > 0 {
            let (start, dot) = (reader.position(), read_dot(&mut reader));
            reader.fixed_u64(WHAT).and_then(|_stamp| reader.bytes(WHAT)).unwrap();
            parts.insert(dot, bytes[start..reader.position()].to_vec());
        }
        Some(parts)
    }

    /// The parts of a new fold of `row`; `None` if an input is a final fold, or nothing would change.
    fn parts_from(&self, row: &Row) -> Option<Vec<u8>> {
        // A fold that leaves out parts counts its own value as an input.
        if self.inputs.len() < 2 {
            return None;
        }
        let mut parts = BTreeMap::new();
        for input in row.entries().iter().filter(|it| self.inputs.contains(it.dot)) {
            if let Some(earlier) =
                row.entries().iter().filter_map(Record::of).find(|it| it.value == input.dot)
            {
                parts.extend(earlier.parts()?);
            } else {
                let mut part = Vec::new();
                put_dot(&mut part, input.dot);
                part.extend_from_slice(&input.stamp.0.to_be_bytes());
                put_bytes(&mut part, input.value.as_ref().unwrap());
                parts.insert(input.dot, part);
            }
        }
        parts.retain(|dot, _| self.sources.contains(*dot));
        Some(parts.into_values().flatten().collect())
    }
}

impl Version {
    /// Converts the record of a new fold of `row`; `None` if the release would not make that fold.
    pub(crate) fn convert(self, mut delta: Delta, row: &Row) -> Option<Delta> {
        let record = Record::of(&delta.entry).unwrap();
        let mut bytes = [MAGIC, &[self as u8], record.fields].concat();
        match self {
            Self::Unmarked => {}
            Self::WithParts => put_bytes(&mut bytes, &record.parts_from(row)?),
            Self::Current => return Some(delta),
        }
        delta.entry.value = Some(Bytes::from(bytes));
        Some(delta)
    }
}
