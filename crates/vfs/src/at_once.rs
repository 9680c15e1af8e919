//! Reading what is in memory, and nothing else.

use std::cell::Cell;

/// How a thread reads.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reading {
    Patient,
    AtOnce,
    /// At once, and a read was declined for that.
    Declined,
}

thread_local! {
    static READING: Cell<Reading> = const { Cell::new(Reading::Patient) };
}

/// Restores the earlier mode, also after a panic.
struct Restored(Reading);

impl Drop for Restored {
    fn drop(&mut self) {
        READING.set(self.0);
    }
}

/// Lets reads wait for the disk even inside [`at_once`], for work that follows a change.
#[doc(hidden)]
pub fn patiently<T>(act: impl FnOnce() -> T) -> T {
    let _restored = Restored(READING.replace(Reading::Patient));
    act()
}

/// Does something that reads files, unless it would have to wait for the disk.
///
/// `None`: a read was declined, with [`std::io::ErrorKind::WouldBlock`], and what `act` made of that error is dropped.
/// So it must not have changed anything by then. It may be done again where there is time.
pub fn at_once<T>(act: impl FnOnce() -> T) -> Option<T> {
    let _restored = Restored(READING.replace(Reading::AtOnce));
    let done = act();
    (READING.get() == Reading::AtOnce).then_some(done)
}

/// For a read that would wait: whether it is to be declined.
pub(crate) fn declines() -> bool {
    let declines = READING.get() != Reading::Patient;
    if declines {
        READING.set(Reading::Declined);
    }
    declines
}
