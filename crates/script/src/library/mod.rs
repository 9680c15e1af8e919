//! The library functions that are written in Rust. None of them calls back into Lua.

mod bit;
mod json;
mod msgpack;
mod redis;
mod standard;
mod structs;

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use meridian_base::random::SplitMix64;
use mlua::{FromLuaMulti, IntoLua, IntoLuaMulti, Lua, Result, Table, Value};

use crate::error::locate;
use crate::meter::Meter;
use crate::number;

/// The deepest nesting that is encoded or decoded.
const MAX_DEPTH: usize = 128;

/// The most values that one call returns. Lua's stack holds little more.
const MAX_VALUES: usize = 7_000;

/// The state of the running script that lives outside Lua.
pub(crate) struct Shared {
    pub(crate) meter: Meter,
    pub(crate) random: RefCell<SplitMix64>,
    /// Whether commands reply in RESP3.
    pub(crate) resp3: Cell<bool>,
    /// The line of the error that ended the script.
    pub(crate) error_line: Cell<Option<usize>>,
}

/// Builds a table of functions.
pub(crate) struct Library<'a> {
    lua: &'a Lua,
    shared: &'a Rc<Shared>,
    table: Table,
}

impl<'a> Library<'a> {
    pub(crate) fn new(lua: &'a Lua, shared: &'a Rc<Shared>) -> Result<Self> {
        Ok(Self { lua, shared, table: lua.create_table()? })
    }

    /// Adds a function. Each call checks the budget first.
    pub(crate) fn add<A: FromLuaMulti, R: IntoLuaMulti>(
        &self,
        name: &str,
        function: impl Fn(&Lua, &Shared, A) -> Result<R> + 'static,
    ) -> Result<()> {
        let shared = Rc::clone(self.shared);
        let function = self.lua.create_function(move |lua, arguments: A| {
            shared.meter.charge(1)?;
            function(lua, &shared, arguments).map_err(|error| locate(lua, error))
        })?;
        self.set(name, function)
    }

    pub(crate) fn set(&self, name: &str, value: impl IntoLua) -> Result<()> {
        self.table.raw_set(name, value)
    }

    fn child(&self, name: &str) -> Result<Self> {
        let child = Self::new(self.lua, self.shared)?;
        self.set(name, &child.table)?;
        Ok(child)
    }

    pub(crate) fn into_table(self) -> Table {
        self.table
    }
}

/// Adds one table for each library.
pub(crate) fn install(root: &Library<'_>) -> Result<()> {
    bit::install(&root.child("bit")?)?;
    json::install(&root.child("cjson")?)?;
    msgpack::install(&root.child("cmsgpack")?)?;
    redis::install(&root.child("redis")?)?;
    standard::install_math(&root.child("math")?)?;
    standard::install_string(&root.child("string")?)?;
    standard::install_shift_check(root)?;
    structs::install(&root.child("struct")?)
}

/// The number of a table's entries, and its highest key if all keys are positive integers.
fn measure(meter: &Meter, table: &Table) -> Result<(usize, Option<usize>)> {
    let (mut count, mut highest) = (0, Some(0));
    table.for_each(|key: Value, _: Value| {
        let index = number::of(&key).and_then(number::integer);
        let index = index.and_then(|n| usize::try_from(n).ok()).filter(|n| *n > 0);
        (count, highest) = (count + 1, highest.zip(index).map(|(a, b): (usize, usize)| a.max(b)));
        meter.charge(1)
    })?;
    Ok((count, highest))
}
