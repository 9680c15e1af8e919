//! The chunks of Automerge's binary format.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::io::Read;

use flate2::bufread::DeflateDecoder;
use meridian_base::varint::put_u64;
use sha2::{Digest, Sha256};

use crate::builtin::reader::{Parsed, Reader};

const MAGIC: &[u8] = b"\x85\x6f\x4a\x83";

pub(super) const EMPTY_DOCUMENT: &[u8] =
    b"\x85\x6f\x4a\x83\xb8\x1a\x95\x44\x00\x04\x00\x00\x00\x00";

const DOCUMENT: u8 = 0;
const CHANGE: u8 = 1;
const COMPRESSED_CHANGE: u8 = 2;
const BUNDLE: u8 = 3;

/// Sorts into the order that loads fastest: the largest document first, and changes after their
/// dependencies.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Document { len: Reverse<usize> },
    Bundle,
    Change { start_op: u64 },
}

/// A chunk with a valid checksum.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Chunk<'a> {
    pub(super) kind: Kind,
    /// The same for a change and its compressed form.
    pub(super) hash: [u8; 32],
    pub(super) encoded: &'a [u8],
    pub(super) body: Cow<'a, [u8]>,
}

impl<'a> Chunk<'a> {
    pub(super) fn read(input: &mut Reader<'a>, inflater: &mut Inflater) -> Parsed<Self> {
        let start = input.0;
        if input.take(4) != Ok(MAGIC) {
            return Err("the magic bytes are missing");
        }
        let checksum = input.take(4)?;
        let (tag, body) = match (input.byte()?, input.bytes()?) {
            (COMPRESSED_CHANGE, body) => (CHANGE, Cow::Owned(inflater.inflate(body)?)),
            (tag, body) => (tag, Cow::Borrowed(body)),
        };
        let hash = hash(tag, &body);
        if !hash.starts_with(checksum) {
            return Err("a checksum is wrong");
        }
        let kind = match tag {
            DOCUMENT => Kind::Document { len: Reverse(body.len()) },
            BUNDLE => Kind::Bundle,
            CHANGE => Kind::Change { start_op: change_header(&mut Reader(&body))?.1 },
            _ => return Err("a chunk has an unknown type"),
        };
        Ok(Self { kind, hash, encoded: input.since(start), body })
    }

    pub(super) fn is_document(&self) -> bool {
        matches!(self.kind, Kind::Document { .. })
    }
}

pub(super) fn hash(tag: u8, body: &[u8]) -> [u8; 32] {
    let mut header = vec![tag];
    put_u64(&mut header, body.len() as u64);
    Sha256::new().chain_update(header).chain_update(body).finalize().into()
}

/// Reads a change up to its timestamp. Returns its actor and the counter of its first operation.
pub(super) fn change_header<'a>(input: &mut Reader<'a>) -> Parsed<(&'a [u8], u64)> {
    skip_hashes(input)?;
    let (actor, _sequence) = (input.bytes()?, input.uint()?);
    Ok((actor, input.uint()?))
}

pub(super) fn skip_hashes(input: &mut Reader<'_>) -> Parsed<()> {
    let count = input.uint()?;
    input.take(count.saturating_mul(32)).map(drop)
}

/// Decompresses, up to a total size.
pub(super) struct Inflater {
    remaining: u64,
}

impl Inflater {
    pub(super) fn new() -> Self {
        Self { remaining: 64 << 20 }
    }

    pub(super) fn inflate(&mut self, compressed: &[u8]) -> Parsed<Vec<u8>> {
        let mut out = Vec::new();
        let read = DeflateDecoder::new(compressed).take(self.remaining + 1).read_to_end(&mut out);
        let len = read.or(Err("compressed data is damaged"))? as u64;
        self.remaining =
            self.remaining.checked_sub(len).ok_or("the decompressed data exceeds 64 MiB")?;
        Ok(out)
    }
}
