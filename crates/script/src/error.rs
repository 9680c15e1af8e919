//! Error values and their texts.

use mlua::{Error, Lua, Value};

use crate::meter::{Meter, Stop};

/// How many stack frames of the sandbox can lie above the script's frame.
const MAX_FRAMES: usize = 8;

/// The error reply of a command, which `redis.call` raises.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct CommandFailed(pub(crate) String);

pub(crate) fn fail<T>(message: impl std::fmt::Display) -> mlua::Result<T> {
    Err(Error::runtime(message))
}

/// The line of a stack frame, if the frame belongs to the script.
fn line_at(lua: &Lua, level: usize) -> Option<usize> {
    lua.inspect_stack(level, |frame| {
        let is_script = frame.source().source.as_deref() == Some("@user_script");
        frame.current_line().filter(|_| is_script)
    })?
}

/// The line of the script that is running.
pub(crate) fn current_line(lua: &Lua) -> Option<usize> {
    (0..MAX_FRAMES).find_map(|level| line_at(lua, level))
}

/// Adds the position to the error of a library function that the script called, as Lua does.
pub(crate) fn locate(lua: &Lua, error: Error) -> Error {
    match (error, line_at(lua, 1)) {
        (Error::RuntimeError(text), Some(line)) => {
            Error::RuntimeError(format!("user_script:{line}: {text}"))
        }
        (error, _) => error,
    }
}

/// What an error value says.
pub(crate) enum Raised {
    /// An error reply, which starts with its code.
    Reply(String),
    /// A Lua error.
    Message(String),
}

impl Raised {
    /// Reads an error of a Rust function. A failed allocation stops the script.
    pub(crate) fn of_error(meter: &Meter, error: &Error) -> mlua::Result<Self> {
        match error {
            Error::CallbackError { cause, .. } => Self::of_error(meter, cause),
            Error::BadArgument { cause, .. } if matches!(**cause, Error::MemoryError(_)) => {
                Self::of_error(meter, cause)
            }
            Error::MemoryError(_) => Err(meter.stop(Stop::Memory)),
            Error::RuntimeError(text) => Ok(Self::Message(text.clone())),
            error => Ok(match error.downcast_ref() {
                Some(CommandFailed(line)) => Self::Reply(line.clone()),
                None => Self::Message(error.to_string()),
            }),
        }
    }

    /// Reads any error value. It fails if the script has been stopped, or must be.
    pub(crate) fn of(meter: &Meter, value: &Value) -> mlua::Result<Self> {
        meter.charge(1)?;
        Ok(match value {
            Value::Error(error) => Self::of_error(meter, error)?,
            Value::String(text) if *text.as_bytes() == *b"not enough memory" => {
                return Err(meter.stop(Stop::Memory));
            }
            Value::String(text) => Self::Message(text.to_string_lossy()),
            Value::Table(table) => Self::Reply(match table.raw_get("err")? {
                Value::String(line) => line.to_string_lossy(),
                _ => "ERR unknown error".to_owned(),
            }),
            other => Self::Message(other.to_string()?),
        })
    }
}
