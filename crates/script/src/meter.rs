//! Limits on the instructions, time and memory of scripts.
//!
//! One instruction can be slow, for example a comparison of two long strings, so processor time is
//! limited too. Elapsed time is not: a paused or overloaded node must not fail small scripts.

use std::any::Any;
use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

/// The instructions that one [`Budget`] allows. Library functions count their steps as instructions.
pub const MAX_INSTRUCTIONS: u64 = 20_000_000;

/// The processor time that one [`Budget`] allows, including the time of commands.
pub const MAX_TIME: Duration = Duration::from_secs(1);

/// The maximum size of a Lua state, including garbage that is not collected yet.
pub const MAX_MEMORY_BYTES: usize = 64 << 20;

/// The maximum size of what a script builds outside its state: a command, a reply or an encoding.
const MAX_BUFFER_BYTES: usize = 32 << 20;

/// Reading the processor time is a system call, so it happens at most this often.
const CLOCK_INTERVAL: Duration = Duration::from_millis(2);

const LONG_RUN_MS: u128 = 50;

/// A script may grow its state by this much without a turn.
const FREE_BYTES: usize = 2 << 20;

/// How long a script waits for a turn. It holds its vnode's lock meanwhile.
const MAX_WAIT: Duration = Duration::from_secs(1);

/// Limits how many scripts use much memory at the same time.
pub trait MemoryTurns {
    /// Waits for the right to use [`MAX_MEMORY_BYTES`], which lasts until the result is dropped.
    fn take(&self, patience: Duration) -> Option<Box<dyn Any>>;
}

/// Why a script was stopped. A script cannot catch this.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Stop {
    /// See [`MAX_INSTRUCTIONS`].
    #[error("the script exceeded the limit of {MAX_INSTRUCTIONS} instructions")]
    Instructions,
    /// See [`MAX_TIME`].
    #[error("the script exceeded the limit of {MAX_TIME:?} of processor time")]
    Time,
    /// See [`MAX_MEMORY_BYTES`].
    #[error("the script exceeded the limit of {MAX_MEMORY_BYTES} bytes of memory")]
    Memory,
    /// See [`MemoryTurns`].
    #[error("other scripts are using the node's memory for scripts; retry later")]
    Busy,
    /// A command, a reply or an encoded value is too large.
    #[error("the script exceeded the limit of {MAX_BUFFER_BYTES} bytes for a command or result")]
    Buffer,
    /// The host refused to go on.
    #[error("the script was aborted")]
    Host,
}

/// What scripts may still use. The scripts of one transaction share a budget.
pub struct Budget {
    instructions: u64,
    time: Duration,
    /// By how much each script may grow its state, within [`MAX_MEMORY_BYTES`].
    pub(crate) memory: usize,
    on_long_run: fn(),
    turns: Option<Rc<dyn MemoryTurns>>,
}

impl Default for Budget {
    fn default() -> Self {
        Self::with_time(MAX_TIME)
    }
}

impl Budget {
    /// For a run that must end soon. Little memory keeps single instructions fast.
    #[must_use]
    pub fn brief() -> Self {
        Self { memory: 4 << 20, ..Self::with_time(Duration::from_millis(25)) }
    }

    pub(crate) const fn with_time(time: Duration) -> Self {
        Self {
            instructions: MAX_INSTRUCTIONS,
            time,
            memory: MAX_MEMORY_BYTES,
            on_long_run: || {},
            turns: None,
        }
    }

    /// Has scripts call `on_long_run` after every 50 ms of processor time, and before they wait.
    #[must_use]
    pub fn calling(self, on_long_run: fn()) -> Self {
        Self { on_long_run, ..self }
    }

    /// Has scripts take a turn before they use much memory.
    pub fn take_turns(&mut self, turns: Rc<dyn MemoryTurns>) {
        self.turns = Some(turns);
    }
}

#[expect(clippy::disallowed_methods, reason = "the time only decides whether a script is aborted")]
fn now() -> Instant {
    Instant::now()
}

fn processor_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

