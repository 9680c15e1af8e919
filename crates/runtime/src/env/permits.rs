//! A limit on concurrent work that its owner need not construct.

use std::ops::Deref;

use tokio::sync::Semaphore;

/// A semaphore that starts with `N` permits.
pub(crate) struct Permits<const N: usize>(Semaphore);

impl<const N: usize> Default for Permits<N> {
    fn default() -> Self {
        Self(Semaphore::new(N))
    }
}

impl<const N: usize> Deref for Permits<N> {
    type Target = Semaphore;

    fn deref(&self) -> &Semaphore {
        &self.0
    }
}
