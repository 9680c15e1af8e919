//! The Lua state of a thread, and one run of a script in it.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use bytes::Bytes;
use meridian_base::random::SplitMix64;
use mlua::{
    Function, HookTriggers, IntoLua, Lua, LuaOptions, MultiValue, Result, StdLib, Table, Value,
    VmState,
};

use crate::error::{CommandFailed, Raised, current_line};
use crate::library::{self, Library, Shared};
use crate::meter::{Budget, MAX_MEMORY_BYTES, Meter, Stop};
use crate::reply::{self, Encoder};
use crate::{Digest, Host, Invocation, Source, number};

/// Instructions between two checks of the budget. It is small because each of them can be slow.
const HOOK_INTERVAL: u32 = 8;

/// A state that is larger after a script is dropped, so that the next script has its full memory.
const MAX_IDLE_BYTES: usize = 8 << 20;

/// The maximum number of characters of a Lua error that the client gets.
const MAX_ERROR_CHARS: usize = 16 << 10;

thread_local! {
    static IDLE: Cell<Option<State>> = const { Cell::new(None) };
}

/// Runs `body` in this thread's state. A state is not reused after a stop or a panic.
pub(crate) fn with<T>(
    budget: &mut Budget,
    body: impl FnOnce(&State) -> Result<T>,
) -> std::result::Result<T, Stop> {
    // Outside a script, Lua fails only for lack of heap or stack space.
    let exhausted = |error: mlua::Error| {
        tracing::debug!("cannot run a script: {error}");
        Stop::Memory
    };
    let state = IDLE.take().map_or_else(State::new, Ok).map_err(exhausted)?;
    let memory = MAX_MEMORY_BYTES.min(state.lua.used_memory() + budget.memory);
    state.lua.set_memory_limit(memory).map_err(exhausted)?;
    state.shared.meter.start(budget, state.lua.used_memory());
    let result = body(&state);
    state.shared.meter.finish(budget)?;
    if result.is_ok() && state.lua.used_memory() <= MAX_IDLE_BYTES {
        IDLE.set(Some(state));
    }
    result.map_err(exhausted)
}

pub(crate) struct State {
    compile: Function,
    run: Function,
    shared: Rc<Shared>,
    lua: Lua,
}

