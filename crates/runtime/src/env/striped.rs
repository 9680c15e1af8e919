//! State that writes share, under several locks so that they rarely meet.

use parking_lot::{Mutex, MutexGuard};

/// The number of locks.
pub(crate) const STRIPES: usize = 64;

/// One value of `T` for each lock. A key, such as a vnode or a hash, always selects the same one.
#[derive(Debug)]
pub(crate) struct Striped<T>(Box<[Mutex<T>]>);

impl<T: Default> Default for Striped<T> {
    fn default() -> Self {
        Self((0..STRIPES).map(|_| Mutex::default()).collect())
    }
}

impl<T> Striped<T> {
    /// Locks the stripe of a key. Only the key's lowest bits count.
    pub(crate) fn lock(&self, key: impl Into<u128>) -> MutexGuard<'_, T> {
        self.0[usize::from(key.into().to_le_bytes()[0]) % STRIPES].lock()
    }

    /// Locks the stripes one after another, so the result is no snapshot.
    pub(crate) fn each(&self) -> impl Iterator<Item = MutexGuard<'_, T>> {
        self.0.iter().map(Mutex::lock)
    }
}
