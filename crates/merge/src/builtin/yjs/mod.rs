//! Merges Yjs updates in the v1 encoding (`docs/adr/0079-shared-documents.md`).
//!
//! An update is a set of elements, each identified by a client and a clock, and a set of deleted
//! ids. The merge unites both sets. It builds no document, so it needs no element's dependencies.

mod decode;
mod encode;
mod unite;

#[cfg(test)]
mod tests;

use std::ops::Range;

use bytes::Bytes;

use super::Builtin;
use crate::{MergeFault, Strength};

pub(super) const BUILTIN: Builtin = Builtin {
    name: "yjs",
    strength: Strength::Lattice,
    about: "a Yjs document: the union of updates in the v1 encoding",
    samples: &[
        b"\x01\x01\x01\x00\x04\x01\x01t\x02ab\x00",
        b"\x01\x01\x01\x02\x84\x01\x01\x01c\x00",
        b"\x01\x01\x02\x00\xc4\x01\x00\x01\x01\x01x\x01\x01\x01\x01\x01",
        b"\x01\x02\x01\x00\x04\x01\x01t\x01a\x81\x01\x00\x01\x01\x01\x01\x01\x01",
        b"\x01\x01\x03\x00\x08\x01\x01l\x03\x7d\x01\x78\x77\x01s\x01\x03\x01\x01\x01",
    ],
    function: merge,
};

// The first byte of a struct holds its kind and three flags.
const KIND: u8 = 0x1f;
const HAS_KEY: u8 = 0x20;
const HAS_RIGHT: u8 = 0x40;
const HAS_LEFT: u8 = 0x80;

const COLLECTED: u8 = 0;
const DELETED: u8 = 1;
const JSON: u8 = 2;
const BINARY: u8 = 3;
const TEXT: u8 = 4;
const EMBED: u8 = 5;
const FORMAT: u8 = 6;
const TYPE: u8 = 7;
const ANY: u8 = 8;
const SUBDOCUMENT: u8 = 9;
const SKIP: u8 = 10;

/// A client and a clock.
type Id = (u64, u64);

/// Where an element was inserted.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Position<'a> {
    left: Option<Id>,
    right: Option<Id>,
    /// The encoded parent and map key. Only an element without neighbours has them.
    parent: &'a [u8],
    has_key: bool,
}

/// Elements with consecutive clocks, each inserted after the previous one.
#[derive(Clone, Copy)]
struct Run<'a> {
    client: u64,
    start: u64,
    end: u64,
    kind: u8,
    position: Position<'a>,
    /// The index of the first element in [`Contents`], if the kind has content.
    content: u64,
}

impl<'a> Run<'a> {
    fn position_at(&self, clock: u64) -> Position<'a> {
        if clock == self.start || self.kind == COLLECTED {
            return self.position;
        }
        let left = Some((self.client, clock - 1));
        Position { left, right: self.position.right, parent: &[], has_key: false }
    }

    fn slice(&self, Range { start, end }: Range<u64>) -> Self {
        let content = self.content + (start - self.start);
        Self { start, end, position: self.position_at(start), content, ..*self }
    }
}

/// The elements of all runs.
#[derive(Default)]
struct Contents<'a> {
    /// Clocks count UTF-16 code units.
    text: Vec<u16>,
    /// Other elements stay encoded.
    values: Vec<&'a [u8]>,
}

impl<'a> Contents<'a> {
    /// A run's text and values. At most one of them is not empty.
    fn of(&self, run: &Run<'_>) -> (&[u16], &[&'a [u8]]) {
        #[allow(clippy::cast_possible_truncation, reason = "used only where it indexes a vector")]
        let range = run.content as usize..(run.content + (run.end - run.start)) as usize;
        match run.kind {
            COLLECTED | DELETED => (&[], &[]),
            TEXT => (&self.text[range], &[]),
            _ => (&[], &self.values[range]),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Deletion {
    client: u64,
    start: u64,
    end: u64,
}

/// Any number of decoded updates.
#[derive(Default)]
struct Updates<'a> {
    runs: Vec<Run<'a>>,
    contents: Contents<'a>,
    deletions: Vec<Deletion>,
}

fn merge(siblings: &[Bytes]) -> Result<Bytes, MergeFault> {
    let mut updates = Updates::default();
    for sibling in siblings {
        updates.decode(sibling).map_err(|why| {
            let len = sibling.len();
            MergeFault::NotUnderstood(format!("cannot read {len} bytes as a Yjs v1 update: {why}"))
        })?;
    }
    updates.unite();
    Ok(updates.encode().into())
}
