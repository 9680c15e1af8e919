//! Reports a state that many threads change, so that the last report is the current state.

use parking_lot::Mutex;

/// Lets one thread at a time read a state and report it.
///
/// A thread that changes the state and then reports its own result can be overtaken, and the older
/// state would be believed indefinitely. Here each thread rereads the state under a lock, so
/// reports never go backwards.
#[derive(Debug, Default)]
pub(crate) struct InOrder(Mutex<()>);

impl InOrder {
    /// Reads the state and reports it before any other thread reads. Call it after the change.
    pub(crate) fn tell<T>(&self, look: impl FnOnce() -> T, tell: impl FnOnce(T)) {
        let _turn = self.0.lock();
        tell(look());
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    #[test]
    fn what_is_told_never_goes_back() {
        let (state, turn, told) = (AtomicU64::new(0), InOrder::default(), Mutex::new(Vec::new()));
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    for _ in 0..5_000 {
                        state.fetch_add(1, Ordering::SeqCst);
                        let look = || state.load(Ordering::SeqCst);
                        turn.tell(look, |seen| told.lock().push(seen));
                    }
                });
            }
        });
        let told = told.into_inner();
        assert!(told.is_sorted());
        assert_eq!(told.last(), Some(&20_000));
    }
}
