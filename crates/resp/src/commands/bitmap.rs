//! Strings as arrays of bits. Bit 0 is the highest bit of the first byte, and missing bits are zero.

use std::ops::Range;

/// A range as `BITCOUNT` and `BITPOS` take it. Negative indexes count from the end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct BitRange {
    pub(crate) start: i64,
    /// Inclusive.
    pub(crate) end: Option<i64>,
    /// Whether the indexes count bits and not bytes.
    pub(crate) in_bits: bool,
}

impl BitRange {
    fn bits_of(self, value: &[u8]) -> Range<usize> {
        let unit = if self.in_bits { 1 } else { 8 };
        let length = value.len() * 8 / unit;
        let index = |index: i64| {
            let distance = usize::try_from(index.unsigned_abs()).unwrap_or(usize::MAX);
            if index < 0 { length.saturating_sub(distance) } else { distance.min(length) }
        };
        let end = (index(self.end.unwrap_or(-1)) + 1).min(length);
        index(self.start).min(end) * unit..end * unit
    }
}

/// Each byte that has bits in the range, with its index and the mask of those bits.
fn masked(value: &[u8], bits: Range<usize>) -> impl Iterator<Item = (usize, u8, u8)> {
    (bits.start / 8..bits.end.div_ceil(8)).map(move |at| {
        let before = bits.start.saturating_sub(at * 8);
        let after = (at * 8 + 8).saturating_sub(bits.end);
        (at, value[at], (0xff >> before) & (0xff << after))
    })
}

/// `BITCOUNT`.
pub(crate) fn count(value: &[u8], range: BitRange) -> usize {
    if range.start < 0 && range.end.is_some_and(|end| end < range.start) {
        return 0;
    }
    let ones = |(_, byte, mask): (usize, u8, u8)| (byte & mask).count_ones() as usize;
    masked(value, range.bits_of(value)).map(ones).sum()
}

/// `BITPOS`. Without an end, the search for a zero continues after the value.
pub(crate) fn position(value: &[u8], bit: bool, range: BitRange) -> Option<usize> {
    let bits = range.bits_of(value);
    let after = (!bit && range.end.is_none() && !bits.is_empty()).then_some(bits.end);
    let found = masked(value, bits).find_map(|(at, byte, mask)| {
        let matching = mask & if bit { byte } else { !byte };
        (matching != 0).then(|| at * 8 + matching.leading_zeros() as usize)
    });
    found.or(after)
}

/// The operator of `BITOP`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operator {
    And,
    Or,
    Xor,
    Not,
}

impl Operator {
    /// Combines the result so far, if there is one, with the next source.
    pub(crate) fn apply(self, result: Option<Vec<u8>>, source: &[u8]) -> Vec<u8> {
        let Some(mut result) = result else {
            return source
                .iter()
                .map(|byte| if self == Self::Not { !byte } else { *byte })
                .collect();
        };
        result.resize(result.len().max(source.len()), 0);
        for (byte, other) in result.iter_mut().zip(source.iter().chain(std::iter::repeat(&0))) {
            match self {
                Self::And => *byte &= other,
                Self::Or => *byte |= other,
                Self::Xor | Self::Not => *byte ^= other,
            }
        }
        result
    }
}

/// What `BITFIELD` does with a number that does not fit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

/// An integer of 1 to 64 bits inside a value. Only a signed one has 64.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Field {
    pub(crate) offset: usize,
    pub(crate) width: usize,
    pub(crate) is_signed: bool,
}

/// What is done to a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    Get,
    Set(i64, Overflow),
    Add(i64, Overflow),
}

impl Field {
    /// The length of the shortest value that contains the field.
    pub(crate) fn bytes_needed(self) -> usize {
        (self.offset + self.width).div_ceil(8)
    }

    fn limits(self) -> (i128, i128) {
        let lowest = if self.is_signed { -(1 << (self.width - 1)) } else { 0 };
        (lowest, lowest + (1 << self.width) - 1)
    }

    fn wrap(self, number: i128) -> i128 {
        let (lowest, _) = self.limits();
        (number - lowest).rem_euclid(1 << self.width) + lowest
    }

    pub(crate) fn get(self, value: &[u8]) -> i64 {
        let bit = |at: usize| value.get(at / 8).map_or(0, |byte| (byte >> (7 - at % 8)) & 1);
        let bits = (self.offset..self.offset + self.width).map(bit);
        let number = self.wrap(bits.fold(0, |number, bit| (number << 1) | i128::from(bit)));
        i64::try_from(number).unwrap_or_default()
    }

    /// Returns the reply: the old number of a set, the new one of an addition, or `None` after a
    /// failed overflow. The value must contain a field that is written.
    pub(crate) fn access(self, value: &mut [u8], access: Access) -> Option<i64> {
        let old = self.get(value);
        let (new, overflow) = match access {
            Access::Get => return Some(old),
            // Redis reads a negative number for an unsigned field as a very large one.
            Access::Set(new, overflow) if !self.is_signed => (new.cast_unsigned().into(), overflow),
            Access::Set(new, overflow) => (new.into(), overflow),
            Access::Add(amount, overflow) => (i128::from(old) + i128::from(amount), overflow),
        };
        let (lowest, highest) = self.limits();
        let new = match overflow {
            Overflow::Wrap => new,
            Overflow::Saturate => new.clamp(lowest, highest),
            Overflow::Fail => (lowest..=highest).contains(&new).then_some(new)?,
        };
        for (shift, at) in (self.offset..self.offset + self.width).rev().enumerate() {
            let (byte, mask) = (&mut value[at / 8], 0x80 >> (at % 8));
            *byte = if (new >> shift) & 1 == 1 { *byte | mask } else { *byte & !mask };
        }
        Some(if matches!(access, Access::Set(..)) { old } else { self.get(value) })
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn ranges_may_cut_bytes_and_exceed_the_value() {
        let range = |start, end, in_bits| BitRange { start, end, in_bits };
        assert_eq!(count(b"\xff\x0f", range(6, Some(12), true)), 3);
        assert_eq!(count(b"\xff\x0f", range(i64::MIN, Some(i64::MAX), false)), 12);
        assert_eq!(count(b"\xff", range(5, Some(3), true)), 0);
        assert_eq!(position(b"\xff\x0f", true, range(8, Some(-1), true)), Some(12));
        assert_eq!(position(b"\xff", false, BitRange::default()), Some(8));
        assert_eq!(position(b"\xff", false, range(0, Some(-1), false)), None);
        assert_eq!(position(b"", false, BitRange::default()), None);
    }

    #[test]
    fn a_field_overflows_without_touching_its_neighbours() {
        let (field, mut value) = (Field { offset: 3, width: 64, is_signed: true }, [0xff; 9]);
        let mut access = |access| field.access(&mut value, access);
        assert_eq!(access(Access::Set(i64::MAX, Overflow::Fail)), Some(-1));
        assert_eq!(access(Access::Add(1, Overflow::Fail)), None);
        assert_eq!(access(Access::Add(1, Overflow::Saturate)), Some(i64::MAX));
        assert_eq!(access(Access::Add(1, Overflow::Wrap)), Some(i64::MIN));
        assert_eq!(value, [0xf0, 0, 0, 0, 0, 0, 0, 0, 0x1f]);
    }
}
