//! Decodes and validates an update. Nothing is allocated for a length that the input only claims.

use std::collections::BTreeSet;

use serde::de::IgnoredAny;

use super::{
    ANY, BINARY, COLLECTED, DELETED, Deletion, EMBED, FORMAT, HAS_KEY, HAS_LEFT, HAS_RIGHT, Id,
    JSON, KIND, Position, Run, SKIP, SUBDOCUMENT, TEXT, TYPE, Updates,
};
use crate::builtin::reader::{Parsed, Reader};

/// JavaScript's `Number.MAX_SAFE_INTEGER`.
const MAX_NUMBER: u64 = (1 << 53) - 1;

const MAX_DEPTH: usize = 256;

/// Bounds the memory of a merge, because two bytes of input can decode to a hundred.
const MAX_DECODED_BYTES: usize = 256 << 20;

impl<'a> Updates<'a> {
    pub(super) fn decode(&mut self, update: &'a [u8]) -> Parsed<()> {
        let (input, mut clients) = (&mut Reader(update), BTreeSet::new());
        for _ in 0..input.uint()? {
            let (structs, (client, mut clock)) = (input.uint()?, id(input)?);
            if !clients.insert(client) {
                return Err("a client appears twice");
            }
            for _ in 0..structs {
                let run = self.decode_run(input, (client, clock))?;
                clock = run.end;
                if run.kind != SKIP && run.start < run.end {
                    self.runs.push(run);
                    self.check_size()?;
                }
            }
        }
        for _ in 0..input.uint()? {
            let client = number(input)?;
            for _ in 0..input.uint()? {
                let start = number(input)?;
                let end = in_range(start + number(input)?)?;
                if start < end {
                    self.deletions.push(Deletion { client, start, end });
                    self.check_size()?;
                }
            }
        }
        if input.0.is_empty() { Ok(()) } else { Err("data follows its end") }
    }

    fn decode_run(&mut self, input: &mut Reader<'a>, (client, start): Id) -> Parsed<Run<'a>> {
        let info = input.byte()?;
        let kind = info & KIND;
        let position = match kind {
            COLLECTED | SKIP => Position::default(),
            _ => position(input, info, (client, start))?,
        };
        let (content, len) = match kind {
            COLLECTED | SKIP | DELETED => (0, number(input)?),
            TEXT => {
                let first = self.contents.text.len();
                self.contents.text.extend(string(input)?.encode_utf16());
                (first, (self.contents.text.len() - first) as u64)
            }
            _ => {
                let first = self.contents.values.len();
                let len = if matches!(kind, JSON | ANY) { number(input)? } else { 1 };
                for _ in 0..len {
                    self.contents.values.push(value(input, kind)?);
                    self.check_size()?;
                }
                (first, len)
            }
        };
        let end = in_range(start + len)?;
        Ok(Run { client, start, end, kind, position, content: content as u64 })
    }

    fn check_size(&self) -> Parsed<()> {
        let bytes = self.runs.len() * size_of::<Run<'_>>()
            + self.contents.values.len() * size_of::<&[u8]>()
            + self.deletions.len() * size_of::<Deletion>();
        if bytes > MAX_DECODED_BYTES { Err("the decoded siblings exceed 256 MiB") } else { Ok(()) }
    }
}

fn position<'a>(input: &mut Reader<'a>, info: u8, own: Id) -> Parsed<Position<'a>> {
    let reference = |input: &mut Reader<'_>| match id(input)? {
        (client, clock) if client == own.0 && clock >= own.1 => {
            Err("an element refers to a later one of its client")
        }
        other => Ok(other),
    };
    let left = if info & HAS_LEFT == 0 { None } else { Some(reference(input)?) };
    let right = if info & HAS_RIGHT == 0 { None } else { Some(reference(input)?) };
    if left.is_some() || right.is_some() {
        return Ok(Position { left, right, parent: &[], has_key: false });
    }
    let (start, has_key) = (input.0, info & HAS_KEY != 0);
    match input.uint()? {
        0 => _ = reference(input)?,
        1 => _ = string(input)?,
        _ => return Err("a parent has an unknown kind"),
    }
    if has_key {
        string(input)?;
    }
    Ok(Position { left, right, parent: input.since(start), has_key })
}

fn value<'a>(input: &mut Reader<'a>, kind: u8) -> Parsed<&'a [u8]> {
    let start = input.0;
    if matches!(kind, FORMAT | SUBDOCUMENT) {
        string(input)?;
    }
    match kind {
        JSON | EMBED | FORMAT => match string(input)? {
            "undefined" if kind == JSON => {}
            text => {
                _ = serde_json::from_str::<IgnoredAny>(text).or(Err("it holds invalid JSON"))?
            }
        },
        BINARY => _ = input.bytes()?,
        TYPE => match input.uint()? {
            // XML elements and hooks have a name.
            3 | 5 => _ = string(input)?,
            0 | 1 | 2 | 4 | 6 => {}
            _ => return Err("a shared type is unknown"),
        },
        ANY | SUBDOCUMENT => skip_any(input, 0)?,
        _ => return Err("an element has an unknown kind"),
    }
    Ok(input.since(start))
}

/// Skips a value that lib0's `writeAny` wrote.
fn skip_any(input: &mut Reader<'_>, depth: usize) -> Parsed<()> {
    const ARRAY: u8 = 117;
    const OBJECT: u8 = 118;
    match input.byte()? {
        116 => _ = input.bytes()?,
        ARRAY | OBJECT if depth == MAX_DEPTH => {
            return Err("a value is nested over 256 levels deep");
        }
        tag @ (ARRAY | OBJECT) => {
            for _ in 0..input.uint()? {
                if tag == OBJECT {
                    string(input)?;
                }
                skip_any(input, depth + 1)?;
            }
        }
        119 => _ = string(input)?,
        // True, false, null and undefined.
        120 | 121 | 126 | 127 => {}
        // Numbers of 64 bits, of 32 bits and of variable length.
        122 | 123 => _ = input.take(8)?,
        124 => _ = input.take(4)?,
        125 => _ = input.uint()?,
        _ => return Err("a value has an unknown type"),
    }
    Ok(())
}

fn string<'a>(input: &mut Reader<'a>) -> Parsed<&'a str> {
    str::from_utf8(input.bytes()?).or(Err("a string is not UTF-8"))
}

fn id(input: &mut Reader<'_>) -> Parsed<Id> {
    Ok((number(input)?, number(input)?))
}

fn number(input: &mut Reader<'_>) -> Parsed<u64> {
    in_range(input.uint()?)
}

fn in_range(number: u64) -> Parsed<u64> {
    if number > MAX_NUMBER { Err("a number exceeds 53 bits") } else { Ok(number) }
}
