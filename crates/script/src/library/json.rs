//! `cjson`, with its default settings. Strings are bytes and need not be UTF-8, which rules out
//! the usual JSON libraries.

use mlua::{Lua, LuaString, Result, Table, Value};

use super::{Library, MAX_DEPTH, measure};
use crate::error::fail;
use crate::meter::Meter;
use crate::number;

/// The letters of short escapes, and the bytes that they stand for.
const ESCAPES: [(u8, u8); 8] = [
    (b'"', b'"'),
    (b'\\', b'\\'),
    (b'/', b'/'),
    (b'b', 8),
    (b'f', 12),
    (b'n', b'\n'),
    (b'r', b'\r'),
    (b't', b'\t'),
];

/// An array up to this length may have any number of holes.
const SHORT_ARRAY: usize = 10;

/// Bytes of a string that count as one step.
const CHUNK_BYTES: usize = 4_096;

pub(super) fn install(library: &Library<'_>) -> Result<()> {
    library.set("null", Value::NULL)?;
    // There is no buffer to keep.
    library.add("encode_keep_buffer", |_, _, keeps: Option<bool>| Ok(keeps.unwrap_or(true)))?;
    library.add("encode", |lua, shared, value: Value| {
        let mut encoder = Encoder { meter: &shared.meter, out: Vec::new() };
        encoder.value(&value, 1)?;
        lua.create_string(encoder.out)
    })?;
    library.add("decode", |lua, shared, text: LuaString| {
        let text = text.as_bytes();
        let mut decoder = Decoder { lua, meter: &shared.meter, text: &text, at: 0 };
        let value = decoder.value(1)?;
        if decoder.peek().is_some() { decoder.unexpected("the end") } else { Ok(value) }
    })
}

struct Encoder<'a> {
    meter: &'a Meter,
    out: Vec<u8>,
}

impl Encoder<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> Result<()> {
        match (value, number::of(value)) {
            (_, Some(n)) if n.is_finite() => self.out.extend(number::general(n, 14).bytes()),
            (_, Some(_)) => return fail("Cannot serialise number: must not be NaN or Inf"),
            (Value::Nil | Value::LightUserData(_), _) => self.out.extend(b"null"),
            (Value::Boolean(is), _) => self.out.extend(is.to_string().bytes()),
            (Value::String(text), _) => self.string(&text.as_bytes())?,
            (Value::Table(table), _) => self.table(table, depth)?,
            _ => {
                return fail(format!("Cannot serialise {}: type not supported", value.type_name()));
            }
        }
        self.meter.charge_buffer(self.out.len())
    }

    fn string(&mut self, text: &[u8]) -> Result<()> {
        self.out.push(b'"');
        for chunk in text.chunks(CHUNK_BYTES) {
            self.meter.charge_buffer(self.out.len())?;
            for &byte in chunk {
                if !byte.is_ascii_control() && !matches!(byte, b'"' | b'\\' | b'/') {
                    self.out.push(byte);
                } else if let Some((letter, _)) = ESCAPES.iter().find(|(_, it)| *it == byte) {
                    self.out.extend([b'\\', *letter]);
                } else {
                    self.out.extend(format!("\\u{byte:04x}").bytes());
                }
            }
        }
        self.out.push(b'"');
        Ok(())
    }

    fn table(&mut self, table: &Table, depth: usize) -> Result<()> {
        if depth > MAX_DEPTH {
            return fail(format!("Cannot serialise, excessive nesting ({depth})"));
        }
        // Each item follows the opening bracket or a comma.
        match measure(self.meter, table)? {
            (0, _) => self.out.extend(b"{}"),
            (count, Some(length)) if length > SHORT_ARRAY.max(count * 2) => {
                return fail("Cannot serialise table: excessively sparse array");
            }
            (_, Some(length)) => {
                for n in 1..=length {
                    self.out.push(if n == 1 { b'[' } else { b',' });
                    self.value(&table.raw_get(n)?, depth + 1)?;
                }
                self.out.push(b']');
            }
            (_, None) => {
                let mut before = b'{';
                table.for_each(|key: Value, value: Value| {
                    self.out.push(std::mem::replace(&mut before, b','));
                    self.key(&key)?;
                    self.out.push(b':');
                    self.value(&value, depth + 1)
                })?;
                self.out.push(b'}');
            }
        }
        Ok(())
    }

    fn key(&mut self, key: &Value) -> Result<()> {
        match (key, number::of(key)) {
            (Value::String(text), _) => self.string(&text.as_bytes()),
            (_, Some(n)) => self.string(number::general(n, 14).as_bytes()),
            _ => {
                let kind = key.type_name();
                fail(format!("Cannot serialise {kind}: table key must be a number or string"))
            }
        }
    }
}

struct Decoder<'a> {
    lua: &'a Lua,
    meter: &'a Meter,
    text: &'a [u8],
    at: usize,
}