impl State {
    fn new() -> Result<Self> {
        let lua = Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH, LuaOptions::new())?;
        let shared = Rc::new(Shared {
            meter: Meter::new(),
            random: RefCell::new(SplitMix64::new(0)),
            resp3: Cell::new(false),
            error_line: Cell::new(None),
        });
        let native = Library::new(&lua, &shared)?;
        library::install(&native)?;
        native.add("charge", |_, shared, instructions: u64| shared.meter.charge(instructions))?;
        native.add("caught", caught)?;
        // An error handler must not fail, so this one does not check the budget.
        let noted = Rc::clone(&shared);
        let note_line = lua.create_function(move |lua, error: Value| {
            noted.error_line.set(current_line(lua));
            Ok(error)
        })?;
        native.set("note_line", note_line)?;
        let sandbox = lua.load(include_str!("sandbox.lua")).set_name("=sandbox");
        let (compile, run) = sandbox.call(native.into_table())?;
        let hooked = Rc::clone(&shared);
        // Coroutines inherit only the global hook.
        let triggers = HookTriggers::new().every_nth_instruction(HOOK_INTERVAL);
        lua.set_global_hook(triggers, move |lua, _| {
            hooked.meter.grow_to(lua.used_memory())?;
            hooked.meter.charge(HOOK_INTERVAL.into()).map(|()| VmState::Continue)
        })?;
        Ok(Self { compile, run, shared, lua })
    }

    /// Returns the compiled script, or the error line for a syntax error.
    pub(crate) fn compile(
        &self,
        source: Source<'_>,
    ) -> Result<std::result::Result<Function, String>> {
        let (script, why): (Option<Function>, Value) =
            self.compile.call(self.lua.create_string(source.code)?)?;
        Ok(script.ok_or_else(|| {
            let why = why.as_string().map(|why| why.to_string_lossy()).unwrap_or_default();
            format!("ERR Error compiling script (new function): {why:.MAX_ERROR_CHARS$}")
        }))
    }

    pub(crate) fn run(&self, invocation: &Invocation<'_>, host: &mut dyn Host) -> Result<Bytes> {
        let Shared { meter, random, resp3, error_line } = &*self.shared;
        let script = match self.compile(invocation.source)? {
            Ok(script) => script,
            Err(line) => return Ok(error_reply(&line)),
        };
        random.replace(SplitMix64::new(invocation.seed));
        resp3.set(false);
        error_line.set(None);
        let (keys, arguments) = (self.list(invocation.keys)?, self.list(invocation.arguments)?);
        let host = RefCell::new(host);
        let call = |lua: &Lua, arguments: MultiValue, raises| {
            self.call(lua, &mut **host.borrow_mut(), &arguments, raises)
        };
        let (succeeded, value): (bool, Value) = self.lua.scope(|scope| {
            let raising = scope.create_function(|lua, it: MultiValue| call(lua, it, true))?;
            let protected = scope.create_function(|lua, it: MultiValue| call(lua, it, false))?;
            self.run.call((script, keys, arguments, raising, protected))
        })?;
        if !succeeded {
            return Ok(self.failure(Raised::of(meter, &value)?, invocation.source));
        }
        let mut encoder =
            Encoder { meter, resp3: invocation.resp3, has_booleans: resp3.get(), out: Vec::new() };
        encoder.value(&value, 0)?;
        Ok(encoder.out.into())
    }

    fn list(&self, words: &[Bytes]) -> Result<Table> {
        let table = self.lua.create_table_with_capacity(words.len(), 0)?;
        for (n, word) in (1..).zip(words) {
            self.shared.meter.charge(1)?;
            table.raw_seti(n, self.lua.create_string(word)?)?;
        }
        Ok(table)
    }

    /// `redis.call`, which raises an error reply, and `redis.pcall`, which returns it.
    fn call(
        &self,
        lua: &Lua,
        host: &mut dyn Host,
        arguments: &MultiValue,
        raises: bool,
    ) -> Result<Value> {
        let meter = &self.shared.meter;
        let (mut words, mut bytes) = (Vec::with_capacity(arguments.len()), 0);
        for argument in arguments {
            let word: Bytes = match (argument, number::of(argument)) {
                (Value::String(text), _) => Bytes::copy_from_slice(&text.as_bytes()),
                (_, Some(n)) => number::shortest(n).into(),
                _ => break,
            };
            bytes += word.len();
            meter.charge_buffer(bytes)?;
            words.push(word);
        }
        let reply = if arguments.is_empty() {
            error_reply("ERR Please specify at least one argument for this redis lib call")
        } else if words.len() < arguments.len() {
            error_reply("ERR Lua redis lib command arguments must be strings or integers")
        } else {
            host.call_lazily(&words, self.shared.resp3.get(), &|| is_statement(lua))
                .ok_or_else(|| meter.stop(Stop::Host))?
        };
        match reply.strip_prefix(b"-").filter(|_| raises) {
            Some(line) => {
                let line = String::from_utf8_lossy(line.trim_ascii_end()).into_owned();
                Err(mlua::Error::external(CommandFailed(line)))
            }
            None => reply::to_lua(lua, meter, &mut &reply[..]),
        }
    }

    /// The reply of a script that ended with an error.
    fn failure(&self, raised: Raised, source: Source<'_>) -> Bytes {
        let line = self.shared.error_line.get().unwrap_or(1);
        let text = match raised {
            Raised::Reply(text) => text,
            Raised::Message(text) => {
                let in_sandbox = text.strip_prefix("sandbox:").and_then(|it| it.split_once(':'));
                match in_sandbox {
                    Some((_, why)) => format!("ERR user_script:{line}:{why}"),
                    None => format!("ERR {text}"),
                }
            }
        };
        let digest = Digest::of(source.text);
        error_reply(&format!("{text:.MAX_ERROR_CHARS$} script: {digest}, on @user_script:{line}."))
    }
}

/// Whether the caller of the running native function discards its results. See `build.rs`.
fn is_statement(lua: &Lua) -> bool {
    lua.inspect_stack(0, |frame| frame.source().what == "C statement") == Some(true)
}

fn error_reply(line: &str) -> Bytes {
    let mut out = Vec::new();
    reply::put_line(&mut out, b'-', line.as_bytes());
    out.into()
}

/// Turns a caught error into what Redis would have raised, unless the script must stop.
fn caught(lua: &Lua, shared: &Shared, error: Value) -> Result<Value> {
    match (Raised::of(&shared.meter, &error)?, error) {
        (Raised::Reply(line), Value::Error(_)) => reply::tagged(lua, "err", line),
        (Raised::Message(text), Value::Error(_)) => text.into_lua(lua),
        (_, error) => Ok(error),
    }
}
