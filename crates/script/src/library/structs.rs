//! `struct`: packs numbers and strings into binary records.

use mlua::{FromLua, IntoLua, Lua, LuaString, MultiValue, Result, Value};

use super::{Library, MAX_VALUES, Shared};
use crate::error::fail;
use crate::number;

const TOO_SHORT: &str = "bad argument #2 to 'unpack' (data string too short)";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Signed,
    Unsigned,
    Float,
    Padding,
    /// A string of a fixed size. Size 0 means the whole string, or the number unpacked before it.
    Chars,
    /// A string that ends with a zero byte.
    Terminated,
    /// An option without data.
    Setting,
}

/// Reads the options of a format one by one.
struct Format<'a> {
    rest: &'a [u8],
    is_big_endian: bool,
    alignment: usize,
}

impl<'a> Format<'a> {
    const fn new(rest: &'a [u8]) -> Self {
        Self { rest, is_big_endian: false, alignment: 1 }
    }

    fn count(&mut self, default: usize) -> Result<usize> {
        let length = self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let digits = self.rest.split_off(..length).unwrap_or_default();
        match String::from_utf8_lossy(digits).parse::<u32>() {
            Ok(count) => Ok(count as usize),
            Err(_) if length == 0 => Ok(default),
            Err(_) => fail("integral size overflow"),
        }
    }

    /// The next option's kind and size, and the padding before it if it starts at `offset`.
    fn next(&mut self, shared: &Shared, offset: usize) -> Result<Option<(Kind, usize, usize)>> {
        shared.meter.charge(1)?;
        let Some(&option) = self.rest.split_off_first() else { return Ok(None) };
        let integer = if option.is_ascii_lowercase() { Kind::Signed } else { Kind::Unsigned };
        let (kind, size) = match option {
            b'b' | b'B' => (integer, 1),
            b'h' | b'H' => (integer, 2),
            b'l' | b'L' | b'T' => (integer, 8),
            b'i' | b'I' => match self.count(4)? {
                size @ 1..=8 => (integer, size),
                size => return fail(format!("integral size {size} is not between 1 and 8")),
            },
            b'f' => (Kind::Float, 4),
            b'd' => (Kind::Float, 8),
            b'x' => (Kind::Padding, 1),
            b'c' => (Kind::Chars, self.count(1)?),
            b's' => (Kind::Terminated, 0),
            setting => self.apply(setting).map(|()| (Kind::Setting, 0))?,
        };
        let alignment = if kind == Kind::Chars { 1 } else { size.clamp(1, self.alignment) };
        Ok(Some((kind, size, offset.next_multiple_of(alignment) - offset)))
    }

    fn apply(&mut self, setting: u8) -> Result<()> {
        match setting {
            b' ' => {}
            b'<' | b'=' | b'>' => self.is_big_endian = setting == b'>',
            b'!' => match self.count(8)? {
                alignment if alignment.is_power_of_two() => self.alignment = alignment,
                alignment => return fail(format!("alignment {alignment} is not a power of 2")),
            },
            other => return fail(format!("invalid format option '{}'", other.escape_ascii())),
        }
        Ok(())
    }

    /// Converts between little-endian and the format's byte order.
    fn reorder(&self, bytes: &mut [u8]) {
        if self.is_big_endian {
            bytes.reverse();
        }
    }
}

pub(super) fn install(library: &Library<'_>) -> Result<()> {
    library.add("pack", pack)?;
    library.add("unpack", unpack)?;
    library.add("size", |_, shared, format: LuaString| {
        let (format, mut total) = (format.as_bytes(), 0);
        let mut format = Format::new(&format);
        while let Some((kind, size, padding)) = format.next(shared, total)? {
            if matches!((kind, size), (Kind::Terminated | Kind::Chars, 0)) {
                return fail("options 'c0' and 's' have no fixed size");
            }
            total += padding + size;
        }
        Ok(total)
    })
}

