//! Merges Automerge changes and documents (`docs/adr/0079-shared-documents.md`).
//!
//! Automerge loads any concatenation of chunks, so the merge is their sorted union. It builds no
//! document, so it needs no change's dependencies.

mod chunk;
mod compact;
mod cost;

#[cfg(test)]
mod tests;

use bytes::Bytes;

use self::chunk::{Chunk, Inflater};
pub use self::compact::{compact_automerge, compact_automerge_within};
use super::Builtin;
use super::reader::Reader;
use crate::{MergeFault, Strength};

pub(super) const BUILTIN: Builtin = Builtin {
    name: "automerge",
    strength: Strength::Lattice,
    about: "an Automerge document: the union of changes and saved documents",
    samples: &[
        chunk::EMPTY_DOCUMENT,
        b"\x85\x6f\x4a\x83\x60\x85\xab\x96\x01\x20\x00\x01\xaa\x01\x01\x00\x00\x00\x06\x15\x03\
          \x34\x01\x42\x02\x56\x02\x57\x01\x70\x02\x7f\x01\x61\x01\x7f\x01\x7f\x14\x01\x7f\x00",
        b"\x85\x6f\x4a\x83\x62\xd7\xbe\x9c\x01\x40\x01\x60\x85\xab\x96\xa5\x21\xf2\xae\x77\x9e\
          \xe1\x00\x2b\x05\x3e\x52\x09\xc7\xa4\x0d\xc6\x2b\x8b\x10\xe0\xfb\x7b\xdb\x98\xb6\x5e\
          \x36\x01\xaa\x02\x02\x00\x00\x00\x06\x15\x03\x34\x01\x42\x02\x56\x02\x57\x01\x70\x02\
          \x7f\x01\x62\x01\x7f\x01\x7f\x14\x02\x7f\x00",
    ],
    function: merge,
};

fn merge(siblings: &[Bytes]) -> Result<Bytes, MergeFault> {
    Ok(concat(&union(siblings)?).into())
}

fn union(values: &[Bytes]) -> Result<Vec<Chunk<'_>>, MergeFault> {
    let (mut chunks, mut inflater) = (Vec::new(), Inflater::new());
    for value in values {
        let mut input = Reader(value);
        while !input.0.is_empty() {
            chunks.push(Chunk::read(&mut input, &mut inflater).map_err(|why| {
                let len = value.len();
                MergeFault::NotUnderstood(format!(
                    "cannot read {len} bytes as Automerge data: {why}"
                ))
            })?);
        }
    }
    chunks.sort();
    chunks.dedup_by_key(|chunk| chunk.hash);
    Ok(chunks)
}

fn concat(chunks: &[Chunk<'_>]) -> Vec<u8> {
    Vec::from_iter(chunks.iter().map(|chunk| chunk.encoded)).concat()
}
