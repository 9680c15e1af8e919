//! Boxing of large futures.

use std::pin::Pin;

/// As `Box::pin(make())`, but allocates first.
///
/// `Box::pin` copies the whole future from the stack, although only its arguments are initialised.
/// Here the compiler writes them straight to the heap, which saves kilobytes of copying per request.
#[inline]
pub fn pin_with<F>(make: impl FnOnce() -> F) -> Pin<Box<F>> {
    Box::into_pin(Box::write(Box::new_uninit(), make()))
}
