//! A cached value, with its reference count in the same allocation.

use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;

/// A reader copies a value up to this size. Sharing it would write to memory that other cores
/// have cached, and keep the next writer from reusing it.
const MAX_COPIED: usize = 1 << 10;

pub(super) struct Value(Arc<[u8]>);

impl Value {
    pub(super) fn new(bytes: &[u8]) -> Self {
        Self(bytes.into())
    }

    pub(super) fn to_bytes(&self) -> Bytes {
        match self.len() <= MAX_COPIED {
            true => Bytes::copy_from_slice(self),
            false => Bytes::from_owner(Arc::clone(&self.0)),
        }
    }

    /// Overwrites in place if the size is the same and no reader has the old value.
    pub(super) fn replace(old: &mut Option<Self>, new: Option<&[u8]>) {
        match (old.as_mut().and_then(|it| Arc::get_mut(&mut it.0)), new) {
            (Some(old), Some(new)) if old.len() == new.len() => old.copy_from_slice(new),
            _ => *old = new.map(Self::new),
        }
    }
}

impl Deref for Value {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_keeps_its_value_through_an_overwrite() {
        for size in [1, MAX_COPIED, MAX_COPIED + 1] {
            let mut cached = Some(Value::new(&vec![1; size]));
            let read = cached.as_ref().unwrap().to_bytes();
            Value::replace(&mut cached, Some(&vec![2; size]));
            assert_eq!(read, vec![1; size]);
            assert_eq!(cached.unwrap().to_bytes(), vec![2; size]);
        }
    }
}
