//! Conversions between RESP replies and Lua values, by the rules of Redis.

use mlua::{IntoLua, Lua, Result, Table, Value};

use crate::error::fail;
use crate::meter::Meter;
use crate::number;

/// The deepest nesting of a script's reply.
const MAX_DEPTH: usize = 100;

/// A table with one field, such as `{err = "..."}`.
pub(crate) fn tagged(lua: &Lua, tag: &str, value: impl IntoLua) -> Result<Value> {
    lua.create_table_from([(tag, value)]).map(Value::Table)
}

/// Converts the next reply in `input`.
pub(crate) fn to_lua(lua: &Lua, meter: &Meter, input: &mut &[u8]) -> Result<Value> {
    meter.charge(1)?;
    let malformed = || mlua::Error::runtime("a command returned a malformed reply");
    let end = memchr::memchr(b'\r', input).ok_or_else(malformed)?;
    let (&kind, line) = input[..end].split_first().ok_or_else(malformed)?;
    *input = input.get(end + 2..).ok_or_else(malformed)?;
    let text = String::from_utf8_lossy(line);
    let number = || text.parse::<f64>().ok().ok_or_else(malformed);
    match (kind, text.parse::<usize>()) {
        (b'+', _) => tagged(lua, "ok", lua.create_string(line)?),
        (b'-', _) => tagged(lua, "err", lua.create_string(line)?),
        (b':', _) => number().map(Value::Number),
        (b',', _) => tagged(lua, "double", number()?),
        (b'_', _) => Ok(Value::Nil),
        (b'$' | b'*', Err(_)) => Ok(Value::Boolean(false)),
        (b'$', Ok(length)) => {
            let value = lua.create_string(input.get(..length).ok_or_else(malformed)?)?;
            *input = input.get(length + 2..).ok_or_else(malformed)?;
            Ok(Value::String(value))
        }
        (b'*', Ok(count)) => {
            let items = lua.create_table_with_capacity(count.min(input.len()), 0)?;
            (1..=count).try_for_each(|n| items.raw_seti(n, to_lua(lua, meter, input)?))?;
            Ok(Value::Table(items))
        }
        (b'%' | b'~', Ok(count)) => {
            let items = lua.create_table()?;
            for _ in 0..count {
                let key = to_lua(lua, meter, input)?;
                let value =
                    if kind == b'%' { to_lua(lua, meter, input)? } else { Value::Boolean(true) };
                items.raw_set(key, value)?;
            }
            tagged(lua, if kind == b'%' { "map" } else { "set" }, items)
        }
        _ => fail("a command returned a reply that scripts cannot read"),
    }
}

/// Appends a reply of one line. Line breaks in the text become spaces.
pub(crate) fn put_line(out: &mut Vec<u8>, kind: u8, text: &[u8]) {
    out.push(kind);
    out.extend(text.iter().map(|&byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte }));
    out.extend_from_slice(b"\r\n");
}

/// Encodes the value that a script returns.
pub(crate) struct Encoder<'a> {
    pub(crate) meter: &'a Meter,
    /// Whether the client speaks RESP3.
    pub(crate) resp3: bool,
    /// Whether the script has called `redis.setresp(3)`.
    pub(crate) has_booleans: bool,
    pub(crate) out: Vec<u8>,
}

impl Encoder<'_> {
    pub(crate) fn value(&mut self, value: &Value, depth: usize) -> Result<()> {
        match value {
            _ if depth > MAX_DEPTH => put_line(&mut self.out, b'-', b"ERR reached lua stack limit"),
            Value::String(text) => self.bulk(b'$', &text.as_bytes()),
            Value::Integer(n) => self.header(b':', n),
            Value::Number(n) => self.header(b':', number::truncate(*n)),
            Value::Boolean(is) if self.has_booleans && self.resp3 => {
                self.header(b'#', if *is { 't' } else { 'f' });
            }
            Value::Boolean(is) if *is || self.has_booleans => self.header(b':', u8::from(*is)),
            Value::Table(table) => self.table(table, depth + 1)?,
            _ if self.resp3 => self.header(b'_', ""),
            _ => self.header(b'$', -1),
        }
        self.meter.charge_buffer(self.out.len())
    }

    fn header(&mut self, kind: u8, text: impl ToString) {
        put_line(&mut self.out, kind, text.to_string().as_bytes());
    }

    fn bulk(&mut self, kind: u8, text: &[u8]) {
        self.header(kind, text.len());
        self.out.extend_from_slice(text);
        self.out.extend_from_slice(b"\r\n");
    }

    /// Appends a line of a type that RESP2 shows as a string.
    fn line_or_bulk(&mut self, kind: u8, text: &[u8]) {
        if self.resp3 { put_line(&mut self.out, kind, text) } else { self.bulk(b'$', text) }
    }

    fn table(&mut self, table: &Table, depth: usize) -> Result<()> {
        if let Value::String(line) = table.raw_get("err")? {
            put_line(&mut self.out, b'-', &line.as_bytes());
        } else if let Value::String(line) = table.raw_get("ok")? {
            put_line(&mut self.out, b'+', &line.as_bytes());
        } else if let Some(n) = number::of(&table.raw_get("double")?) {
            self.line_or_bulk(b',', number::shortest(n).as_bytes());
        } else if let Value::String(digits) = table.raw_get("big_number")? {
            self.line_or_bulk(b'(', &digits.as_bytes());
        } else if let Value::Table(verbatim) = table.raw_get("verbatim_string")?
            && let Value::String(format) = verbatim.raw_get("format")?
            && let Value::String(text) = verbatim.raw_get("string")?
        {
            let mut prefix = *b"   :";
            prefix.iter_mut().zip(format.as_bytes().iter().take(3)).for_each(|(to, it)| *to = *it);
            match self.resp3 {
                true => self.bulk(b'=', &[&prefix[..], &text.as_bytes()[..]].concat()),
                false => self.bulk(b'$', &text.as_bytes()),
            }
        } else if let Value::Table(map) = table.raw_get("map")? {
            self.entries(&map, true, depth)?;
        } else if let Value::Table(set) = table.raw_get("set")? {
            self.entries(&set, false, depth)?;
        } else {
            let mut count = 0usize;
            while !table.raw_get::<Value>(count + 1)?.is_nil() {
                self.meter.charge(1)?;
                count += 1;
            }
            self.header(b'*', count);
            (1..=count).try_for_each(|n| self.value(&table.raw_get(n)?, depth))?;
        }
        Ok(())
    }

    fn entries(&mut self, table: &Table, with_values: bool, depth: usize) -> Result<()> {
        let mut count = 0usize;
        table.for_each(|_: Value, _: Value| {
            count += 1;
            self.meter.charge(1)
        })?;
        match (self.resp3, with_values) {
            (true, true) => self.header(b'%', count),
            (true, false) => self.header(b'~', count),
            (false, true) => self.header(b'*', count * 2),
            (false, false) => self.header(b'*', count),
        }
        table.for_each(|key: Value, value: Value| {
            self.value(&key, depth)?;
            if with_values { self.value(&value, depth) } else { Ok(()) }
        })
    }
}
