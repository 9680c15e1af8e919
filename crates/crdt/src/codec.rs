//! Canonical bytes of clocks, contexts, rows and deltas: equal states, equal bytes.
//!
//! `docs/formats/rows.md` describes them. Golden tests guard them.

use bytes::Bytes;
use meridian_types::varint::{DecodeError, Reader, put_bytes, put_u64};
use meridian_types::{Hlc, Millis, Mutation, broken};

use crate::dotset::{DOTS, DOTS_WITH_CLOSINGS};
use crate::write_contexts::{self, ROW_WITH_WRITE_CONTEXTS};
use crate::{Context, Delta, Dot, DotSet, Entry, Row, VnodeClock};

/// Where the version of a row's bytes is in its first byte: that of the dots of its context.
const VERSION_BITS: u8 = 0x0f;
/// Set in a row's first byte: exactly one entry. No count follows, the entry's flags are in the
/// first byte as well, and its value runs to the end of the buffer.
const ROW_SINGLE: u8 = 0x10;
/// Set in a row's first byte: a context follows it.
const ROW_CONTEXT: u8 = 0x20;
/// How far the flags of a single entry are shifted up in the row's first byte.
const SINGLE_FLAGS_SHIFT: u32 = 6;

/// The entry has no value.
const ENTRY_MARKER: u8 = 0x01;
/// An expiry follows the stamp.
const ENTRY_EXPIRES: u8 = 0x02;
const ENTRY_FLAGS: u8 = ENTRY_MARKER | ENTRY_EXPIRES;

/// The first byte of a context, delta or token that starts with the dot of a prerequisite.
const WITH_PREREQUISITE: u8 = 4;

/// Fewest bytes of an encoded entry: flags, dot, stamp, length of the value.
const ENTRY_MIN_BYTES: usize = 1 + 10 + 8 + 1;

impl VnodeClock {
    /// The clock's canonical bytes.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        append_dots(Vec::new(), &self.seen)
    }

    /// Reads a clock back.
    ///
    /// # Errors
    /// Bytes that no clock encodes to.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        Ok(Self { seen: dots_from_bytes(bytes, "vnode clock")? })
    }
}

impl Context {
    /// The context's canonical bytes.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.encode_prerequisite(&mut out);
        append_dots(out, &self.seen)
    }

    /// Reads a context back.
    ///
    /// # Errors
    /// Bytes that no context encodes to.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        let (prerequisite, at) = decode_prerequisite(bytes)?;
        Ok(Self::from(dots_from_bytes(&bytes[at..], "context")?).after(prerequisite))
    }

    pub(crate) fn encode_prerequisite(&self, out: &mut Vec<u8>) {
        if let Some(dot) = self.prerequisite() {
            out.push(WITH_PREREQUISITE);
            dot.encode(out);
        }
    }
}

/// The prerequisite with which `bytes` start, if any, and the length of its encoding.
pub(crate) fn decode_prerequisite(bytes: &[u8]) -> Result<(Option<Dot>, usize), DecodeError> {
    if bytes.first() != Some(&WITH_PREREQUISITE) {
        return Ok((None, 0));
    }
    let mut reader = Reader::new(bytes);
    reader.u8("prerequisite")?;
    Ok((Some(Dot::decode(&mut reader)?), reader.position()))
}

impl DotSet {
    /// The set's canonical bytes.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        append_dots(Vec::new(), self)
    }

    /// Reads a set back.
    ///
    /// # Errors
    /// Bytes that no set encodes to.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        dots_from_bytes(bytes, "set of dots")
    }
}

fn append_dots(mut out: Vec<u8>, dots: &DotSet) -> Vec<u8> {
    out.reserve_exact(1 + dots.encoded_len_hint());
    out.push(dots.version());
    dots.encode(&mut out);
    out
}

