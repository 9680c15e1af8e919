//! Unsigned LEB128: seven bits per byte, least significant first.

/// The length of the longest encoding.
pub const MAX_LEN: usize = 10;

/// The reason why bytes do not start with a varint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VarintError {
    /// The input ends inside the number.
    Truncated,
    /// The number does not fit in 64 bits.
    Overflow,
}

/// Appends the shortest encoding of `n`.
#[inline]
pub fn put_u64(out: &mut Vec<u8>, mut n: u64) {
    while n >= 0x80 {
        out.push(n.to_le_bytes()[0] | 0x80);
        n >>= 7;
    }
    out.push(n.to_le_bytes()[0]);
}

/// Appends the length of `bytes`, and then `bytes`.
#[inline]
pub fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_u64(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Returns the number of bytes that [`put_u64`] writes for `n`.
#[inline]
#[must_use]
pub fn len_u64(n: u64) -> usize {
    (64 - (n | 1).leading_zeros() as usize).div_ceil(7)
}

/// Decodes the number at the start of `bytes`, and returns it with its encoded length.
///
/// Encodings padded with zero groups are accepted. A canonical format must reject them itself.
///
/// # Errors
/// The input ends inside the number, or the number does not fit in 64 bits.
#[inline]
pub fn decode(bytes: &[u8]) -> Result<(u64, usize), VarintError> {
    let mut n = 0;
    for (at, &byte) in bytes.iter().take(MAX_LEN).enumerate() {
        if at == MAX_LEN - 1 && byte > 1 {
            return Err(VarintError::Overflow);
        }
        n |= u64::from(byte & 0x7f) << (7 * at);
        if byte < 0x80 {
            return Ok((n, at + 1));
        }
    }
    Err(VarintError::Truncated)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_round_trip_at_every_length() {
        for n in (0..64).flat_map(|bit| [1 << bit, (1 << bit) - 1]).chain([u64::MAX]) {
            let mut out = Vec::new();
            put_u64(&mut out, n);
            assert_eq!(out.len(), len_u64(n));
            assert_eq!(decode(&out), Ok((n, out.len())));
            assert_eq!(decode(&out[..out.len() - 1]), Err(VarintError::Truncated));
        }
    }

    #[test]
    fn decoding_stops_at_the_last_group_and_accepts_padding() {
        assert_eq!(decode(&[0xac, 0x02, 0xff]), Ok((300, 2)));
        assert_eq!(decode(&[0x81, 0x00]), Ok((1, 2)));
    }

    #[test]
    fn more_than_64_bits_overflow() {
        for last in [0x02, 0x80, 0x81] {
            let mut bytes = [0xff; MAX_LEN];
            bytes[MAX_LEN - 1] = last;
            assert_eq!(decode(&bytes), Err(VarintError::Overflow));
        }
    }
}
