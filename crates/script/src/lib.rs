//! Runs Lua 5.1 scripts with the API, conversions and error texts of Redis.
//!
//! A script reaches the outside only through its [`Host`], which executes commands and returns their
//! RESP replies. Each thread reuses one Lua state and its compiled scripts; `sandbox.lua` ensures that
//! a script can change nothing in that state.

mod error;
mod library;
mod meter;
mod number;
mod pattern;
mod reply;
mod source;
mod state;
#[cfg(test)]
mod tests;

use bytes::Bytes;

pub use meter::{Budget, MAX_INSTRUCTIONS, MAX_MEMORY_BYTES, MAX_TIME, MemoryTurns, Stop};
pub use source::{Digest, MAX_SOURCE_BYTES, Source};

/// The version of Redis whose scripting API this is.
const REDIS_VERSION: [u8; 3] = [7, 2, 0];

/// Executes the commands of a script.
pub trait Host {
    /// Returns the command's reply in RESP2 or RESP3. `None` ends the script with [`Stop::Host`].
    fn call(&mut self, words: &[Bytes], resp3: bool) -> Option<Bytes>;

    /// As [`Self::call`], for a host that saves work if the script cannot see the reply. It cannot if
    /// the call is a statement, unless the reply is an error.
    fn call_lazily(
        &mut self,
        words: &[Bytes],
        resp3: bool,
        _is_statement: &dyn Fn() -> bool,
    ) -> Option<Bytes> {
        self.call(words, resp3)
    }
}

/// One run of a script.
#[derive(Clone, Copy, Debug)]
pub struct Invocation<'a> {
    /// The script.
    pub source: Source<'a>,
    /// The `KEYS` table.
    pub keys: &'a [Bytes],
    /// The `ARGV` table.
    pub arguments: &'a [Bytes],
    /// The seed of `math.random`.
    pub seed: u64,
    /// Whether the client speaks RESP3.
    pub resp3: bool,
}

impl Invocation<'_> {
    /// Runs the script and returns its encoded reply. An error in the script is an error reply.
    ///
    /// # Errors
    /// The script was stopped, and the host must discard its effects.
    pub fn run(&self, host: &mut dyn Host, budget: &mut Budget) -> Result<Bytes, Stop> {
        state::with(budget, |state| state.run(self, host))
    }
}

/// Compiles a script without running it.
///
/// # Errors
/// The error line for the client.
pub fn check(source: Source<'_>) -> Result<(), String> {
    let compiled = state::with(&mut Budget::default(), |state| Ok(state.compile(source)?.err()));
    compiled.unwrap_or_else(|stop| Some(format!("ERR {stop}"))).map_or(Ok(()), Err)
}