fn dots_from_bytes(bytes: &[u8], what: &'static str) -> Result<DotSet, DecodeError> {
    let mut reader = Reader::new(bytes);
    let version = reader.u8(what)?;
    check_version(what, version)?;
    let dots = DotSet::decode(&mut reader, version)?;
    reader.finish()?;
    Ok(dots)
}

/// Refuses what only later versions write.
pub(crate) fn check_version(what: &'static str, version: u8) -> Result<(), DecodeError> {
    match version {
        DOTS | DOTS_WITH_CLOSINGS => Ok(()),
        version => Err(DecodeError::UnknownVersion { what, version }),
    }
}

impl Row {
    /// The row's canonical bytes.
    ///
    /// A row with one entry and no context costs at most 32 bytes beyond its value, for node ids
    /// below 2^21, counters below 2^42 and expiry in this century; 42 at the ends of the types.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let size = size_hint(self.entries(), self.context());
        let mut out = Vec::with_capacity(size + self.write_contexts.encoded_len_hint());
        self.encode(&mut out);
        out
    }

    /// Appends the row's canonical bytes.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.write_contexts.encode(self.entries(), out);
        encode_parts(self.entries(), self.context(), out);
    }

    /// Reads a row back. Values are views into `bytes`.
    ///
    /// # Errors
    /// Bytes that no row encodes to.
    ///
    /// # Panics
    /// Only in the tests that set [`Mutation::PanicOnRow`].
    pub fn from_bytes(bytes: &Bytes) -> Result<Self, DecodeError> {
        let is_marked = || bytes.windows(5).any(|word| word == b"panic");
        assert!(!(broken(Mutation::PanicOnRow) && is_marked()), "a bug");
        if bytes.first() == Some(&ROW_WITH_WRITE_CONTEXTS) {
            return write_contexts::decode(bytes, |at| Self::from_plain_bytes(&bytes.slice(at..)));
        }
        Self::from_plain_bytes(bytes)
    }

    /// Reads a row without write contexts.
    fn from_plain_bytes(bytes: &Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let header = reader.u8("row header")?;
        check_version("row", header & VERSION_BITS)?;
        let flags = header >> SINGLE_FLAGS_SHIFT;
        if header & ROW_SINGLE == 0 && flags != 0 {
            return Err(DecodeError::Invalid { at: 0, what: "row header" });
        }
        let context = decode_context(header, &mut reader)?;
        if header & ROW_SINGLE != 0 {
            let entry = decode_entry_head(flags, &mut reader)?;
            let value = bytes.slice(reader.position()..);
            return Ok(Self::of_one(with_value(entry, flags, value, &reader)?, context));
        }
        let entries = decode_entries(bytes, &mut reader)?;
        reader.finish()?;
        Ok(Self::new(entries, context))
    }
}

fn size_hint(entries: &[Entry], context: &Context) -> usize {
    let values: usize =
        entries.iter().map(|entry| 40 + entry.value.as_ref().map_or(0, Bytes::len)).sum();
    8 + values + context.seen.encoded_len_hint()
}

fn encode_parts(entries: &[Entry], context: &Context, out: &mut Vec<u8>) {
    let mut header = context.seen.version();
    if !context.is_empty() {
        header |= ROW_CONTEXT;
    }
    if let [entry] = entries {
        header |= ROW_SINGLE | flags_of(entry) << SINGLE_FLAGS_SHIFT;
    }
    out.push(header);
    if !context.is_empty() {
        context.seen.encode(out);
    }
    if let [entry] = entries {
        encode_entry_head(entry, out);
        out.extend_from_slice(entry.value.as_deref().unwrap_or_default());
        return;
    }
    put_u64(out, entries.len() as u64);
    for entry in entries {
        out.push(flags_of(entry));
        encode_entry_head(entry, out);
        put_bytes(out, entry.value.as_deref().unwrap_or_default());
    }
}

