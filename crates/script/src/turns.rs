//! Limits how many scripts of this process use much memory at the same time.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

use crate::MAX_MEMORY_BYTES;

/// A script may grow its state by this much without a turn.
pub(crate) const FREE_BYTES: usize = 2 << 20;

/// A waiting script holds its vnode's lock.
pub(crate) const MAX_WAIT: Duration = Duration::from_secs(1);

pub(crate) static TURNS: Turns = Turns::new(usize::MAX);

/// Sets the memory for all running scripts of this process. One of any size can always run.
pub fn limit_memory(bytes: usize) {
    TURNS.most.store((bytes / MAX_MEMORY_BYTES).max(1), Ordering::Relaxed);
}

pub(crate) struct Turns {
    most: AtomicUsize,
    taken: Mutex<usize>,
    freed: Condvar,
}

/// The right to use [`MAX_MEMORY_BYTES`].
pub(crate) struct Turn<'a>(&'a Turns);

impl Turns {
    const fn new(most: usize) -> Self {
        Self { most: AtomicUsize::new(most), taken: Mutex::new(0), freed: Condvar::new() }
    }

    pub(crate) fn take(&self, patience: Duration) -> Option<Turn<'_>> {
        let is_full = |taken: &mut usize| *taken >= self.most.load(Ordering::Relaxed);
        let taken = self.taken.lock().unwrap_or_else(PoisonError::into_inner);
        let (mut taken, wait) = self
            .freed
            .wait_timeout_while(taken, patience, is_full)
            .unwrap_or_else(PoisonError::into_inner);
        (!wait.timed_out()).then(|| {
            *taken += 1;
            Turn(self)
        })
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        *self.0.taken.lock().unwrap_or_else(PoisonError::into_inner) -= 1;
        self.0.freed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_turn_passes_to_a_waiting_script() {
        let turns = Turns::new(1);
        let first = turns.take(Duration::ZERO).unwrap();
        assert!(turns.take(Duration::ZERO).is_none());
        std::thread::scope(|scope| {
            scope.spawn(|| assert!(turns.take(Duration::from_secs(60)).is_some()));
            drop(first);
        });
    }
}
