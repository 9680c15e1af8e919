//! Stops the database when a thread panics in the middle of a change, as after a failed assertion.
//! The caller may catch the panic, so the panic alone would let other writes go on.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use super::log::Log;
use crate::error::Error;

impl Log {
    /// Runs `change`. If it panics, this poisons the log and passes the panic on. The caller must
    /// not hold the commit lock.
    pub(crate) fn guarded<T>(&self, change: impl FnOnce() -> T) -> T {
        catch_unwind(AssertUnwindSafe(change)).unwrap_or_else(|panic| {
            let message = panic.downcast_ref::<String>().map(String::as_str);
            let message = message.or_else(|| panic.downcast_ref::<&str>().copied());
            let (thread, message) = (std::thread::current(), message.unwrap_or("no message"));
            let name = thread.name().unwrap_or_default();
            let cause = format!("thread `{name}` panicked: {message}");
            self.poison(Error::Poisoned { file: self.dir.clone(), cause });
            resume_unwind(panic)
        })
    }
}
