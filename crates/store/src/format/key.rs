//! How a row's place becomes a key of a table's tree.
//!
//! Eight bytes: the top 64 bits of the key's token, most significant first; then the row's name
//! ([`RowName`]): the key, and in a typed table the place of the row behind it. The order of these
//! bytes is that of (token, key, subkey), so a vnode is one contiguous range, and so are the rows of a
//! key. `docs/formats/store.md`.

use std::borrow::Cow;
use std::ops::Bound;

use bytes::Bytes;
use meridian_crdt::DecodeError;
use meridian_lsm::PrefixRule;
use meridian_topology::VnodeCount;
use meridian_types::{RingPosition, RowName, TableId, Token, VnodeId};
use smallvec::SmallVec;

/// A stored key; keys of up to about 50 bytes stay on the stack.
pub(crate) type StoredKey = SmallVec<u8, 64>;

pub(crate) const TOKEN_BYTES: usize = 8;
/// See [`RowName`].
pub(crate) const END_OF_KEY: [u8; 2] = [0, 1];
/// Gives all rows of a typed key the prefix that [`head_len`] measures.
pub(crate) const KEY_PREFIX: PrefixRule = PrefixRule::new(TOKEN_BYTES.to_le_bytes()[0], END_OF_KEY);

const NO_TOKEN: DecodeError = DecodeError::Truncated { at: 0, what: "token of a stored key" };

#[inline]
pub(crate) fn concat<const N: usize>(parts: [&[u8]; N]) -> StoredKey {
    let mut key = StoredKey::with_capacity(parts.iter().map(|it| it.len()).sum());
    parts.into_iter().for_each(|part| key.extend_from_slice_copy(part));
    key
}

/// Copies a stored key. `clone` copies it byte by byte, which takes five times as long.
pub(crate) fn copy(stored: &[u8]) -> StoredKey {
    concat([stored])
}

/// The stored form of a place on the ring.
pub(crate) fn encode(token: u64, key: &[u8]) -> StoredKey {
    if memchr::memchr(0, key).is_none() {
        return concat([&token.to_be_bytes(), key, &END_OF_KEY]);
    }
    let mut out = StoredKey::with_capacity(TOKEN_BYTES + key.len() + 2);
    out.extend_from_slice_copy(&token.to_be_bytes());
    RowName::put_key(key, |part| out.extend_from_slice_copy(part));
    out
}

/// The stored form of a row of a typed table.
pub(crate) fn encode_name(token: u64, name: &[u8]) -> StoredKey {
    concat([&token.to_be_bytes(), name])
}

/// The place that a stored key stands for. Without a 0x00 in it, the key is a view into `stored`.
pub(crate) fn decode(stored: &Bytes) -> Result<RingPosition, DecodeError> {
    let (token, name) = split(stored)?;
    match RowName::split(&name) {
        Some((key, subkey)) if subkey.is_empty() => Ok(RingPosition { token, key }),
        _ => Err(DecodeError::Invalid { at: TOKEN_BYTES, what: "stored key" }),
    }
}

/// The key of a row, whatever its subkey.
pub(crate) fn key_of(stored: &Bytes) -> Result<Bytes, DecodeError> {
    let (_, name) = split(stored)?;
    match RowName::split(&name) {
        Some((key, _)) => Ok(key),
        None => Err(DecodeError::Invalid { at: TOKEN_BYTES, what: "stored key" }),
    }
}

/// The key of a row in a table that is not typed. It is copied only if it has escaped bytes.
pub(crate) fn plain_key(stored: &[u8]) -> Option<Cow<'_, [u8]>> {
    match stored.get(TOKEN_BYTES..)?.strip_suffix(&END_OF_KEY)? {
        key if !key.contains(&0) => Some(Cow::Borrowed(key)),
        _ => Some(Cow::Owned(key_of(&Bytes::copy_from_slice(stored)).ok()?.into())),
    }
}

/// The length of the stored key of a row's head row, which all rows of its key start with.
pub(crate) fn head_len(stored: &[u8]) -> Option<usize> {
    // Within a name, a zero byte is followed by 1 only at the end of the key.
    let name = stored.get(TOKEN_BYTES..)?;
    let end = memchr::memchr_iter(0, name).find(|at| name[*at..].starts_with(&END_OF_KEY))?;
    Some(TOKEN_BYTES + end + 2)
}

/// Whether this is the stored key of a key's head row. The last bytes rule out most other rows.
pub(crate) fn is_head(stored: &[u8]) -> bool {
    stored.ends_with(&END_OF_KEY) && head_len(stored) == Some(stored.len())
}

/// The place of a row of a typed table: its key is the row's name.
pub(crate) fn decode_name(stored: &Bytes) -> Result<RingPosition, DecodeError> {
    let (token, key) = split(stored)?;
    match RowName::split(&key) {
        Some(_) => Ok(RingPosition { token, key }),
        None => Err(DecodeError::Invalid { at: TOKEN_BYTES, what: "stored name of a row" }),
    }
}

