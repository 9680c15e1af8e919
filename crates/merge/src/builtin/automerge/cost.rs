//! Estimates the memory that Automerge needs to load chunks.
//!
//! Columns are run-length encoded, so a few bytes can describe billions of operations, and the
//! library sets no limit.

use std::borrow::Cow;
use std::collections::BTreeSet;

use super::chunk::{Chunk, Inflater, Kind, change_header, skip_hashes};
use crate::builtin::reader::{Parsed, Reader};

const MAX_BYTES: u64 = 1 << 30;
const TOO_LARGE: &str =
    "loading it would take more than 1 GiB, or more than `storage.memory_mb` allows";

const BYTES_PER_CHANGE: u64 = 1_500;
const BYTES_PER_OPERATION: u64 = 400;

/// Each change repeats the ids of the actors that it refers to. Usual ids have 16 bytes.
const MAX_ACTOR_BYTES: usize = 128;

const MAX_COLUMNS: u64 = 256;

// The low bits of a column's specification.
const TYPE: u64 = 7;
const IS_COMPRESSED: u64 = 8;

const GROUP: u64 = 0;
const DELTA: u64 = 3;
const BOOLEAN: u64 = 4;
const STRING: u64 = 5;
const VALUE_METADATA: u64 = 6;
const VALUE: u64 = 7;

/// The specification and the uncompressed data of a column.
type Column<'a> = (u64, Cow<'a, [u8]>);

/// The cost of the chunks that were added so far.
pub(super) struct Cost<'a> {
    bytes: u64,
    max_bytes: u64,
    changes: u64,
    actors: BTreeSet<&'a [u8]>,
    inflater: Inflater,
}

impl<'a> Cost<'a> {
    pub(super) fn new(max_bytes: u64) -> Self {
        Self {
            bytes: 0,
            max_bytes: max_bytes.min(MAX_BYTES),
            changes: 0,
            actors: BTreeSet::new(),
            inflater: Inflater::new(),
        }
    }

    /// Fails if the chunk is malformed or the total exceeds the limit.
    pub(super) fn add(&mut self, chunk: &'a Chunk<'_>) -> Parsed<()> {
        let input = &mut Reader(&chunk.body);
        let (changes, operations) = match chunk.kind {
            Kind::Change { .. } => {
                self.add_actor(change_header(input)?.0)?;
                let (_time, _message) = (int(input)?, input.bytes()?);
                self.add_actors(input)?;
                (Vec::new(), layout(input)?)
            }
            Kind::Document { .. } => {
                self.add_actors(input)?;
                skip_hashes(input)?;
                let (changes, operations) = (layout(input)?, layout(input)?);
                (self.columns(changes, input)?, operations)
            }
            Kind::Bundle => {
                skip_hashes(input)?;
                self.add_actors(input)?;
                (self.columns(layout(input)?, input)?, layout(input)?)
            }
        };
        let count = self.rows(&changes)?.max(1);
        self.changes = self.changes.saturating_add(count);
        self.charge(count, BYTES_PER_CHANGE)?;
        let operations = self.columns(operations, input)?;
        let count = self.rows(&operations)?;
        self.charge(count, BYTES_PER_OPERATION)
    }

    fn charge(&mut self, count: u64, bytes_each: u64) -> Parsed<()> {
        self.bytes = self.bytes.saturating_add(count.saturating_mul(bytes_each));
        // The library caches a vector clock, of 4 bytes per actor, for every 16th change.
        let clocks = self.changes.saturating_mul(self.actors.len() as u64) / 4;
        if self.bytes.saturating_add(clocks) > self.max_bytes { Err(TOO_LARGE) } else { Ok(()) }
    }

    fn add_actors(&mut self, input: &mut Reader<'a>) -> Parsed<()> {
        (0..input.uint()?).try_for_each(|_| self.add_actor(input.bytes()?))
    }

    fn add_actor(&mut self, actor: &'a [u8]) -> Parsed<()> {
        if actor.len() > MAX_ACTOR_BYTES {
            return Err("an actor id exceeds 128 bytes");
        }
        self.actors.insert(actor);
        self.charge(1, MAX_ACTOR_BYTES as u64)
    }

    fn columns(
        &mut self,
        layout: Vec<(u64, u64)>,
        input: &mut Reader<'a>,
    ) -> Parsed<Vec<Column<'a>>> {
        let column = |(spec, len)| {
            let data = input.take(len)?;
            Ok(match spec & IS_COMPRESSED {
                0 => (spec, Cow::Borrowed(data)),
                _ => (spec ^ IS_COMPRESSED, Cow::Owned(self.inflater.inflate(data)?)),
            })
        };
        layout.into_iter().map(column).collect()
    }

    /// Returns the length of the longest column, and charges for strings and values.
    fn rows(&mut self, columns: &[Column<'_>]) -> Parsed<u64> {
        let mut longest = 0;
        for column in columns {
            let (mut rows, mut sum) = (0_u64, 0_u64);
            for_each_run(column, &mut |count, value| {
                rows = rows.saturating_add(count);
                sum = sum.saturating_add(count.saturating_mul(value));
            })?;
            match column.0 & TYPE {
                GROUP => rows = rows.max(sum),
                // They are copied several times.
                STRING | VALUE_METADATA => self.charge(sum, 4)?,
                _ => {}
            }
            longest = longest.max(rows);
        }
        Ok(longest)
    }
}

/// The specification and length of each column.
fn layout(input: &mut Reader<'_>) -> Parsed<Vec<(u64, u64)>> {
    match input.uint()? {
        count @ ..=MAX_COLUMNS => (0..count).map(|_| Ok((input.uint()?, input.uint()?))).collect(),
        _ => Err("a chunk has over 256 columns"),
    }
}

/// Passes each run's length and value. A null is 0, and a string or value is its size.
fn for_each_run((spec, data): &Column<'_>, visit: &mut dyn FnMut(u64, u64)) -> Parsed<()> {
    let value = |input: &mut Reader<'_>| match spec & TYPE {
        DELTA => int(input).map(i64::cast_unsigned),
        STRING => input.bytes().map(|text| text.len() as u64),
        VALUE_METADATA => input.uint().map(|metadata| metadata >> 4),
        _ => input.uint(),
    };
    let input = &mut Reader(data);
    while !input.0.is_empty() && spec & TYPE != VALUE {
        match if spec & TYPE == BOOLEAN { 0 } else { int(input)? } {
            0 => visit(input.uint()?, 0),
            repeats @ 1.. => visit(repeats.unsigned_abs(), value(input)?),
            literals => {
                for _ in literals..0 {
                    visit(1, value(input)?);
                }
            }
        }
    }
    Ok(())
}

/// Signed LEB128.
fn int(input: &mut Reader<'_>) -> Parsed<i64> {
    let mut number = 0_i128;
    for shift in (0..64).step_by(7) {
        let byte = input.byte()?;
        number |= i128::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            let sign = i128::from(byte & 0x40) << (shift + 1);
            return i64::try_from(number - sign).or(Err("a number is too large"));
        }
    }
    Err("a number is too large")
}
