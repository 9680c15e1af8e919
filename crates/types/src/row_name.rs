//! The name of a row of a typed table: its key, and its place behind it, in one.
//!
//! The key, each 0x00 in it followed by 0xff; then 0x00 0x01; then the subkey as it is. So names are in
//! the order of (key, subkey), and those of one key begin alike.

use std::borrow::Cow;

use bytes::Bytes;

const ESCAPE: u8 = 0x00;
const ESCAPED_ZERO: u8 = 0xff;
const TERMINATOR: [u8; 2] = [ESCAPE, 0x01];

/// Makes names of rows, and takes them apart. What carries a row carries its name as if it were a
/// key; only who cuts the ring needs the key itself.
#[derive(Clone, Copy, Debug)]
pub struct RowName;

impl RowName {
    /// The name of a row. That of a key's first row is a prefix of all others of the key.
    #[must_use]
    pub fn join(key: &[u8], subkey: &[u8]) -> Bytes {
        let mut name = Vec::with_capacity(key.len() + TERMINATOR.len() + subkey.len());
        Self::put_key(key, |part| name.extend_from_slice(part));
        name.extend_from_slice(subkey);
        name.into()
    }

    /// What a name begins with, in parts, for whoever has a buffer already.
    pub fn put_key(key: &[u8], mut put: impl FnMut(&[u8])) {
        let mut rest = key;
        while let Some(zero) = memchr::memchr(ESCAPE, rest) {
            put(&rest[..=zero]);
            put(&[ESCAPED_ZERO]);
            rest = &rest[zero + 1..];
        }
        put(rest);
        put(&TERMINATOR);
    }

    /// Key and subkey; `None` for bytes that are no name. Both are views into the name, the key if it
    /// has no 0x00 in it.
    #[must_use]
    pub fn split(name: &Bytes) -> Option<(Bytes, Bytes)> {
        let (key, subkey) = Self::parts(name)?;
        let key = match key {
            Cow::Borrowed(key) => name.slice(..key.len()),
            Cow::Owned(key) => key.into(),
        };
        Some((key, name.slice(name.len() - subkey.len()..)))
    }

    /// As [`Self::split`], for parts that need not outlive the name.
    #[doc(hidden)]
    #[must_use]
    pub fn parts(name: &[u8]) -> Option<(Cow<'_, [u8]>, &[u8])> {
        let mut unescaped: Option<Vec<u8>> = None;
        let mut from = 0;
        loop {
            let zero = from + memchr::memchr(ESCAPE, &name[from..])?;
            match name.get(zero + 1)? {
                1 => {
                    let key = match unescaped {
                        None => Cow::Borrowed(&name[..zero]),
                        Some(mut key) => {
                            key.extend_from_slice(&name[from..zero]);
                            Cow::Owned(key)
                        }
                    };
                    return Some((key, &name[zero + 2..]));
                }
                &ESCAPED_ZERO => {
                    let key = unescaped.get_or_insert_default();
                    key.extend_from_slice(&name[from..=zero]);
                    from = zero + 2;
                }
                _ => return None,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn bytes() -> impl Strategy<Value = Vec<u8>> {
        proptest::collection::vec(prop_oneof![Just(0u8), Just(1), Just(0xff), any::<u8>()], 0..8)
    }

    proptest! {
        #[test]
        fn names_are_taken_apart_and_keep_their_order(
            a in (bytes(), bytes()), b in (bytes(), bytes()),
        ) {
            let name = |(key, subkey): &(Vec<u8>, Vec<u8>)| RowName::join(key, subkey);
            let (key, subkey) = RowName::split(&name(&a)).unwrap();
            prop_assert_eq!((key.to_vec(), subkey.to_vec()), a.clone());
            prop_assert_eq!(name(&a).cmp(&name(&b)), a.cmp(&b));
        }

        #[test]
        fn what_is_taken_apart_has_one_spelling(any in bytes()) {
            let any = Bytes::from(any);
            if let Some((key, subkey)) = RowName::split(&any) {
                prop_assert_eq!(RowName::join(&key, &subkey), any);
            }
        }
    }
}
