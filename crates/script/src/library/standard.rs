//! Replacements for functions of Lua's standard library that are unbounded or share state.

use std::ops::Range;

use meridian_base::random::SplitMix64;
use mlua::{IntoLua, Lua, LuaString, MultiValue, Result, Table, Value};

use super::{Library, Shared};
use crate::error::fail;
use crate::meter::{MAX_MEMORY_BYTES, Stop};
use crate::number::truncate;
use crate::pattern::{self, Capture};

/// A pattern without these bytes is a plain text.
const SPECIAL: &[u8] = b"^$*+?.([%-";

/// Lua's C functions move this many elements in about the time of one metered instruction.
const MOVES_PER_INSTRUCTION: u64 = 4;

/// Adds `is_dense`, which tells whether a table has no holes, and charges for shifting it.
pub(super) fn install_shift_check(library: &Library<'_>) -> Result<()> {
    library.add("is_dense", |_, shared, table: Table| {
        let mut count = 0;
        table.for_each_value(|_: bool| {
            count += 1;
            Ok(())
        })?;
        shared.meter.charge(count / MOVES_PER_INSTRUCTION)?;
        Ok(count >= table.raw_len() as u64)
    })
}

pub(super) fn install_math(library: &Library<'_>) -> Result<()> {
    library.add("random", |_, shared, (first, second): (Option<f64>, Option<f64>)| {
        let fraction = (shared.random.borrow_mut().next_u64() >> 11) as f64 / 2f64.powi(53);
        let (low, high, position) = match (first, second) {
            (None, _) => return Ok(fraction),
            (Some(high), None) => (1.0, high.trunc(), 1),
            (Some(low), Some(high)) => (low.trunc(), high.trunc(), 2),
        };
        if low > high {
            return fail(format!("bad argument #{position} to 'random' (interval is empty)"));
        }
        Ok((fraction * (high - low + 1.0)).floor() + low)
    })?;
    library.add("randomseed", |_, shared, seed: f64| {
        shared.random.replace(SplitMix64::new(truncate(seed).cast_unsigned()));
        Ok(())
    })
}

pub(super) fn install_string(library: &Library<'_>) -> Result<()> {
    library.add("rep", |lua, shared, (text, count): (LuaString, f64)| {
        let (text, count) = (text.as_bytes(), usize::try_from(truncate(count)).unwrap_or(0));
        if text.len().saturating_mul(count) > MAX_MEMORY_BYTES {
            return Err(shared.meter.stop(Stop::Memory));
        }
        shared.meter.grow_to(lua.used_memory() + text.len() * count)?;
        lua.create_string(text.repeat(count))
    })?;
    library.add("find", |lua, shared, arguments: (LuaString, LuaString, Option<f64>, bool)| {
        let (text, pattern, from, is_plain) = arguments;
        let found = search(lua, shared, (&text.as_bytes(), &pattern.as_bytes()), from, is_plain)?;
        let Some((range, mut values)) = found else { return Ok(vec![Value::Nil].into()) };
        values.push_front(range.end.into_lua(lua)?);
        values.push_front((range.start + 1).into_lua(lua)?);
        Ok(values)
    })?;
    library.add("match", |lua, shared, (text, pattern, from): (LuaString, LuaString, _)| {
        let text = text.as_bytes();
        Ok(match search(lua, shared, (&text, &pattern.as_bytes()), from, false)? {
            None => vec![Value::Nil].into(),
            Some((range, captures)) if captures.is_empty() => {
                vec![Value::String(lua.create_string(&text[range])?)].into()
            }
            Some((_, captures)) => captures,
        })
    })
}

/// The first match and its captures. `from` counts from 1, or from the end if it is negative.
fn search(
    lua: &Lua,
    shared: &Shared,
    (text, pattern): (&[u8], &[u8]),
    from: Option<f64>,
    is_plain: bool,
) -> Result<Option<(Range<usize>, MultiValue)>> {
    let from = from.map_or(1, truncate);
    let distance = usize::try_from(from.unsigned_abs()).unwrap_or(usize::MAX);
    let from = match from < 0 {
        true => text.len().saturating_sub(distance),
        false => distance.saturating_sub(1).min(text.len()),
    };
    if is_plain || !pattern.iter().any(|byte| SPECIAL.contains(byte)) {
        let start = memchr::memmem::find(&text[from..], pattern).map(|at| from + at);
        return Ok(start.map(|start| (start..start + pattern.len(), MultiValue::new())));
    }
    let Some((range, captures)) = pattern::find(&shared.meter, text, pattern, from)? else {
        return Ok(None);
    };
    let value = |capture| match capture {
        Capture::Text(range) => lua.create_string(&text[range]).map(Value::String),
        Capture::Position(at) => (at + 1).into_lua(lua),
        Capture::Open(_) => fail("unfinished capture"),
    };
    Ok(Some((range, captures.into_iter().map(value).collect::<Result<_>>()?)))
}