fn decode_context(header: u8, reader: &mut Reader<'_>) -> Result<Context, DecodeError> {
    let version = header & VERSION_BITS;
    if header & ROW_CONTEXT == 0 {
        let is_plain = version == DOTS;
        return if is_plain { Ok(Context::default()) } else { Err(reader.invalid("row header")) };
    }
    let seen = DotSet::decode(reader, version)?;
    if seen.is_empty() {
        return Err(reader.invalid("context of a row"));
    }
    Ok(seen.into())
}

fn decode_entries(bytes: &Bytes, reader: &mut Reader<'_>) -> Result<Vec<Entry>, DecodeError> {
    let count = reader.count(ENTRY_MIN_BYTES, "number of entries")?;
    if count == 1 {
        return Err(reader.invalid("number of entries"));
    }
    let mut entries: Vec<Entry> = Vec::with_capacity(count);
    for _ in 0..count {
        let flags = reader.u8("flags of an entry")?;
        if flags & !ENTRY_FLAGS != 0 {
            return Err(reader.invalid("flags of an entry"));
        }
        let entry = decode_entry_head(flags, reader)?;
        let value = reader.shared_bytes(bytes, "value")?;
        if entries.last().is_some_and(|last| last.dot >= entry.dot) {
            return Err(reader.invalid("order of entries"));
        }
        entries.push(with_value(entry, flags, value, reader)?);
    }
    Ok(entries)
}

fn flags_of(entry: &Entry) -> u8 {
    let marker = if entry.value.is_none() { ENTRY_MARKER } else { 0 };
    let expires = if entry.expires.is_some() { ENTRY_EXPIRES } else { 0 };
    marker | expires
}

fn encode_entry_head(entry: &Entry, out: &mut Vec<u8>) {
    entry.dot.encode(out);
    out.extend_from_slice(&entry.stamp.0.to_be_bytes());
    if let Some(at) = entry.expires {
        put_u64(out, at.0);
    }
}

/// The entry without its value.
fn decode_entry_head(flags: u8, reader: &mut Reader<'_>) -> Result<Entry, DecodeError> {
    let dot = Dot::decode(reader)?;
    let stamp = Hlc(reader.fixed_u64("entry timestamp")?);
    let expires = match flags & ENTRY_EXPIRES {
        0 => None,
        _ => Some(Millis(reader.u64("expiry of an entry")?)),
    };
    Ok(Entry { dot, stamp, expires, value: None })
}

fn with_value(
    entry: Entry,
    flags: u8,
    value: Bytes,
    reader: &Reader<'_>,
) -> Result<Entry, DecodeError> {
    if flags & ENTRY_MARKER == 0 {
        return Ok(Entry { value: Some(value), ..entry });
    }
    if !value.is_empty() {
        return Err(reader.invalid("value of a tombstone"));
    }
    Ok(entry)
}

impl Delta {
    /// The delta's canonical bytes: its prerequisite, if any, and the row that it is.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let entries = std::slice::from_ref(&self.entry);
        let mut out = Vec::with_capacity(size_hint(entries, &self.context));
        self.context.encode_prerequisite(&mut out);
        encode_parts(entries, &self.context, &mut out);
        out
    }

    /// Reads a delta back. The value is a view into `bytes`.
    ///
    /// # Errors
    /// Bytes that no delta encodes to.
    pub fn from_bytes(bytes: &Bytes) -> Result<Self, DecodeError> {
        let (prerequisite, at) = decode_prerequisite(bytes)?;
        let rest = (at > 0).then(|| bytes.slice(at..));
        let row = Row::from_plain_bytes(rest.as_ref().unwrap_or(bytes))?;
        let (mut entries, context) = row.into_parts();
        match (entries.pop(), entries.is_empty()) {
            (Some(entry), true) => Ok(Self { entry, context: context.after(prerequisite) }),
            _ => Err(DecodeError::Invalid { at: 0, what: "number of entries of a delta" }),
        }
    }
}
