//! A limit on concurrent work that its owner need not construct.

use std::ops::Deref;
use std::sync::Arc;

use tokio::sync::Semaphore;

/// A semaphore that starts with `N` permits.
pub(crate) struct Permits<const N: usize>(Arc<Semaphore>);

impl<const N: usize> Default for Permits<N> {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(N)))
    }
}

impl<const N: usize> Deref for Permits<N> {
    type Target = Arc<Semaphore>;

    fn deref(&self) -> &Arc<Semaphore> {
        &self.0
    }
}
