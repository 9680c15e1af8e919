//! The `redis` table, except for `call` and `pcall`, which belong to one run.

use mlua::{MultiValue, Result, Value};

use super::Library;
use crate::error::{CommandFailed, fail};
use crate::reply::tagged;
use crate::{Digest, REDIS_VERSION, number};

const CONSTANTS: [(&str, u8); 9] = [
    ("LOG_DEBUG", 0),
    ("LOG_VERBOSE", 1),
    ("LOG_NOTICE", 2),
    ("LOG_WARNING", 3),
    ("REPL_NONE", 0),
    ("REPL_AOF", 1),
    ("REPL_SLAVE", 2),
    ("REPL_REPLICA", 2),
    ("REPL_ALL", 3),
];

/// The maximum size of a logged message.
const MAX_LOG_BYTES: usize = 1_024;

const WRONG_ARGUMENTS: &str = "ERR wrong number or type of arguments";

fn refuse<T>(why: &str) -> Result<T> {
    Err(mlua::Error::external(CommandFailed(format!("ERR {why}"))))
}

pub(super) fn install(library: &Library<'_>) -> Result<()> {
    CONSTANTS.iter().try_for_each(|(name, value)| library.set(name, *value))?;
    let [major, minor, patch] = REDIS_VERSION;
    library.set("REDIS_VERSION", format!("{major}.{minor}.{patch}"))?;
    library.set("REDIS_VERSION_NUM", u32::from_be_bytes([0, major, minor, patch]))?;
    library.add("status_reply", |lua, _, text: Value| match text {
        Value::String(text) => tagged(lua, "ok", text),
        _ => tagged(lua, "err", WRONG_ARGUMENTS),
    })?;
    library.add("error_reply", |lua, _, text: Value| {
        let Value::String(text) = text else { return tagged(lua, "err", WRONG_ARGUMENTS) };
        let text = text.to_string_lossy();
        let text = text.strip_prefix('-').unwrap_or(&text).trim_end_matches(['\r', '\n']);
        // The first word of several is the error code.
        tagged(lua, "err", if text.contains(' ') { text.to_owned() } else { format!("ERR {text}") })
    })?;
    library.add("sha1hex", |lua, _, arguments: MultiValue| {
        let [text] = &arguments.into_vec()[..] else { return refuse("wrong number of arguments") };
        let text = lua.coerce_string(text.clone())?;
        Ok(text.map_or_else(|| Digest::of(b""), |text| Digest::of(&text.as_bytes())).to_string())
    })?;
    library.add("setresp", |_, shared, version: Value| {
        match number::of(&version).map(number::truncate) {
            Some(version @ (2 | 3)) => shared.resp3.set(version == 3),
            _ => return refuse("RESP version must be 2 or 3."),
        }
        Ok(())
    })?;
    library.add("log", |lua, _, (level, parts): (u8, MultiValue)| {
        let parts = parts.into_iter().filter_map(|part| lua.coerce_string(part).ok()?);
        let mut message = Vec::<u8>::new();
        for part in parts {
            let room = MAX_LOG_BYTES.saturating_sub(message.len());
            message.extend(b" ".iter().chain(part.as_bytes().iter()).take(room));
        }
        tracing::debug!(level, "a script logged:{}", message.escape_ascii());
        Ok(())
    })?;
    library.add("replicate_commands", |_, _, ()| Ok(true))?;
    library.add("set_repl", |_, _, targets: u8| match targets {
        3 => Ok(()),
        _ => fail("the writes of a script are always replicated; use redis.REPL_ALL"),
    })
}