fn pack(lua: &Lua, shared: &Shared, arguments: (LuaString, MultiValue)) -> Result<LuaString> {
    let (format, mut values, mut out) = (arguments.0.as_bytes(), arguments.1, Vec::new());
    let mut format = Format::new(&format);
    while let Some((kind, size, padding)) = format.next(shared, out.len())? {
        out.resize(out.len() + padding, 0);
        let mut value = || values.pop_front().unwrap_or_default();
        match kind {
            Kind::Setting => {}
            Kind::Padding => out.push(0),
            Kind::Chars | Kind::Terminated => {
                let text = LuaString::from_lua(value(), lua)?.as_bytes();
                let Some(text) = text.get(..if size == 0 { text.len() } else { size }) else {
                    return fail("bad argument to 'pack' (string too short)");
                };
                out.extend_from_slice(text);
                out.extend((kind == Kind::Terminated).then_some(0u8));
            }
            Kind::Signed | Kind::Unsigned | Kind::Float => {
                let n = f64::from_lua(value(), lua)?;
                let bits: u64 = match (kind, size) {
                    (Kind::Float, 4) => number::single(n).to_bits().into(),
                    (Kind::Float, _) => n.to_bits(),
                    _ if n >= 2f64.powi(63) => number::truncate(n / 2.0).cast_unsigned() << 1,
                    _ => number::truncate(n).cast_unsigned(),
                };
                let mut bytes = bits.to_le_bytes();
                format.reorder(&mut bytes[..size]);
                out.extend_from_slice(&bytes[..size]);
            }
        }
        shared.meter.charge_buffer(out.len())?;
    }
    lua.create_string(out)
}

fn unpack(
    lua: &Lua,
    shared: &Shared,
    (format, data, start): (LuaString, LuaString, Option<usize>),
) -> Result<MultiValue> {
    let (format, data, mut values) = (format.as_bytes(), data.as_bytes(), MultiValue::new());
    let Some(mut at) = start.unwrap_or(1).checked_sub(1).filter(|at| *at <= data.len()) else {
        return fail("bad argument #3 to 'unpack' (offset is outside the string)");
    };
    let mut format = Format::new(&format);
    while let Some((kind, mut size, padding)) = format.next(shared, at)? {
        let Some(rest) = data.get(at + padding..) else { return fail(TOO_SHORT) };
        if kind == Kind::Terminated {
            let Some(end) = memchr::memchr(0, rest) else {
                return fail("unfinished string in data");
            };
            size = end;
        } else if kind == Kind::Chars && size == 0 {
            let Some(Value::Number(previous)) = values.pop_back() else {
                return fail("format 'c0' needs a previous size");
            };
            size = usize::try_from(number::truncate(previous)).unwrap_or(usize::MAX);
        }
        let Some(field) = rest.get(..size) else { return fail(TOO_SHORT) };
        at += padding + size + usize::from(kind == Kind::Terminated);
        let value = match kind {
            Kind::Setting | Kind::Padding => continue,
            _ if values.len() == MAX_VALUES => return fail("too many results to unpack"),
            Kind::Chars | Kind::Terminated => Value::String(lua.create_string(field)?),
            _ => Value::Number(read_number(&format, kind, field)),
        };
        values.push_back(value);
    }
    values.push_back((at + 1).into_lua(lua)?);
    Ok(values)
}

fn read_number(format: &Format<'_>, kind: Kind, field: &[u8]) -> f64 {
    let (mut bytes, unused_bits) = ([0; 8], 64 - 8 * field.len());
    bytes[..field.len()].copy_from_slice(field);
    format.reorder(&mut bytes[..field.len()]);
    match (kind, bytes) {
        (Kind::Float, [a, b, c, d, ..]) if field.len() == 4 => {
            f32::from_le_bytes([a, b, c, d]).into()
        }
        (Kind::Float, _) => f64::from_le_bytes(bytes),
        (Kind::Signed, _) => (i64::from_le_bytes(bytes) << unused_bits >> unused_bits) as f64,
        _ => u64::from_le_bytes(bytes) as f64,
    }
}