/// Charges the running script's work to its budget.
pub(crate) struct Meter {
    instructions: Cell<u64>,
    time: Cell<Duration>,
    /// When time was last charged, and the thread's processor time then, if it was read.
    charged: Cell<(Instant, Option<Duration>)>,
    stop: Cell<Option<Stop>>,
    on_long_run: Cell<fn()>,
    /// The size of the state above which the script must take a turn.
    free_bytes: Cell<usize>,
    /// `None` if the script needs no turn, or has one.
    turns: Cell<Option<Rc<dyn MemoryTurns>>>,
    turn: Cell<Option<Box<dyn Any>>>,
}

impl Meter {
    pub(crate) fn new() -> Self {
        Self {
            instructions: Cell::new(MAX_INSTRUCTIONS),
            time: Cell::new(MAX_TIME),
            charged: Cell::new((now(), None)),
            stop: Cell::new(None),
            on_long_run: Cell::new(|| {}),
            free_bytes: Cell::new(usize::MAX),
            turns: Cell::new(None),
            turn: Cell::new(None),
        }
    }

    pub(crate) fn start(&self, budget: &Budget, used_bytes: usize) {
        self.free_bytes.set(used_bytes + FREE_BYTES);
        // A brief run stays small, and must not wait.
        self.turns.set(budget.turns.clone().filter(|_| budget.memory == MAX_MEMORY_BYTES));
        self.instructions.set(budget.instructions);
        self.time.set(budget.time);
        self.on_long_run.set(budget.on_long_run);
        self.charged.set((now(), None));
    }

    /// Leaves the rest in the budget.
    pub(crate) fn finish(&self, budget: &mut Budget) -> Result<(), Stop> {
        let uncharged = (now() - self.charged.get().0).min(CLOCK_INTERVAL);
        budget.time = self.time.get().saturating_sub(uncharged);
        self.turns.take();
        self.turn.take();
        budget.instructions = self.instructions.get();
        self.stop.get().map_or(Ok(()), Err)
    }

    /// Stops the script: every later charge fails.
    pub(crate) fn stop(&self, stop: Stop) -> mlua::Error {
        self.stop.set(self.stop.get().or(Some(stop)));
        mlua::Error::runtime(stop)
    }

    /// Waits until the state may have this size.
    pub(crate) fn grow_to(&self, bytes: usize) -> mlua::Result<()> {
        if bytes > self.free_bytes.get()
            && let Some(turns) = self.turns.take()
        {
            let turn = turns.take(Duration::ZERO).or_else(|| {
                self.on_long_run.get()();
                turns.take(MAX_WAIT)
            });
            self.turn.set(Some(turn.ok_or_else(|| self.stop(Stop::Busy))?));
        }
        Ok(())
    }

    pub(crate) fn charge(&self, instructions: u64) -> mlua::Result<()> {
        if let Some(stop) = self.stop.get() {
            return Err(self.stop(stop));
        }
        let left = self.instructions.get().checked_sub(instructions);
        self.instructions.set(left.ok_or_else(|| self.stop(Stop::Instructions))?);
        let (now, (then, before)) = (now(), self.charged.get());
        if now - then >= CLOCK_INTERVAL {
            let used = processor_time();
            let spent = before.map_or(CLOCK_INTERVAL, |before| used.saturating_sub(before));
            let had = self.time.replace(self.time.get().saturating_sub(spent));
            self.charged.set((now, Some(used)));
            let periods = |left: Duration| left.as_millis().div_ceil(LONG_RUN_MS);
            if periods(had) != periods(self.time.get()) {
                self.on_long_run.get()();
            }
        }
        if self.time.get().is_zero() { Err(self.stop(Stop::Time)) } else { Ok(()) }
    }

    /// Charges one step of filling a buffer that has reached this size.
    pub(crate) fn charge_buffer(&self, bytes: usize) -> mlua::Result<()> {
        if bytes > MAX_BUFFER_BYTES { Err(self.stop(Stop::Buffer)) } else { self.charge(1) }
    }
}