impl Decoder<'_> {
    /// Skips white space, and returns the next byte.
    fn peek(&mut self) -> Option<u8> {
        self.at = self.text.len() - self.text[self.at..].trim_ascii_start().len();
        self.text.get(self.at).copied()
    }

    fn take(&mut self, token: &str) -> bool {
        let is_next = self.peek().is_some() && self.text[self.at..].starts_with(token.as_bytes());
        self.at += if is_next { token.len() } else { 0 };
        is_next
    }

    fn unexpected<T>(&mut self, expected: &str) -> Result<T> {
        let found = match self.peek() {
            None => "T_END",
            Some(b'{') => "T_OBJ_BEGIN",
            Some(b'}') => "T_OBJ_END",
            Some(b'[') => "T_ARR_BEGIN",
            Some(b']') => "T_ARR_END",
            Some(b':') => "T_COLON",
            Some(b',') => "T_COMMA",
            Some(b'"') => "T_STRING",
            Some(b'-' | b'0'..=b'9') => "T_NUMBER",
            Some(_) => "invalid token",
        };
        self.invalid(expected, found)
    }

    fn invalid<T>(&self, expected: &str, found: &str) -> Result<T> {
        fail(format!("Expected {expected} but found {found} at character {}", self.at + 1))
    }

    fn value(&mut self, depth: usize) -> Result<Value> {
        self.meter.charge(1)?;
        match self.peek() {
            Some(b'{' | b'[') if depth > MAX_DEPTH => {
                let at = self.at + 1;
                fail(format!("Found too many nested data structures ({depth}) at character {at}"))
            }
            Some(b'"') => self.string(),
            Some(b'+' | b'-' | b'0'..=b'9') => self.number(),
            _ if self.take("{") => self.object(depth + 1).map(Value::Table),
            _ if self.take("[") => self.array(depth + 1).map(Value::Table),
            _ if self.take("true") => Ok(Value::Boolean(true)),
            _ if self.take("false") => Ok(Value::Boolean(false)),
            _ if self.take("null") => Ok(Value::NULL),
            _ if non_finite(&self.text[self.at..]).is_some() => self.number(),
            _ => self.unexpected("value"),
        }
    }

    fn object(&mut self, depth: usize) -> Result<Table> {
        let table = self.lua.create_table()?;
        let mut is_closed = self.take("}");
        while !is_closed {
            if self.peek() != Some(b'"') {
                return self.unexpected("object key string");
            }
            let key = self.string()?;
            if !self.take(":") {
                return self.unexpected("colon");
            }
            table.raw_set(key, self.value(depth)?)?;
            is_closed = self.take("}");
            if !is_closed && !self.take(",") {
                return self.unexpected("comma or object end");
            }
        }
        Ok(table)
    }

    fn array(&mut self, depth: usize) -> Result<Table> {
        let (table, mut length) = (self.lua.create_table()?, 0);
        let mut is_closed = self.take("]");
        while !is_closed {
            length += 1;
            table.raw_seti(length, self.value(depth)?)?;
            is_closed = self.take("]");
            if !is_closed && !self.take(",") {
                return self.unexpected("comma or array end");
            }
        }
        Ok(table)
    }

    /// Like `cjson`, accepts the forms of C's `strtod` that JSON lacks: `+1`, `0x1f`, `NaN`, `Inf`.
    fn number(&mut self) -> Result<Value> {
        let rest = &self.text[self.at..];
        let sign = usize::from(matches!(rest, [b'+' | b'-', ..]));
        let is_hex = matches!(rest[sign..], [b'0', b'x' | b'X', ..]);
        let letters: &[u8] = if is_hex { b"+-.abcdefpx" } else { b"+-.e" };
        let is_part = |it: &&u8| it.is_ascii_digit() || letters.contains(&it.to_ascii_lowercase());
        let digits = || rest[sign..].iter().take_while(is_part).count();
        let length = sign + non_finite(&rest[sign..]).unwrap_or_else(digits);
        let token = &rest[..length];
        let parsed = match is_hex {
            true => self.lua.coerce_number(Value::String(self.lua.create_string(token)?))?,
            false => String::from_utf8_lossy(token).parse().ok(),
        };
        let Some(n) = parsed else {
            return self.invalid("value", "invalid number");
        };
        self.at += length;
        Ok(Value::Number(n))
    }

    fn string(&mut self) -> Result<Value> {
        let mut out = Vec::new();
        self.at += 1;
        loop {
            let rest = &self.text[self.at..];
            let Some(plain) = memchr::memchr2(b'"', b'\\', rest) else {
                self.at = self.text.len();
                return self.invalid("value", "unexpected end of string");
            };
            out.extend_from_slice(&rest[..plain]);
            self.at += plain;
            if rest[plain] == b'"' {
                self.at += 1;
                return self.lua.create_string(out).map(Value::String);
            }
            self.meter.charge(1)?;
            let letter = rest.get(plain + 1);
            if let Some((_, byte)) = ESCAPES.iter().find(|(it, _)| Some(it) == letter) {
                out.push(*byte);
                self.at += 2;
            } else if let Some(character) = unicode_escape(&rest[plain..]) {
                out.extend(character.encode_utf8(&mut [0; 4]).bytes());
                self.at += 6 * character.len_utf16();
            } else if letter == Some(&b'u') {
                return self.invalid("value", "invalid unicode escape code");
            } else {
                return self.invalid("value", "invalid escape code");
            }
        }
    }
}

/// The length of the word for infinity or NaN that starts the text.
fn non_finite(text: &[u8]) -> Option<usize> {
    let starts =
        |word: &&[u8]| text.get(..word.len()).is_some_and(|it| it.eq_ignore_ascii_case(word));
    [&b"infinity"[..], b"inf", b"nan"].into_iter().find(starts).map(<[u8]>::len)
}

/// Reads `\uXXXX`, or two of them for a surrogate pair.
fn unicode_escape(text: &[u8]) -> Option<char> {
    let units = text.as_chunks::<6>().0.iter().map_while(|escape| {
        let digits =
            escape.strip_prefix(b"\\u").filter(|it| it.iter().all(u8::is_ascii_hexdigit))?;
        u16::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()
    });
    char::decode_utf16(units).next()?.ok()
}
