//! Tells somebody of a state that many threads change, so that what is told last is what holds.

use parking_lot::Mutex;

/// Lets one thread at a time look at a state and tell of it.
///
/// Who changes a state and tells what it made of it may be overtaken in between: then the older of
/// two states is heard last, and believed for good. Here everybody looks again in their turn, so
/// what is told never goes back.
#[derive(Debug, Default)]
pub(crate) struct InOrder(Mutex<()>);

impl InOrder {
    /// Looks, and tells of what was seen before anybody else looks. To be called after the change.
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
