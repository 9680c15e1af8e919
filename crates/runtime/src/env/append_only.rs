//! A value that is rarely replaced and is read by reference.

use std::sync::OnceLock;

/// A series of versions of a value. Old versions are never freed, so references to them stay valid.
/// Use it only for small values that change a few times per process.
#[derive(Debug)]
pub(crate) struct AppendOnly<T> {
    value: T,
    next: OnceLock<Box<Self>>,
}

impl<T> AppendOnly<T> {
    pub(crate) fn new(value: T) -> Self {
        Self { value, next: OnceLock::new() }
    }

    /// All values, the latest last.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        std::iter::successors(Some(self), |at| at.next.get().map(|next| &**next))
            .map(|at| &at.value)
    }

    pub(crate) fn latest(&self) -> &T {
        let mut at = self;
        while let Some(next) = at.next.get() {
            at = next;
        }
        &at.value
    }

    /// Appends a new latest value.
    pub(crate) fn push(&self, value: T) {
        let (mut at, mut new) = (self, Box::new(Self::new(value)));
        while let Err(same) = at.next.set(new) {
            new = same;
            // The failed `set` implies that the next value exists.
            let Some(next) = at.next.get() else { return };
            at = next;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_is_shown_and_earlier_ones_stay() {
        let grown = AppendOnly::new(1);
        let first = grown.latest();
        (2..5).for_each(|value| grown.push(value));
        assert_eq!((*first, *grown.latest()), (1, 4));
        assert_eq!(grown.iter().copied().collect::<Vec<_>>(), [1, 2, 3, 4]);
    }
}