/// The subkey of a row of a typed table.
pub(crate) fn subkey_of(stored: &[u8]) -> Result<&[u8], DecodeError> {
    match RowName::parts(stored.get(TOKEN_BYTES..).ok_or(NO_TOKEN)?) {
        Some((_, subkey)) => Ok(subkey),
        None => Err(DecodeError::Invalid { at: TOKEN_BYTES, what: "stored name of a row" }),
    }
}

fn split(stored: &Bytes) -> Result<(u64, Bytes), DecodeError> {
    let (token, _) = stored.split_first_chunk::<TOKEN_BYTES>().ok_or(NO_TOKEN)?;
    Ok((u64::from_be_bytes(*token), stored.slice(TOKEN_BYTES..)))
}

/// The lowest token that a stored key can have.
pub(crate) fn token_of(stored: &[u8]) -> Option<Token> {
    let (token, _) = stored.split_first_chunk::<TOKEN_BYTES>()?;
    Some(token_from_high(u64::from_be_bytes(*token)))
}

/// The lowest token with these top 64 bits.
pub(crate) fn token_from_high(high: u64) -> Token {
    Token(u128::from(high) << 64)
}

/// The lowest stored key above `stored`.
pub(crate) fn successor(stored: &[u8]) -> Bytes {
    [stored, &[0]].concat().into()
}

/// The first stored key that a token can have.
pub(crate) fn first_of(token: u64) -> Bytes {
    Bytes::copy_from_slice(&token.to_be_bytes())
}

/// Where a page of a pull ended: a table, and the key as the store orders it inside the table.
pub type PagePosition = (TableId, Bytes);

/// The end of a range that includes every key with this token.
pub(crate) fn last_bound(token: u64) -> Bound<Bytes> {
    token.checked_add(1).map_or(Bound::Unbounded, |next| Bound::Excluded(first_of(next)))
}

/// The first key after all that start with `head`.
pub(crate) fn end_behind(head: &[u8]) -> Bytes {
    let mut end = head.to_vec();
    while let Some(last) = end.pop() {
        if let Some(next) = last.checked_add(1) {
            end.push(next);
            break;
        }
    }
    end.into()
}

/// The stored keys of a vnode; an empty range if the ring does not have it.
pub(crate) fn stored_range(count: VnodeCount, vnode: VnodeId) -> (Bound<Bytes>, Bound<Bytes>) {
    let Some(tokens) = count.token_range(vnode) else {
        return (Bound::Excluded(Bytes::new()), Bound::Excluded(Bytes::new()));
    };
    let first = first_of(tokens.start().high());
    (Bound::Included(first), last_bound(tokens.end().high()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn golden() {
        assert_eq!(
            encode(0x0102_0304_0506_0708, b"a\0b").as_slice(),
            [1, 2, 3, 4, 5, 6, 7, 8, b'a', 0x00, 0xff, b'b', 0x00, 0x01]
        );
    }

    fn keys() -> impl Strategy<Value = Vec<u8>> {
        proptest::collection::vec(prop_oneof![Just(0u8), Just(1), Just(0xff), any::<u8>()], 0..8)
    }

    proptest! {
        #[test]
        fn round_trips(token: u64, key in keys()) {
            let stored = Bytes::from(encode(token, &key).to_vec());
            prop_assert_eq!(token_of(&stored).map(Token::high), Some(token));
            let key = Bytes::from(key);
            prop_assert_eq!(decode(&stored), Ok(RingPosition { token, key: key.clone() }));
            let name = RowName::join(&key, b"\0sub");
            let stored = Bytes::from(encode_name(token, &name).to_vec());
            prop_assert_eq!(decode_name(&stored), Ok(RingPosition { token, key: name }));
            prop_assert!(decode(&stored).is_err(), "a row of a typed table is no other");
        }

        #[test]
        fn keeps_the_order_with_subkeys_behind_their_key(
            a in (0u64..3, keys(), keys()), b in (0u64..3, keys(), keys()),
        ) {
            let with_subkey = |(token, key, subkey): &(u64, Vec<u8>, Vec<u8>)| {
                let mut stored = encode(*token, key);
                stored.extend_from_slice_copy(subkey);
                stored
            };
            prop_assert_eq!(with_subkey(&a).cmp(&with_subkey(&b)), a.cmp(&b));
        }

        #[test]
        fn what_decodes_is_the_only_spelling(bytes in keys(), token: u64) {
            let mut stored = token.to_be_bytes().to_vec();
            stored.extend_from_slice(&bytes);
            let stored = Bytes::from(stored);
            if let Ok(place) = decode(&stored) {
                let again = encode(place.token, &place.key);
                prop_assert_eq!(again.as_slice(), &stored[..]);
            }
        }
    }
}
