//! `cmsgpack`: MessagePack.

use mlua::{IntoLua, Lua, LuaString, MultiValue, Result, Table, Value};
use rmp::{Marker, encode};

use super::{Library, MAX_DEPTH, MAX_VALUES, measure};
use crate::error::fail;
use crate::meter::Meter;
use crate::number;

/// Deeper tables are packed as nil, as in Redis. This also ends cycles.
const MAX_PACKED_DEPTH: usize = 16;

pub(super) fn install(library: &Library<'_>) -> Result<()> {
    library.add("pack", |lua, shared, values: MultiValue| {
        if values.is_empty() {
            return fail("bad argument #0 to 'pack' (MessagePack pack needs input.)");
        }
        let mut out = Vec::new();
        values.iter().try_for_each(|value| pack(&shared.meter, &mut out, value, 0))?;
        lua.create_string(out)
    })?;
    library.add("unpack", |lua, shared, text: LuaString| {
        Unpacker { lua, meter: &shared.meter, input: &text.as_bytes() }.values(usize::MAX)
    })?;
    library.add("unpack_one", |lua, shared, (text, offset): (LuaString, _)| {
        unpack_from(lua, &shared.meter, &text.as_bytes(), 1, offset)
    })?;
    library.add("unpack_limit", |lua, shared, (text, limit, offset): (LuaString, _, _)| {
        unpack_from(lua, &shared.meter, &text.as_bytes(), limit, offset)
    })
}

/// Returns the next offset, or -1 at the end, and then the values.
fn unpack_from(
    lua: &Lua,
    meter: &Meter,
    text: &[u8],
    limit: usize,
    offset: Option<usize>,
) -> Result<MultiValue> {
    let Some(input) = text.get(offset.unwrap_or(0)..) else {
        return fail("Start offset greater than input length.");
    };
    let mut unpacker = Unpacker { lua, meter, input };
    let mut values = unpacker.values(limit)?;
    values.push_front(match unpacker.input.len() {
        0 => Value::Integer(-1),
        left => (text.len() - left).into_lua(lua)?,
    });
    Ok(values)
}

/// Writing to a vector cannot fail.
fn written<T, E>(result: std::result::Result<T, E>) {
    drop(result);
}

/// The memory limit keeps every length far below 2^32.
fn length(n: usize) -> u32 {
    u32::try_from(n).unwrap_or(u32::MAX)
}

fn pack(meter: &Meter, out: &mut Vec<u8>, value: &Value, depth: usize) -> Result<()> {
    match (value, number::of(value)) {
        (_, Some(n)) => match (number::integer(n), number::single(n)) {
            (Some(n), _) => written(encode::write_sint(out, n)),
            (_, single) if f64::from(single) == n => written(encode::write_f32(out, single)),
            _ => written(encode::write_f64(out, n)),
        },
        (Value::Boolean(is), _) => written(encode::write_bool(out, *is)),
        (Value::String(text), _) => {
            let text = text.as_bytes();
            written(encode::write_str_len(out, length(text.len())));
            out.extend_from_slice(&text);
        }
        (Value::Table(table), _) if depth < MAX_PACKED_DEPTH => {
            pack_table(meter, out, table, depth + 1)?;
        }
        _ => written(encode::write_nil(out)),
    }
    meter.charge_buffer(out.len())
}

fn pack_table(meter: &Meter, out: &mut Vec<u8>, table: &Table, depth: usize) -> Result<()> {
    let (count, highest) = measure(meter, table)?;
    if highest == Some(count) {
        written(encode::write_array_len(out, length(count)));
        return (1..=count).try_for_each(|n| pack(meter, out, &table.raw_get(n)?, depth));
    }
    written(encode::write_map_len(out, length(count)));
    table.for_each(|key: Value, value: Value| {
        pack(meter, out, &key, depth)?;
        pack(meter, out, &value, depth)
    })
}

struct Unpacker<'a> {
    lua: &'a Lua,
    meter: &'a Meter,
    input: &'a [u8],
}

impl<'a> Unpacker<'a> {
    fn values(&mut self, limit: usize) -> Result<MultiValue> {
        let mut values = MultiValue::new();
        while !self.input.is_empty() && values.len() < limit {
            if values.len() == MAX_VALUES {
                return fail("too many values to unpack; use unpack_one or unpack_limit");
            }
            values.push_back(self.value(0)?);
        }
        Ok(values)
    }

    fn take(&mut self, bytes: usize) -> Result<&'a [u8]> {
        self.input.split_off(..bytes).map_or_else(|| fail("Missing bytes in input."), Ok)
    }

    fn fixed<const N: usize>(&mut self) -> Result<[u8; N]> {
        Ok(self.take(N)?.try_into().unwrap_or([0; N]))
    }

    fn length(&mut self, bytes: usize) -> Result<usize> {
        Ok(self.take(bytes)?.iter().fold(0, |n, byte| n << 8 | usize::from(*byte)))
    }

    fn value(&mut self, depth: usize) -> Result<Value> {
        self.meter.charge(1)?;
        let marker = Marker::from_u8(self.take(1)?[0]);
        let length = match marker {
            Marker::FixStr(n) | Marker::FixArray(n) | Marker::FixMap(n) => n.into(),
            Marker::Str8 | Marker::Bin8 => self.length(1)?,
            Marker::Str16 | Marker::Bin16 | Marker::Array16 | Marker::Map16 => self.length(2)?,
            Marker::Str32 | Marker::Bin32 | Marker::Array32 | Marker::Map32 => self.length(4)?,
            scalar => return self.scalar(scalar),
        };
        let is_map = match marker {
            Marker::FixArray(_) | Marker::Array16 | Marker::Array32 => false,
            Marker::FixMap(_) | Marker::Map16 | Marker::Map32 => true,
            _ => return self.lua.create_string(self.take(length)?).map(Value::String),
        };
        if depth == MAX_DEPTH {
            return fail("Too many nested data structures in input.");
        }
        let table = self.lua.create_table()?;
        for n in 1..=length {
            let key = if is_map { self.value(depth + 1)? } else { n.into_lua(self.lua)? };
            table.raw_set(key, self.value(depth + 1)?)?;
        }
        Ok(Value::Table(table))
    }

    fn scalar(&mut self, marker: Marker) -> Result<Value> {
        Ok(Value::Number(match marker {
            Marker::Null => return Ok(Value::Nil),
            Marker::True => return Ok(Value::Boolean(true)),
            Marker::False => return Ok(Value::Boolean(false)),
            Marker::FixPos(n) => n.into(),
            Marker::FixNeg(n) => n.into(),
            Marker::U8 => u8::from_be_bytes(self.fixed()?).into(),
            Marker::U16 => u16::from_be_bytes(self.fixed()?).into(),
            Marker::U32 => u32::from_be_bytes(self.fixed()?).into(),
            Marker::U64 => u64::from_be_bytes(self.fixed()?) as f64,
            Marker::I8 => i8::from_be_bytes(self.fixed()?).into(),
            Marker::I16 => i16::from_be_bytes(self.fixed()?).into(),
            Marker::I32 => i32::from_be_bytes(self.fixed()?).into(),
            Marker::I64 => i64::from_be_bytes(self.fixed()?) as f64,
            Marker::F32 => f32::from_be_bytes(self.fixed()?).into(),
            Marker::F64 => f64::from_be_bytes(self.fixed()?),
            _ => return fail("Bad data format in input."),
        }))
    }
}
